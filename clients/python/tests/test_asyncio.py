"""What is different in an event loop: concurrency and cancellation."""

import asyncio
import contextlib
import itertools
import sys
import unittest
from collections.abc import AsyncIterator, Awaitable, Callable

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
            async with self.aio.lock(self.name, info=self.name, wait=PATIENCE) as hold:
                await self.aio.put(self.name, "", fence=hold.fence())
                await self.aio.delete(self.name, fence=hold.fence())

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


async def fail() -> None:
    await asyncio.sleep(0)
    raise KeyError


class Gather(Case, unittest.IsolatedAsyncioTestCase):
    """`gather` raises when its first child has ended, and leaves the others running."""

    async def asyncSetUp(self) -> None:
        asyncio.get_running_loop().slow_callback_duration = PATIENCE
        self.aio = quorumd.AsyncClient(self.node.socket, retry_for=PATIENCE)
        self.was_held_at_end: list[bool] = []

    def is_held(self) -> bool:
        holders = self.other.lock_view(self.name).holders
        return bool(holders or self.other.election(self.name).leader)

    async def work(self) -> None:
        try:
            await asyncio.sleep(2 * PATIENCE)
        finally:
            # This outlasts a premature release, and a second cancellation would interrupt it.
            for _ in range(5):
                await self.aio.put(self.name, "flushed")
            self.was_held_at_end.append(self.is_held())

    @contextlib.asynccontextmanager
    async def block(self, kind: str) -> AsyncIterator[None]:
        async with contextlib.AsyncExitStack() as stack:
            enter = stack.enter_async_context
            if kind == "lock":
                await enter(self.aio.lock(self.name, ttl=3600))
            elif kind == "election":
                await enter(self.aio.lead(self.name, ttl=3600))
            elif kind == "timed lock":
                await enter(self.aio.lock_for(self.name, 3600, wait=PATIENCE))
            elif kind == "step":
                candidate = await enter(self.aio.candidate(self.name))
                some(await candidate.step(3600, wait=PATIENCE))
            else:
                candidate = self.aio.candidate(self.name)
                stack.push_async_callback(candidate.leave)
                await enter(candidate.lead(grace=3600))
            yield

    async def assert_ends_first(self, kind: str, body: Callable[[], Awaitable[object]]) -> None:
        self.was_held_at_end.clear()
        with contextlib.suppress(KeyError, asyncio.TimeoutError):
            async with self.block(kind):
                await body()
        self.assertEqual(self.was_held_at_end, [True], f"{kind}, {body.__name__}")
        until(lambda: not self.is_held())

    async def test_the_sibling_of_a_failed_child_ends_before_any_hand_over(self) -> None:
        for kind in "lock", "election", "timed lock", "step", "leadership":
            await self.assert_ends_first(kind, lambda: asyncio.gather(self.work(), fail()))

    async def test_it_does_not_matter_how_the_block_awaits_it(self) -> None:
        async def caught() -> None:
            with contextlib.suppress(KeyError):
                await asyncio.gather(asyncio.create_task(self.work()), fail())

        async def in_a_task() -> None:
            await asyncio.create_task(caught())

        async def nested() -> None:
            await asyncio.gather(asyncio.gather(self.work(), asyncio.sleep(PATIENCE)), fail())

        async def in_a_sibling() -> None:
            has_caught = asyncio.Event()

            async def sibling() -> None:
                await caught()
                has_caught.set()
                await asyncio.sleep(PATIENCE)

            async def fail_later() -> None:
                await has_caught.wait()
                raise KeyError

            await asyncio.gather(sibling(), fail_later())

        async def timed_out() -> None:
            await asyncio.wait_for(asyncio.gather(self.work(), asyncio.sleep(PATIENCE)), 0.01)

        for body in caught, in_a_task, nested, in_a_sibling, timed_out:
            await self.assert_ends_first("lock", body)

    async def test_a_child_can_end_the_block(self) -> None:
        stack = contextlib.AsyncExitStack()
        await stack.enter_async_context(self.aio.lock(self.name, ttl=3600))
        has_failed = asyncio.Event()

        async def close() -> None:
            await has_failed.wait()
            await stack.aclose()

        closing = asyncio.create_task(close())
        with self.assertRaises(KeyError):
            await asyncio.gather(closing, fail())
        has_failed.set()
        await asyncio.wait([closing], timeout=PATIENCE)
        self.assertIsNone(closing.result())
        until(lambda: not self.is_held())

    async def test_a_loss_waits_for_the_children_too(self) -> None:
        async def work(token: int) -> None:
            self.other.release_lock(self.name, token)
            try:
                await asyncio.sleep(2 * PATIENCE)
            finally:
                # After a loss, the block repeats its cancellation, however slow the clean-up is.
                flushing = asyncio.create_task(self.aio.put(self.name, "flushed"))
                while not flushing.done():
                    with contextlib.suppress(asyncio.CancelledError):
                        await asyncio.shield(flushing)
                self.was_held_at_end.append(self.is_held())

        with self.assertRaises(quorumd.HoldLost):
            async with self.aio.lock(self.name, ttl=3600) as hold:
                await asyncio.gather(work(hold.token), asyncio.sleep(PATIENCE))
        self.assertEqual(self.was_held_at_end, [False])

    async def test_no_other_task_is_cancelled(self) -> None:
        spared: list[asyncio.Future[object]] = []
        has_reconnected = asyncio.Event()

        def background() -> asyncio.Future[object]:
            spared.append(asyncio.create_task(asyncio.sleep(2 * PATIENCE)))
            return spared[-1]

        async def reconnect() -> None:
            with contextlib.suppress(KeyError):
                await asyncio.gather(background(), fail())

        async def pool() -> None:
            with contextlib.suppress(asyncio.CancelledError):
                some(asyncio.current_task()).cancel()
                await asyncio.sleep(0)
            await reconnect()
            has_reconnected.set()
            await asyncio.gather(background(), background())

        for kind in "lock", "leadership":
            has_reconnected.clear()
            with self.assertRaises(KeyError):
                async with self.block(kind):
                    spared.append(asyncio.create_task(pool()))
                    unawaited = asyncio.gather(background(), fail())
                    await has_reconnected.wait()
                    await asyncio.gather(asyncio.shield(background()), fail())
            self.assertIsInstance(unawaited.exception(), KeyError)
            await self.aio.is_alive()
            self.assertEqual([task for task in spared if task.done()], [])
