"""Stops the block of an `async with` when its lock or leadership is lost."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import logging
import sys
import weakref

from ._follower import Validity
from ._wait import NEVER, in_this_loop, now

_log = logging.getLogger("quorumd")

# Work that has survived its cancellation needs its grace again, and at least this long.
_TIME_TO_STOP_MIN = 1.0
_INSIST_EVERY = 0.1

# The blocks in which a task runs, or was started.
_BLOCKS = contextvars.ContextVar[frozenset[object]]("quorumd.blocks")


def _was_started_in(block: object, task: asyncio.Task[object]) -> bool:
    if sys.version_info >= (3, 12):
        contexts = [task.get_context()]
    else:  # Python 3.11 hides that context, but a `TaskGroup` gives its callback a copy.
        contexts = [context for _, context in getattr(task, "_callbacks", None) or ()]
    return any(block in context.get(_BLOCKS, ()) for context in contexts)


class CancelOnLoss:
    """Cancels the current task when the lock is lost, as `asyncio.timeout` does at a deadline.

    With `insists`, it cancels again and again once the work's time is up. One cancellation is not
    enough, because a `TaskGroup` before Python 3.13 drops it while a child is failing. That
    includes the block's tasks that have survived a cancellation: a `TaskGroup` passes on only one.
    """

    def __init__(self, name: str, standing: Validity, *, insists: bool) -> None:
        task = asyncio.current_task()
        assert task
        self._name = name
        self._task = task
        self._standing = standing
        self._insists = insists
        self._message = f"{name!r} is lost"
        self._has_ended = False
        self._cancellations = 0
        self._has_warned = False
        self._insist_at = NEVER
        self._others_at_entry = self._others_at_loss = self._other_cancellations()
        # On Python 3.11, a callback that the block adds to an older task carries the mark too.
        # Only a block that insists looks for its children.
        self._older_tasks = weakref.WeakSet(asyncio.all_tasks() if insists else {task})
        self._mark = object()
        _BLOCKS.set(_BLOCKS.get(frozenset()) | {self._mark})
        look = in_this_loop(self._look)
        self._listening = contextlib.ExitStack()
        self._listening.enter_context(standing.listening(look))
        look()

    def _look(self) -> None:
        loss = self._standing.state().loss
        if loss and loss.kind != "released" and not (self._has_ended or self._cancellations):
            if self._insists:
                self._insist_at = self._time_to_insist()
                self._task.get_loop().call_later(self._insist_at - now(), self._insist)
            self._cancel()

    def _time_to_insist(self) -> float:
        """Work that is cancelled now gets its grace, and more if its last step lasts longer."""
        grace = self._standing.grace
        return max(now() + grace, self._standing.latest_deadline - max(grace, _TIME_TO_STOP_MIN))

    def _insist(self) -> None:
        if not (self._has_ended or self._task.done()):
            self._cancel_again(self._cancelled_children())
            self._cancel()
            self._task.get_loop().call_later(_INSIST_EVERY, self._insist)

    def _cancel(self) -> None:
        self._others_at_loss = self._other_cancellations()
        self._cancellations += self._task.cancel(self._message)

    def _cancelled_children(self) -> list[asyncio.Task[object]]:
        """Returns the block's running tasks that were cancelled.

        This spares a task that nobody has cancelled, such as that of a connection pool.
        """
        if sys.version_info >= (3, 11):
            return [
                task
                for task in asyncio.all_tasks().difference(self._older_tasks)
                if task.cancelling() and _was_started_in(self._mark, task)
            ]
        return []

    def _cancel_again(self, children: list[asyncio.Task[object]]) -> None:
        if not self._has_warned:
            self._has_warned = True
            tasks = ", ".join(sorted(task.get_name() for task in children or [self._task]))
            _log.warning("the work of %r has not ended: cancelling %s again", self._name, tasks)
        for task in children:
            task.cancel(self._message)

    async def wait_for_children(self) -> None:
        """Waits for the block's cancelled tasks. Call this after `end`.

        They can outlast the block, because `asyncio.gather` raises when its first child has ended.
        """
        insist_at = min(self._insist_at, self._time_to_insist())
        interruption = None
        while stopping := self._cancelled_children():
            if now() >= insist_at:
                self._cancel_again(stopping)
            try:
                await asyncio.wait(stopping, timeout=_INSIST_EVERY)
            except asyncio.CancelledError as cancelled:
                interruption = cancelled
        if interruption:
            raise interruption

    def _other_cancellations(self) -> int:
        """Before Python 3.11, tasks do not count them."""
        if sys.version_info >= (3, 11):
            return self._task.cancelling() - self._cancellations
        return 0

    def end(self, error: BaseException | None) -> bool:
        """Returns True if the block has ended with the loss's cancellation, and with no other."""
        self._has_ended = True
        self._listening.close()
        _BLOCKS.set(_BLOCKS.get(frozenset()) - {self._mark})
        others = self._other_cancellations()
        if sys.version_info >= (3, 11):
            for _ in range(self._cancellations):
                self._task.uncancel()

        if not (self._cancellations and isinstance(error, asyncio.CancelledError)):
            return False
        if others <= self._others_at_entry:
            return True
        # The count also includes cancellations that are long over, such as that of a `TaskGroup`.
        return others <= self._others_at_loss and not self._involves_another(error)

    def _involves_another(self, error: BaseException | None) -> bool:
        """Returns True if the error is another cancellation, or has interrupted its clean-up."""
        while error:
            if isinstance(error, asyncio.CancelledError) and error.args != (self._message,):
                return True
            error = error.__context__
        return False
