"""Renews a candidate's steps in a thread, and tells its work when to stop.

The leadership is lost at the latest when only the grace is left of its last step (`_timing.py`). A
refusal does not take that time away, because a sidecar hands over only when the granted steps have
ended.
"""

from __future__ import annotations

import abc
import contextlib
from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING

from ._call import Call
from ._cancel import CancelOnLoss
from ._codec import Duration, deadline_after
from ._errors import Error, HoldLost, Invalid, TimedOut
from ._fence import Fence
from ._follower import EXPIRED, RELEASED, Validity
from ._guard import AsyncOwner
from ._own_lease import LEAVE_WITHIN
from ._timing import Timing
from ._wait import NEVER, in_thread, now, sleep_until
from .messages import LeadAnswer, Loss

if TYPE_CHECKING:
    from typing_extensions import Self

    from ._candidate import AsyncCandidate, Step

# A paused standby notices a `leave` only when its request ends.
_WAIT_MAX = 2.0

LEFT = Loss(kind="reported", reason="its candidate is leaving")


class _Steps(Validity):
    """A time that the steps of one token cover."""

    def __init__(self, first: Step, grace: float) -> None:
        super().__init__(first._valid_until, grace)
        self.first = first

    def is_inherited(self) -> bool:
        return self.first._candidacy.is_inherited()

    async def lost(self, deadline: float) -> Loss | None:
        return (await self.until(lambda _: False, deadline)).loss

    def extend(self, valid_until: float) -> None:
        self.update(lambda state: replace(state, valid_until=valid_until))


class Term(_Steps):
    """The steps of one block of work. The term is lost when the work must stop."""

    def __init__(self, first: Step, timing: Timing) -> None:
        super().__init__(first, timing.grace)
        self.timing = timing
        self.is_working = True
        """True until the block has ended, even after a loss."""
        self.resignation: Call | None = None
        """The request of a `leave` that must wait for the end of the block."""
        self._renewed = _Steps(first, timing.grace)
        """Is lost when the renewals must stop. Unlike the term, it outlasts a `leave`."""
        self._is_renewing = True

    async def run_timer(self) -> None:
        """Tells the listeners of an expiry, even while a request hangs."""
        await self.lost(NEVER)

    async def run_renewals(self, request: Call) -> None:
        """`request` has no `wait`, which would delay a 409."""
        due = self.first._valid_until - self.timing.length + self.timing.renew_every
        try:
            while not await self._renewed.lost(due):
                due = await self._renew(request)
        finally:
            self._is_renewing = False

    async def _renew(self, request: Call) -> float:
        """Returns when the next request is due."""
        sent = now()
        try:
            token = (await request.grant(LeadAnswer)).token
        except Error as error:
            if not error.is_transient:
                self._stop(Loss(kind="reported", reason=str(error)))
            return sent + self.timing.retry_every

        if token == self.first.token:
            self._renewed.extend(sent + self.timing.length)
            self.extend(sent + self.timing.length)
            if self.state().loss is EXPIRED:  # The grant came too late for the work.
                self._stop(EXPIRED)
        else:
            self.first._candidacy.token = token
            self._stop(Loss(kind="reported", reason=f"its candidate has the new token {token}"))
        return sent + self.timing.renew_every

    def _stop(self, loss: Loss) -> None:
        self._renewed.lose(loss)
        self.lose(loss)

    def abandon(self) -> None:
        self._stop(RELEASED)
        self.is_working = False

    async def end(self) -> Loss | None:
        """Ends the renewals after the work. If the leadership was already lost, returns how."""
        if self.is_inherited():
            return None
        try:
            self._stop(RELEASED)
            loss = self.state().loss
            has_expired = self._renewed.state().loss is EXPIRED
            # A renewal that arrived after the candidate's DELETE would join the queue again.
            give_up = now() + LEAVE_WITHIN
            while self._is_renewing and not has_expired and now() < give_up:
                await sleep_until(now() + 0.005)
        finally:
            self.abandon()

        if self.resignation:
            with contextlib.suppress(Error):  # The queue entry expires by itself.
                await self.resignation.fetch(now() + LEAVE_WITHIN)
        return None if loss is RELEASED else loss


class BaseLeadership(abc.ABC):
    """What `Leadership` and `AsyncLeadership` do without waiting. Any thread may call these."""

    name: str

    @abc.abstractmethod
    def _term(self) -> Term: ...

    @property
    def token(self) -> int:
        """The fencing token. A new token is a loss, so it never changes."""
        return self._term().first.token

    @property
    def watches_pid(self) -> bool:
        """True if the leadership ends when this process exits: see `with_pid`."""
        return self._term().first.watches_pid

    @property
    def tolerated_outage(self) -> float:
        """The seconds for which the sidecar or its quorum can fail without stopping the work."""
        return self._term().timing.tolerated_outage

    def fence(self) -> Fence:
        """Returns the `fence` for writes that only this leader may make."""
        return Fence("election", self.name, self.token)

    def remaining(self) -> float:
        """Returns the seconds until another can lead, or 0 once the work must stop."""
        state = self._term().state()
        return 0.0 if state.loss else max(0.0, state.valid_until - now())

    def check(self) -> None:
        """Raises `HoldLost` if the work must stop. This only reads the clock."""
        if loss := self._term().state().loss:
            raise HoldLost(self.name, loss)

    def on_lost(self, callback: Callable[[Loss], object]) -> None:
        """Calls a function in another thread if the work must stop before its block has ended."""
        self._term().on_lost(self.token, callback)


class AsyncLeadership(BaseLeadership, AsyncOwner):
    """The right to work under one token, which a thread renews until the end of `async with`.

    If it is lost, `async with` cancels its block and raises `HoldLost`.
    """

    def __init__(self, candidate: AsyncCandidate, timing: Timing, wait: Duration | None) -> None:
        self.name = candidate._name.decode(errors="surrogateescape")
        self._candidate = candidate
        self._timing = timing
        self._wait = wait
        self._entered: Term | None = None

    async def lost(self, timeout: Duration | None = None) -> Loss | None:
        """Waits until the work must stop. Returns None if it may still continue after `timeout`."""
        return await self._term().lost(deadline_after(timeout))

    def _term(self) -> Term:
        if not self._entered:
            raise Invalid("a candidate leads only inside the block of `with candidate.lead(...)`")
        return self._entered

    async def _first_step(self) -> Step:
        give_up, timing = deadline_after(self._wait), self._timing
        while True:
            step = await self._candidate._step(timing.length, timing.ttl, give_up, _WAIT_MAX)
            if isinstance(step, Error):
                raise step
            if step is None:
                raise HoldLost(self.name, LEFT)
            if now() < step._valid_until - timing.length + timing.first_step_age_max:
                step._candidacy.late_steps = 0
                return step

            self._refuse_second_block()
            if not await self._candidate._continues_after_late_step(step._candidacy):
                raise HoldLost(self.name, LEFT)
            if now() >= give_up:
                raise TimedOut("the step was granted too late to begin any work")

    def _refuse_second_block(self) -> None:
        candidacy = self._candidate._candidacy
        if candidacy and candidacy.is_active() and candidacy.term and candidacy.term.is_working:
            raise Invalid("this candidate already leads: threads and tasks need one each")

    async def _enter(self) -> None:
        if self._entered:
            raise RuntimeError("a Leadership can be entered only once")
        self._refuse_second_block()
        first = await self._first_step()

        candidacy = first._candidacy
        request = self._candidate._step_request(candidacy, self._timing.length, self._timing.ttl)
        term = self._entered = Term(first, self._timing)
        try:
            with candidacy.mutex:
                self._refuse_second_block()  # Both may have waited for the same turn.
                candidacy.term = term
            if candidacy.has_left:
                raise HoldLost(self.name, LEFT)
            in_thread(term.run_timer)
            in_thread(lambda: term.run_renewals(request))
        except BaseException:
            term.abandon()
            raise

    def _abandon(self) -> None:
        if self._entered:
            self._entered.abandon()

    async def __aenter__(self) -> Self:
        await self._enter()
        self._block = CancelOnLoss(self.name, self._term(), insists=True)
        return self

    async def __aexit__(self, _: object, error: BaseException | None, __: object) -> None:
        was_stopped = self._block.end(error)
        try:
            await self._block.end_children()
        finally:
            loss = await self._term().end()
        if loss and (error is None or was_stopped):
            raise HoldLost(self.name, loss) from error
