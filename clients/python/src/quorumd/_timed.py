"""A lock that ends by itself, through `POST /v1/locks/{name}?for=DURATION`.

Nothing runs in the background, so a program that hangs loses the lock.
"""

from __future__ import annotations

import contextlib
import os
from typing import TYPE_CHECKING

from ._call import Call, Daemon, pauses, random_key
from ._codec import Data, Duration, deadline_after, duration_text, to_bytes
from ._errors import Error, HoldLost, Invalid
from ._fence import Fence
from ._gathers import Block
from ._own_lease import LEAVE_WITHIN
from ._wait import NEVER, now, sleep_until
from .messages import Loss, TimedLockAnswer

if TYPE_CHECKING:
    from typing_extensions import Self

_NOT_HELD = "lock_not_held"
_OVERRUN = Loss(kind="expired", reason="the work has outlasted the timed lock")
_TAKEN = Loss(kind="reported", reason="somebody else has ended the timed lock before its deadline")


class _Retries:
    """Paces attempts for `retry_for` after the first failure.

    The retries of `Call` would hide when the granted attempt was sent, and would restart the wait.
    """

    def __init__(self, daemon: Daemon) -> None:
        self._retry_for = daemon.retry_for
        self._pauses = pauses()
        self._give_up = NEVER

    async def pause_or_raise(self, error: Error) -> None:
        self._give_up = min(self._give_up, now() + self._retry_for)
        again = now() + next(self._pauses)
        if not error.is_transient or again >= self._give_up:
            raise error
        await sleep_until(again)


async def acquire_timed(
    daemon: Daemon, name: Data, length: Duration, wait: Duration, **fields: object
) -> AsyncTimedLock:
    wait_until, retries = deadline_after(wait), _Retries(daemon)
    key, is_repeated = random_key(), False
    while True:
        call = daemon.call("POST", "/v1/locks/", name, **{"for": duration_text(length)})
        if daemon.retry_for:
            call.write(idempotency_key=key, retry_for=0)
        sent = now()
        if sent < wait_until:
            call.waiting(wait_until - sent)

        try:
            granted = await call.json(**fields).grant(TimedLockAnswer)
            return AsyncTimedLock(daemon, name, granted, sent)
        except Error as error:
            if error.code != _NOT_HELD:
                await retries.pause_or_raise(error)
                is_repeated = True
                continue

            # The queue entry of this key has ended before the caller learned of a grant. That
            # counts as a failure only if neither a wait nor an earlier attempt explains it.
            if not is_repeated and sent >= wait_until:
                error.is_transient = True
                await retries.pause_or_raise(error)
            key, is_repeated = random_key(), False


class AsyncTimedLock:
    """A lock that is held until its deadline, `release`, or the end of `async with`.

    Nothing cancels a block that overruns the deadline or is taken over, but its end raises
    `HoldLost`.
    """

    def __init__(self, daemon: Daemon, name: Data, granted: TimedLockAnswer, sent: float) -> None:
        self.token = granted.token
        """The fencing token."""
        self.watches_pid = granted.watches_pid
        """True if the latest grant or extension ends when this process exits: see `with_pid`."""
        self._daemon = daemon
        self._name = to_bytes(name)
        self._valid_until = sent + granted.until_ms / 1000
        self._pid = os.getpid()
        self._is_released = False
        self._block: Block | None = None
        self._early_end: Loss | None = None

    def __repr__(self) -> str:
        return f"<TimedLock token={self.token} remaining={self.remaining():.3f}>"

    def remaining(self) -> float:
        """Returns the seconds until the deadline, or 0 after `release` and in a forked child."""
        return max(0.0, self._valid_until - now()) if self._is_active() else 0.0

    def fence(self) -> Fence:
        """Returns the `fence` for writes that only the holder of this lock may make."""
        return Fence("lock", self._name, self.token)

    async def extend(self, seconds: Duration) -> None:
        """Keeps the lock for at least `seconds` from now.

        Raises `LockNotHeld` if the lock has ended. After any other error, the earlier deadline
        still holds.
        """
        if not self._is_active():
            raise Invalid("the lock was released, or belongs to the parent process")

        call, retries = self._call("POST", seconds), _Retries(self._daemon)
        while True:
            sent = now()
            try:
                granted = await call.grant(TimedLockAnswer)
                self.watches_pid = granted.watches_pid
                self._valid_until = max(self._valid_until, sent + granted.until_ms / 1000)
                return
            except Error as error:
                if error.code == _NOT_HELD:
                    self._early_end = _TAKEN if self.remaining() else self._early_end
                    self._valid_until = 0.0
                await retries.pause_or_raise(error)

    async def release(self) -> None:
        """Releases the lock, so stop the work first. If this fails, the lock ends by itself.

        Raises `HoldLost` if the deadline has passed, or if somebody else has ended the lock early,
        as a takeover with `--now` does. Does nothing in a forked child.
        """
        if self._pid != os.getpid():
            return

        if self._is_active() and not self.remaining():
            loss = await self._leave()
        else:
            # Without an idempotency key, a retry would take its own release for a takeover.
            loss = await self._release(self._call("DELETE").write(), NEVER)
        if loss:
            raise HoldLost(os.fsdecode(self._name), loss)

    async def _release(self, call: Call, deadline: float) -> Loss | None:
        """Returns a loss if the lock had ended while this program still relied on it."""
        was_active, self._is_released = self._is_active(), True
        try:
            await call.fetch(deadline)
        except Error as error:
            if error.code != _NOT_HELD:
                raise
            # After the deadline, the lock may have ended by itself while the request was under way.
            if was_active and now() < self._valid_until:
                return _TAKEN
        return None

    async def _leave(self) -> Loss | None:
        """Releases the lock with one attempt. If the lock was already lost, returns how."""
        if not self._is_active():
            return None

        loss = None if self.remaining() else self._early_end or _OVERRUN
        with contextlib.suppress(Error):  # The lock ends by itself.
            loss = await self._release(self._call("DELETE"), now() + LEAVE_WITHIN) or loss
        return loss

    async def __aenter__(self) -> Self:
        self._block = Block(os.fsdecode(self._name))
        return self

    async def __aexit__(self, _: object, error: object, __: object) -> None:
        try:
            if self._block:
                await self._block.end(now() + self.remaining() / 2)
        finally:
            loss = await self._leave()
        if loss and error is None:
            raise HoldLost(os.fsdecode(self._name), loss)

    def _is_active(self) -> bool:
        return not self._is_released and self._pid == os.getpid()

    def _call(self, method: str, length: Duration | None = None) -> Call:
        query = {"for": duration_text(length)}
        return self._daemon.call(method, "/v1/locks/", self._name, token=self.token, **query)
