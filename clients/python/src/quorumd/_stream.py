"""What all streams have in common, and those that end with their connection."""

from __future__ import annotations

import abc
import contextlib
import functools
from collections.abc import AsyncIterator, Callable, Coroutine, Generator, Mapping
from contextlib import AbstractAsyncContextManager
from typing import TYPE_CHECKING, Any, Generic, ParamSpec, TypeVar

from ._call import ANSWER_GRACE, Lines
from ._codec import Duration, deadline_after, decode
from ._errors import Broken, Error, TimedOut
from ._own_lease import LEAVE_WITHIN, OwnLease
from ._wait import DeadlinePassed, now
from .messages import BarrierReady, BarrierState, BarrierWaiting

if TYPE_CHECKING:
    from typing_extensions import Self

P = ParamSpec("P")
T = TypeVar("T")
R = TypeVar("R", bound=AbstractAsyncContextManager[Any], covariant=True)


class AsyncStream(abc.ABC, Generic[T]):
    """Messages from the daemon, for `async for`. Leaving `async with` closes the stream."""

    _lines: Lines | None = None
    _is_closed = False

    async def next(self, timeout: Duration | None = None) -> T | None:
        """Returns the next message, or None if the stream has ended or was closed.

        Raises the built-in TimeoutError if no message arrives within `timeout`. Neither that nor a
        cancellation loses a message. An `Error` ends the stream.
        """
        deadline = deadline_after(timeout)
        try:
            return None if self._is_closed else await self._next(deadline)
        except Error:
            if self._is_closed:
                return None
            await self.close()
            raise
        finally:
            if self._is_closed:
                self._disconnect()

    async def close(self) -> None:
        """Ends the stream, also for another thread or task that waits for a message."""
        self._is_closed = True
        self._disconnect()

    @abc.abstractmethod
    async def _next(self, deadline: float) -> T | None: ...

    def _disconnect(self) -> None:
        lines, self._lines = self._lines, None
        if lines:
            lines.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        if (message := await self.next()) is None:
            raise StopAsyncIteration
        return message

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


class States(AsyncStream[T]):
    """Messages whose class depends on their `state`. Unknown states are skipped."""

    def __init__(self, lines: Lines, kinds: Mapping[str, type[T]]) -> None:
        self._lines = lines
        self._kinds = kinds

    async def _next(self, deadline: float) -> T | None:
        while (lines := self._lines) and (message := await lines.next(deadline)):
            if kind := self._kinds.get(message.get("state", "")):
                return decode(kind, message)
        return None


class Chunks(AsyncStream[bytes]):
    def __init__(self, lines: Lines) -> None:
        self._lines = lines
        self._response = lines.response

    async def _next(self, deadline: float) -> bytes | None:
        return await self._response.chunk(deadline)


class BarrierWait(AsyncStream[BarrierState]):
    def __init__(self, lines: Lines, wait: Duration | None, lease: OwnLease | None = None) -> None:
        """`lease` exists only behind an agent, which binds no lease to the connection."""
        self._lines = lines
        self._lease = lease
        if lease:
            lease.end_with(self)
        self._give_up = deadline_after(wait) + ANSWER_GRACE
        self._last: BarrierWaiting | None = None

    async def close(self) -> None:
        await super().close()
        if self._lease:
            with contextlib.suppress(Error):  # It continues in the background.
                await self._lease.revoke(LEAVE_WITHIN)

    async def _next(self, deadline: float) -> BarrierState | None:
        while lines := self._lines:
            try:
                message = await lines.expect(min(deadline, self._give_up))
            except DeadlinePassed:
                if now() < self._give_up:
                    raise
                raise TimedOut("the wait timed out, and the daemon is not responding") from None
            match message.get("state"):
                case "ready":
                    self._disconnect()
                    if self._lease:
                        self._lease.abandon()
                    return decode(BarrierReady, message)
                case "waiting" if (waiting := decode(BarrierWaiting, message)) != self._last:
                    self._last = waiting
                    return waiting
                case "lost":
                    raise Broken(
                        f"the queue entry at the barrier was lost: {message.get('reason')}"
                    )
        return None


class Opening(Coroutine[Any, Any, R]):
    """A coroutine that `async with` and `async for` also accept, in place of its result."""

    def __init__(self, coroutine: Coroutine[Any, Any, R]) -> None:
        self._coroutine = coroutine

    def __await__(self) -> Generator[Any, None, R]:
        return self._coroutine.__await__()

    def send(self, value: Any) -> Any:
        return self._coroutine.send(value)

    def throw(self, *error: Any) -> Any:
        return self._coroutine.throw(*error)

    def close(self) -> None:
        self._coroutine.close()

    async def __aenter__(self) -> R:
        self._result = await self._coroutine
        await self._result.__aenter__()
        return self._result

    async def __aexit__(self, *error: Any) -> None:
        await self._result.__aexit__(*error)

    async def __aiter__(self: Opening[AsyncStream[T]]) -> AsyncIterator[T]:
        async with self as stream:
            async for message in stream:
                yield message


def opening(function: Callable[P, Coroutine[Any, Any, R]]) -> Callable[P, Opening[R]]:
    @functools.wraps(function)
    def wrapper(*args: P.args, **kwargs: P.kwargs) -> Opening[R]:
        return Opening(function(*args, **kwargs))

    return wrapper
