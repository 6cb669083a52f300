"""A lock or an election that this process holds."""

from __future__ import annotations

import contextlib
import logging
import os
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, TypedDict

from ._call import WriteOptions
from ._cancel import CancelOnLoss
from ._child import Argument, Child, RunOptions
from ._codec import Data, Duration, deadline_after, seconds, to_bytes
from ._errors import Error, HoldLost, Invalid, LeaseNotFound, LockNotHeld
from ._fence import HoldFence, fence_query
from ._follower import LEASE_ENDED, PLACE_RELEASED, RELEASED, Standing
from ._guard import AsyncOwner
from ._own_lease import LEAVE_WITHIN
from ._wait import NEVER, now
from .messages import HoldState, Loss, ReleaseAnswer

if TYPE_CHECKING:
    from typing_extensions import Self, Unpack

_log = logging.getLogger("quorumd")


class HoldNote(TypedDict):
    """What another process on this host needs for `adopt_hold`. It can be stored as JSON."""

    name: str
    token: int
    place: str
    lease: str
    ttl: float
    grace: float
    valid_until: float


class BaseHold:
    """What `Hold` and `AsyncHold` do without waiting. Any thread may call these methods."""

    # Shared by the whole process, because a leader loop gets a new `Hold` for each attempt.
    _has_warned_of_ttl = False

    def __init__(self, name: str, token: int, place: str, standing: Standing) -> None:
        self.name = name
        self.token = token
        """The fencing token, which is greater for every later holder."""
        self.lease = standing.lease.id
        """Keys with this lease are deleted when the lock is released or lost."""
        self.ttl = standing.lease.ttl
        self._place = place
        self._standing = standing

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.name!r} token={self.token} {self.state().condition}>"

    def state(self) -> HoldState:
        """Returns the current state."""
        return self._standing.state()

    def valid_until(self) -> float:
        """Returns until when nobody else can hold, as a time of `quorumd.now()`."""
        return self.state().valid_until

    def remaining(self) -> float:
        """Returns the seconds until the lease deadline, or 0 once the lock is lost."""
        state = self.state()
        return 0.0 if state.loss else max(0.0, state.valid_until - now())

    def check(self, needed: Duration = 0) -> None:
        """Raises `HoldLost` unless work that takes `needed` ends before anybody else can hold."""
        if (left := self.remaining()) <= seconds(needed):
            self._warn_if_ttl_is_short(seconds(needed))
            reason = f"its lease is valid for {left:.1f} s, and {seconds(needed):g} s are needed"
            raise HoldLost(self.name, self.state().loss or Loss(kind="expired", reason=reason))

    def _warn_if_ttl_is_short(self, needed: float) -> None:
        # A lease counts as healthy until half of its TTL has passed without a renewal.
        if needed <= self.ttl / 2 or BaseHold._has_warned_of_ttl:
            return
        BaseHold._has_warned_of_ttl = True

        # With `warnings`, the option -Werror would raise another exception than `HoldLost`.
        _log.warning(
            "ttl=%g is too short for check(%g) on %r, which can fail although nothing is wrong: "
            "pass ttl=%g or more, or work in shorter steps",
            self.ttl,
            needed,
            self.name,
            3 * needed,
        )

    def fence(self) -> HoldFence:
        """Returns the `fence` for writes that only this holder may make.

        It is also a comparison for `txn`, which is false before the next holder begins.
        """
        return HoldFence(
            kind="election" if self._place.startswith("_elections/") else "lock",
            name=self.name,
            token=self.token,
            key=self._place,
            field="create_revision",
            op="==",
            value=self.token,
        )

    def on_lost(self, callback: Callable[[Loss], object]) -> None:
        """Calls a function in another thread when the lock is lost, but not after a release."""
        self._standing.on_lost(self.token, callback)

    def note(self) -> HoldNote:
        """Returns what another process needs to take over a lock with `outlives_process`."""
        return HoldNote(
            name=self.name,
            token=self.token,
            place=self._place,
            lease=self.lease,
            ttl=self.ttl,
            grace=self._standing.grace,
            valid_until=self.valid_until(),
        )


class AsyncHold(BaseHold, AsyncOwner):
    """An acquired lock or leadership, held until `release` or the end of `async with`.

    If the lock is lost, `async with` cancels its block and raises `HoldLost`.
    """

    def __init__(self, name: str, token: int, place: str, standing: Standing) -> None:
        super().__init__(name, token, place, standing)
        self._seen = standing.state()
        self._block: CancelOnLoss | None = None

    async def lost(self, timeout: Duration | None = None) -> Loss | None:
        """Waits until the lock is lost or released. Returns None if it is still held after
        `timeout`.
        """
        return (await self._standing.until(lambda _: False, deadline_after(timeout))).loss

    async def changed(self, timeout: Duration | None = None) -> HoldState:
        """Returns the state once it is new or lost, or else after `timeout`."""
        seen = self._seen
        self._seen = await self._standing.until(lambda new: new != seen, deadline_after(timeout))
        return self._seen

    async def proclaim(self, value: Data, **options: Unpack[WriteOptions]) -> ReleaseAnswer:
        """Publishes another value as the leader of an election."""
        daemon = self._standing.lease.daemon
        call = daemon.call("PUT", "/v1/elections/", self.name, token=self.token)
        call.body = to_bytes(value)
        return await call.write(**options).answer(ReleaseAnswer)

    async def run(
        self,
        args: Sequence[Argument],
        *,
        env: Mapping[str, str] | None = None,
        **options: Unpack[RunOptions],
    ) -> int:
        """Runs a command with the token in QUORUMD_TOKEN, and returns its exit status.

        The command and all its descendants end before another caller can acquire the lock, even if
        this process is killed or stopped. Raises `HoldLost` if the lock was lost or released. Needs
        `outlives_process=True`.
        """
        if not self._standing.lease.outlives_process:
            raise Invalid(
                "run needs a Hold with outlives_process=True: "
                "otherwise the next holder starts as soon as this process is killed"
            )
        self.check()
        env = {**(os.environ if env is None else env), "QUORUMD_TOKEN": str(self.token)}
        status = await Child(self._standing).run(args, env, **options)
        self.check()
        assert status is not None
        return status

    async def release(self) -> None:
        """Lets the next caller in. If this fails, the release continues in the background."""
        with contextlib.suppress(LeaseNotFound):
            await self._release(NEVER, self._standing.lease.daemon.retry_for)

    async def _release(self, within: float, retry_for: float) -> None:
        try:
            self._standing.lose(RELEASED)
            await self._standing.lease.revoke(within, retry_for)
        finally:
            self._abandon()

    def _abandon(self) -> None:
        self._standing.lose(RELEASED)
        self._standing.lease.abandon()

    async def _enter(self) -> None:
        if loss := self.state().loss:
            await self._leave()
            raise HoldLost(self.name, loss)

    async def _leave(self) -> Loss | None:
        """Releases the lock at the end of a block. If the lock was already lost, returns how."""
        give_up = now() + LEAVE_WITHIN
        was_held, unread = not self.state().loss, None
        try:
            # The work has ended in time, however long the next requests take.
            self._standing.lose(RELEASED)
            if was_held and await self._was_released_by_others():
                unread = PLACE_RELEASED
        finally:
            try:
                await self._release(give_up - now(), retry_for=0)
            except LeaseNotFound:
                unread = (unread or LEASE_ENDED) if was_held else None
            except Error:
                pass  # The work is done, and the release continues in the background.
        if (loss := self.state().loss) and loss.kind != "released":
            return loss
        return unread

    async def _was_released_by_others(self) -> bool:
        """Asks the cluster, because the message about that may still be unread.

        A lease can outlast its queue entry, so its revocation would not tell.
        """
        lease = self._standing.lease
        if lease.ends_with_entry:
            return False
        # An empty transaction only checks the fence, and needs no log entry.
        call = lease.daemon.call("POST", "/v1/txn", **fence_query(self.fence())).json()
        try:
            await call.within(retry_for=0).fetch(now() + LEAVE_WITHIN / 2)
        except Error as error:
            return isinstance(error, LockNotHeld)
        return False

    async def __aenter__(self) -> Self:
        if self._block:
            raise RuntimeError("a Hold can be entered only once")
        await self._enter()
        self._block = CancelOnLoss(self.name, self._standing, insists=False)
        return self

    async def __aexit__(self, _: object, error: BaseException | None, __: object) -> None:
        assert self._block
        was_stopped = self._block.end(error)
        try:
            await self._block.end_children()
        finally:
            loss = await self._leave()
        if loss and (error is None or was_stopped):
            raise HoldLost(self.name, loss) from error
