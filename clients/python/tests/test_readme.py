"""Runs the code of the README, and its recipes while they and their daemon suffer faults."""

import contextlib
import importlib.metadata
import io
import os
import re
import signal
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any
from unittest import mock

from harness import PATIENCE, PROGRAM, Case, needs, some, stopped, until

PAGE = (Path(__file__).parents[1] / "README.md").read_text(encoding="utf-8")
BLOCKS = re.findall(
    "```python\n(.*?)```", re.sub(r"\b(ttl|stale_after)=10\b", r"\1=2", PAGE), re.DOTALL
)
# `tests/daemon/manual/examples/consumers.rs` runs the recipes for long work.
BLOCKS = [block for block in BLOCKS if "candidate.lead(" not in block]
# A new block fails here until it has a test.
FIRST, KEYS, REGISTER, MIRROR, WATCH, STEPS, REMINDERS, TIMED = BLOCKS[:8]
LEAD, FENCE, RUN, ASYNCIO, THREAD, PYTEST = BLOCKS[8:]

# What the recipes call. Each function appends a line to the file of its name.
APPLICATION = """
os.chdir({directory!r})
def print(*words):
    pass
record = client.get("app/step")
def log(file, *words):
    with open(file, "a") as lines:
        lines.write(" ".join(map(str, words)) + "\\n")
def serve():
    signal.pause()
def configure(values, stale):
    log("configure", values["app/step"].decode(), stale)
def handle(events):
    log("handle", *(event.text for event in events))
def work(token):
    log("work", token)
    time.sleep(0.02)
async def index(token):
    while True:
        log("index", token)
        await asyncio.sleep(0.02)
"""
# The work is done by a grandchild that has its own session and ignores SIGTERM.
BACKUP = """#!/bin/sh
trap '' TERM
setsid sh -c 'while echo $QUORUMD_TOKEN >>backup; do sleep 0.05; done' &
wait
"""
# As a service manager would, this starts the recipe again after a loss.
RESTARTING = "while True:\n try: exec({!r})\n except quorumd.HoldLost: pass"
# Cancels the recipe during its first batch, which lasts until a line of input arrives.
CANCELLING = """
began = threading.Event()
def batches():
    return range(2)
def write(batch, token):
    began.set()
    input()
async def main():
    task = asyncio.create_task(export_in_thread())
    await asyncio.to_thread(began.wait)
    task.cancel()
    await asyncio.wait([task])
    print("cancelled")
asyncio.run(main())
"""
ELECTIONS = {"work": "reports", "index": "indexer"}


class Readme(Case):
    def setUp(self) -> None:
        super().setUp()
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.directory = Path(directory.name)

    def test_the_first_steps(self) -> None:
        names: dict[str, Any] = {}
        environment = mock.patch.dict(os.environ, QUORUMD_SOCKET=str(self.node.socket))
        with environment, contextlib.redirect_stdout(io.StringIO()):
            exec(FIRST + KEYS, names)
        self.assertEqual((self.value("app/color"), self.value("app/owner")), (b"BLUE", b"web1"))

    def test_the_candidate_works_in_its_turn(self) -> None:
        with self.other.lead("billing", ttl=PATIENCE):
            program = self.program("def bill(token, timeout): print(token); sys.exit()\n" + STEPS)
            until(lambda: self.other.election("billing").candidates)
        self.assertTrue(self.said(program).isdigit())
        self.assertEqual(program.wait(PATIENCE), 0)

    def test_the_function_runs_in_its_turn(self) -> None:
        program = self.program("def remind(token): print(token); sys.exit()\n" + REMINDERS)
        self.assertTrue(self.said(program).isdigit())
        self.assertEqual(program.wait(PATIENCE), 0)

    def test_the_timed_lock_is_released_after_the_work(self) -> None:
        ship = mock.Mock()
        exec(TIMED, {"client": self.client, "ship": ship})
        ship.assert_called_once()
        self.assertFalse(self.other.lock_view("order-17").holders)

    def test_a_thread_keeps_its_lock_when_its_task_is_cancelled(self) -> None:
        program = self.program(THREAD + CANCELLING)
        self.assertEqual(self.said(program), "cancelled")
        self.assertTrue(self.other.lock_view("export").holders)
        some(program.stdin).write(b"\n")
        self.assertEqual(program.wait(PATIENCE), 0)

    @needs("pytest")
    def test_the_fixture_gives_each_test_an_empty_cluster(self) -> None:
        second = "def test_empty(quorumd_client): assert quorumd_client.status().revision == 1"
        (self.directory / "test_it.py").write_text(f"import pytest, quorumd\n{PYTEST}{second}")
        command = [sys.executable, "-m", "pytest", "-Werror", "-pno:cacheprovider"]
        command.append(str(self.directory))
        if not any(importlib.metadata.distributions(name="quorumd")):
            command += ["-p", "quorumd.pytest_plugin"]
        environment = {**os.environ, "QUORUMD": str(PROGRAM)}
        done = subprocess.run(command, env=environment, capture_output=True, text=True)
        self.assertIn("2 passed", done.stdout, done.stderr)

    def test_the_recipes_survive_faults(self) -> None:
        (self.directory / "backup.sh").write_text(BACKUP)
        (self.directory / "backup.sh").chmod(0o755)
        self.step = 0
        self.other.put("app/step", "0")
        stock = self.other.lock("stock", ttl=PATIENCE)
        run, lead = RESTARTING.format(RUN), ASYNCIO + "asyncio.run(main())"
        head = APPLICATION.format(directory=str(self.directory))
        recipes = FENCE, REGISTER, MIRROR, WATCH, LEAD, lead, run
        fence, *programs = [self.program(head + recipe) for recipe in recipes]
        until(lambda: self.lines("handle") and self.other.lock_view("stock").waiters)
        self.until_all_work()

        with self.node.down(signal.SIGKILL):
            self.take_over()
            until(lambda: self.lines("configure")[-1].endswith("True"))
        self.until_all_work()

        with stopped(self.node.process):
            self.take_over()
        with self.node.down(signal.SIGTERM):  # A planned restart, while the recipes recover.
            self.change()
        self.until_all_work()

        with contextlib.ExitStack() as pauses:
            for program in fence, *programs:
                pauses.enter_context(stopped(program))
            stock.release()
            self.take("backup")  # The daemon keeps the other leases, which the programs give up.
        self.until_all_work()
        self.assertEqual((fence.wait(PATIENCE), self.value("stock/x")), (0, b"4"))

        self.assertEqual(self.lines("handle"), [str(step) for step in range(self.step + 1)])
        for program in programs:
            self.assertIsNone(program.poll())
            program.kill()
        self.take_over()
        for file in *ELECTIONS, "backup":
            tokens = list(map(int, self.lines(file)))
            self.assertEqual(tokens, sorted(tokens), f"two holders have written to {file}")

    def lines(self, file: str) -> list[str]:
        path = self.directory / file
        return path.read_text().split("\n")[:-1] if path.exists() else []

    def change(self) -> None:
        self.step += 1
        self.other.put("app/step", str(self.step))

    def take(self, file: str) -> None:
        """Works as the next holder on another node, for longer than one step of the recipe."""
        take = self.other.lead if file in ELECTIONS else self.other.lock
        with take(ELECTIONS.get(file, file), wait=PATIENCE) as hold:
            with open(self.directory / file, "a") as lines:
                print(hold.token, file=lines)
            self.assertIsNone(hold.lost(0.1))

    def take_over(self) -> None:
        for file in "backup", *ELECTIONS:
            self.take(file)
        until(lambda: not self.other.get("services/web1"))
        self.change()

    def until_all_work(self) -> None:
        self.change()
        until(lambda: self.lines("configure")[-1:] == [f"{self.step} False"])
        until(lambda: self.lines("handle")[-1] == str(self.step))
        self.assertEqual(until(lambda: self.other.get("services/web1")).text, "10.0.0.1:80")
        for file in "backup", *ELECTIONS:
            self.until_written(file)

    def until_written(self, file: str) -> None:
        before = len(self.lines(file))
        until(lambda: len(self.lines(file)) > before)
