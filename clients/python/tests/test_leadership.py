"""`candidate.lead`, whose steps a thread renews. The process tests run its recipes under faults."""

import asyncio
import contextlib
import os
import queue
import re
import signal
import socket
import subprocess
import sys
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest import mock

import quorumd
from harness import PATIENCE, Case, document, refusal, serve, some, until
from quorumd._timing import Timing

REPOSITORY = Path(__file__).parents[3]

# Work whose clean-up lasts until its input ends.
CONSUME = """
import quorumd, sys
async def consume(token):
    try:
        print("working")
        await asyncio.Event().wait()
    finally:
        print("flushing")
        await asyncio.to_thread(sys.stdin.read)
        print("flushed")
"""


def granted(token: int) -> bytes:
    return document(name="a", token=token, revision=9)


class Times(unittest.TestCase):
    def test_they_are_those_of_the_rust_client(self) -> None:
        rows = (REPOSITORY / "src/client/timings.txt").read_text().splitlines()
        for grace_ms, ttl_ms, *expected in (row.split() for row in rows if row[0] != "#"):
            grace = float(grace_ms) / 1000
            if expected[0] == "needs":
                advice = f"at least ttl={int(expected[1]) / 1000}$"
                with self.assertRaisesRegex(quorumd.Invalid, advice):
                    Timing.with_ttl(grace, float(ttl_ms) / 1000)
                continue

            if expected[0] == "allows":
                advice = f"at most ttl={int(expected[1]) // 1000}$"
                with self.assertRaisesRegex(quorumd.Invalid, advice):
                    Timing.with_ttl(grace, float(ttl_ms) / 1000)
                continue

            if ttl_ms == "-":
                timing = Timing.without_ttl(grace)
            else:
                timing = Timing.with_ttl(grace, float(ttl_ms) / 1000)
            derived = [timing.length, timing.renew_within, timing.renew_every, timing.retry_every]
            derived += [timing.tolerated_outage, timing.first_step_age_max]
            self.assertEqual([f"{time * 1000:.10g}" for time in derived], expected)

    def test_the_guide_shows_them(self) -> None:
        guide = (REPOSITORY / "docs/guides/applications.md").read_text(encoding="utf-8")
        rows = re.findall(r"^\| ([\d.]+) s \| ([\d.]+) s\b.* ([\d.]+) s \|$", guide, re.MULTILINE)
        self.assertTrue(rows)
        for grace, ttl, outage in rows:
            timing = Timing.with_ttl(float(grace), float(ttl))
            self.assertAlmostEqual(timing.tolerated_outage, float(outage), delta=0.05)


class WithScript(unittest.TestCase):
    def daemon(self, *responses: bytes) -> str:
        """Returns a socket that sends these responses, and then those that the test adds."""
        self.requests = requests = queue.Queue[bytes]()
        self.responses = script = queue.Queue[bytes]()
        for response in responses:
            script.put(response)

        def respond(connection: socket.socket) -> None:
            with connection, contextlib.suppress(OSError):
                requests.put(connection.recv(65536))
                connection.sendall(script.get())

        return serve(self, respond)

    def candidate(self, *responses: bytes) -> quorumd.Candidate:
        return quorumd.Client(self.daemon(*responses)).with_pid().candidate("a", "v")

    def last_of(self, count: int) -> bytes:
        """Waits for this many requests, and checks that no further one follows."""
        requests = [self.requests.get(timeout=PATIENCE) for _ in range(count)]
        self.assertRaises(queue.Empty, self.requests.get, timeout=0.7)
        return requests[-1]

    def test_a_refusal_or_a_new_token_stops_the_work_and_the_requests(self) -> None:
        for response in refusal(409, "lock_held"), refusal(403, "forbidden"), granted(8):
            candidate, losses = self.candidate(granted(7), response), queue.Queue[quorumd.Loss]()
            with self.assertRaises(quorumd.HoldLost), candidate.lead(grace=2) as leadership:
                leadership.on_lost(losses.put)
                self.assertEqual(losses.get(timeout=PATIENCE).kind, "reported")
                self.assertRegex(self.last_of(2), rb"for=6000ms&id=\w+&value=v&pid=\d+&timeout")

    def test_transient_errors_are_retried(self) -> None:
        errors = [refusal(status, "any") for status in (429, 503, 504)]
        candidate = self.candidate(granted(7), *errors, b"", granted(7), granted(8))
        with self.assertRaisesRegex(quorumd.HoldLost, "token 8"), candidate.lead(grace=2) as it:
            it.lost(PATIENCE)

    def test_the_block_is_cancelled_while_a_request_hangs(self) -> None:
        async def main() -> None:
            client = quorumd.AsyncClient(self.daemon(granted(7)), timeout=10 * PATIENCE)
            async with client.candidate("a").lead(grace=3600):
                await asyncio.sleep(PATIENCE)
                self.fail("the block was not cancelled")

        self.assertRaises(quorumd.HoldLost, asyncio.run, main())

    def test_a_suspend_is_a_loss_that_no_late_grant_takes_back(self) -> None:
        with self.assertRaises(quorumd.HoldLost), self.candidate(granted(7)).lead(grace=2) as it:
            self.last_of(2)
            with mock.patch("quorumd._follower.now", return_value=quorumd.now() + 4):
                self.assertRaises(quorumd.HoldLost, it.check)
            self.responses.put(granted(7))
            self.assertRaises(queue.Empty, self.requests.get, timeout=0.7)

    def test_no_work_begins_with_a_late_first_step(self) -> None:
        sent_long_ago = mock.patch("quorumd._candidate.now", return_value=quorumd.now() - 4)
        leadership = self.candidate(granted(7)).lead(grace=3600, wait=0)
        with sent_long_ago, self.assertRaises(quorumd.TimedOut), leadership:
            self.fail("the work has begun")

    def test_each_request_has_the_ttl_and_a_standby_renews_its_own_lease(self) -> None:
        leadership = self.candidate(granted(7), granted(8)).lead(grace=1400, ttl=1800)
        with self.assertRaises(quorumd.HoldLost), leadership:
            self.assertEqual(leadership.tolerated_outage, 99)
            leadership.lost(PATIENCE)
        self.assertRegex(self.requests.get(), rb"for=1500000ms&ttl=1800000ms&.*&wait=2000ms&")
        self.assertRegex(self.requests.get(), rb"for=1500000ms&ttl=1800000ms&id=\w+&value=v&pid")

    def test_the_ttl_decides_when_the_work_stops(self) -> None:
        async def main() -> None:
            candidate = quorumd.AsyncClient(self.daemon(granted(7))).candidate("a")
            async with candidate.lead(grace=1000, ttl=1800) as leadership:
                with mock.patch("quorumd._follower.now", return_value=quorumd.now() + 400):
                    leadership.check()
                with mock.patch("quorumd._follower.now", return_value=quorumd.now() + 500):
                    self.assertRaises(quorumd.HoldLost, leadership.check)
                raise KeyError

        self.assertRaises(KeyError, asyncio.run, main())

    def test_with_a_ttl_no_work_begins_with_a_step_that_is_half_over(self) -> None:
        sent_earlier = mock.patch("quorumd._candidate.now", return_value=quorumd.now() - 1)
        leadership = self.candidate(granted(7)).lead(grace=0.5, ttl=3, wait=0)
        with sent_earlier, self.assertRaises(quorumd.TimedOut), leadership:
            self.fail("the work has begun")

    def test_an_invalid_ttl_is_not_sent(self) -> None:
        for grace, ttl in (2, 3), (0, 0), (1, -3), (1, float("inf")), (float("inf"), 3):
            self.assertRaises(quorumd.Invalid, self.candidate().lead, grace=grace, ttl=ttl)

    def test_with_a_ttl_a_standby_still_waits_through_an_outage(self) -> None:
        outage = refusal(503, "unavailable")
        candidate = self.candidate(outage, outage, granted(7), granted(8))
        with self.assertRaises(quorumd.HoldLost), candidate.lead(grace=2, ttl=1800) as leadership:
            self.assertEqual(leadership.token, 7)
            leadership.lost(PATIENCE)

    def test_a_cancelled_block_is_renewed_and_leaves_after_its_last_renewal(self) -> None:
        client = quorumd.AsyncClient(self.daemon(granted(7), granted(7)))
        cleaned_up = threading.Event()

        async def main() -> None:
            async with client.candidate("a") as candidate, candidate.lead(grace=2):
                try:
                    some(asyncio.current_task()).cancel()
                    await asyncio.sleep(PATIENCE)
                finally:
                    until(lambda: self.requests.qsize() == 3)
                    cleaned_up.set()

        with ThreadPoolExecutor() as pool:
            program = pool.submit(asyncio.run, main())
            cleaned_up.wait(PATIENCE)
            self.assertIn(b"POST", self.last_of(3))
            for response in granted(7), document():
                self.responses.put(response)
            self.assertIn(b"DELETE /v1/lead/", self.last_of(1))
            self.assertIsInstance(program.exception(), asyncio.CancelledError)

    def test_work_that_is_leaving_is_renewed_until_a_refusal(self) -> None:
        candidate = self.candidate(granted(7), granted(7), refusal(409, "lock_held"), document())
        with self.assertRaisesRegex(quorumd.HoldLost, "leaving"), candidate.lead(grace=2):
            candidate.leave()
            self.assertIn(b"POST", self.last_of(3))
        self.assertIn(b"DELETE", self.requests.get(timeout=PATIENCE))

    def test_a_loss_stops_work_at_once_that_has_survived_a_cancellation(self) -> None:
        async def main() -> None:
            client = quorumd.AsyncClient(self.daemon(granted(7), granted(8)))
            async with client.candidate("a").lead(grace=2 * PATIENCE):
                # A `TaskGroup` whose child has failed leaves the task in the same state.
                with contextlib.suppress(asyncio.CancelledError):
                    some(asyncio.current_task()).cancel()
                    await asyncio.sleep(0)
                await asyncio.sleep(PATIENCE)
                self.fail("the work has gone on")

        self.assertRaises(quorumd.HoldLost, asyncio.run, main())

    def test_work_that_swallows_the_loss_is_cancelled_again(self) -> None:
        async def main() -> None:
            client = quorumd.AsyncClient(self.daemon(granted(7), granted(8)))
            async with client.candidate("a").lead(grace=0.1):
                # Before Python 3.13, a `TaskGroup` does this while it handles a child's failure.
                for _ in range(3):
                    with contextlib.suppress(asyncio.CancelledError):
                        await asyncio.sleep(PATIENCE)
                        self.fail("the work has gone on")
                await asyncio.sleep(PATIENCE)

        with self.assertLogs("quorumd", "WARNING") as logs:
            self.assertRaises(quorumd.HoldLost, asyncio.run, main())
        self.assertEqual(len(logs.output), 1)

    def test_a_child_that_swallows_the_loss_is_cancelled_again_and_no_other_task(self) -> None:
        if sys.version_info < (3, 11):
            self.skipTest("there is no TaskGroup")

        async def stubborn() -> str:
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.sleep(PATIENCE)
            await asyncio.sleep(PATIENCE)
            return "has gone on"

        async def parent(children: list[asyncio.Task[str]]) -> None:
            async with asyncio.TaskGroup() as group:
                children.append(group.create_task(stubborn()))

        async def main() -> None:
            client = quorumd.AsyncClient(self.daemon(granted(7), granted(8)))
            children: list[asyncio.Task[str]] = []
            stranger = asyncio.create_task(stubborn())
            with self.assertRaises(quorumd.HoldLost):
                async with client.candidate("a").lead(grace=0.1), asyncio.TaskGroup() as group:
                    detached = asyncio.create_task(asyncio.sleep(2 * PATIENCE))
                    children.append(group.create_task(stubborn()))
                    group.create_task(parent(children))
                    await asyncio.sleep(0)
                    stranger.cancel()
            self.assertEqual([child.cancelled() for child in children], [True, True])
            self.assertEqual((stranger.done(), detached.done()), (False, False))

        with self.assertLogs("quorumd", "WARNING"):
            asyncio.run(main())

    def test_a_child_of_gather_that_swallows_the_loss_ends_before_the_block(self) -> None:
        async def stubborn() -> None:
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.sleep(PATIENCE)
            await asyncio.sleep(PATIENCE)

        async def main() -> None:
            client = quorumd.AsyncClient(self.daemon(granted(7), granted(8)))
            with self.assertRaises(quorumd.HoldLost):
                async with client.candidate("a").lead(grace=0.1):
                    detached = asyncio.create_task(asyncio.sleep(2 * PATIENCE))
                    child = asyncio.create_task(stubborn())
                    await asyncio.gather(child, asyncio.sleep(PATIENCE))
            self.assertEqual((child.cancelled(), detached.done()), (True, False))

        with self.assertLogs("quorumd", "WARNING"):
            asyncio.run(main())

    @unittest.skipIf(sys.version_info < (3, 11), "tasks do not count their cancellations")
    def test_a_loss_during_the_clean_up_does_not_swallow_a_shutdown(self) -> None:
        async def main() -> None:
            client = quorumd.AsyncClient(self.daemon(granted(7), granted(8)))
            async with client.candidate("a").lead(grace=2):
                try:
                    some(asyncio.current_task()).cancel()
                    await asyncio.sleep(PATIENCE)
                finally:
                    await asyncio.sleep(PATIENCE)

        self.assertRaises(asyncio.CancelledError, asyncio.run, main())

    def test_the_asyncio_recipe_flushes_and_exits_if_sigterm_meets_a_loss(self) -> None:
        page = (Path(__file__).parents[1] / "README.md").read_text(encoding="utf-8")
        [recipe] = [block for block in page.split("```") if "await consume(" in block]
        command = [sys.executable, "-uc", CONSUME + recipe.removeprefix("python")]

        def terminate() -> None:
            program.send_signal(signal.SIGTERM)

        def refuse() -> None:
            self.responses.put(refusal(409, "lock_held"))

        for first, second in (terminate, refuse), (refuse, terminate):
            env, pipe = {**os.environ, "QUORUMD_SOCKET": self.daemon(granted(7))}, subprocess.PIPE
            program = subprocess.Popen(command, env=env, stdin=pipe, stdout=pipe, bufsize=0)
            self.addCleanup(program.kill)
            self.assertEqual(some(program.stdout).readline(), b"working\n")
            first()
            self.assertEqual(some(program.stdout).readline(), b"flushing\n")
            second()
            self.assertIn(b"POST", self.last_of(2))

            for _ in range(2):
                self.responses.put(document())
            self.assertEqual(program.communicate(timeout=PATIENCE)[0], b"flushed\n")
            self.assertEqual(program.returncode, 0)
            self.assertIn(b"DELETE", self.requests.get(timeout=PATIENCE))


class WithDaemon(Case):
    def leader(self) -> int | None:
        leader = self.other.election(self.name).leader
        return leader.token if leader else None

    def test_a_forced_takeover_stops_the_work_and_its_writes(self) -> None:
        with self.client.candidate(self.name) as candidate:
            with self.assertRaises(quorumd.HoldLost), candidate.lead(grace=PATIENCE) as first:
                self.client.put(self.name, "1", fence=first.fence())
                self.other.resign(self.name, first.token)
                self.assertEqual(some(first.lost(PATIENCE)).kind, "reported")
                with self.assertRaises(quorumd.Problem):
                    self.client.put(self.name, "2", fence=first.fence())
            with candidate.lead(grace=PATIENCE) as second:
                self.assertGreater(second.token, first.token)

    def test_run_campaigns_again_after_a_loss_and_hands_over_at_the_end(self) -> None:
        tokens: list[int] = []

        def is_sent_away(leadership: quorumd.Leadership | quorumd.AsyncLeadership) -> bool:
            self.assertGreater(leadership.remaining(), PATIENCE)
            tokens.append(leadership.token)
            return len(tokens) % 2 == 1 and bool(self.other.resign(self.name, leadership.token))

        def work(leadership: quorumd.Leadership) -> int:
            if is_sent_away(leadership):
                leadership.lost(PATIENCE)  # This result comes after a loss, and does not count.
            return len(tokens)

        async def async_work(leadership: quorumd.AsyncLeadership) -> int:
            if is_sent_away(leadership):
                await asyncio.Event().wait()
            return len(tokens)

        twin = quorumd.AsyncClient(self.client.socket).candidate(self.name)
        with self.assertLogs("quorumd", "WARNING"):
            self.assertEqual(self.client.candidate(self.name).run(work, grace=3600), 2)
            self.assertEqual(asyncio.run(twin.run(async_work, grace=3600)), 4)
        self.assertEqual(tokens, sorted(set(tokens)))
        until(lambda: not self.leader())

    def test_run_campaigns_again_if_the_work_raises_after_a_loss(self) -> None:
        tokens: list[int] = []

        def work(leadership: quorumd.Leadership) -> None:
            tokens.append(leadership.token)
            if len(tokens) == 1:
                self.other.resign(self.name, leadership.token)
                leadership.lost(PATIENCE)
            self.client.put(self.name, "written", fence=leadership.fence())

        with self.assertLogs("quorumd", "WARNING") as logs:
            self.client.candidate(self.name).run(work, grace=3600)
        self.assertEqual((len(tokens), self.value(self.name)), (2, b"written"))
        self.assertIn("LockNotHeld", logs.output[0])

    def test_run_ends_with_leave_and_with_the_loss_of_another_lock(self) -> None:
        def lose_a_lock(_: quorumd.Leadership) -> None:
            with self.client.lock(self.name) as hold:
                self.other.release_lock(self.name, hold.token)
                hold.lost(PATIENCE)

        def leave(_: quorumd.Leadership) -> str:
            candidate.leave()
            return "late"

        candidate = self.client.candidate(self.name)
        self.assertRaises(quorumd.HoldLost, candidate.run, lose_a_lock, grace=3600)
        self.assertIsNone(candidate.run(leave, grace=3600))
        until(lambda: not self.leader())

    def test_the_lease_has_the_ttl(self) -> None:
        with self.client.candidate(self.name) as candidate, candidate.lead(grace=2, ttl=600):
            lease = some(self.other.election(self.name).leader).lease
            self.assertEqual(self.other.lease(lease).ttl_ms, 600_000)

    def test_a_ttl_that_is_too_long_names_the_largest_one(self) -> None:
        with self.client.candidate(self.name) as candidate:
            with self.assertRaisesRegex(quorumd.Invalid, "^ttl=90000 .* at most ttl=51840$"):
                candidate.lead(grace=2, ttl=90000)
            with candidate.lead(grace=2, ttl=51840) as leadership:
                self.assertEqual(self.leader(), leadership.token)

    def test_an_exception_hands_over(self) -> None:
        candidate = self.client.candidate(self.name)
        with self.assertRaises(KeyError), candidate, candidate.lead(grace=3600) as leadership:
            raise KeyError
        until(lambda: not self.leader())
        self.assertRaises(quorumd.HoldLost, leadership.check)

    def test_leaving_stops_the_work_and_hands_over_only_after_it(self) -> None:
        candidate = self.client.candidate(self.name)
        with self.assertRaises(quorumd.HoldLost), candidate.lead(grace=3600) as leadership:
            candidate.leave()
            self.assertTrue(leadership.lost(0))
            self.assertEqual(self.leader(), leadership.token)
        until(lambda: not self.leader())

    @unittest.skipIf(sys.version_info < (3, 11), "tasks do not count their cancellations")
    def test_a_shutdown_hands_over_only_after_the_children_of_gather(self) -> None:
        async def main(signals: list[str]) -> None:
            candidate = quorumd.AsyncClient(self.client.socket).candidate(self.name)
            task = some(asyncio.current_task())
            leaders: list[int | None] = []

            async def flush_at_the_end() -> None:
                try:
                    await asyncio.sleep(PATIENCE)
                finally:
                    await asyncio.shield(shutdown)
                    leaders.append(self.leader())

            async def shut_down() -> None:
                for name in signals:
                    if name == "leave":
                        await candidate.leave()
                    else:
                        task.cancel()
                    await asyncio.sleep(0.2)  # Gives a premature resignation time to arrive.

            raised = asyncio.CancelledError if "cancel" in signals else quorumd.HoldLost
            with self.assertRaises(TimeoutError if signals == ["timeout"] else raised):
                async with candidate, candidate.lead(grace=3600) as leadership:
                    children = asyncio.gather(flush_at_the_end(), asyncio.sleep(PATIENCE))
                    shutdown = asyncio.create_task(shut_down())
                    try:
                        await children
                    finally:
                        if signals == ["cancel", "leave"]:
                            await asyncio.sleep(PATIENCE)
                        if signals == ["timeout"]:
                            raise TimeoutError  # As `asyncio.timeout` does.
            self.assertEqual(leaders, [leadership.token], signals)

        for signals in ["leave"], ["cancel"], ["leave", "cancel"], ["cancel", "leave"], ["timeout"]:
            asyncio.run(main(signals))
            until(lambda: not self.leader())

    def test_a_block_that_catches_its_timeout_leads_until_its_children_have_ended(self) -> None:
        leaders: list[int | None] = []

        async def stubborn() -> None:
            for _ in range(2):
                with contextlib.suppress(asyncio.CancelledError):
                    await asyncio.sleep(PATIENCE)
            leaders.append(self.leader())

        async def main() -> None:
            candidate = quorumd.AsyncClient(self.client.socket).candidate(self.name)
            async with candidate, candidate.lead(grace=0.1) as leadership:
                child = asyncio.create_task(stubborn(), name="flusher")
                with contextlib.suppress(asyncio.TimeoutError):
                    await asyncio.wait_for(asyncio.gather(child, asyncio.sleep(PATIENCE)), 0.01)
            self.assertEqual(leaders, [leadership.token])

        with self.assertLogs("quorumd", "WARNING") as logs:
            asyncio.run(main())
        self.assertIn("flusher", logs.output[0])
        self.assertNotIn("lost", logs.output[0])

    def test_a_block_spares_an_older_task_that_has_survived_a_cancellation(self) -> None:
        async def survivor() -> None:
            with contextlib.suppress(asyncio.CancelledError):
                some(asyncio.current_task()).cancel()
                await asyncio.sleep(PATIENCE)
            await asyncio.sleep(2 * PATIENCE)

        async def main() -> None:
            older = asyncio.create_task(survivor())
            candidate = quorumd.AsyncClient(self.client.socket).candidate(self.name)
            async with candidate, candidate.lead(grace=0.1):
                older.add_done_callback(lambda _: None)
            self.assertFalse(older.done())

        asyncio.run(main())

    def test_a_second_block_a_standby_and_invalid_arguments_are_refused(self) -> None:
        with self.client.candidate(self.name) as one, self.other.candidate(self.name) as other:
            self.assertRaises(quorumd.Invalid, one.lead, grace=-1)
            self.assertRaises(quorumd.Invalid, one.lead(grace=1).check)
            self.assertRaisesRegex(quorumd.Problem, "12h", one.lead(grace=1e6).__enter__)
            with one.lead(grace=PATIENCE):
                self.assertRaises(quorumd.Invalid, one.lead(grace=1).__enter__)
                self.assertRaises(quorumd.LockHeld, other.lead(grace=1, wait=0).__enter__)

    def test_a_forked_child_neither_leads_nor_resigns(self) -> None:
        program = self.program("""
            import warnings
            warnings.simplefilter("ignore", DeprecationWarning)
            with client.with_pid().candidate(name) as candidate, candidate.lead(grace=2) as it:
                if os.fork():
                    print(os.wait()[1], it.lost(1), it.watches_pid)
                else:
                    assert it.lost(0) and not candidate.step(1)
        """)
        self.assertEqual(self.said(program), "0 None True")
