"""The lease under which this process holds a lock or an election, or waits for one."""

from __future__ import annotations

import contextlib
import logging
import os
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field

from ._call import Call, Daemon, random_key
from ._codec import duration_text
from ._errors import Error, LeaseNotFound
from ._wait import NEVER, in_thread
from .messages import KeepaliveAnswer, LeaseAnswer, LeaseView

_log = logging.getLogger("quorumd")

# How long a caller that leaves a block or a queue waits for the end of its lease.
LEAVE_WITHIN = 3.0
# A daemon that is away for longer than this and the time to live has not kept the lease.
_AWAY_MAX = 10 * 60.0


@dataclass(frozen=True)
class OwnLease:
    daemon: Daemon
    id: str
    ttl: float
    is_bound: bool
    """True if the daemon renews the lease while this process runs, False if this process does."""
    pid: int = field(default_factory=os.getpid)

    @classmethod
    async def grant(
        cls, daemon: Daemon, ttl: float, info: str | None, *, is_bound: bool
    ) -> OwnLease:
        call = daemon.call("POST", "/v1/leases").write(random_key())
        call.json(ttl=duration_text(ttl), bind="process" if is_bound else "none", info=info)

        async def ask() -> OwnLease:
            return cls(daemon, (await call.with_validity(LeaseAnswer)).lease, ttl, is_bound)

        async def find_and_revoke() -> None:
            call.within(retry_for=_AWAY_MAX)
            await (await ask()).revoke(NEVER)

        try:
            return await ask()
        except BaseException as error:
            # A lease that nobody knows would last as long as this process. The same idempotency
            # key returns the same lease.
            if is_bound and not (isinstance(error, Error) and error.applied == "no"):
                _clean_up(find_and_revoke)
            raise

    @property
    def is_inherited(self) -> bool:
        return self.pid != os.getpid()

    @property
    def confirm_every(self) -> float:
        return min(self.ttl / 10, 5.0)

    async def confirm(self, deadline: float) -> float:
        """Returns until when the lease is valid. Renews it if the daemon does not."""
        if self.is_bound:
            call = self._call("GET").read("local", retry_for=0)
            return (await call.with_validity(LeaseView, deadline)).valid_until
        call = self._call("POST", "/keepalive")
        return (await call.with_validity(KeepaliveAnswer, deadline)).valid_until

    async def revoke(self, deadline: float) -> None:
        """Ends the lease. If that fails or is interrupted, it continues in the background."""
        try:
            if not self.is_inherited:
                await self._call("DELETE").fetch(deadline)
        except LeaseNotFound:
            raise
        except BaseException:
            self.abandon()
            raise

    def abandon(self) -> None:
        """Ends the lease in the background."""
        if not self.is_inherited:
            _clean_up(self._call("DELETE").within(retry_for=self.ttl + _AWAY_MAX).fetch)

    def _call(self, method: str, rest: str = "") -> Call:
        return self.daemon.call(method, f"/v1/leases/{self.id}{rest}")


def _clean_up(request: Callable[[], Awaitable[object]]) -> None:
    async def run() -> None:
        try:
            with contextlib.suppress(LeaseNotFound):
                await request()
        except Error as error:
            _log.warning("a lease that is no longer needed could not be revoked: %s", error)

    with contextlib.suppress(RuntimeError):  # The interpreter exits, and starts no thread.
        in_thread("revoke", run)
