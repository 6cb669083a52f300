"""Ends the children that `asyncio.gather` has left behind, before their block hands over.

`gather` raises as soon as one child has failed or was cancelled, while the others keep running.
asyncio has no public way to find them, and a search of all tasks could not tell them from the
children of a background task. So this module notes each future that `gather` creates in a block.
"""

from __future__ import annotations

import asyncio
import contextvars
import functools
import logging
import sys
import weakref
from collections.abc import Collection
from typing import Any

from ._wait import now

_log = logging.getLogger("quorumd")

INSIST_EVERY = 0.1

# The blocks in which a task runs, or was started.
_BLOCKS = contextvars.ContextVar[frozenset["Block"]]("quorumd.blocks")


@functools.cache
def _observe_gathers() -> None:
    """Changes nothing about what `gather` does."""
    kind = vars(asyncio.tasks)["_GatheringFuture"]
    initialize = kind.__init__

    @functools.wraps(initialize)
    def initialize_and_note(gather: asyncio.Future[Any], *args: object, **options: object) -> None:
        initialize(gather, *args, **options)
        for block in _BLOCKS.get(()):
            block.note(gather)

    kind.__init__ = initialize_and_note


def is_cancelling(future: asyncio.Future[Any]) -> bool:
    """Before Python 3.11, a task does not remember that it was cancelled."""
    if sys.version_info >= (3, 11) and isinstance(future, asyncio.Task):
        return future.cancelling() > 0
    return bool(getattr(future, "_cancel_requested", False))


def _has_ended_for_its_caller(future: asyncio.Future[Any]) -> bool:
    """An exception that nobody has retrieved shows that nobody has awaited the future."""
    return future.done() and (is_cancelling(future) or not future._log_traceback)


class Block:
    """The block of an `async with`, from when the current task enters it."""

    def __init__(self, name: str) -> None:
        task = asyncio.current_task()
        assert task
        self.task = task
        self._name = name
        self._has_warned = False
        # Each `gather` with the task that has called it. Its running children keep it alive.
        self._gathers = weakref.WeakKeyDictionary[Any, weakref.ref[asyncio.Task[Any]]]()
        _observe_gathers()
        _BLOCKS.set(_BLOCKS.get(frozenset()) | {self})

    def is_in(self, context: contextvars.Context) -> bool:
        """Returns True if the context was copied inside this block."""
        return self in context.get(_BLOCKS, ())

    def note(self, gather: asyncio.Future[Any]) -> None:
        loop = gather.get_loop()
        if loop is self.task.get_loop() and (caller := asyncio.current_task(loop)):
            self._gathers[gather] = weakref.ref(caller)

    async def end(self, insist_at: float) -> None:
        """Cancels what is left of each `gather` that the block has awaited, and waits for it.

        The children can clean up until `insist_at`. A cancellation of the block is raised last.
        """
        _BLOCKS.set(_BLOCKS.get(frozenset()) - {self})
        cancelled: set[asyncio.Future[Any]] = set()
        interruption = None
        while gathers := self._abandoned_gathers():
            left = {child for gather in gathers for child in _running_children(gather)}
            for gather in filter(is_cancelling, gathers):
                cancelled.update(gather._children)

            if now() >= insist_at and (stubborn := left & cancelled):
                self.cancel_again(stubborn, f"the block of {self._name!r} has ended")
            for child in left - cancelled:
                if not is_cancelling(child):
                    child.cancel(f"the block of {self._name!r} has ended")
            cancelled |= left

            try:
                await asyncio.wait(left, timeout=INSIST_EVERY)
            except asyncio.CancelledError as error:
                interruption = error
        if interruption:
            raise interruption

    def _abandoned_gathers(self) -> list[Any]:
        return [
            gather
            for gather, caller in self._gathers.items()
            if _has_ended_for_its_caller(gather)
            and self._has_awaited(caller())
            and _running_children(gather)
        ]

    def _has_awaited(self, task: asyncio.Task[Any] | None) -> bool:
        """A task that outlives the block, such as that of a connection pool, keeps its children."""
        return task is None or task is self.task or _has_ended_for_its_caller(task)

    def cancel_again(self, children: Collection[asyncio.Future[Any]], message: str) -> None:
        """Warns once, with the name of the block's own task if there are no children."""
        tasks = [child for child in children if isinstance(child, asyncio.Task)]
        if not self._has_warned:
            self._has_warned = True
            names = ", ".join(sorted(task.get_name() for task in tasks or [self.task]))
            _log.warning("the work of %r has not ended: cancelling %s again", self._name, names)
        for child in children:
            child.cancel(message)


def _running_children(gather: Any) -> list[asyncio.Future[Any]]:
    """The task that ends the block may be a child itself, if it closes an `AsyncExitStack`."""
    own = asyncio.current_task()
    return [child for child in gather._children if not child.done() and child is not own]
