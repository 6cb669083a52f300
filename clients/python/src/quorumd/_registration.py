"""A key that exists while this process runs, and comes back after an outage or a pause."""

from __future__ import annotations

import contextlib
import logging
from typing import TYPE_CHECKING

from ._call import Daemon, pauses
from ._codec import Data, to_bytes, to_text
from ._errors import Error, Forbidden, LeaseNotFound, PreconditionFailed
from ._guard import AsyncOwner
from ._own_lease import LEAVE_WITHIN, WatchedLease
from ._wait import NEVER, in_thread, now, sleep_until, unless_returned
from ._watch import KeyWatch, Mirroring

if TYPE_CHECKING:
    from typing_extensions import Self

_log = logging.getLogger("quorumd")

_IF_ABSENT = {"if-none-match": "*"}


class AsyncRegistration(AsyncOwner):
    """A key that is written again whenever it is missing, until `close` or the end of the block."""

    def __init__(
        self, daemon: Daemon, key: Data, value: Data, ttl: float, info: str | None
    ) -> None:
        self._key = to_text(key)
        self._daemon = daemon
        self._value = to_bytes(value)
        self._info = info
        self._lease = WatchedLease(daemon, ttl)
        self._written_under = ""
        self._mirror: Mirroring | None = None
        self._is_closed = False

    async def close(self) -> None:
        """Deletes the key unless it was overwritten. After an error, a thread keeps trying."""
        await self._close(NEVER, self._daemon.retry_for)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        with contextlib.suppress(Error):  # It continues in the background.
            await self._close(LEAVE_WITHIN, 0)

    async def _close(self, within: float, retry_for: float) -> None:
        try:
            self._is_closed = True
            with contextlib.suppress(LeaseNotFound):
                await self._lease.revoke(within, retry_for)
        finally:
            self._abandon()

    def _abandon(self) -> None:
        self._is_closed = True
        self._lease.abandon()
        if self._mirror:
            self._mirror.interrupt()

    async def _open(self) -> Self:
        unless_returned(self._abandon)
        try:
            await self._lease.grant(self._info, self._daemon.retry_for)
            await self._put({})
            in_thread(self._maintain)
        except BaseException:
            self._abandon()
            raise
        return self

    async def _put(self, conditions: dict[str, str]) -> None:
        call = self._daemon.call("PUT", "/v1/kv/", self._key, lease=self._lease.id).write()
        call.headers.update(conditions)
        call.body = self._value
        await call.fetch()
        self._written_under = self._lease.id

    async def _maintain(self) -> None:
        pause, last_error = pauses(), ""
        while True:
            watch = KeyWatch(self._daemon, {"key": to_bytes(self._key)}, initial=True)
            async with Mirroring(watch) as self._mirror:
                if self._is_closed:
                    return
                try:
                    async for state in self._mirror:
                        if not state.values:
                            await self._restore()
                            pause, last_error = pauses(), ""
                except Error as error:
                    if not error.is_transient and str(error) != last_error:
                        _log.warning("%r is not registered, trying again: %s", self._key, error)
                    last_error = str(error)
                    if isinstance(error, Forbidden):
                        await self._restore_unseen()
            await sleep_until(now() + next(pause))

    async def _restore_unseen(self) -> None:
        """A caller that may write the key but not watch it still learns that its lease is gone."""
        if self._lease.has_lapsed or self._lease.id != self._written_under:
            with contextlib.suppress(Error):  # The next round tries again.
                await self._restore()

    async def _restore(self) -> None:
        """The news that the key is missing may be old, and another process may want it too."""
        with contextlib.suppress(PreconditionFailed):
            if self._lease.id and not self._lease.is_abandoned:
                with contextlib.suppress(LeaseNotFound):
                    return await self._put(_IF_ABSENT)
            self._lease.abandon()
            lease = self._lease = WatchedLease(self._daemon, self._lease.ttl)
            try:
                if not self._is_closed:
                    await lease.grant(self._info, retry_for=0)
                if not self._is_closed:
                    await self._put(_IF_ABSENT)
            finally:
                if self._is_closed:
                    lease.abandon()
