"""All waiting, which is the only difference between the blocking and the asyncio client.

The package is written once, as coroutines that wait only through this module. In an event loop they
suspend as usual. Under `block` the same waits block the thread, so that a coroutine runs from its
start to its end without a loop, and KeyboardInterrupt unwinds it as a cancellation would.
"""

import asyncio
import contextlib
import contextvars
import math
import queue
import select
import socket
import threading
import time
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar, cast

T = TypeVar("T")

NEVER = math.inf
# Timers stand still while the host is suspended, so every wait reads the clock this often.
_NAP_MAX = 1.0

_is_blocking = contextvars.ContextVar("quorumd.is_blocking", default=False)


class DeadlinePassed(TimeoutError):
    """Has its own class, so that a TimeoutError from a signal handler reaches the program."""


def now() -> float:
    """Returns the seconds since the host booted, including suspend: the clock of `valid_until`."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def block(coroutine: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine of this package in the calling thread."""
    context = contextvars.copy_context()
    context.run(_is_blocking.set, True)
    try:
        context.run(coroutine.send, None)
    except StopIteration as end:
        return cast(T, end.value)
    raise AssertionError("a coroutine has waited without this module")


def in_thread(name: str, function: Callable[[], Coroutine[Any, Any, None]]) -> None:
    """Runs a coroutine in a thread that does not keep the process from exiting."""
    threading.Thread(target=lambda: block(function()), name=f"quorumd {name}", daemon=True).start()


def _nap(deadline: float) -> float:
    return max(0.0, min(deadline - now(), _NAP_MAX))


async def _nap_in_loop(event: asyncio.Event, deadline: float) -> None:
    timer = asyncio.get_running_loop().call_later(_nap(deadline), event.set)
    try:
        await event.wait()
    finally:
        timer.cancel()


async def sleep_until(deadline: float) -> None:
    while nap := _nap(deadline):
        if _is_blocking.get():
            time.sleep(nap)
        else:
            await asyncio.sleep(nap)


async def ready(sock: socket.socket, direction: int, deadline: float) -> None:
    """Waits for POLLIN or POLLOUT, until the deadline at most. May return early."""
    if _is_blocking.get():
        poll = select.poll()
        poll.register(sock, direction)
        poll.poll(_nap(deadline) * 1000)
        return
    loop, event, descriptor = asyncio.get_running_loop(), asyncio.Event(), sock.fileno()
    reads = direction == select.POLLIN
    (loop.add_reader if reads else loop.add_writer)(descriptor, event.set)
    try:
        await _nap_in_loop(event, deadline)
    finally:
        (loop.remove_reader if reads else loop.remove_writer)(descriptor)


def in_this_loop(function: Callable[[], object]) -> Callable[[], None]:
    """Returns a function by which any thread lets the running loop call `function`."""
    loop = asyncio.get_running_loop()

    def schedule() -> None:
        with contextlib.suppress(RuntimeError):  # The loop is closed.
            loop.call_soon_threadsafe(function)

    return schedule


class Wakeup:
    """Lets any thread end one wait of the thread or task that created this."""

    def __init__(self) -> None:
        self._event = asyncio.Event()
        # Unlike `threading.Event`, this queue may be used in a signal handler.
        self._queue = queue.SimpleQueue[None]()
        self.wake = self._put if _is_blocking.get() else in_this_loop(self._event.set)

    def _put(self) -> None:
        self._queue.put(None)

    async def wait(self, deadline: float) -> None:
        """Waits for `wake`, until the deadline at most. May return early."""
        if _is_blocking.get():
            with contextlib.suppress(queue.Empty):
                self._queue.get(timeout=_nap(deadline))
        else:
            await _nap_in_loop(self._event, deadline)
