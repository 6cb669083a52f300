"""Tracks the lease deadline of a held lock, and keeps it up to date in a thread.

A thread is used even under asyncio, so that a busy event loop cannot cause the loss of a lock. The
lock does not depend on its connection: if the connection breaks, the thread requests the same queue
entry again, and the last confirmation remains valid in the meantime.
"""

import abc
import contextlib
import logging
from collections.abc import Callable, Iterator
from dataclasses import replace

from ._call import Call, Lines, trusted_seconds
from ._codec import Json
from ._errors import Error, LeaseNotFound
from ._own_lease import OwnLease
from ._threads import native_thread, start_for_program
from ._wait import NEVER, DeadlinePassed, Wakeup, block, in_thread, now, sleep_until
from .messages import HoldState, Loss

_log = logging.getLogger("quorumd")

HOLDING = ("held", "leader", "at_risk")
RESUME_PAUSE = 0.1
# Each confirmation that waits for its response takes a thread and a connection.
_OPEN_CONFIRMATIONS_MAX = 4

# The daemon's reason if somebody has released the queue entry, which lets the next holder in.
PLACE_RELEASED = Loss(kind="reported", reason="the place was released")
LEASE_ENDED = Loss(kind="reported", reason="its lease has ended")
RELEASED = Loss(kind="released", reason="this program has released it")
EXPIRED = Loss(kind="expired", reason="its lease was not confirmed in time")
_INHERITED = Loss(kind="released", reason="it belongs to the process that forked this one")


class Validity(abc.ABC):
    """The state of a held lock or leadership, shared by all threads. A loss is final."""

    def __init__(self, valid_until: float, grace: float) -> None:
        self.grace = grace
        self._state = HoldState(condition="held", valid_until=valid_until)
        self.latest_deadline = valid_until
        """The latest lease deadline that the program can have seen. A loss does not lower it."""
        self.expiry = EXPIRED
        """The loss at the deadline, which names a takeover once that is known."""
        self._listeners: list[Callable[[], None]] = []
        # Reentrant, because a signal handler may use the `Hold`.
        self._mutex = native_thread.RLock()

    @abc.abstractmethod
    def is_inherited(self) -> bool:
        """Returns True in a forked child."""

    def state(self) -> HoldState:
        """Reads the clock itself, because the follower may not have run since a pause."""
        return self.update(lambda state: state)

    def lose(self, loss: Loss) -> None:
        self.update(lambda state: _lost(state, loss))

    def update(self, change: Callable[[HoldState], HoldState]) -> HoldState:
        if self.is_inherited():  # The fork may have copied the mutex while it was locked.
            return _lost(self._state, _INHERITED)
        with self._mutex:
            old = self._state
            if old.loss:
                return old
            is_over = now() >= old.valid_until - self.grace
            new = _lost(old, self.expiry) if is_over else change(old)
            if new != old:
                self.latest_deadline = max(self.latest_deadline, new.valid_until)
                self._state = new
                for listener in list(self._listeners):
                    listener()
            return self._state

    @contextlib.contextmanager
    def listening(self, listener: Callable[[], None]) -> Iterator[None]:
        """Calls a function, which must not wait, after every change."""
        self._listeners.append(listener)
        try:
            yield
        finally:
            self._listeners.remove(listener)

    async def until(self, wanted: Callable[[HoldState], bool], deadline: float) -> HoldState:
        """Returns the state when it is wanted or lost, or else at the deadline."""
        while True:
            wakeup = Wakeup()
            with self.listening(wakeup.wake):
                state = self.state()
                if state.loss or wanted(state) or now() >= deadline:
                    return state
                await wakeup.wait(min(deadline, state.valid_until - self.grace))

    def on_lost(self, token: int, callback: Callable[[Loss], object]) -> None:
        def wait() -> None:
            loss = block(self.until(lambda _: False, NEVER)).loss
            if loss and loss.kind != "released":
                callback(loss)

        start_for_program(f"quorumd on_lost {token}", wait)


class Standing(Validity):
    """The state of a lock under a lease of this process."""

    def __init__(self, lease: OwnLease, valid_until: float, grace: float) -> None:
        super().__init__(valid_until, grace)
        self.lease = lease

    def is_inherited(self) -> bool:
        return self.lease.is_inherited


def _lost(state: HoldState, loss: Loss) -> HoldState:
    # Only after an expiry do others still have to wait.
    valid_until = state.valid_until if loss.kind == "expired" else min(state.valid_until, now())
    return HoldState(condition="lost", valid_until=valid_until, reason=loss.reason, loss=loss)


class Follower:
    """Confirms the lease and reads the queue entry's messages while the lock is held."""

    def __init__(
        self, standing: Standing, token: int, call: Call | None, lines: Lines | None
    ) -> None:
        self._standing = standing
        self._lease = standing.lease
        self._token = token
        self._call = call
        self._lines = lines
        self._confirm_at = now() + self._lease.confirm_every if call else 0.0
        self._reported_risk: str | None = None
        self._open_confirmations: set[object] = set()
        self._is_place_gone = False

    def start(self) -> None:
        self._lease.stop_renewer()
        in_thread(self._run)

    async def _run(self) -> None:
        try:
            while not (state := self._standing.update(self._with_risk)).loss:
                if now() >= self._confirm_at:
                    self._start_confirmation()
                await self._read(min(self._confirm_at, state.valid_until - self._standing.grace))
        finally:
            self._standing.lose(EXPIRED)
            self._disconnect()
            await self._end_lease()

    async def _end_lease(self) -> None:
        """The daemon would renew a bound lease forever, and its keys must end with the lock."""
        if self._lease.outlives_process or self._standing.state().loss is RELEASED:
            return
        if not self._is_place_gone:
            # The program has counted on this time, and needs its grace even if it was paused.
            end = max(self._standing.latest_deadline, now() + self._standing.grace)
            while now() < end and not self._lease.has_ended:
                await sleep_until(min(end, now() + 1))
        self._lease.abandon()

    def _with_risk(self, state: HoldState) -> HoldState:
        reason = self._reported_risk
        # At this time a running daemon would report a risk too.
        if reason is None and state.valid_until - now() < self._lease.ttl * 7 / 16:
            reason = "the daemon does not confirm the lease"
        return replace(state, condition="held" if reason is None else "at_risk", reason=reason)

    def _start_confirmation(self) -> None:
        """Uses another thread, so that a late response still counts and delays nothing else."""
        self._confirm_at = now() + self._lease.confirm_every
        may_be_extended = not (self._lease.is_bound or self._lease.daemon.pool.is_agent)
        if self._open_confirmations and may_be_extended:
            with contextlib.suppress(RuntimeError):
                in_thread(self._read_extension)
        if len(self._open_confirmations) < _OPEN_CONFIRMATIONS_MAX:
            self._open_confirmations.add(confirmation := object())
            try:
                in_thread(lambda: self._confirm(confirmation))
            except RuntimeError:  # The interpreter exits, or has too many threads.
                self._open_confirmations.remove(confirmation)

    async def _confirm(self, confirmation: object) -> None:
        try:
            until = await self._lease.confirm(NEVER)
        except Error as error:
            # A bound lease is read locally, and a daemon that has just started may not know it yet.
            if isinstance(error, LeaseNotFound) and not self._lease.is_bound:
                self._standing.lose(LEASE_ENDED)
            _log.debug("lease %s was not confirmed: %s", self._lease.id, error)
        else:
            self._extend(until)
        finally:
            self._open_confirmations.remove(confirmation)

    async def _read_extension(self) -> None:
        """Keepalives wait for a leader, but a stopping daemon may have extended the lease."""
        with contextlib.suppress(Error):
            self._extend(await self._lease.read_validity(now() + self._lease.confirm_every))

    def _extend(self, until: float) -> None:
        self._standing.update(
            lambda old: self._with_risk(replace(old, valid_until=max(old.valid_until, until)))
        )

    async def _read(self, deadline: float) -> None:
        if not self._call or self._standing.state().loss:
            await self._standing.until(lambda _: False, deadline)
            return
        try:
            self._lines = self._lines or await self._call.start(deadline)
            self._take(await self._lines.expect(deadline))
        except DeadlinePassed:
            pass
        except Error as error:
            self._disconnect()
            if not error.is_transient:
                self._standing.lose(Loss(kind="reported", reason=str(error)))
            await sleep_until(min(deadline, now() + RESUME_PAUSE))

    def _take(self, message: Json) -> None:
        state = message.get("state")
        if state in HOLDING and message["token"] == self._token:
            self._reported_risk = message.get("reason", "") if state == "at_risk" else None
            if message.get("taken_over"):
                self._standing.expiry = replace(EXPIRED, reason=message["reason"])
            # The message may have waited in a buffer, so its time only triggers a new confirmation.
            until = now() + trusted_seconds(message["valid_for_ms"])
            if until - self._standing.state().valid_until > self._lease.confirm_every:
                self._confirm_at = 0.0
        elif state == "lost":
            # A restarted daemon can give up before the deadline that its predecessor has reported.
            self._is_place_gone = message.get("reason") == PLACE_RELEASED.reason
            self._standing.lose(Loss(kind="reported", reason=message.get("reason", "")))
        elif state in (*HOLDING, "waiting"):
            self._is_place_gone = True
            reason = "the place was released while the daemon did not answer"
            self._standing.lose(Loss(kind="reported", reason=reason))

    def _disconnect(self) -> None:
        if self._lines:
            self._lines.close()
        self._lines = None
