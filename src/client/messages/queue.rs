//! The JSON of leases, locks and elections.

use bytes::Bytes;
use serde::ser::SerializeMap;
use serde::{Deserialize, Serialize, Serializer};

use super::text::{self, entry, optional};
use super::{DurationText, HexId, KeyName, PastHolder, Problem, Timed, Unreachable};

/// Determines what keeps a lease alive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum Bind {
    /// The daemon keeps the lease alive until the connection that requested it closes.
    Connection,
    /// The lease of a whole host, which its daemon keeps alive. Only responses contain this value.
    Node,
    /// The caller keeps the lease alive by sending keepalives.
    None,
    /// The daemon keeps the lease alive until a process exits.
    Process,
}

/// The body of `POST /v1/leases`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct GrantLeaseRequest {
    /// Time to live: the lease expires if it is not renewed for so long. From `1s` to `24h`;
    /// default `10s`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl: Option<DurationText>,
    /// Determines what keeps the lease alive. Default: `none`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bind: Option<Bind>,
    /// With `"bind": "process"`: the pid of the process. Default: the process that made the
    /// connection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pid: Option<u32>,
    /// A description for people, which others can read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub info: Option<String>,
}

/// The response to `POST /v1/leases` with `bind` `none` or `process`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct LeaseAnswer {
    /// The id of the new lease.
    pub lease: HexId,
    /// Time to live in milliseconds: the lease expires if it is not renewed for so long.
    pub ttl_ms: u64,
    /// Time in milliseconds, from this response on, during which nobody else can acquire what the
    /// lease protects.
    pub valid_for_ms: u64,
    /// Determines what keeps the lease alive.
    pub bind: Bind,
    /// The store's revision after the lease was granted.
    pub revision: u64,
    /// True if the exit of the process `pid` ends the lease. Missing without that query parameter.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub watches_pid: Option<bool>,
    /// Why `pid` was ignored, for people. The lease then lasts its time to live.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pid_ignored: Option<String>,
}

/// The response to `POST /v1/leases/{id}/keepalive`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct KeepaliveAnswer {
    /// The id of the lease that was renewed.
    pub lease: HexId,
    /// Time to live in milliseconds: the lease expires if it is not renewed for so long.
    pub ttl_ms: u64,
    /// Time in milliseconds, from this response on, during which nobody else can acquire what the
    /// lease protects.
    pub valid_for_ms: u64,
    /// True if the exit of the process `pid` ends the lease. Missing without that query parameter.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub watches_pid: Option<bool>,
    /// Why `pid` was ignored, for people. The lease then lasts its time to live.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pid_ignored: Option<String>,
}

/// The response to `DELETE /v1/leases/{id}`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct RevokeAnswer {
    /// The id of the lease that was revoked.
    pub lease: HexId,
    /// The store's revision after the lease was revoked.
    pub revision: u64,
}

/// The response to `DELETE /v1/users/{uid}/leases`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct RevokeLeasesAnswer {
    /// The number of leases that were revoked.
    pub revoked: u64,
    /// The number of the user's leases that were kept.
    pub kept: u64,
}

impl RevokeLeasesAnswer {
    #[doc(hidden)]
    pub fn new(revoked: u64, kept: u64) -> Self {
        Self { revoked, kept }
    }
}

/// A lease, as `GET /v1/leases/{id}` and `GET /v1/leases` return it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct LeaseView {
    /// The id of the lease.
    pub lease: HexId,
    /// Time to live in milliseconds: the lease expires if it is not renewed for so long.
    pub ttl_ms: u64,
    /// Time in milliseconds until the lease expires if it is not renewed. Null if its service is
    /// unmanaged, or if the Raft leader does not respond. Lists and local reads count from the last
    /// renewal through this node, and have null without a lease deadline that has not passed.
    pub remaining_ms: Option<u64>,
    /// Time in milliseconds until the lease deadline, before which no other caller can acquire what
    /// the lease protects. 0 if the deadline has passed, null if this node has given none.
    pub valid_for_ms: Option<u64>,
    /// Determines what keeps the lease alive.
    pub bind: Bind,
    /// The name of the node through which the lease was granted. Null if that node is no longer a
    /// member.
    pub node: Option<String>,
    /// The pid of the process that the lease is bound to, or else of the process that requested it.
    /// Null if unknown.
    pub pid: Option<u32>,
    /// The id of the user who requested the lease.
    pub uid: u32,
    /// A description for people.
    #[serde(default)]
    pub info: String,
    /// The keys that are attached to the lease and deleted when it ends. Empty in lists.
    #[serde(default)]
    pub keys: Vec<KeyName>,
    /// Present for a timed lock, except in the messages of a stream. `GET /v1/elections/{name}`
    /// also sets it for a candidate that leads in steps.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timed: Option<Timed>,
    /// True if an operator has taken the lease over, so that it is not renewed any more.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub taken_over: bool,
}

impl LeaseView {
    #[doc(hidden)]
    pub fn new(lease: HexId, ttl_ms: u64, bind: Bind, uid: u32) -> Self {
        Self {
            lease,
            ttl_ms,
            remaining_ms: None,
            taken_over: false,
            valid_for_ms: None,
            bind,
            node: None,
            pid: None,
            uid,
            info: String::new(),
            keys: Vec::new(),
            timed: None,
        }
    }
}

/// The response to `GET /v1/leases`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct LeasesAnswer {
    /// The leases of this page, in order of their ids, without their keys.
    pub leases: Vec<LeaseView>,
    /// True if more leases follow after the last one of this page.
    #[serde(default)]
    pub more: bool,
    /// The store's revision that this response reflects.
    pub revision: u64,
}

impl LeasesAnswer {
    #[doc(hidden)]
    pub fn new(leases: Vec<LeaseView>, more: bool, revision: u64) -> Self {
        Self { leases, more, revision }
    }
}

/// The state of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum LeaseState {
    /// The lease is valid.
    Active,
    /// The lease is valid, but its renewal is overdue, or an operator has taken it over.
    AtRisk,
    /// The stream ends for another reason, such as a stop of the daemon. The lease continues,
    /// unless it is bound to this connection.
    Error,
    /// The holder must not rely on the lease any more. This is the last message.
    Lost,
    /// A state that this program does not know.
    #[serde(other)]
    Unknown,
}

/// A message about the state of a lease. `GET /v1/leases/{id}/events` streams them, and so does
/// `POST /v1/leases` with `"bind": "connection"`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct LeaseMessage {
    /// The state of the lease.
    pub state: LeaseState,
    /// The id of the lease.
    pub lease: HexId,
    /// Time in milliseconds, from this message on, during which nobody else can acquire what the
    /// lease protects. 0 if the state is `lost` or `error`, or if this node has given no lease
    /// deadline.
    #[serde(default)]
    pub valid_for_ms: u64,
    /// Time to live in milliseconds. Only in the first message after a grant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
    /// Determines what keeps the lease alive. Only in the first message after a grant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bind: Option<Bind>,
    /// The store's revision after the grant. Only in the first message after a grant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
    /// The reason for the state, unless the lease is simply active.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// The mode in which a lock is held.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum Mode {
    /// The lock has only as many holders as slots, usually one.
    #[default]
    Exclusive,
    /// Any number of shared holders can hold the lock together.
    Shared,
}

/// The body of `POST /v1/locks/{name}`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct AcquireRequest {
    /// The id of an existing lease under which to hold the lock. Default: a new lease, which `ttl`,
    /// `bind` and `pid` describe.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease: Option<HexId>,
    /// Time to live of the new lease, from `1s` to `24h`. Default: `10s`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl: Option<DurationText>,
    /// Determines what keeps the new lease alive. `none` needs a stream. Default: `connection`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bind: Option<Bind>,
    /// With `"bind": "process"`: the pid of the process. Default: the process that made the
    /// connection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pid: Option<u32>,
    /// The longest time to wait for the lock; `0s` does not wait. Default: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wait: Option<DurationText>,
    /// Number of holders that the lock can have at once. All callers must pass the same number.
    /// Default: 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schemars(range(min = 1, max = 10_000)))]
    pub slots: Option<u32>,
    /// The mode in which to hold the lock. Default: `exclusive`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mode: Option<Mode>,
    /// A description for people, which others can read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub info: Option<String>,
}

/// The body of `POST /v1/elections/{name}`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(try_from = "CampaignFields")]
#[cfg_attr(feature = "schema", schemars(!try_from, deny_unknown_fields))]
pub struct CampaignRequest {
    /// The value that the candidate publishes. Default: empty.
    pub value: Bytes,
    /// The id of an existing lease under which to campaign. Default: a new lease, which `ttl`,
    /// `bind`, `pid` and `info` describe.
    pub lease: Option<HexId>,
    /// Time to live of the new lease, from `1s` to `24h`. Default: `10s`.
    pub ttl: Option<DurationText>,
    /// Determines what keeps the new lease alive. `none` needs a stream. Default: `connection`.
    pub bind: Option<Bind>,
    /// With `"bind": "process"`: the pid of the process. Default: the process that made the
    /// connection.
    pub pid: Option<u32>,
    /// The longest time to wait for leadership; `0s` does not wait. Default: no limit.
    pub wait: Option<DurationText>,
    /// A description for people, which others can read.
    pub info: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CampaignFields {
    value: Option<String>,
    value_base64: Option<String>,
    lease: Option<HexId>,
    ttl: Option<DurationText>,
    bind: Option<Bind>,
    pid: Option<u32>,
    wait: Option<DurationText>,
    info: Option<String>,
}

impl TryFrom<CampaignFields> for CampaignRequest {
    type Error = String;

    fn try_from(fields: CampaignFields) -> Result<Self, String> {
        Ok(Self {
            value: optional(fields.value, fields.value_base64, "value")?.unwrap_or_default(),
            lease: fields.lease,
            ttl: fields.ttl,
            bind: fields.bind,
            pid: fields.pid,
            wait: fields.wait,
            info: fields.info,
        })
    }
}

impl Serialize for CampaignRequest {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        entry(&mut map, "value", "value_base64", &self.value)?;
        some(&mut map, "lease", self.lease.as_ref())?;
        some(&mut map, "ttl", self.ttl.as_ref())?;
        some(&mut map, "bind", self.bind.as_ref())?;
        some(&mut map, "pid", self.pid.as_ref())?;
        some(&mut map, "wait", self.wait.as_ref())?;
        some(&mut map, "info", self.info.as_ref())?;
        map.end()
    }
}

fn some<M: SerializeMap, T: Serialize>(
    map: &mut M,
    name: &'static str,
    value: Option<&T>,
) -> Result<(), M::Error> {
    value.map_or(Ok(()), |value| map.serialize_entry(name, value))
}

/// An entry in the queue of a lock, an election or a barrier: one holder or waiter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(remote = "Self")]
#[non_exhaustive]
pub struct Place {
    /// The value that a candidate of an election publishes. Absent in other queues.
    #[serde(flatten, with = "text::value")]
    #[cfg_attr(feature = "schema", schemars(!flatten, with = "Bytes"))]
    pub value: Option<Bytes>,
    /// The fencing token of the queue entry. Every later entry has a greater one.
    pub token: u64,
    /// The id of the lease that the queue entry belongs to. The entry ends with the lease.
    pub lease: HexId,
    /// The name of the node through which the lease was granted. Null if that node is no longer a
    /// member.
    pub node: Option<String>,
    /// The pid of the process that the lease is bound to, or else of the process that requested it.
    /// Null if unknown.
    pub pid: Option<u32>,
    /// The id of the user who requested the lease. Null if the lease has ended.
    pub uid: Option<u32>,
    /// A description for people.
    #[serde(default)]
    pub info: String,
    /// The priority of a supervisor, which the queue itself ignores. Higher is better. Absent if 0.
    #[serde(default, skip_serializing_if = "is_default_priority")]
    pub priority: u16,
    /// True if supervised work with a lower priority stops for this entry.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub preempts: bool,
    /// The mode in which a lock is held. Absent in other queues.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mode: Option<Mode>,
    /// When the caller became the holder, in milliseconds since 1970. Absent for waiters, for
    /// shared locks, and in barriers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since_ms: Option<u64>,
    /// Present for a timed lock, except in the messages of a stream. `GET /v1/elections/{name}`
    /// also sets it for a candidate that leads in steps.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timed: Option<Timed>,
    /// Only with `joined=true`, for an entry without `since_ms`: when it has joined the queue, in
    /// milliseconds since 1970. Absent if that is no longer known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub joined_ms: Option<u64>,
    /// Present while the cluster cannot reach the entry's host, except in the messages of a stream.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unreachable: Option<Unreachable>,
    /// True if an operator has taken the lease over, so that it is not renewed any more. Absent in
    /// the messages of a stream.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub taken_over: bool,
}

fn is_default_priority(priority: &u16) -> bool {
    *priority == 0
}

impl Place {
    /// Returns an entry of which nothing else is known.
    pub fn new(token: u64, lease: HexId) -> Self {
        Self {
            value: None,
            token,
            lease,
            node: None,
            pid: None,
            uid: None,
            info: String::new(),
            priority: 0,
            preempts: false,
            mode: None,
            since_ms: None,
            timed: None,
            joined_ms: None,
            unreachable: None,
            taken_over: false,
        }
    }
}

/// A message to a caller that waits for a lock or an election, or holds it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(tag = "state", rename_all = "snake_case")]
pub enum PlaceMessage {
    /// The caller is still the holder, but the renewal of its lease is overdue, or an operator has
    /// taken the lease over.
    AtRisk {
        /// The fencing token of the queue entry.
        token: u64,
        /// The id of the lease.
        lease: HexId,
        /// Time in milliseconds, from this message on, during which the caller may rely on being
        /// the holder.
        valid_for_ms: u64,
        /// The reason why the lease is at risk.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        reason: Option<String>,
        /// True if an operator has taken the lease over, so that `valid_for_ms` is final. `reason`
        /// names the user.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        taken_over: bool,
    },
    /// The stream ends for this reason. This is the last message. A caller under an existing lease
    /// may still be the holder, for example if the daemon stops.
    Error(Problem),
    /// The lock is held. The message is repeated with a new `valid_for_ms` as long as that is true.
    Held {
        /// The fencing token of the queue entry. Every later holder has a greater one.
        token: u64,
        /// The id of the lease.
        lease: HexId,
        /// Time in milliseconds, from this message on, during which the caller may rely on being
        /// the holder.
        valid_for_ms: u64,
        /// The store's revision that this message reflects.
        #[serde(default)]
        revision: u64,
    },
    /// The election is won. The message is repeated with a new `valid_for_ms` as long as that is
    /// true.
    Leader {
        /// The fencing token of the queue entry. Every later leader has a greater one.
        token: u64,
        /// The id of the lease.
        lease: HexId,
        /// Time in milliseconds, from this message on, during which the caller may rely on being
        /// the holder.
        valid_for_ms: u64,
        /// The store's revision that this message reflects.
        #[serde(default)]
        revision: u64,
    },
    /// The caller no longer holds the lock or leads the election. This is the last message.
    Lost {
        /// The reason for the loss.
        #[serde(default)]
        reason: String,
    },
    /// The caller is waiting in the queue.
    Waiting {
        /// Number of entries that must leave the queue before this one becomes the holder; at least
        /// 1.
        position: u64,
        /// The token of the queue entry. It is the fencing token once the caller is the holder.
        #[serde(default)]
        token: u64,
        /// The id of the lease that the queue entry belongs to.
        #[serde(default)]
        lease: HexId,
        /// The oldest of the current holders, at most 10.
        #[serde(default)]
        holders: Vec<Place>,
        /// The number of all holders. Absent if `holders` has all of them.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        holder_count: Option<u64>,
    },
    /// A state that this program does not know.
    #[serde(other)]
    Unknown,
}

/// The only response to a caller that acquires a lock or an election under an existing lease, or
/// binds it to a process. It is sent when the caller becomes the holder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct HeldAnswer {
    /// The name of the lock or election.
    #[serde(flatten, with = "text::name")]
    #[cfg_attr(feature = "schema", schemars(!flatten, with = "Bytes"))]
    pub name: Bytes,
    /// The fencing token of the queue entry. Every later holder has a greater one.
    pub token: u64,
    /// The id of the lease that the queue entry belongs to.
    pub lease: HexId,
    /// Time in milliseconds, from this response on, during which the caller may rely on being the
    /// holder.
    pub valid_for_ms: u64,
    /// The store's revision that this response reflects.
    pub revision: u64,
}

/// The response to `DELETE /v1/locks/{name}`, and to `PUT` and `DELETE` of `/v1/elections/{name}`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ReleaseAnswer {
    /// The token that the request named.
    pub token: u64,
    /// The store's revision after the request.
    pub revision: u64,
}

/// A lock, as `GET /v1/locks/{name}` and `GET /v1/locks` return it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct LockView {
    /// The name of the lock.
    #[serde(flatten, with = "text::name")]
    #[cfg_attr(feature = "schema", schemars(!flatten, with = "Bytes"))]
    pub name: Bytes,
    /// Number of holders that the lock can have at once. 1 if nobody holds or waits.
    pub slots: u32,
    /// The holders of the lock, oldest first.
    #[serde(default)]
    pub holders: Vec<Place>,
    /// The waiters, in the order in which they will acquire the lock.
    #[serde(default)]
    pub waiters: Vec<Place>,
    /// The last holders before the current ones, newest first. Absent in `GET /v1/locks`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub history: Option<Vec<PastHolder>>,
    /// The store's revision that this response reflects.
    #[serde(default)]
    pub revision: u64,
}

impl LockView {
    #[doc(hidden)]
    pub fn free(name: Bytes, revision: u64) -> Self {
        Self { name, slots: 1, holders: Vec::new(), waiters: Vec::new(), history: None, revision }
    }
}

/// The response to `GET /v1/locks`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct LocksAnswer {
    /// The locks of this page that somebody holds or waits for, in order of their names.
    pub locks: Vec<LockView>,
    /// True if more locks follow after the last one of this page.
    #[serde(default)]
    pub more: bool,
    /// The store's revision that this response reflects.
    pub revision: u64,
}

impl LocksAnswer {
    #[doc(hidden)]
    pub fn new(locks: Vec<LockView>, more: bool, revision: u64) -> Self {
        Self { locks, more, revision }
    }
}

/// An election, as `GET /v1/elections/{name}` and `GET /v1/elections` return it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct ElectionView {
    /// The name of the election.
    #[serde(flatten, with = "text::name")]
    #[cfg_attr(feature = "schema", schemars(!flatten, with = "Bytes"))]
    pub name: Bytes,
    /// The queue entry of the leader, with the value that it publishes. Null if there is no leader.
    pub leader: Option<Place>,
    /// The other candidates, in the order in which they will lead.
    #[serde(default)]
    pub candidates: Vec<Place>,
    /// The last leaders before the current one, newest first. Absent in `GET /v1/elections`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub history: Option<Vec<PastHolder>>,
    /// The store's revision that this response reflects.
    #[serde(default)]
    pub revision: u64,
    /// Only with `wait_after`: the epoch of `revision`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub epoch: Option<u64>,
}

impl ElectionView {
    #[doc(hidden)]
    pub fn empty(name: Bytes, revision: u64) -> Self {
        Self { name, leader: None, candidates: Vec::new(), history: None, revision, epoch: None }
    }
}

/// The response to `GET /v1/elections`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct ElectionsAnswer {
    /// The elections of this page that have a leader, in order of their names.
    pub elections: Vec<ElectionView>,
    /// True if more elections follow after the last one of this page.
    #[serde(default)]
    pub more: bool,
    /// The store's revision that this response reflects.
    pub revision: u64,
}

impl ElectionsAnswer {
    #[doc(hidden)]
    pub fn new(elections: Vec<ElectionView>, more: bool, revision: u64) -> Self {
        Self { elections, more, revision }
    }
}

/// A message of `GET /v1/elections/{name}?watch=true`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum ElectionMessage {
    /// The stream ends for this reason. This is the last message.
    Error(Problem),
    /// The leader, or the value that it publishes, has changed. The first message is the current
    /// leader.
    Leader {
        /// The queue entry of the leader, with the value that it publishes. Null if there is no
        /// leader.
        leader: Option<Place>,
        /// The store's revision that this message reflects.
        revision: u64,
    },
    /// Nothing has changed. The message shows that the stream is alive.
    Progress {
        /// The revision up to which the stream is complete.
        revision: u64,
    },
    /// A message that this program does not know.
    #[serde(other)]
    Unknown,
}
