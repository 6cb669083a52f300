"""One thread that waits for all renewals, so that a waiter needs no thread between them."""

import _queue
import contextlib
import heapq
import itertools
import os
from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from typing import Any

from ._wait import in_thread, nap_before, now


@dataclass
class _Job:
    interval: float
    task: Callable[[], Coroutine[Any, Any, None]]
    is_wanted: Callable[[], bool]
    is_running: bool = False

    def start(self) -> None:
        """Uses another thread, so that a request that hangs delays no other job."""
        if not self.is_running:
            self.is_running = True
            try:
                in_thread(self._run)
            except RuntimeError:  # There are too many threads for now, or the interpreter exits.
                self.is_running = False

    async def _run(self) -> None:
        try:
            await self.task()
        finally:
            self.is_running = False


class _Timer:
    """It has no mutex, so neither a signal handler nor a KeyboardInterrupt can leave it stuck.

    Two callers can start a thread each, which is harmless: each job goes to one of them.
    """

    def __init__(self) -> None:
        self._added = _queue.SimpleQueue[tuple[float, int, _Job]]()
        self._numbers = itertools.count()
        self._threads: set[object] = set()

    def add(self, job: _Job) -> None:
        self._added.put((now() + job.interval, next(self._numbers), job))
        if not self._threads:
            in_thread(self._run)

    async def _run(self) -> None:
        thread = object()
        # A job can arrive after the last one has ended, and before this thread has left the set.
        while not self._added.empty():
            self._threads.add(thread)
            try:
                self._serve()
            finally:
                self._threads.remove(thread)

    def _serve(self) -> None:
        """Returns when no job is left."""
        jobs: list[tuple[float, int, _Job]] = []
        while True:
            with contextlib.suppress(_queue.Empty):
                heapq.heappush(jobs, self._added.get(timeout=nap_before(jobs[0][0] if jobs else 0)))
            while jobs:
                due, number, job = jobs[0]
                if not job.is_wanted():
                    heapq.heappop(jobs)
                elif due <= now():
                    job.start()
                    heapq.heapreplace(jobs, (now() + job.interval, number, job))
                else:
                    break
            else:
                return


# By process, because a fork copies no threads, and some servers fork without Python's hooks.
_timers: dict[int, _Timer] = {}


def repeat_in_thread(
    interval: float, task: Callable[[], Coroutine[Any, Any, None]], is_wanted: Callable[[], bool]
) -> None:
    """Runs a coroutine after each interval unless it still runs, until it is no longer wanted."""
    timer = _timers.get(os.getpid()) or _timers.setdefault(os.getpid(), _Timer())
    timer.add(_Job(interval, task, is_wanted))
