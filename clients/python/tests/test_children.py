"""A command under a lock ends before the lock does. `test_readme.py` adds kills and pauses."""

import asyncio
import os
import signal
import subprocess
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import quorumd
from harness import PATIENCE, Case, some, until

# Ignores SIGTERM, and prints the ids of the watchdog, of itself and of a child.
STUBBORN = "trap '' TERM; sleep 3600 & echo $PPID $$ $!; wait"


def is_running(pid: str) -> bool:
    try:
        return " Z " not in Path(f"/proc/{pid}/stat").read_text()
    except OSError:
        return False


class Children(Case):
    def setUp(self) -> None:
        super().setUp()
        self.output = tempfile.NamedTemporaryFile("r")  # noqa: SIM115
        self.addCleanup(self.output.close)
        self.sink = os.open(self.output.name, os.O_WRONLY)
        self.addCleanup(os.close, self.sink)

    def hold(self) -> quorumd.Hold:
        return self.client.lock(self.name, ttl=3600, grace=0.2, outlives_process=True)

    def test_status_environment_and_leftovers(self) -> None:
        with self.hold() as hold:
            script = "setsid /bin/sleep 3600 & echo $! $QUORUMD_TOKEN $A $PWD; exit 3"
            status = hold.run(["sh", "-c", script], env={"A": "b"}, cwd="/", stdout=self.sink)
            leftover, *words = self.output.read().split()
            self.assertEqual((status, words), (3, [str(hold.token), "b", "/"]))
            self.assertFalse(is_running(leftover))
            self.assertRaises(FileNotFoundError, hold.run, ["/no/such/program"])
            for args in "true", [], ["a\0"]:
                self.assertRaises(quorumd.Invalid, hold.run, args)
            self.assertRaises(quorumd.Invalid, hold.run, ["true"], stdout=subprocess.PIPE)
            self.assertRaisesRegex(TypeError, "shell", hold.run, ["true"], shell=True)
            self.assertEqual(hold.run(["sh", "-c", "trap '' 40; kill -40 0; exit 4"]), 4)
        self.assertRaises(quorumd.HoldLost, hold.run, ["true"])
        with self.client.lock(self.name) as bound:
            self.assertRaisesRegex(quorumd.Invalid, "outlives_process", bound.run, ["true"])

    def test_a_release_waits_for_the_command(self) -> None:
        with ThreadPoolExecutor() as pool, self.hold() as hold:
            run = pool.submit(hold.run, ["sh", "-c", STUBBORN], stdout=self.sink)
            pids = until(self.output.readline).split()
            hold.release()
            self.assertFalse(any(map(is_running, pids)))
            self.assertRaises(quorumd.HoldLost, run.result, PATIENCE)

    def test_a_killed_watchdog_takes_the_command_along(self) -> None:
        with ThreadPoolExecutor() as pool, self.hold() as hold:
            run = pool.submit(hold.run, ["sh", "-c", STUBBORN], stdout=self.sink)
            pids = until(self.output.readline).split()
            os.kill(int(pids[0]), signal.SIGKILL)
            self.assertEqual(run.result(PATIENCE), -signal.SIGKILL)
            until(lambda: not any(map(is_running, pids)))

    def test_a_signal_to_the_holder_ends_the_command_before_the_next_holds(self) -> None:
        holder = self.program(f"""
            signal.signal(signal.SIGTERM, lambda *_: sys.exit())
            with client.lock(name, ttl=3600, grace=0.4, outlives_process=True) as hold:
                hold.run(["sh", "-c", {STUBBORN!r}])
        """)
        pids = self.said(holder).split()
        holder.terminate()
        with self.other.lock(self.name, wait=PATIENCE):
            self.assertFalse(any(map(is_running, pids)))

    def test_a_loss_ends_the_command_of_an_event_loop(self) -> None:
        async def work() -> None:
            client = quorumd.AsyncClient(self.node.socket)
            async with client.lock(self.name, ttl=3600, grace=0, outlives_process=True) as hold:
                await hold.run(["sh", "-c", STUBBORN], stdout=self.sink)

        with ThreadPoolExecutor() as pool:
            run = pool.submit(asyncio.run, work())
            pids = until(self.output.readline).split()
            self.other.release_lock(self.name, self.other.lock_view(self.name).holders[0].token)
            self.assertIsInstance(some(run.exception(PATIENCE)), quorumd.HoldLost)
            self.assertFalse(any(map(is_running, pids)))
