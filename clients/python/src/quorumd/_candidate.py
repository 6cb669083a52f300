"""A candidate that leads an election one step at a time, through `/v1/lead/{name}`.

For single steps nothing runs in the background, so a program that hangs stops leading.
`_leadership.py` renews the steps of long work.
"""

from __future__ import annotations

import contextlib
import logging
import os
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, TypeVar

from ._call import Call, Daemon, random_key
from ._codec import Data, Duration, deadline_after, duration_text, seconds, to_bytes
from ._errors import Connect, Error, HoldLost, LockHeld
from ._fence import Fence
from ._follower import RELEASED
from ._gathers import Block
from ._leadership import LEFT, AsyncLeadership, Term
from ._own_lease import LEAVE_WITHIN
from ._threads import native_thread
from ._timing import Timing
from ._wait import NEVER, now, sleep_until
from .messages import LeadAnswer

if TYPE_CHECKING:
    from typing_extensions import Self

T = TypeVar("T")

_log = logging.getLogger("quorumd")

# The longest wait in one request, which is also how long a hung daemon goes unnoticed.
_REQUEST_WAIT_MAX = 30.0
# The shortest time from one request to its repetition, because a request can fail at once.
_REPEAT_AFTER = 0.2


@dataclass
class _Candidacy:
    """One process's use of an id, from its first request until it leaves."""

    id: str
    pid: int
    token: int | None = None
    has_left: bool = False
    late_steps: int = 0
    term: Term | None = None

    def __post_init__(self) -> None:
        self.mutex = native_thread.RLock()
        """Lets only one thread begin a term."""

    def is_inherited(self) -> bool:
        # Servers such as uWSGI fork without running Python's hooks.
        return self.pid != os.getpid()

    def is_active(self) -> bool:
        return not (self.has_left or self.is_inherited())

    def end(self, resignation: Call) -> Call | None:
        """Ends the steps. Returns the request to send, unless running work must stop first."""
        self.has_left = True
        if term := self.term:
            term.resignation = resignation
            term.lose(LEFT)
        return None if term and term.is_working else resignation


class Step:
    """A time during which nobody else leads, unless an operator takes over with --now."""

    def __init__(
        self, name: bytes, granted: LeadAnswer, valid_until: float, candidacy: _Candidacy
    ) -> None:
        self.token = granted.token
        """The fencing token, which stays the same for as long as the candidate leads."""
        self.watches_pid = granted.watches_pid
        """True if the step ends when this process exits: see `with_pid`."""
        self._name = name
        self._valid_until = valid_until
        self._candidacy = candidacy

    def __repr__(self) -> str:
        return f"<Step token={self.token} remaining={self.remaining():.3f}>"

    def fence(self) -> Fence:
        """Returns the `fence` for writes that only this leader may make."""
        return Fence("election", self._name, self.token)

    def remaining(self) -> float:
        """Returns the seconds until the step ends, or 0 after `leave` and in a forked child."""
        if not self._candidacy.is_active():
            return 0.0
        return max(0.0, self._valid_until - now())


class AsyncCandidate:
    """One candidate in an election, until `leave` or the end of `async with`.

    Tasks that compete need one each. In a forked child, the copy is a different candidate.
    """

    def __init__(self, daemon: Daemon, name: Data, value: Data | None) -> None:
        self._daemon = daemon
        self._name = to_bytes(name)
        self._value = None if value is None else to_bytes(value)
        self._candidacy: _Candidacy | None = None
        self._has_warned = False
        self._block: Block | None = None
        self._steps_end = -NEVER
        self._relied_until = -NEVER
        """The end of the steps that `step` has returned."""

    async def step(self, length: Duration, *, wait: Duration | None = 0) -> Step | None:
        """Requests to lead for `length`, and repeats the request for up to `wait` (None: no limit).

        Returns None if the step is refused, or if the daemon or its quorum is unavailable. Raises
        an `Error` if repeating the request will not help. Earlier steps stay valid in all cases,
        even if this call is cancelled.
        """
        outcome = await self._step(seconds(length), None, deadline_after(wait), _REQUEST_WAIT_MAX)
        if not isinstance(outcome, Step):
            return None
        self._relied_until = max(self._relied_until, outcome._valid_until)
        return outcome

    def lead(
        self, *, grace: Duration, ttl: Duration | None = None, wait: Duration | None = None
    ) -> AsyncLeadership:
        """Returns a context manager that waits for its turn, and leads until its block has ended.

        `grace` is the time that the work needs to stop. After `wait`, entering raises the last
        error, which is `LockHeld` for a standby.

        `ttl` is the time after which this leader is replaced if its host dies, by default 7.8 s
        plus 1.2 times `grace`. A shorter one also shortens `tolerated_outage`. One that could not
        outlast a Raft election, or is above 14.4 hours, raises `Invalid`.
        """
        if ttl is None:
            return AsyncLeadership(self, Timing.without_ttl(seconds(grace)), wait)
        return AsyncLeadership(self, Timing.with_ttl(seconds(grace), seconds(ttl)), wait)

    async def run(
        self,
        work: Callable[[AsyncLeadership], Awaitable[T]],
        *,
        grace: Duration,
        ttl: Duration | None = None,
    ) -> T | None:
        """Calls `work` whenever this candidate leads. A loss cancels it, and the campaign goes on.

        If `work` returns or raises without a loss, this hands over and does the same. After `leave`
        it returns None. `grace` and `ttl` are those of `lead`.
        """
        async with self:
            while True:
                leadership = self.lead(grace=grace, ttl=ttl)
                try:
                    async with leadership:
                        return await work(leadership)
                except Exception as error:
                    if not self._continues_after(error, leadership):
                        return None

    def _continues_after(self, error: Exception, leadership: AsyncLeadership) -> bool:
        """Returns False after `leave`. Raises `error` unless the leadership was lost before it."""
        reported = error.loss if isinstance(error, HoldLost) else None
        if reported is LEFT:
            return False
        loss = leadership._entered.state().loss if leadership._entered else None
        if loss is None or loss is LEFT or loss is RELEASED:
            raise error
        # A fenced write fails after a loss, so an error is what a correct program may end with.
        cause = None if reported is loss else error
        _log.warning("%s", HoldLost(leadership.name, loss), exc_info=cause)
        return self._candidacy is not None and self._candidacy.is_active()

    async def _continues_after_late_step(self, candidacy: _Candidacy) -> bool:
        """Lets others lead after the second one in a row. Returns False after `leave`.

        Steps that are always late would begin no work, but keep others out.
        """
        candidacy.late_steps += 1
        if candidacy.late_steps < 2 or now() < self._relied_until:
            return True

        _log.warning("the steps of %r arrive too late, so others may lead", os.fsdecode(self._name))
        successor = self._candidacy = _Candidacy(random_key(), os.getpid())
        successor.has_left = candidacy.has_left
        await self._leave_quietly(candidacy)
        return successor.is_active()

    async def _step(
        self, length: float, ttl: float | None, give_up: float, wait_max: float
    ) -> Step | Error | None:
        """Returns the last error at `give_up`, and None after a concurrent `leave`."""
        # With a new id after `leave`, a DELETE that arrives late cannot end the new step.
        candidacy = self._candidacy
        if candidacy is None or not candidacy.is_active():
            candidacy = self._candidacy = _Candidacy(random_key(), os.getpid())

        sent = -NEVER
        while candidacy.is_active():
            sent_before, sent = sent, now()
            outcome = await self._request(candidacy, length, ttl, min(give_up - sent, wait_max))
            if not candidacy.is_active():
                # A concurrent `leave` may have overtaken the request, which then joined again.
                await self._leave_quietly(candidacy)
                break
            if isinstance(outcome, LeadAnswer):
                candidacy.token = outcome.token
                self._steps_end = max(self._steps_end, sent + length)
                return Step(self._name, outcome, sent + length, candidacy)
            if now() >= give_up:
                return outcome
            # An early refusal means that it is this candidate's turn, so only a second one pauses.
            paced_from = sent_before if isinstance(outcome, LockHeld) else sent
            await sleep_until(min(paced_from + _REPEAT_AFTER, give_up))
        return None

    async def leave(self) -> None:
        """Ends the current step and leaves the queue, so stop the work first.

        If this fails, the queue entry expires by itself. A later `step` joins the queue again.
        During a block of `lead`, this tells the work to stop. The renewals go on until the block's
        end, which hands over.
        """
        if call := self._end(self._candidacy):
            await call.within(retry_for=self._daemon.retry_for).fetch()

    async def __aenter__(self) -> Self:
        self._block = Block(os.fsdecode(self._name))
        return self

    async def __aexit__(self, _kind: object, error: object, _traceback: object) -> None:
        try:
            if self._block:
                await self._block.end((now() + self._steps_end) / 2)
        finally:
            if isinstance(error, Exception) or (isinstance(error, SystemExit) and error.code):
                await self._resign_after_failure()
            else:
                await self._leave_quietly(self._candidacy)

    async def _resign_after_failure(self) -> None:
        """Hands over, but keeps this host in the list of services, so that operators miss it."""
        candidacy = self._candidacy
        if candidacy is None or not candidacy.is_active():
            return

        candidacy.has_left = True
        if candidacy.token is not None:
            call = self._daemon.call("DELETE", "/v1/elections/", self._name, token=candidacy.token)
            if candidacy.end(call):
                with contextlib.suppress(Error):  # The queue entry expires by itself.
                    await call.fetch(now() + LEAVE_WITHIN)

    def _step_request(self, candidacy: _Candidacy, length: float, ttl: float | None) -> Call:
        query: dict[str, Data | None] = {"for": duration_text(length), "ttl": duration_text(ttl)}
        query.update(id=candidacy.id, value=self._value)
        return self._daemon.call("POST", "/v1/lead/", self._name, **query)

    async def _request(
        self, candidacy: _Candidacy, length: float, ttl: float | None, wait: float
    ) -> LeadAnswer | Error:
        call = self._step_request(candidacy, length, ttl)
        if wait > 0:
            call.waiting(wait)

        try:
            return await call.grant(LeadAnswer)
        except Error as error:
            # A wrong socket path must not look like a healthy standby.
            if isinstance(error, Connect) and not self._has_warned:
                self._has_warned = True
                _log.warning("no step is granted until the daemon can be reached: %s", error)
            if error.is_transient or isinstance(error, LockHeld):
                return error
            raise

    async def _leave_quietly(self, candidacy: _Candidacy | None) -> None:
        if call := self._end(candidacy):
            with contextlib.suppress(Error):  # The queue entry expires by itself.
                await call.fetch(now() + LEAVE_WITHIN)

    def _end(self, candidacy: _Candidacy | None) -> Call | None:
        """Ends the steps of this process, and returns the request that tells the daemon."""
        if candidacy is None or candidacy.is_inherited():
            return None
        return candidacy.end(self._daemon.call("DELETE", "/v1/lead/", self._name, id=candidacy.id))
