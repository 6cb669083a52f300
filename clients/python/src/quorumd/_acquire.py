"""Requesting a lock or joining an election, and waiting in its queue."""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING, Literal, TypedDict
from urllib.parse import quote

from ._call import ANSWER_GRACE, Call, Daemon
from ._codec import (
    Data,
    Duration,
    Json,
    deadline_after,
    decode,
    duration_text,
    seconds,
    to_bytes,
    to_text,
)
from ._errors import Broken, Error, Invalid, LeaseNotFound, TimedOut
from ._follower import HOLDING, RESUME_PAUSE, Follower, Standing
from ._guard import AsyncOwner
from ._hold import AsyncHold
from ._own_lease import LEAVE_WITHIN, OwnLease
from ._stream import AsyncStream, opening
from ._wait import NEVER, DeadlinePassed, now, sleep_until, unless_returned
from .messages import Waiting

if TYPE_CHECKING:
    from typing_extensions import Self

# A caller that waits gives up when its daemon has been away for this long, or for `retry_for`.
_RESUME_WITHIN = 30.0
_CONFIRM_WITHIN = 5.0
# The age from which the `wait` of a request is corrected by another request.
_OUTDATED_AFTER = 1.0
# The reason that the daemon gives if another caller removed the queue entry while its lease was
# still valid.
_SENT_AWAY = "the place was released"


def _silence_max(ttl: float) -> float:
    """Returns the time after which a waiter has missed two messages."""
    return 2 * min(ttl / 3, 3.0) + 1


class HoldOptions(TypedDict, total=False):
    """The keyword arguments that locks and elections have in common."""

    ttl: Duration
    """How long the lock stays taken after this host vanishes. Default: 10 seconds."""
    wait: Duration | None
    """How long to wait for the lock. Default: without limit."""
    grace: Duration | None
    """The lock counts as lost this long before another caller can acquire it. Default: a tenth of
    `ttl`.
    """
    info: str | None
    """Free text for people."""
    outlives_process: bool
    """True: this process renews the lease, which ends `ttl` after it is killed or stopped. This
    overrides `with_pid`.
    """


class AsyncAcquiring(AsyncOwner, AsyncStream[Waiting]):
    """A waiter in a queue. Yields its positions, and ends when the lock is acquired.

    If the lease ends or the daemon restarts during the wait, the caller may move to the end of the
    queue.
    """

    def __init__(
        self,
        daemon: Daemon,
        kind: Literal["elections", "locks"],
        name: Data,
        fields: Json,
        *,
        ttl: Duration = 10,
        wait: Duration | None = None,
        grace: Duration | None = None,
        info: str | None = None,
        outlives_process: bool = False,
    ) -> None:
        self._daemon = daemon
        self._kind = kind
        self._name = to_text(name)
        self._fields = fields
        self._ttl = seconds(ttl)
        self._grace = self._ttl / 10 if grace is None else seconds(grace)
        if self._grace > self._ttl / 3:
            raise Invalid(f"a grace of {self._grace:g} s needs a ttl of {self._grace * 3:g} s")
        self._info = info
        self._is_bound = not outlives_process
        self._wait_until = deadline_after(wait)
        self._lease: OwnLease | None = None
        self._requested: OwnLease | None = None
        """The lease of a request without a response, which may have created a queue entry too."""
        self._keeps_entry = False
        """True if the lease was created with its queue entry, which then outlasts any stream."""
        self._is_watched = False
        """True if the sidecar ends that entry when this process exits."""
        self._renew_at = NEVER
        self._ask_at = 0.0
        self._asked_at = now()
        self._failing_since = NEVER
        self._last: Waiting | None = None
        self._token: int | None = None

    @opening
    async def held(self) -> AsyncHold:
        """Waits until the lock or the election is held. Leaves the queue if it is interrupted."""
        unless_returned(self._abandon)
        try:
            while True:
                while await self.next():
                    pass
                if self._is_closed or not (self._lease and self._token):
                    raise Invalid("this waiter has left its queue, or is already the holder")
                try:
                    return await self._begin(self._lease, self._token)
                except Error as error:
                    self._recover(error)
        except BaseException:
            await self.close()
            raise

    def is_overdue(self) -> bool:
        """Returns True if the time that the caller wanted to wait is over."""
        return now() >= self._wait_until

    async def close(self) -> None:
        """Leaves the queue. Does not release a `Hold` that `held` has returned."""
        await super().close()
        if lease := self._lease:
            with contextlib.suppress(Error):  # It continues in the background.
                await lease.revoke(LEAVE_WITHIN)
        elif (requested := self._requested) and not requested.is_bound:
            requested.abandon()
            await requested.await_cleanup(LEAVE_WITHIN)
        self._lease = self._requested = None

    leave = close

    def _abandon(self) -> None:
        self._is_closed = True
        self._disconnect()
        self._drop_lease()

    async def _enter(self) -> Self:
        """Enters the queue. Once the lease is granted, the wait survives a daemon outage."""
        unless_returned(self._abandon)
        try:
            patience = min(self._daemon.retry_for, max(0, self._wait_until - now()))
            try:
                lease = await self._grant(patience)
                self._lines = self._lines or await self._request(lease).stream()
                self._asked_at = now()
            except LeaseNotFound as error:
                self._recover(error)
            except Error as error:
                if not self._lease or error.code == "too_many_requests":
                    raise
                self._recover(error)
        except BaseException:
            await self.close()
            raise
        return self

    async def _grant(self, retry_for: float) -> OwnLease:
        lease = OwnLease(self._daemon, self._ttl, is_bound=self._is_bound)
        lease.end_with(self)
        # This entry outlasts its stream. Without `pid`, a killed waiter would block the queue.
        fields = {"bind": "none", "ttl": duration_text(self._ttl), "info": self._info}
        entry = self._call("self", fields) if self._daemon.sends_pid and self._is_bound else None
        self._requested, sent = lease, now()
        lines = self._lines = await lease.grant(self._info, retry_for, entry)
        self._lease, self._requested = lease, None
        self._keeps_entry = lines is not None
        headers = lines.response.headers if lines else {}
        self._is_watched = headers.get("quorumd-watches-pid") == "true"
        self._renew_at = now() + lease.confirm_every if lease.outlives_process else NEVER
        # A retry has repeated the body of the first attempt, whose `wait` is too long by now.
        if self._wait_until != NEVER and now() > sent + _OUTDATED_AFTER:
            self._disconnect()
        return lease

    def _request(self, lease: OwnLease) -> Call:
        # A restarted sidecar must learn `pid` again. An agent that has ignored it may be of 0.8.0,
        # and would pass it to a member that refuses it.
        return self._call("self" if self._is_watched else None, {"lease": lease.id})

    def _call(self, pid: str | None, lease_fields: Json) -> Call:
        wait = None if self._wait_until == NEVER else max(0.0, self._wait_until - now())
        call = self._daemon.call("POST", f"/v1/{self._kind}/", self._name, pid=pid)
        return call.json(**lease_fields | self._fields, wait=duration_text(wait))

    async def _next(self, deadline: float) -> Waiting | None:
        if self._lease and self._lease.is_inherited:
            raise Invalid("this waiter belongs to the process that forked this one")
        while self._token is None:
            if self._is_closed:
                await self.close()  # A new lease may have arrived since the first call.
                break
            # The daemon ends the wait, unless it hangs.
            give_up = max(self._wait_until, self._asked_at) + ANSWER_GRACE
            try:
                message = await self._receive(min(deadline, give_up))
            except DeadlinePassed:
                if now() >= give_up:
                    raise TimedOut("the wait timed out, and the daemon is not responding") from None
                if now() >= deadline:
                    raise
            except Error as error:
                self._recover(error)
            else:
                if waiting := self._take(message):
                    return waiting
        return None

    async def _receive(self, deadline: float) -> Json:
        await sleep_until(min(deadline, self._ask_at))
        if deadline < self._ask_at:
            raise DeadlinePassed
        lease = self._lease or await self._grant(retry_for=0)
        if now() >= self._renew_at:
            self._renew_at = now() + lease.confirm_every
            # A waiter needs no response: the stream reports the end of the lease.
            with contextlib.suppress(Error):
                await lease.confirm(now() + lease.confirm_every * 2.5)
        if not (lines := self._lines):
            lines = self._lines = await self._request(lease).start(deadline)
        silent_at = lines.response.connection.used_at + _silence_max(self._ttl)
        if not (self._keeps_entry and lines.has_begun):
            silent_at = NEVER  # Closing any other stream would give up the place.
        try:
            return await lines.expect(min(deadline, self._renew_at, silent_at))
        except DeadlinePassed:
            if now() >= silent_at:
                self._disconnect()
            raise

    def _take(self, message: Json) -> Waiting | None:
        state = message.get("state")
        if state == "waiting":
            self._failing_since = NEVER
            if self._lease and self._keeps_entry:
                self._lease.renew_for_one_ttl()
            before, self._last = self._last, decode(Waiting, message)
            return None if before == self._last else self._last
        if state in HOLDING:
            self._token = message["token"]
        elif state == "lost" and message.get("reason") == _SENT_AWAY:
            raise Broken(f"the queue entry was lost: {_SENT_AWAY}")
        elif state == "lost" and self._keeps_entry:
            # The next request shows whether the lease has ended.
            self._disconnect()
            self._ask_at = now() + RESUME_PAUSE
        elif state == "lost":
            self._disconnect()
            self._drop_lease()
        return None

    def _recover(self, error: Error) -> None:
        """Discards the state that an error has invalidated. Raises the error if a retry cannot
        help.
        """
        self._disconnect()
        self._token, self._ask_at = None, now() + RESUME_PAUSE
        self._failing_since = min(self._failing_since, now())
        patience = max(_RESUME_WITHIN, self._daemon.retry_for)
        if isinstance(error, LeaseNotFound):
            self._drop_lease()
        elif not error.is_transient or self.is_overdue() or now() - self._failing_since > patience:
            raise error

    def _drop_lease(self) -> None:
        if self._lease:
            self._lease.abandon()
        self._lease = None

    async def _begin(self, lease: OwnLease, token: int) -> AsyncHold:
        """Confirms the lease first, because the token may have waited in a buffer for any time."""
        give_up = now() + _CONFIRM_WITHIN
        while (valid_until := await self._confirm(lease, give_up)) - self._grace <= now():
            if now() >= give_up:
                raise TimedOut(f"the lease was not confirmed within {_CONFIRM_WITHIN:g} s")
            await sleep_until(now() + RESUME_PAUSE)
        suffix = ".shared" if self._fields.get("mode") == "shared" else ""
        place = f"_{self._kind}/{quote(to_bytes(self._name), safe='')}/{lease.id}{suffix}"
        standing = Standing(lease, valid_until, self._grace)
        hold = AsyncHold(self._name, token, place, standing)
        unless_returned(hold._abandon)
        lines, self._lines = self._lines, None
        Follower(standing, token, self._request(lease), lines).start()
        lease.keep()
        self._lease, self._is_closed = None, True
        return hold

    @staticmethod
    async def _confirm(lease: OwnLease, deadline: float) -> float:
        try:
            return await lease.confirm(deadline)
        except Error as error:
            if not error.is_transient:
                raise
            return 0.0
