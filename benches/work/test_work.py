"""Tests the parts of the benchmark that need no daemon."""

import tempfile
import unittest
from pathlib import Path

from callgrind import read_profile
from recorded import differences

PROFILE = """\
events: Ir sysCount sysTime
fn=handle
0 100 1 7
cfn=mi_malloc
calls=3 0
0 60
cfn=clock_gettime@@GLIBC_2.17
calls=2 0
0 20 2
fn=mi_malloc
0 60
cfn=mi_malloc_aligned
calls=1 0
0 5
fn=clock_gettime@@GLIBC_2.17
0 20 2
totals: 180 3 7
"""


class Work(unittest.TestCase):
    def test_a_profile_counts_each_cost_once(self) -> None:
        with tempfile.NamedTemporaryFile("w") as file:
            file.write(PROFILE)
            file.flush()
            totals = read_profile(Path(file.name))
        self.assertEqual(totals, {"instructions": 180, "allocations": 3, "system calls": 1})

    def test_only_a_change_of_more_than_five_percent_fails(self) -> None:
        recorded = {"put": {"instructions": 1000.0}}
        for count, findings in [(949, 1), (951, 0), (1049, 0), (1051, 1)]:
            self.assertEqual(len(differences(recorded, {"put": {"instructions": count}})), findings)

    def test_a_count_without_a_record_fails(self) -> None:
        findings = differences({}, {"put": {"allocations": 1}})
        self.assertEqual(findings, ["put: the allocations are not recorded"])
