"""Reads the CPU time and the memory of processes from the kernel."""

import resource
import time
from pathlib import Path
from typing import NamedTuple

from connection import TIMEOUT_SECONDS, Failure

QUIET_SECONDS = 0.02
QUIET_SHARE_OF_A_CORE = 0.2


class Cost(NamedTuple):
    """The client has no figures if it is a part of the benchmark."""

    daemon_ms: float
    daemon_mb: float
    client_ms: float | None
    client_mb: float | None


# Smaller figures are mostly noise, so a ratio counts them as this much.
FLOORS = (10.0, 2.0, 2.0, 1.0)


class Meter:
    """Counts from its creation. A process that joins `pids` later counts from its start."""

    def __init__(self, pids: list[int]) -> None:
        self._pids = pids
        for pid in pids:
            # Resets the peak to the current resident memory: proc_pid_clear_refs(5).
            Path(f"/proc/{pid}/clear_refs").write_text("5")
        self._ms = _cpu_ms(pids)
        self._mb = _peak_mb(pids)

    def cpu_ms(self) -> float:
        return _cpu_ms(self._pids) - self._ms

    def growth_mb(self) -> float:
        return max(0, _peak_mb(self._pids) - self._mb)


def ended_children_ms() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return 1_000 * (usage.ru_utime + usage.ru_stime)


def settle(pids: list[int]) -> None:
    """Waits for work that continues after a response, such as that of the followers."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while time.monotonic() < deadline:
        before = _cpu_ms(pids)
        time.sleep(QUIET_SECONDS)
        if _cpu_ms(pids) - before < 1_000 * QUIET_SECONDS * QUIET_SHARE_OF_A_CORE:
            return
    raise Failure(f"the processes are still busy {TIMEOUT_SECONDS} s after the last request")


def _cpu_ms(pids: list[int]) -> float:
    # This is the clock that clock_getcpuclockid(3) returns. `/proc` counts only in steps of 10 ms.
    return 1_000 * sum(time.clock_gettime(~pid << 3 | 2) for pid in pids)


def _peak_mb(pids: list[int]) -> float:
    lines = (line for pid in pids for line in Path(f"/proc/{pid}/status").read_text().splitlines())
    return sum(int(line.split()[1]) for line in lines if line.startswith("VmHWM:")) * 1_024 / 1e6
