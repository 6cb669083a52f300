"""Stops the block of an `async with` when its lock or leadership is lost."""

from __future__ import annotations

import asyncio
import contextlib
import sys
import weakref

from ._follower import Validity
from ._gathers import INSIST_EVERY, Block, is_cancelling
from ._wait import NEVER, in_this_loop, now

# Work that has survived its cancellation needs its grace again, and at least this long.
_TIME_TO_STOP_MIN = 1.0


def _was_started_in(block: Block, task: asyncio.Task[object]) -> bool:
    if sys.version_info >= (3, 12):
        contexts = [task.get_context()]
    else:  # Python 3.11 hides that context, but a `TaskGroup` gives its callback a copy.
        contexts = [context for _, context in getattr(task, "_callbacks", None) or ()]
    return any(block.is_in(context) for context in contexts)


class CancelOnLoss:
    """Cancels the current task when the lock is lost, as `asyncio.timeout` does at a deadline.

    With `insists`, it cancels again and again once the work's time is up. One cancellation is not
    enough, because a `TaskGroup` before Python 3.13 drops it while a child is failing. That
    includes the block's tasks that have survived a cancellation: a `TaskGroup` passes on only one.
    """

    def __init__(self, name: str, standing: Validity, *, insists: bool) -> None:
        self._block = Block(name)
        self._task = self._block.task
        self._standing = standing
        self._insists = insists
        self._message = f"{name!r} is lost"
        self._has_ended = False
        self._cancellations = 0
        self._insist_at = NEVER
        self._others_at_entry = self._others_at_loss = self._other_cancellations()
        # On Python 3.11, a callback that the block adds to an older task carries the mark too.
        # Only a block that insists looks for its children.
        self._older_tasks = weakref.WeakSet(asyncio.all_tasks() if insists else ())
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
            self._block.cancel_again(self._cancelled_children(), self._message)
            self._cancel()
            self._task.get_loop().call_later(INSIST_EVERY, self._insist)

    def _cancel(self) -> None:
        self._others_at_loss = self._other_cancellations()
        self._cancellations += self._task.cancel(self._message)

    def _cancelled_children(self) -> list[asyncio.Task[object]]:
        """Returns the block's running tasks that were cancelled.

        This spares a task that nobody has cancelled, such as that of a connection pool.
        """
        return [
            task
            for task in asyncio.all_tasks().difference(self._older_tasks)
            if is_cancelling(task) and _was_started_in(self._block, task)
        ]

    async def end_children(self) -> None:
        """Call this after `end`, and before the hand-over."""
        await self._block.end(min(self._insist_at, self._time_to_insist()))

    def _other_cancellations(self) -> int:
        """Before Python 3.11, tasks do not count them."""
        if sys.version_info >= (3, 11):
            return self._task.cancelling() - self._cancellations
        return 0

    def end(self, error: BaseException | None) -> bool:
        """Returns True if the block has ended with the loss's cancellation, and with no other."""
        self._has_ended = True
        self._listening.close()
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
