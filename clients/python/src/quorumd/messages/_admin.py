"""The node and its cluster: status, members, access rules, join tokens and the CA."""

from dataclasses import dataclass, field
from typing import Literal


@dataclass(frozen=True, kw_only=True)
class MemberView:
    """A member. `becomes` is its role after the change in progress."""

    name: str
    incarnation: str
    role: str
    address: str
    leader: bool = False
    becomes: str | None = None
    matched_index: int | None = None
    active: bool | None = None


@dataclass(frozen=True, kw_only=True)
class NewcomerView:
    """How far a future voter has caught up."""

    name: str
    incarnation: str
    connected: bool
    matched_index: int
    last_index: int
    snapshot: bool
    caught_up: bool


@dataclass(frozen=True, kw_only=True)
class MembersAnswer:
    """The members. With `index`, `change_members` refuses if they have changed since."""

    members: list[MemberView] = field(default_factory=list)
    joint: bool
    phase: str | None = None
    newcomers: list[NewcomerView] = field(default_factory=list)
    index: int
    revision: int


@dataclass(frozen=True, kw_only=True)
class MemberAddress:
    """A new member, or one with a new address."""

    name: str
    address: str


@dataclass(frozen=True, kw_only=True)
class ChangeProgress:
    """A change of the members that is not complete."""

    state: Literal["catching_up", "joint"]
    index: int
    members: list[NewcomerView] = field(default_factory=list)
    waits: str | None = None


@dataclass(frozen=True, kw_only=True)
class ChangeDone:
    """The incarnations of the members after a change, by their names."""

    index: int
    voters: dict[str, str]
    learners: dict[str, str]
    warnings: list[str] = field(default_factory=list)


MembersMessage = ChangeDone | ChangeProgress


@dataclass(frozen=True, kw_only=True)
class LeaderAnswer:
    """The new leader of the cluster."""

    leader: str
    term: int


@dataclass(frozen=True, kw_only=True)
class HealthNote:
    """Something that an operator should know."""

    code: str
    detail: str


@dataclass(frozen=True, kw_only=True)
class StorageView:
    """The files and the disk of a node."""

    data_dir: str
    raft_bytes: int
    state_bytes: int
    free_bytes: int
    reserve_bytes: int
    live_bytes: int
    history_bytes: int
    log_bytes: int
    last_write_ms: int


@dataclass(frozen=True, kw_only=True)
class CertificateView:
    """The certificate of this node, or of a CA that it trusts."""

    own: bool
    subject: str
    not_after_ms: int


@dataclass(frozen=True, kw_only=True)
class LinkView:
    """The connection to another member."""

    name: str
    connected: bool
    last_error: str | None = None


@dataclass(frozen=True, kw_only=True)
class SnapshotView:
    """A snapshot on its way to or from another member."""

    member: str
    outgoing: bool
    phase: str
    index: int
    rows: int
    rows_done: int
    refusal: str | None = None


@dataclass(frozen=True, kw_only=True)
class StatusAnswer:
    """The view of one node."""

    node: str
    incarnation: str
    cluster: str
    cluster_id: str
    version: str
    state: str
    role: str
    leader: str | None = None
    term: int
    commit_index: int
    applied_index: int
    revision: int
    compact_revision: int
    epoch: int
    format: int
    ready: bool
    uptime_ms: int
    leases: int
    bound_processes: int
    digest: str
    pending: int
    members: list[MemberView] = field(default_factory=list)
    links: list[LinkView] = field(default_factory=list)
    snapshots: list[SnapshotView] = field(default_factory=list)
    health: list[HealthNote] = field(default_factory=list)
    notes: list[HealthNote] = field(default_factory=list)
    storage: StorageView
    certificates: list[CertificateView] = field(default_factory=list)
    time_ms: int


@dataclass(frozen=True, kw_only=True)
class ClusterMemberView:
    """The status of a member, or the reason why it gave none."""

    name: str
    role: str
    address: str
    status: StatusAnswer | None = None
    error: str | None = None
    clock_difference_ms: int = 0


@dataclass(frozen=True, kw_only=True)
class SilentMember:
    """A member that does not respond to the leader, and what waits for it."""

    name: str
    silent_ms: int
    removed_after_ms: int | None = None
    blocks_format: bool
    blocks_ca_rotation: bool
    has_lost_data: bool
    has_left: bool = False


@dataclass(frozen=True, kw_only=True)
class ClusterAnswer:
    """The responses of all members to the query from `node`."""

    node: str
    members: list[ClusterMemberView] = field(default_factory=list)
    silent: list[SilentMember] = field(default_factory=list)


@dataclass(frozen=True, kw_only=True)
class CompactAnswer:
    """`compact_revision` is the oldest revision that can still be read."""

    compact_revision: int
    revision: int


@dataclass(frozen=True, kw_only=True)
class ReloadAnswer:
    """What a reload has changed."""

    changed: list[str] = field(default_factory=list)


@dataclass(frozen=True, kw_only=True)
class RestoreAnswer:
    """The store after a restore."""

    keys: int
    revision: int
    epoch: int


@dataclass(frozen=True, kw_only=True)
class AccessRuleView:
    """An access rule. Each entry of `uids` has the first and the last id of a range."""

    name: str
    uids: list[list[int]] = field(default_factory=list)
    gids: list[int] = field(default_factory=list)
    unit: str | None = None
    cgroup: str | None = None
    read: list[str] = field(default_factory=list)
    write: list[str] = field(default_factory=list)
    lock: list[str] = field(default_factory=list)
    campaign: list[str] = field(default_factory=list)
    admin: bool = False


@dataclass(frozen=True, kw_only=True)
class AccessAnswer:
    """The access rules of a host."""

    rules: list[AccessRuleView] = field(default_factory=list)
    sees_all_users: bool


@dataclass(frozen=True, kw_only=True)
class AccessSubject:
    """A caller, as the access rules see it."""

    uid: int
    gids: list[int] = field(default_factory=list)
    cgroup: str | None = None
    unit: str | None = None


@dataclass(frozen=True, kw_only=True)
class AccessCheckAnswer:
    """The outcome of an access check. It is true if the rules allow the request."""

    allowed: bool
    rule: str | None = None
    applies: list[str] = field(default_factory=list)
    rights: list[AccessRuleView] = field(default_factory=list)
    subject: AccessSubject

    def __bool__(self) -> bool:
        return self.allowed


@dataclass(frozen=True, kw_only=True)
class TokenView:
    """A join token without its secret."""

    id: str
    role: str
    name: str | None = None
    replace: bool = False
    state: str
    used_by: str | None = None
    expires_ms: int
    remaining_ms: int
    ephemeral_ms: int | None = None


@dataclass(frozen=True, kw_only=True)
class TokenAnswer(TokenView):
    """A new join token. `repr` leaves the secret out, so that it does not reach a log."""

    token: str = field(repr=False)


@dataclass(frozen=True, kw_only=True)
class TokensAnswer:
    """The join tokens."""

    tokens: list[TokenView] = field(default_factory=list)


@dataclass(frozen=True, kw_only=True)
class CaMemberView:
    """The certificate of a member, and whether a rotation waits for it."""

    name: str
    waits: bool
    issuer: str | None = None
    not_after_ms: int | None = None


@dataclass(frozen=True, kw_only=True)
class CaAnswer:
    """The CA of the cluster. `phase` is set during a rotation."""

    pin: str | None = None
    signers: list[str] = field(default_factory=list)
    phase: str | None = None
    next_pin: str | None = None
    members: list[CaMemberView] = field(default_factory=list)
