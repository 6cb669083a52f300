"""The exceptions. Each states if the failed write may have been applied."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from .messages import Loss, ProblemDocument


class Error(Exception):
    """The base of all errors of this package."""

    applied: str = "no"
    """For a write: "no" if it was certainly not applied, "maybe" if it was or still may be."""
    code: str | None = None
    """The code of the daemon's error, if the daemon responded with one."""
    is_transient: bool = False
    """True if the same request may succeed a little later."""


class Connect(Error):
    """The daemon could not be reached. Nothing was sent."""

    is_transient = True


class Broken(Error):
    """The connection broke before the response was complete."""

    applied = "maybe"
    is_transient = True


class TimedOut(Error):
    """The daemon did not respond in time."""

    applied = "maybe"
    is_transient = True


class Invalid(Error, ValueError):
    """The client rejected the request and did not send it."""


class Unexpected(Error):
    """The daemon's response does not follow the API."""

    applied = "maybe"


class HoldLost(Error):
    """The program can no longer rely on a lock or on its leadership."""

    def __init__(self, name: str, loss: Loss) -> None:
        super().__init__(name, loss)
        self.name = name
        self.loss = loss

    def __str__(self) -> str:
        return f"{self.name!r} is no longer held: {self.loss.reason}"


class Problem(Error):
    """The daemon responded with an error. The codes that programs often handle have subclasses."""

    def __init__(self, problem: ProblemDocument) -> None:
        super().__init__(problem)
        self.problem = problem
        self.code = problem.code
        self.applied = problem.applied or ("maybe" if problem.status == 504 else "no")
        self.is_transient = problem.status in (429, 503, 504) or problem.code == "lagged"

    def __str__(self) -> str:
        return ": ".join(filter(None, [self.problem.title, self.problem.detail]))


class BarrierIncomplete(Problem):
    """Too few participants arrived within `wait`."""


class Compacted(Problem):
    """The revision is no longer stored. `problem.compact_revision` is the oldest one."""


class Forbidden(Problem):
    """The access rules do not allow the request."""


class LeaseNotFound(Problem):
    """The lease has ended or never existed."""


class LockHeld(Problem):
    """The lock or election was not free within `wait`. `problem.holders` has up to 10 holders."""


class LockNotHeld(Problem):
    """The token, such as that of a `fence`, does not hold its lock or lead its election."""


class PreconditionFailed(Problem):
    """`if_absent` or `if_revision` does not hold. `problem.mod_revision` is that of the key."""


BY_CODE: dict[str, type[Problem]] = {
    "barrier_incomplete": BarrierIncomplete,
    "compacted": Compacted,
    "forbidden": Forbidden,
    "lease_not_found": LeaseNotFound,
    "lock_held": LockHeld,
    "lock_not_held": LockNotHeld,
    "precondition_failed": PreconditionFailed,
}
