"""Locks that end by themselves."""

import asyncio
import signal
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import quorumd
from harness import ODD_NAMES, PATIENCE, Case, some, until
from quorumd._call import Call


class TimedLocks(Case):
    def holders(self) -> list[int]:
        return [holder.token for holder in self.other.lock_view(self.name).holders]

    def test_it_excludes_others_until_its_block_ends(self) -> None:
        with self.assertRaises(KeyError), self.client.lock_for(self.name, PATIENCE) as lock:
            self.assertGreater(lock.remaining(), 0)
            self.assertRaises(quorumd.LockHeld, self.client.lock_for, self.name, 1)
            self.assertRaises(quorumd.LockHeld, self.other.lock_for, self.name, 1, wait=0.05)
            raise KeyError
        self.assertEqual((lock.remaining(), self.holders()), (0, []))
        self.assertRaises(quorumd.Invalid, lock.extend, 1)
        lock.release()

    def test_it_ends_by_itself(self) -> None:
        with self.assertRaises(quorumd.HoldLost), self.client.lock_for(self.name, 0.1) as first:
            second = self.other.lock_for(self.name, PATIENCE, wait=PATIENCE)
            self.assertEqual(first.remaining(), 0)
        self.assertEqual(self.holders(), [second.token])

    def test_an_error_of_the_block_comes_before_its_overrun(self) -> None:
        with self.assertRaises(KeyError), self.client.lock_for(self.name, 0.1):
            self.other.lock_for(self.name, PATIENCE, wait=PATIENCE)
            raise KeyError

    def test_a_late_release_reports_the_overrun_once(self) -> None:
        first = self.client.lock_for(self.name, 0.1)
        second = self.other.lock_for(self.name, PATIENCE, wait=PATIENCE)
        self.assertRaises(quorumd.HoldLost, first.release)
        first.release()
        self.assertEqual(self.holders(), [second.token])

    def test_a_takeover_is_reported_once_like_an_overrun(self) -> None:
        with self.assertRaises(quorumd.HoldLost), self.client.lock_for(self.name, 3600) as lock:
            self.other.release_lock(self.name, lock.token)
        with self.assertRaises(KeyError), self.client.lock_for(self.name, 3600) as lock:
            self.other.release_lock(self.name, lock.token)
            raise KeyError
        with self.client.lock_for(self.name, 3600) as lock:
            self.other.release_lock(self.name, lock.token)
            self.assertRaises(quorumd.HoldLost, lock.release)
        lock.release()

    def test_a_takeover_that_an_extension_has_found_is_no_overrun(self) -> None:
        lock = self.client.lock_for(self.name, 3600)
        self.other.release_lock(self.name, lock.token)
        self.assertRaises(quorumd.LockNotHeld, lock.extend, 1)
        self.assertRaisesRegex(quorumd.HoldLost, "somebody else", lock.release)

    def test_an_extension_never_shortens_or_acquires(self) -> None:
        lock = self.client.lock_for(self.name, PATIENCE)
        lock.extend(10 * PATIENCE)
        lock.extend(1)
        self.assertGreater(lock.remaining(), 9 * PATIENCE)

        self.other.release_lock(self.name, lock.token)
        with self.assertRaises(quorumd.Problem) as raised:
            lock.extend(1)
        self.assertEqual((raised.exception.code, lock.remaining()), ("lock_not_held", 0))

    def test_options_and_odd_names_reach_the_daemon(self) -> None:
        for _ in range(2):
            self.client.lock_for(self.name, PATIENCE, slots=2, info=self.name)
            self.client.lock_for(self.name + "/shared", PATIENCE, mode="shared", wait=300)
        self.assertEqual(len(self.leases()), 2)
        for name in ODD_NAMES:
            self.client.lock_for(name, PATIENCE).release()
            self.assertFalse(self.other.lock_view(name).holders)

    def test_a_retry_finds_the_lock_of_a_lost_response(self) -> None:
        client = quorumd.Client(self.proxy(cut_after=0), retry_for=PATIENCE)
        with client, client.lock_for(self.name, PATIENCE) as lock:
            self.assertEqual(self.holders(), [lock.token])

    def test_the_retry_of_a_release_is_no_takeover(self) -> None:
        with quorumd.Client(self.node.socket, retry_for=PATIENCE) as client:
            lock = client.lock_for(self.name, 3600)
            once = Call._once

            async def twice(call: Call, timeout: float, deadline: float) -> bytes:
                await once(call, timeout, deadline)
                return await once(call, timeout, deadline)

            with mock.patch.object(Call, "_once", twice):
                lock.release()
        self.assertEqual(self.holders(), [])

    def test_holder_and_waiter_survive_a_restart(self) -> None:
        first = self.client.lock_for(self.name, PATIENCE)
        with ThreadPoolExecutor() as pool:
            second = pool.submit(self.client.lock_for, self.name, PATIENCE, wait=PATIENCE)
            until(lambda: self.other.lock_view(self.name).waiters)
            with self.node.down(signal.SIGTERM):
                self.assertEqual(self.holders(), [first.token])
            first.extend(PATIENCE)
            first.release()
            self.assertEqual([second.result().token], self.holders())

    def test_a_forked_child_neither_uses_nor_releases_it(self) -> None:
        program = self.program(f"""
            lock = client.lock_for(name, {PATIENCE})
            if os.fork():
                os.wait()
            else:
                with lock:
                    print(lock.remaining())
                lock.release()
        """)
        self.assertEqual((self.said(program), program.wait(PATIENCE)), ("0.0", 0))
        self.assertTrue(self.holders())

    def test_only_grants_with_a_pid_end_with_their_forked_worker(self) -> None:
        program = self.program("""
            watched = client.with_pid()
            candidate = watched.candidate(name)
            if os.fork() == 0:
                kept = client.lock_for(name + "/kept", 3600)
                lock, step = watched.lock_for(name, 3600), candidate.step(3600, wait=None)
                lock.extend(7200)
                print(kept.watches_pid, lock.watches_pid, step.watches_pid)
                os.kill(os.getpid(), signal.SIGKILL)
            signal.pause()
        """)
        self.assertEqual(self.said(program), "False True True")

        async def take_over() -> None:
            client = quorumd.AsyncClient(self.other.socket, retry_for=PATIENCE).with_pid()
            async with client, client.candidate(self.name) as candidate:
                self.assertTrue(some(await candidate.step(PATIENCE, wait=PATIENCE)).watches_pid)
                async with client.lock_for(self.name, PATIENCE, wait=PATIENCE) as lock:
                    self.assertTrue(lock.watches_pid)

        asyncio.run(take_over())
        self.assertTrue(self.other.lock_view(self.name + "/kept").holders)

    def test_others_see_when_it_ends(self) -> None:
        with self.client.lock_for(self.name, 3600):
            with self.assertRaises(quorumd.LockHeld) as raised:
                self.other.lock_for(self.name, 1)
            [holder] = raised.exception.problem.holders
            self.assertGreater(some(some(holder.timed).ends_at_ms), some(holder.since_ms))
            self.assertEqual(self.other.lease(holder.lease).timed, holder.timed)

    def test_a_cancelled_task_leaves_the_queue(self) -> None:
        client = quorumd.AsyncClient(self.node.socket, retry_for=PATIENCE)

        async def wait() -> None:
            await client.lock_for(self.name, PATIENCE, wait=2 * PATIENCE)

        async def main() -> None:
            async with client, client.lock_for(self.name, 2 * PATIENCE):
                waiter = asyncio.create_task(wait())
                await asyncio.to_thread(until, lambda: self.other.lock_view(self.name).waiters)
                waiter.cancel()
                await asyncio.to_thread(until, lambda: not self.other.lock_view(self.name).waiters)

        asyncio.run(main())
        self.assertEqual(self.holders(), [])
