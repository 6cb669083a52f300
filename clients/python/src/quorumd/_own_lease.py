"""The lease under which this process holds a lock or an election, waits for one, or keeps a key."""

from __future__ import annotations

import contextlib
import functools
import logging
import os
import weakref
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

from ._call import Call, Daemon, Lines, random_key
from ._codec import duration_text
from ._errors import Broken, Error, LeaseNotFound, LockHeld
from ._exec import bound_leases, left_behind
from ._timer import repeat_in_thread
from ._wait import NEVER, block, in_thread, now, sleep_until, unless_returned
from .messages import KeepaliveAnswer, LeaseAnswer, LeaseView

if TYPE_CHECKING:
    from ._child import Child

_log = logging.getLogger("quorumd")

# How long a caller that leaves a block or a queue waits for the end of its lease.
LEAVE_WITHIN = 3.0
# A daemon that is away for longer than this and the time to live has not kept the lease.
_AWAY_MAX = 10 * 60.0

_Send = Callable[[str | None], Awaitable[KeepaliveAnswer]]

# The garbage collector calls back only through a weak reference that is not garbage itself.
_owners: dict[OwnLease, weakref.ref[object]] = {}


class OwnLease:
    """It exists before it is granted, so that its owner can end it wherever `grant` is interrupted.

    Ending it is harmless at any time, from any thread, and any number of times.
    """

    def __init__(self, daemon: Daemon, ttl: float, *, is_bound: bool, id: str = "") -> None:
        self.daemon = daemon
        self.id = id
        self.ttl = ttl
        self.is_bound = is_bound
        """True if the daemon renews the lease for as long as this process runs."""
        self.outlives_process = not is_bound
        """Behind an agent, a lease can be neither: a thread renews it in place of the daemon."""
        self.ends_with_entry = False
        """True if the request for a queue entry has created it. A release then ends both."""
        self._needs_renewer = True
        self._renew_until = NEVER
        self.children: list[Child] = []
        """The commands that must end before the lease does."""
        self._pid = os.getpid()
        self._repeat_grant: Callable[[float], Awaitable[str]] | None = None
        """Retries a request whose outcome is unknown for some time, and returns its lease."""
        self._revocation_key = random_key()
        self.is_abandoned = False
        self._has_cleaned_up = False
        self.has_ended = False
        self.has_lapsed = False
        """True if the thread that renews the lease has found it gone."""

    async def grant(
        self, info: str | None, retry_for: float, entry: Call | None = None
    ) -> Lines | None:
        """`entry` requests a queue entry together with a lease that this process renews.

        Returns the stream of that request if it has created the lease, which saves a commit.
        """
        unless_returned(self.abandon)
        request = functools.partial(self._request, info, retry_for)
        lines = None
        try:
            if self.is_bound:
                self.id = await self.daemon.unless_agent(request) or ""
            if not self.id:
                self.is_bound = False
                lines = await self._enter(entry, retry_for) if entry else None
                self.id = self.id or await request()
                if not self.outlives_process:
                    repeat_in_thread(self.confirm_every, self._renew, lambda: self._needs_renewer)
        except BaseException as error:
            if isinstance(error, Error) and error.applied == "no":
                self._repeat_grant = None
            self.abandon()
            if lines:
                lines.close()
            raise
        if not self.outlives_process:
            bound_leases().add(self.daemon.pool.path, self.id)
        return lines

    async def _enter(self, entry: Call, retry_for: float) -> Lines | None:
        """Returns None if the request is refused as invalid, as every member of 0.8.0 does."""
        unknown_until = 0.0

        async def attempt(timeout: float, deadline: float) -> tuple[Lines, str]:
            nonlocal unknown_until
            # An interruption leaves the outcome unknown too.
            applied = "maybe"
            try:
                return await entry.stream_with_lease(timeout, deadline)
            except Error as error:
                applied = error.applied
                if error.code == "invalid_request" and now() < unknown_until:
                    # A newer member may have created the entry, which lasts for one TTL.
                    raise Broken(f"an earlier attempt may have been applied: {error}") from error
                raise
            finally:
                if applied != "no":
                    unknown_until = now() + self.ttl

        async def repeat(patience: float) -> str:
            lines, lease = await entry.within(retry_for=patience).retrying(attempt, NEVER)
            lines.close()
            return lease

        entry.write(random_key(), retry_for=retry_for)
        self._repeat_grant = repeat
        try:
            lines, self.id = await entry.retrying(attempt, NEVER)
        except Error as error:
            if error.code != "invalid_request":
                raise
            self._repeat_grant = None
            return None
        self.ends_with_entry = True
        self.renew_for_one_ttl()
        return lines

    async def _request(self, info: str | None, retry_for: float) -> str:
        async def send(pid: str | None) -> LeaseAnswer:
            call = self.daemon.call("POST", "/v1/leases", pid=pid)
            call.write(random_key(), retry_for=retry_for).json(
                ttl=duration_text(self.ttl), bind="process" if self.is_bound else "none", info=info
            )

            async def repeat(patience: float) -> str:
                return (await call.within(retry_for=patience).with_validity(LeaseAnswer)).lease

            self._repeat_grant = None if self.outlives_process else repeat
            return await call.with_validity(LeaseAnswer)

        return (await self._with_pid(send)).lease

    async def _with_pid(self, send: _Send) -> KeepaliveAnswer:
        """Sends a grant or a keepalive, with the `pid` that this kind of lease names."""
        return await send(None)

    async def _renew(self) -> None:
        """Is repeated until the lease ends, or the follower of a `Hold` takes over."""
        try:
            if now() < self._renew_until:
                await self.confirm(NEVER)
        except LeaseNotFound:
            self.has_lapsed, self._needs_renewer = True, False
        except Error as error:
            _log.debug("lease %s was not renewed: %s", self.id, error)

    def renew_for_one_ttl(self) -> None:
        """Pauses the thread's renewals after one TTL, unless this is called again.

        A waiter that hears nothing may have been granted the lock, and must not keep it without
        knowing.
        """
        self._renew_until = now() + self.ttl

    def stop_renewer(self) -> None:
        self._needs_renewer = False

    def end_with(self, owner: object) -> None:
        """Abandons the lease when `owner` is garbage, unless `keep` was called before."""
        _owners[self] = weakref.ref(owner, lambda _: self.abandon())

    def keep(self) -> None:
        _owners.pop(self, None)

    @property
    def is_inherited(self) -> bool:
        return self._pid != os.getpid()

    @property
    def confirm_every(self) -> float:
        return min(self.ttl / 10, 5.0)

    async def confirm(self, deadline: float) -> float:
        """Returns until when the lease is valid. Renews it if the daemon does not."""
        if self.is_bound:
            return await self.read_validity(deadline)

        async def send(pid: str | None) -> KeepaliveAnswer:
            call = self._call("POST", "/keepalive", pid)
            return await call.with_validity(KeepaliveAnswer, deadline)

        return (await self._with_pid(send)).valid_until

    async def read_validity(self, deadline: float) -> float:
        """Returns until when the lease is valid. Needs no leader."""
        call = self._call("GET").read("local", retry_for=0)
        return (await call.with_validity(LeaseView, deadline)).valid_until

    async def revoke(self, within: float, retry_for: float = 0) -> None:
        """Ends the lease. If that fails or is interrupted, it continues in the background."""
        try:
            if self.id and not (self.has_ended or self.is_inherited):
                # With the key, LeaseNotFound means that somebody else has ended the lease.
                call = self._call("DELETE").write(self._revocation_key, retry_for=retry_for)
                await self._delete(call, within)
        finally:
            self.abandon()

    def abandon(self) -> None:
        """Ends the lease in the background."""
        self.keep()
        self.stop_renewer()
        is_over = self.has_ended or self.is_abandoned or self.is_inherited
        if (self.id or self._repeat_grant) and not is_over:
            with contextlib.suppress(RuntimeError):  # The interpreter exits, and starts no thread.
                in_thread(self._revoke_patiently)
                self.is_abandoned = True

    async def _revoke_patiently(self) -> None:
        patience = self.ttl + _AWAY_MAX
        try:
            if not self.id and (repeat := self._repeat_grant):
                # A bound lease that nobody knows would last as long as this process, and any other
                # could block a queue for its TTL. The same idempotency key returns the same lease.
                self.id = await repeat(patience)
            if self.id:
                await self._delete(self._call("DELETE").within(retry_for=patience), NEVER)
        except (LeaseNotFound, LockHeld):
            pass
        except Error as error:
            _log.warning("a lease that is no longer needed could not be revoked: %s", error)
        finally:
            self._has_cleaned_up = True

    async def await_cleanup(self, within: float) -> None:
        """Waits for the thread that `abandon` has started, which an exit would not do."""
        give_up = now() + within
        while self.is_abandoned and not self._has_cleaned_up and now() < give_up:
            await sleep_until(now() + 0.005)

    async def _delete(self, call: Call, within: float) -> None:
        for child in list(self.children):
            await child.stop()
        try:
            await call.fetch(now() + within)
        except LeaseNotFound:
            self._note_end()
            raise
        self._note_end()

    def _note_end(self) -> None:
        bound_leases().discard(self.daemon.pool.path, self.id)
        self.has_ended = True

    def _call(self, method: str, rest: str = "", pid: str | None = None) -> Call:
        return self.daemon.call(method, f"/v1/leases/{self.id}{rest}", pid=pid)


class WatchedLease(OwnLease):
    """A thread renews it, so it expires if this process is paused. An exit ends it at once."""

    def __init__(self, daemon: Daemon, ttl: float) -> None:
        super().__init__(daemon, ttl, is_bound=False)
        self.outlives_process = False

    async def _with_pid(self, send: _Send) -> KeepaliveAnswer:
        return await send("self")


def revoke_after_exec() -> None:
    """Is the process that `_exec.py` starts."""
    for socket, id in left_behind():
        block(OwnLease(Daemon(socket, 5, 0), 0, is_bound=True, id=id)._revoke_patiently())
