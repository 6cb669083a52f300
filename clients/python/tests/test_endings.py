"""A lock that nobody can use any more is released automatically, and no other lock is."""

import asyncio
import contextlib
import gc
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import quorumd
from harness import PATIENCE, Case, members_only, some, until


class Endings(Case):
    def test_a_hold_that_expired_in_this_process_ends_after_its_validity(self) -> None:
        hold = self.client.lock(self.name, ttl=2, grace=0.6)
        # The daemon keeps renewing the lease, but this process does not learn that.
        with mock.patch("quorumd._own_lease.OwnLease.confirm", return_value=0.0):
            self.assertEqual(some(hold.lost(PATIENCE)).kind, "expired")
        with self.other.lock(self.name, wait=PATIENCE):
            self.assertLess(hold.valid_until(), quorumd.now())

    def test_the_keys_of_a_hold_end_when_an_operator_releases_it(self) -> None:
        hold = self.client.lock(self.name, ttl=3600)
        self.client.put(self.name, "", lease=hold.lease)
        self.other.release_lock(self.name, hold.token)
        until(lambda: not self.other.get(self.name))

    def test_the_collector_ends_a_forgotten_waiter_and_no_hold(self) -> None:
        gc.disable()  # An idle program never collects cycles.
        self.addCleanup(gc.enable)
        self.client.lock(self.name, slots=4, info=self.name)
        self.client.lock(self.name, slots=4, info=self.name).__enter__()
        hasattr(self.client.acquire(self.name, slots=4, info=self.name).held(), "__exit__")
        kept = self.leases()
        next(self.client.acquire(self.name, slots=4, info=self.name), None)
        until(lambda: self.leases() == kept)
        gc.collect()
        self.client.lock(self.name, slots=4, wait=PATIENCE).release()
        self.assertEqual(len(self.other.lock_view(self.name).holders), 3)
        for lease in kept:
            self.other.revoke_lease(lease)

    def test_a_hold_works_in_an_exit_stack_and_only_once(self) -> None:
        with contextlib.ExitStack() as stack:
            hold = stack.enter_context(self.client.lock(self.name, info=self.name))
            with hold:
                pass
        self.assertEqual(self.leases(), [])
        for _ in range(2):
            self.assertRaises(quorumd.HoldLost, hold.__enter__)

    def test_the_wrong_kind_of_with_releases(self) -> None:
        async def mix() -> None:
            for take in self.client.lock, self.client.acquire:
                with self.assertRaisesRegex(TypeError, "AsyncClient"):
                    async with take(self.name, info=self.name):  # type: ignore[union-attr]
                        pass
            hold = await quorumd.AsyncClient(self.node.socket).lock(self.name, info=self.name)
            with self.assertRaisesRegex(TypeError, "async with"), hold:  # type: ignore[attr-defined]
                pass

        asyncio.run(mix())
        until(lambda: not self.leases())

    @members_only("bound leases")
    def test_exec_ends_holds_unless_it_fails(self) -> None:
        process = self.program("""
            first = client.lead(name, ttl=3600, info=name)
            try:
                os.execv("/no/such/program", ["-"])
            except FileNotFoundError:
                second = client.lock(name, ttl=3600, info=name)
            if not os.fork():
                os.execvp("true", ["true"])
            os.wait()
            print(client.grant_lease(3600, bind="process", info=name).lease)
            print(bool(client.txn([first.fence(), second.fence()])))
            os.execvp("cat", ["cat"])
        """)
        explicit = self.said(process)
        self.assertEqual(self.said(process), "True")
        until(lambda: self.leases() == [explicit])
        self.assertIsNone(process.poll())

    @members_only("bound leases")
    def test_exec_ends_holds_without_setsid_in_posix_spawn_and_despite_a_group_signal(self) -> None:
        process = self.program("""
            import posix
            spawn = posix.posix_spawn
            def spawn_and_hang_up(*args, **options):
                assert "setsid" not in options
                pid = spawn(*args, **options)
                os.killpg(0, signal.SIGHUP)
                return pid
            posix.posix_spawn = spawn_and_hang_up
            signal.signal(signal.SIGHUP, lambda *_: None)
            client.lock(name, ttl=3600, info=name)
            os.setsid()
            try:
                os.execv("/no/such/program", ["-"])
            except FileNotFoundError:
                signal.signal(signal.SIGTERM, signal.SIG_IGN)
                os.killpg(0, signal.SIGTERM)
            print("holds")
            os.execvp("cat", ["cat"])
        """)
        self.assertEqual(self.said(process), "holds")
        until(lambda: not self.leases())
        self.assertIsNone(process.poll())

    def test_retry_for_extends_a_release_and_not_a_limited_wait(self) -> None:
        patient = quorumd.Client(self.node.socket, retry_for=3600)
        hold = patient.lock(self.name, ttl=PATIENCE)
        hasty = quorumd.Client(self.node.socket).lead(self.name, ttl=PATIENCE)
        with ThreadPoolExecutor() as pool:
            with self.node.down():
                release = pool.submit(hold.release)
                waiter = pool.submit(patient.lock, self.name, wait=0.2)
                self.assertRaises(quorumd.Connect, waiter.result, PATIENCE)
                for _ in range(2):
                    self.assertRaises(quorumd.Connect, hasty.release)
            release.result(PATIENCE)
        self.assertEqual(self.other.lock_view(self.name).holders, [])
        until(lambda: not self.other.election(self.name).leader)
