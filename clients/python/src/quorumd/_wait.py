"""All waiting, which is the only difference between the blocking and the asyncio client.

The package is written once, as coroutines that wait only through this module. In an event loop they
suspend as usual. Under `block` the same waits block the thread, so that a coroutine runs from its
start to its end without a loop, and KeyboardInterrupt unwinds it as a cancellation would.
"""

import _queue
import _socket
import asyncio
import contextlib
import contextvars
import math
import select
import sys
import time
from collections.abc import Callable, Coroutine
from typing import Any, Literal, TypeVar, cast

from ._linux import NEEDS_LINUX
from ._threads import is_green, native_select, start_native

T = TypeVar("T")

POLLIN, POLLOUT = native_select.POLLIN, native_select.POLLOUT
NEVER = math.inf
# conda's builds of Python lack this name in `time`.
_CLOCK_BOOTTIME = 7
# Timers stand still while the host is suspended, so every wait reads the clock this often.
_NAP_MAX = 1.0
# Another thread cannot wake a greenlet, which therefore polls this often.
_GREEN_NAP_MAX = 0.02

_waiter = contextvars.ContextVar[Literal["task", "thread", "greenlet"]]("waiter", default="task")
_undo = contextvars.ContextVar[list[Callable[[], None]] | None]("undo", default=None)


class DeadlinePassed(TimeoutError):
    """Has its own class, so that a TimeoutError from a signal handler reaches the program."""


def now() -> float:
    """Returns the seconds since the host booted, including suspend: the clock of `valid_until`."""
    if sys.platform != "linux":
        raise NotImplementedError(NEEDS_LINUX)
    return time.clock_gettime(_CLOCK_BOOTTIME)


def block(coroutine: Coroutine[Any, Any, T], undo: list[Callable[[], None]] | None = None) -> T:
    """Runs a coroutine of this package in the calling thread. `unless_returned` adds to `undo`."""
    context = contextvars.copy_context()
    context.run(_waiter.set, "greenlet" if is_green() else "thread")
    context.run(_undo.set, undo)
    return _run(context, coroutine)


def unless_returned(undo: Callable[[], None]) -> None:
    """Calls a function if the current blocking call fails, even after its coroutine has ended."""
    if (steps := _undo.get()) is not None:
        steps.append(undo)


def in_thread(function: Callable[[], Coroutine[Any, Any, None]]) -> None:
    """Runs a coroutine in a thread that does not keep the process from exiting."""
    context = contextvars.Context()
    context.run(_waiter.set, "thread")
    start_native(lambda: _run(context, function()))


def _run(context: contextvars.Context, coroutine: Coroutine[Any, Any, T]) -> T:
    try:
        context.run(coroutine.send, None)
    except StopIteration as end:
        return cast(T, end.value)
    raise AssertionError("a coroutine has waited without this module")


def nap_before(deadline: float) -> float:
    """Returns how long to wait before reading the clock again."""
    return max(0.0, min(deadline - now(), _NAP_MAX))


async def _nap_in_loop(event: asyncio.Event, deadline: float) -> None:
    timer = asyncio.get_running_loop().call_later(nap_before(deadline), event.set)
    try:
        await event.wait()
    finally:
        timer.cancel()


async def sleep_until(deadline: float) -> None:
    while nap := nap_before(deadline):
        match _waiter.get():
            case "task":
                await asyncio.sleep(nap)
            case "thread":
                native_select.poll().poll(nap * 1000)
            case "greenlet":
                time.sleep(nap)


async def ready(sock: _socket.socket, direction: int, deadline: float) -> None:
    """Waits for POLLIN or POLLOUT, until the deadline at most. May return early."""
    reads, waiter = direction == POLLIN, _waiter.get()
    if waiter == "greenlet" and not hasattr(select, "poll"):  # eventlet removes it.
        select.select([sock] if reads else [], [] if reads else [sock], [], nap_before(deadline))
        return
    if waiter != "task":
        poll = select.poll() if waiter == "greenlet" else native_select.poll()
        poll.register(sock, direction)
        poll.poll(nap_before(deadline) * 1000)
        return
    loop, event, descriptor = asyncio.get_running_loop(), asyncio.Event(), sock.fileno()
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
        self._queue = _queue.SimpleQueue[None]()
        self.wake = in_this_loop(self._event.set) if _waiter.get() == "task" else self._put

    def _put(self) -> None:
        self._queue.put(None)

    async def wait(self, deadline: float) -> None:
        """Waits for `wake`, until the deadline at most. May return early."""
        match _waiter.get():
            case "task":
                await _nap_in_loop(self._event, deadline)
            case "thread":
                with contextlib.suppress(_queue.Empty):
                    self._queue.get(timeout=nap_before(deadline))
            case "greenlet":
                time.sleep(min(nap_before(deadline), _GREEN_NAP_MAX))
