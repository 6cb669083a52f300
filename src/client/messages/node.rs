//! The JSON of a node's status.

use serde::{Deserialize, Serialize};

use super::{HexId, Incarnation, MemberRole, MemberView};

/// The role of a node in consensus.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum NodeRole {
    /// The node requests votes in order to become the leader.
    Candidate,
    /// The node follows a leader, or waits for one.
    Follower,
    /// The node is the leader.
    Leader,
    /// The node receives the log but does not vote.
    Learner,
    /// The node has no role yet: it is starting, or waits to be added to the cluster.
    None,
    /// The node asks the other voters whether they would vote for it. Its term has not changed yet.
    PreCandidate,
    /// A role that this program does not know.
    #[serde(other)]
    Unknown,
}

/// The relation of a node to its cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    /// The node is a member.
    #[default]
    Member,
    /// The node was removed from the cluster. The process still runs but serves no requests.
    Removed,
    /// The node loads its files, or waits for the other members of the first start of the cluster.
    Starting,
    /// The cluster does not know the node. An operator must add it.
    WaitingToBeAdded,
    /// A state that this program does not know.
    #[serde(other)]
    Unknown,
}

/// A problem, or a note, that an operator should know about.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(remote = "Self")]
pub struct HealthNote {
    /// The kind of the problem, such as `no_leader`: `docs/troubleshooting.md` lists them. Notes
    /// also have the kinds `foreign_peer`, `handover_ordered`, `handover_wanted`, `join_waits`,
    /// `members_differ`, `rebooting` and `reboot_waits`. Later versions may add more.
    pub code: String,
    /// A description for people, often with the command that helps.
    pub detail: String,
    /// With `peer_unreachable`: the name of that member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member: Option<String>,
    /// With `handover_ordered` and `handover_wanted`: the service, as `KIND/NAME`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<String>,
    /// If a limit is nearly reached: the id of the user who has most.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uid: Option<u32>,
}

impl HealthNote {
    /// A note of a node that is behind: one of its services was paused, drained or moved.
    #[doc(hidden)]
    pub const HANDOVER_ORDERED: &str = "handover_ordered";
    /// A note of such a node: another host waits for one of its services.
    #[doc(hidden)]
    pub const HANDOVER_WANTED: &str = "handover_wanted";

    /// Returns a note that names no member, service or user.
    pub fn new(code: &str, detail: String) -> Self {
        Self { code: code.to_owned(), detail, member: None, service: None, uid: None }
    }
}

/// The disk space and the memory that this node uses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct StorageView {
    /// The path of the data directory.
    pub data_dir: String,
    /// Size of the log file in bytes.
    pub raft_bytes: u64,
    /// Size of the state file in bytes.
    pub state_bytes: u64,
    /// Free space on the disk of the data directory, in bytes. 2^53 - 1 if it reports no size.
    pub free_bytes: u64,
    /// Writes are refused if less than this number of bytes is free on the disk.
    pub reserve_bytes: u64,
    /// Memory for the current keys and values, in bytes.
    pub live_bytes: u64,
    /// Memory for the history of changes, in bytes.
    pub history_bytes: u64,
    /// Memory for log entries, in bytes.
    pub log_bytes: u64,
    /// Duration of the last write to the log file, in milliseconds, rounded down.
    pub last_write_ms: u64,
}

impl StorageView {
    /// The `free_bytes` of a file system without a size: the largest safe integer in JSON.
    #[doc(hidden)]
    pub const UNMEASURED: u64 = (1 << 53) - 1;
}

/// A certificate that a node uses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct CertificateView {
    /// True for the certificate of the node, false for the certificate of a trusted CA.
    pub own: bool,
    /// The subject of the certificate.
    pub subject: String,
    /// When the certificate expires, in milliseconds since 1970.
    pub not_after_ms: u64,
}

/// The connection from this node to another member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct LinkView {
    /// The name of the other member.
    pub name: String,
    /// True if the connection is open.
    pub connected: bool,
    /// The last error of the connection. Null if there was none.
    #[serde(default)]
    pub last_error: Option<String>,
}

/// A snapshot of the state that is being sent to or received from another member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct SnapshotView {
    /// The name of the other member.
    pub member: String,
    /// True if this node sends the snapshot, false if it receives it.
    pub outgoing: bool,
    /// The phase of the transfer: `waiting`, `transferring`, `installing` or `failed`. A failed
    /// transfer is retried.
    pub phase: String,
    /// The log index up to which the snapshot contains all changes. 0 if not known yet.
    pub index: u64,
    /// Number of rows in the snapshot.
    pub rows: u64,
    /// Number of rows that the receiver has.
    pub rows_done: u64,
    /// The reason why the last snapshot was rejected. Null if it was not.
    #[serde(default)]
    pub refusal: Option<String>,
}

/// The response to `POST /v1/reload`, with its warnings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct ReloadAnswer {
    /// The settings and files that have changed. Empty if nothing has.
    pub changed: Vec<String>,
    /// What may be unintended in the current configuration. Absent if there is nothing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

impl ReloadAnswer {
    #[doc(hidden)]
    pub fn new(changed: Vec<String>, warnings: Vec<String>) -> Self {
        Self { changed, warnings }
    }
}

/// The response to `GET /v1/status`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct StatusAnswer {
    /// The name of this node.
    pub node: String,
    /// The incarnation of this node: the identity of its data directory.
    pub incarnation: Incarnation,
    /// The name of the cluster.
    pub cluster: String,
    /// The id of the cluster.
    pub cluster_id: HexId,
    /// The version of the daemon.
    pub version: String,
    /// The relation of this node to its cluster.
    #[serde(default)]
    pub state: NodeState,
    /// The role of this node in consensus.
    pub role: NodeRole,
    /// The name of the leader. Null if this node knows none.
    pub leader: Option<String>,
    /// The current Raft term.
    pub term: u64,
    /// The highest log index that this node knows to be committed.
    pub commit_index: u64,
    /// The highest log index that this node has applied.
    pub applied_index: u64,
    /// The store's revision on this node.
    pub revision: u64,
    /// The oldest revision that can still be read.
    pub compact_revision: u64,
    /// The epoch of the store. Revisions of different epochs cannot be compared. `quorumd
    /// recover` starts a new epoch.
    pub epoch: u64,
    /// The format in which the members write. It rises when all of them run a version that can read
    /// the next one.
    #[serde(default)]
    pub format: u32,
    /// True if there is a leader and this node has caught up with it.
    pub ready: bool,
    /// Time since the process started, in milliseconds.
    pub uptime_ms: u64,
    /// Number of leases in the cluster.
    pub leases: u64,
    /// Number of processes on this host that have leases bound to them.
    #[serde(default)]
    pub bound_processes: u64,
    /// A hash of the whole state. It is equal on all nodes that have the same `applied_index`.
    /// Zero for a caller who may not read all keys.
    pub digest: HexId,
    /// Number of requests that wait for their outcome on this node.
    pub pending: u64,
    /// All members of the cluster, in order of their names.
    pub members: Vec<MemberView>,
    /// The connections from this node to the other members.
    #[serde(default)]
    pub links: Vec<LinkView>,
    /// The snapshots that this node is sending or receiving.
    #[serde(default)]
    pub snapshots: Vec<SnapshotView>,
    /// Problems that an operator should know about. Empty if there are none.
    #[serde(default)]
    pub health: Vec<HealthNote>,
    /// Notes that need no action.
    #[serde(default)]
    pub notes: Vec<HealthNote>,
    /// The disk space and the memory that this node uses.
    #[serde(default)]
    pub storage: StorageView,
    /// The certificates that this node uses: first its own, then those of the trusted authorities.
    #[serde(default)]
    pub certificates: Vec<CertificateView>,
    /// The time of day on this node when it responded, in milliseconds since 1970.
    #[serde(default)]
    pub time_ms: u64,
}

/// One member in the response to `GET /v1/cluster`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ClusterMemberView {
    /// The name of the member.
    pub name: String,
    /// The role of the member.
    pub role: MemberRole,
    /// The address at which other members connect to this one: `host:port`.
    pub address: String,
    /// The member's own status. Null if the member did not respond. `members` is empty, `links`
    /// contains only broken connections, and `health` does not repeat them.
    #[serde(default)]
    pub status: Option<StatusAnswer>,
    /// The reason why the member did not respond. Null if it responded.
    #[serde(default)]
    pub error: Option<String>,
    /// How far the clock of the member is ahead of the clock of the querying node, in milliseconds.
    /// Negative if it is behind. 0 if the difference is not longer than the request.
    #[serde(default)]
    pub clock_difference_ms: i64,
}

/// The response to `GET /v1/cluster`, with what the leader knows about members that are down.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct ClusterAnswer {
    /// The name of the node that queried all members.
    pub node: String,
    /// All members, in order of their names.
    pub members: Vec<ClusterMemberView>,
    /// Up to 100 members that do not respond to the leader, and all that have left. Absent if there
    /// are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub silent: Vec<SilentMember>,
}

impl ClusterAnswer {
    #[doc(hidden)]
    pub fn new(node: String, members: Vec<ClusterMemberView>, silent: Vec<SilentMember>) -> Self {
        Self { node, members, silent }
    }
}

/// A member that does not respond to the leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct SilentMember {
    /// The name of the member.
    pub name: String,
    /// Milliseconds since its last response, or since the leader was elected.
    pub silent_ms: u64,
    /// For an ephemeral learner, the silence after which it is removed. Null if the member stays.
    pub removed_after_ms: Option<u64>,
    /// True if the cluster waits for the member before it writes a newer format.
    pub blocks_format: bool,
    /// True if a rotation of the CA waits for the member.
    pub blocks_ca_rotation: bool,
    /// True if a daemon without the member's data runs at its address.
    pub has_lost_data: bool,
    /// True if it is an ephemeral learner that has stopped cleanly, so that nothing is wrong.
    #[serde(default)]
    pub has_left: bool,
}

impl SilentMember {
    #[doc(hidden)]
    pub fn new(name: String, silent_ms: u64) -> Self {
        Self { name, silent_ms, ..Self::default() }
    }
}
