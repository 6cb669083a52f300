"""Streams that continue after a broken connection: watches of keys and of elections."""

from __future__ import annotations

import abc
import logging
from typing import TYPE_CHECKING, TypeVar

from ._call import Call, Daemon, Lines, pauses
from ._codec import Data, Duration, Json, deadline_after, decode
from ._errors import Compacted, Error, Problem, TimedOut
from ._stream import AsyncStream
from ._versions import Versions
from ._wait import NEVER, DeadlinePassed, now, sleep_until
from .messages import (
    Changes,
    ElectionMessage,
    Interrupted,
    Leader,
    Mirror,
    Progress,
    Resync,
    Snapshot,
    Synced,
    WatchMessage,
)

if TYPE_CHECKING:
    from typing_extensions import Self

T = TypeVar("T")

_log = logging.getLogger("quorumd")

# The daemon sends a message at least every 10 s.
_SILENCE_MAX = 15.0
# A restart of the daemon or an election takes less time.
_WARN_AFTER = 10.0
_KINDS: dict[str, type[WatchMessage]] = {
    "changes": Changes,
    "leader": Leader,
    "progress": Progress,
    "resync": Resync,
    "snapshot": Snapshot,
    "synced": Synced,
}


class AsyncWatch(AsyncStream[T]):
    """A stream that reconnects by itself, for as long as that takes."""

    def __init__(self, daemon: Daemon) -> None:
        self._daemon = daemon
        self._pauses = pauses()
        self._connect_at = 0.0
        self._interrupted_at = NEVER
        self._has_warned = False

    async def step(self, timeout: Duration | None = None) -> T | Interrupted | None:
        """As `next`, but also returns every interruption."""
        return await self._step(deadline_after(timeout))

    @abc.abstractmethod
    def _call(self) -> Call:
        """Returns the request that continues after what was delivered."""

    @abc.abstractmethod
    def _take(self, document: Json) -> T | None:
        """Notes a message, and returns what to deliver for it."""

    def _survives(self, error: Error) -> bool:
        return error.is_transient

    async def _open(self) -> Self:
        """Connects at once, so that no change is missed before the first read."""
        give_up = now() + self._daemon.retry_for
        while not self._lines:
            try:
                self._lines = await self._call().stream()
            except Error as error:
                if not self._survives(error) or (error.is_transient and now() >= give_up):
                    raise
                await sleep_until(now() + next(self._pauses))
        return self

    async def _next(self, deadline: float) -> T | None:
        while isinstance(step := await self._step(deadline), Interrupted):
            self._log_interruption(step.error)
        return step

    def _warn_after(self, error: Error) -> float:
        return _WARN_AFTER

    def _log_interruption(self, error: Error) -> None:
        """Warns once about a long interruption, which a loop over the watch would never notice."""
        _log.info("a watch was interrupted and will continue: %s", error)
        self._interrupted_at = min(self._interrupted_at, now())
        lasted = now() - self._interrupted_at
        if lasted >= self._warn_after(error) and not self._has_warned:
            self._has_warned = True
            _log.warning("a watch is interrupted, so its last message may be outdated: %s", error)

    def _log_resumption(self) -> None:
        if self._interrupted_at != NEVER:
            _log.info("a watch has resumed after %.0f s", now() - self._interrupted_at)
        self._interrupted_at = NEVER
        self._has_warned = False

    async def _step(self, deadline: float) -> T | Interrupted | None:
        while not self._is_closed:
            try:
                if (message := self._take(await self._receive(deadline))) is not None:
                    return message
            except Error as error:
                self._disconnect()
                if self._is_closed:
                    break
                if not self._survives(error):
                    raise
                self._connect_at = now() + next(self._pauses)
                return Interrupted(error=error)
        return None

    async def _receive(self, deadline: float) -> Json:
        while True:
            lines = self._lines or await self._reconnect(deadline)
            await lines.accepted(deadline)
            self._log_resumption()

            connection = lines.response.connection
            try:
                document = await lines.expect(min(deadline, connection.used_at + _SILENCE_MAX))
                self._pauses = pauses()
                return document
            except DeadlinePassed:
                if now() >= connection.used_at + _SILENCE_MAX:
                    if lines.has_begun:
                        detail = f"the daemon has sent nothing for {_SILENCE_MAX:g} s"
                        raise TimedOut(detail) from None
                    # A stream from a future revision is silent until then. A new connection shows
                    # whether the daemon still responds.
                    self._disconnect()
                if now() >= deadline:
                    raise

    async def _reconnect(self, deadline: float) -> Lines:
        await sleep_until(min(deadline, self._connect_at))
        if deadline < self._connect_at:
            raise DeadlinePassed
        lines = self._lines = await self._call().start(deadline)
        if self._is_closed:
            self._disconnect()
        return lines


class KeyWatch(AsyncWatch[WatchMessage]):
    def __init__(
        self,
        daemon: Daemon,
        query: Json,
        *,
        initial: bool,
        from_revision: int | None = None,
        epoch: int | None = None,
    ) -> None:
        super().__init__(daemon)
        self._query = query
        self._initial = initial
        # The lowest revision that was not delivered yet, if that is known.
        self._from = from_revision
        self._epoch = epoch
        self._in_snapshot = False
        # True if the caller has yet to learn that the next snapshot replaces all that it has.
        self._owes_resync = False
        # Where a watch without a snapshot continues if it breaks before its first message.
        self._opened_at: int | None = None

    async def _open(self) -> Self:
        await super()._open()
        if self._lines and not self._initial and self._from is None:
            headers = self._lines.response.headers
            self._opened_at = int(headers["quorumd-revision"]) + 1
            self._epoch = int(headers["quorumd-epoch"])
        return self

    def _call(self) -> Call:
        start: Json = {"initial": self._initial}
        if self._from is None:
            self._from = self._opened_at
        if self._from is not None:
            start = {"from": self._from, "epoch": self._epoch or None}
        return self._daemon.call("GET", "/v1/watch", **self._query, **start)

    def _survives(self, error: Error) -> bool:
        starts_over = self._initial and isinstance(error, Compacted)
        if starts_over or self._in_snapshot:
            self._start_over()
        return starts_over or error.is_transient

    def _start_over(self) -> None:
        """Lets the watch continue with a new snapshot, which the leader confirms."""
        self._disconnect()
        self._from, self._in_snapshot, self._owes_resync = None, False, True

    async def _receive(self, deadline: float) -> Json:
        if self._owes_resync:
            self._owes_resync = False
            return {"type": "resync"}
        return await super()._receive(deadline)

    def _take(self, document: Json) -> WatchMessage | None:
        kind = _KINDS.get(document.get("type", ""))
        message = decode(kind, document) if kind else None
        match message:
            case Changes() if message.revision < (self._from or 0):
                return None
            case Changes() | Progress() if not self._in_snapshot:
                self._from = max(self._from or 0, message.revision + 1)
            case Resync():
                self._from, self._in_snapshot = None, False
            case Snapshot():
                self._in_snapshot = True
            case Synced():
                self._epoch, self._in_snapshot = message.epoch, False
                # When a watch resumes, this is the first message, and missed changes still follow.
                if self._from is None:
                    self._from = message.revision + 1
        return message


class ElectionWatch(AsyncWatch[ElectionMessage]):
    def __init__(self, daemon: Daemon, name: Data) -> None:
        super().__init__(daemon)
        self._name = name
        self._last: ElectionMessage | None = None

    def _call(self) -> Call:
        return self._daemon.call("GET", "/v1/elections/", self._name, watch=True)

    def _warn_after(self, error: Error) -> float:
        # Before it ends the stream for these reasons, the daemon has already waited for 3 s.
        is_outdated = isinstance(error, Problem) and error.code in ("no_leader", "unavailable")
        return 0 if is_outdated else _WARN_AFTER

    def _take(self, document: Json) -> ElectionMessage | None:
        if document.get("type") != "leader":
            return None
        before, self._last = self._last, decode(ElectionMessage, document)
        return None if before and before.leader == self._last.leader else self._last


class Mirroring(AsyncStream[Mirror]):
    """Delivers a state after each change, when it becomes stale, and when it is current again."""

    def __init__(
        self, watch: KeyWatch, stale_after: float = NEVER, local: Mirror | None = None
    ) -> None:
        self._watch = watch
        self._values = Versions(local.values if local else {})
        self._revision = local.revision if local else 0
        # The received part of a snapshot, which replaces the values once it is complete.
        self._snapshot: dict[str, bytes] | None = {}
        self._is_current = False
        self._stale_after = stale_after
        # When to deliver the last state as stale. The node's own copy is stale from the start.
        self._stale_at = 0.0 if local else NEVER
        self._interrupted_at = NEVER
        # Silence counts as an interruption from then on, even while this process does not run.
        self._silent_at = NEVER

    async def close(self) -> None:
        self.interrupt()

    def interrupt(self) -> None:
        """As `close`, for a caller that is no coroutine."""
        self._watch._is_closed = True
        self._watch._disconnect()

    async def _next(self, deadline: float) -> Mirror | None:
        while not self._watch._is_closed:
            if now() >= self._stale_at:
                # A resumed watch would not say when it has caught up.
                self._watch._start_over()
                self._stale_at, self._is_current = NEVER, False
                return self._state()
            try:
                step = await self._watch._step(min(deadline, self._stale_at))
            except DeadlinePassed:
                if now() >= deadline:
                    raise
                continue

            is_new = False
            if isinstance(step, Interrupted):
                self._watch._log_interruption(step.error)
                self._interrupted_at = min(self._interrupted_at, now())
            # After a pause or a suspend, a message may have waited in a buffer for any time.
            elif step and now() < self._stale_at:
                is_new, self._silent_at = self._take(step), now() + _SILENCE_MAX
            if self._is_current:
                self._stale_at = min(self._interrupted_at, self._silent_at) + self._stale_after
            if is_new:
                return self._state()
        return None

    def _state(self) -> Mirror:
        return Mirror._lazy(self._revision, self._values.copier(), stale=not self._is_current)

    def _take(self, message: WatchMessage) -> bool:
        """Returns True if the message completes a new state."""
        match message:
            case Resync():
                self._snapshot = {}
            case Snapshot() if self._snapshot is not None:
                self._snapshot.update((record.key, record.value) for record in message.keys)
            case Synced():
                self._interrupted_at = NEVER
                if self._snapshot is not None:
                    self._values, self._snapshot = Versions(self._snapshot), None
                    self._revision, self._is_current = message.revision, True
                    return True
            case Changes():
                for event in message.events:
                    self._values.set(event.key, event.value if event.kind == "put" else None)
                self._revision = message.revision
                return True
        return False
