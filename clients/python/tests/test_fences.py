"""Writes under each kind of grant."""

import functools
from typing import Any

import quorumd
from harness import ODD_NAMES, PATIENCE, Case, some


class Fences(Case):
    def assert_writes(self, fence: quorumd.Fence) -> None:
        self.client.put(self.name, "first", fence=fence)
        self.assertEqual(self.client.delete(self.name, fence=fence).deleted, 1)
        self.assertTrue(self.client.txn(then=[quorumd.Put(self.name, "kept")], fence=fence))

    def assert_refused(self, fence: quorumd.Fence) -> None:
        late = [quorumd.Put(self.name, "late")]
        self.assertRaises(quorumd.LockNotHeld, self.client.put, self.name, "late", fence=fence)
        self.assertRaises(quorumd.LockNotHeld, self.client.delete, self.name, fence=fence)
        self.assertRaises(quorumd.LockNotHeld, self.client.txn, [], late, late, fence=fence)
        self.assertEqual(some(self.other.get(self.name)).value, b"kept")

    def test_a_timed_lock_writes_until_its_release(self) -> None:
        for name in ODD_NAMES:
            with self.client.lock_for(name, PATIENCE, wait=PATIENCE) as lock:
                self.assert_writes(lock.fence())
                lock.release()
            self.assert_refused(lock.fence())

    def test_a_leader_writes_until_it_leaves(self) -> None:
        with self.client.candidate(self.name) as candidate:
            step = some(candidate.step(PATIENCE, wait=PATIENCE))
            self.assert_writes(step.fence())
            candidate.leave()
        self.assert_refused(step.fence())

    def test_a_hold_writes_until_its_release(self) -> None:
        shared = functools.partial(self.client.lock, mode="shared")
        for take in self.client.lock, self.client.lead, shared:
            with take(f"{self.name}{ODD_NAMES}\udcff") as hold:
                self.assert_writes(hold.fence())
            self.assert_refused(hold.fence())

    def test_a_fence_and_a_comparison_are_not_confused(self) -> None:
        with self.client.lock(self.name) as hold:
            fence: Any = quorumd.Fence("lock", hold.name, hold.token)
            self.assert_writes(fence)
            self.assertRaises(quorumd.Invalid, self.client.txn, [fence])
            compare: Any = quorumd.Compare(self.name, "version", ">", 0)
            self.assertRaises(quorumd.Invalid, self.client.put, self.name, "", fence=compare)
