"""Locks, elections, barriers and leases, and the daemon's errors, which can name holders."""

from dataclasses import dataclass, field
from typing import Literal


@dataclass(frozen=True, kw_only=True)
class Loss:
    """Why a lock ended: it was not confirmed in time, the daemon ended it, or it was released."""

    kind: Literal["expired", "reported", "released"]
    reason: str


@dataclass(frozen=True, kw_only=True)
class HoldState:
    """The state of a held lock. With "at_risk" it is still held, but a confirmation is overdue."""

    condition: Literal["held", "at_risk", "lost"]
    valid_until: float
    reason: str | None = None
    loss: Loss | None = None


@dataclass(frozen=True, kw_only=True)
class Timed:
    """When a timed lock ends, and when at the latest if its daemon fails, in ms since 1970.

    Both are None for a waiter.
    """

    ends_at_ms: int | None = None
    expires_at_ms: int | None = None


@dataclass(frozen=True, kw_only=True)
class Place:
    """A holder or waiter. Only the candidates of an election have a `value`."""

    token: int
    lease: str
    node: str | None = None
    pid: int | None = None
    uid: int | None = None
    info: str = ""
    mode: str | None = None
    value: bytes = b""
    since_ms: int | None = None
    timed: Timed | None = None


@dataclass(frozen=True, kw_only=True)
class Waiting:
    """`position` callers must leave before this one acquires the lock.

    `holders` are the 10 oldest at most. If there are more, `holder_count` is the number of all.
    """

    position: int
    holders: list[Place] = field(default_factory=list)
    holder_count: int | None = None


@dataclass(frozen=True, kw_only=True)
class Revoker:
    """The user who forcibly released another caller's lock."""

    node: str | None = None
    uid: int


@dataclass(frozen=True, kw_only=True)
class PastHolder:
    """A former holder. `end` says why it no longer holds."""

    token: int
    node: str | None = None
    pid: int | None = None
    uid: int
    info: str
    since_ms: int
    until_ms: int
    end: str
    revoked_by: Revoker | None = None


@dataclass(frozen=True, kw_only=True)
class LockView:
    """A lock. Lists of locks leave `history` out."""

    name: str
    slots: int
    holders: list[Place] = field(default_factory=list)
    waiters: list[Place] = field(default_factory=list)
    history: list[PastHolder] = field(default_factory=list)
    revision: int = 0


@dataclass(frozen=True, kw_only=True)
class LocksAnswer:
    """The locks in use."""

    locks: list[LockView] = field(default_factory=list)
    more: bool = False
    revision: int


@dataclass(frozen=True, kw_only=True)
class ElectionView:
    """An election. Lists of elections leave `history` out."""

    name: str
    leader: Place | None = None
    candidates: list[Place] = field(default_factory=list)
    history: list[PastHolder] = field(default_factory=list)
    revision: int = 0


@dataclass(frozen=True, kw_only=True)
class ElectionsAnswer:
    """The elections in use."""

    elections: list[ElectionView] = field(default_factory=list)
    more: bool = False
    revision: int


@dataclass(frozen=True, kw_only=True)
class ElectionMessage:
    """The leader of an election, or None if nobody leads."""

    leader: Place | None = None
    revision: int


@dataclass(frozen=True, kw_only=True)
class LeadAnswer:
    """A granted step of an election's leader."""

    name: str
    token: int
    revision: int
    watches_pid: bool = False
    pid_ignored: str | None = None


@dataclass(frozen=True, kw_only=True)
class TimedLockAnswer:
    """Nobody else holds the lock until `until_ms` after the request was sent."""

    name: str
    token: int
    until_ms: int
    revision: int
    watches_pid: bool = False
    pid_ignored: str | None = None


@dataclass(frozen=True, kw_only=True)
class ReleaseAnswer:
    """The revision that ended or changed the queue entry with this token."""

    token: int
    revision: int


@dataclass(frozen=True, kw_only=True)
class BarrierWaiting:
    """`present` of `count` participants have arrived."""

    present: int
    count: int
    place: int


@dataclass(frozen=True, kw_only=True)
class BarrierReady:
    """The barrier has opened. All who were released together get the same token."""

    token: int


BarrierState = BarrierReady | BarrierWaiting


@dataclass(frozen=True, kw_only=True)
class BarrierView:
    """A barrier. Those in `ready` were released and have not left yet."""

    name: str
    count: int | None = None
    waiting: list[Place] = field(default_factory=list)
    ready: list[Place] = field(default_factory=list)
    revision: int = 0


@dataclass(frozen=True, kw_only=True)
class BarriersAnswer:
    """The barriers in use."""

    barriers: list[BarrierView] = field(default_factory=list)
    more: bool = False
    revision: int


@dataclass(frozen=True, kw_only=True)
class BarrierLeaveAnswer:
    """The revision that removed a participant."""

    place: int
    revision: int


@dataclass(frozen=True, kw_only=True)
class KeepaliveAnswer:
    """A lease that is certainly valid while `quorumd.now()` is less than `valid_until`."""

    lease: str
    ttl_ms: int
    valid_for_ms: int
    valid_until: float
    watches_pid: bool | None = None
    pid_ignored: str | None = None


@dataclass(frozen=True, kw_only=True)
class LeaseAnswer(KeepaliveAnswer):
    """A new lease."""

    bind: str
    revision: int


@dataclass(frozen=True, kw_only=True)
class RevokeAnswer:
    """The revision that ended a lease."""

    lease: str
    revision: int


@dataclass(frozen=True, kw_only=True)
class KeyName:
    """A key that is attached to a lease."""

    key: str


@dataclass(frozen=True, kw_only=True)
class LeaseView:
    """A lease. Lists of leases leave `keys` and `valid_until` out."""

    lease: str
    ttl_ms: int
    remaining_ms: int | None = None
    valid_for_ms: int | None = None
    valid_until: float = 0.0
    bind: str
    node: str | None = None
    pid: int | None = None
    uid: int
    info: str = ""
    keys: list[KeyName] = field(default_factory=list)
    timed: Timed | None = None
    taken_over: bool = False


@dataclass(frozen=True, kw_only=True)
class LeasesAnswer:
    """The leases that the caller may see."""

    leases: list[LeaseView] = field(default_factory=list)
    more: bool = False
    revision: int


@dataclass(frozen=True, kw_only=True)
class LeaseMessage:
    """The state of a lease when the daemon sent this. "lost" and "error" end the stream."""

    state: Literal["active", "at_risk", "error", "lost"]
    lease: str
    valid_for_ms: int = 0
    ttl_ms: int | None = None
    bind: str | None = None
    revision: int | None = None
    reason: str | None = None


@dataclass(frozen=True, kw_only=True)
class ProblemDocument:
    """The daemon's description of an error."""

    title: str
    status: int
    detail: str
    code: str
    applied: str | None = None
    compact_revision: int | None = None
    mod_revision: int | None = None
    revision: int | None = None
    holders: list[Place] = field(default_factory=list)
    holder_count: int | None = None
    rule: str | None = None
