"""What is different in an event loop: concurrency and cancellation."""

import asyncio
import contextlib
import itertools
import sys
import unittest

import quorumd
from harness import PATIENCE, Case, some, until


class Asyncio(Case, unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self) -> None:
        asyncio.get_running_loop().slow_callback_duration = PATIENCE
        self.aio = quorumd.AsyncClient(self.node.socket, retry_for=PATIENCE)

    async def test_tasks_take_turns(self) -> None:
        async def add() -> None:
            async with self.aio.lock(self.name):
                await self.aio.put(self.name, some(await self.aio.get(self.name)).text + "x")

        await self.aio.put(self.name, "")
        await asyncio.gather(*(add() for _ in range(10)))
        async for mirror in self.aio.mirror(self.name):
            self.assertEqual(mirror.values, {self.name: b"x" * 10})
            break

    async def test_a_cancelled_request_does_not_end_the_step(self) -> None:
        async with self.aio.candidate(self.name) as candidate:
            step = some(await candidate.step(3600, wait=PATIENCE))
            for turns in itertools.count():
                request = asyncio.create_task(candidate.step(1))
                for _ in range(turns):
                    await asyncio.sleep(0)
                if not request.cancel():
                    break
                await asyncio.wait([request])
            self.assertTrue(step.remaining())
            self.assertEqual(some(self.other.election(self.name).leader).token, step.token)
        until(lambda: not self.other.election(self.name).leader)

    async def test_a_loss_cancels_the_block_and_not_the_task(self) -> None:
        with self.assertRaises(quorumd.HoldLost):
            async with self.aio.lead(self.name) as hold:
                self.other.resign(self.name, hold.token)
                await asyncio.sleep(PATIENCE)
                self.fail("the block has continued")
        self.assertTrue(await self.aio.is_alive())

    async def test_a_loss_at_the_end_of_the_block_cancels_nothing_after_it(self) -> None:
        with self.assertRaises(quorumd.HoldLost):
            async with self.aio.lock(self.name) as hold:
                self.other.revoke_lease(hold.lease)
                until(lambda: hold.state().loss)
        self.assertTrue(await self.aio.is_alive())

    @unittest.skipIf(sys.version_info < (3, 11), "tasks do not count their cancellations")
    async def test_a_loss_does_not_swallow_another_cancellation(self) -> None:
        async def work() -> None:
            async with self.aio.lock(self.name) as hold:
                self.other.revoke_lease(hold.lease)
                until(lambda: hold.state().loss)
                task.cancel()
                await asyncio.sleep(PATIENCE)

        task = asyncio.create_task(work())
        await asyncio.wait([task])
        self.assertTrue(task.cancelled())

    async def test_a_blocked_loop_does_not_stop_the_renewals(self) -> None:
        async with self.aio.lock(self.name, ttl=5, outlives_process=True) as hold:
            before = hold.valid_until()
            until(lambda: hold.valid_until() > before + 0.25)

    async def test_a_cancellation_at_any_wait_leaves_nothing_behind(self) -> None:
        async def work() -> None:
            async with self.aio.lock(self.name, info=self.name, wait=PATIENCE):
                pass

        for waits in itertools.count(1):
            # Runs the coroutine as a task would, to reach each of its waits in turn.
            coroutine = work()
            try:
                for _ in range(waits):
                    await asyncio.wait([coroutine.send(None)])
            except StopIteration:
                break
            with self.assertRaises(asyncio.CancelledError):
                waited = coroutine.throw(asyncio.CancelledError())
                while True:
                    await asyncio.wait([waited])
                    waited = coroutine.send(None)
            until(lambda: not self.leases())
        self.assertGreater(waits, 8)

    async def test_cancelled_reads_lose_no_message(self) -> None:
        values = [bytes([65 + number]) * 200_000 for number in range(3)]
        seen: list[bytes] = []
        async with self.aio.mirror(self.name) as mirror:
            await mirror.next()
            for value in values:
                await self.aio.put(self.name, value)
            turns = itertools.cycle(range(8))
            while values[-1] not in seen:
                reader = asyncio.create_task(mirror.next())
                for _ in range(next(turns)):
                    await asyncio.sleep(0)
                reader.cancel()
                with contextlib.suppress(asyncio.CancelledError):
                    seen += some(await reader).values.values()
            reader = asyncio.create_task(mirror.next(PATIENCE))
            await asyncio.sleep(0)
        self.assertEqual((seen, await reader), (values, None))
