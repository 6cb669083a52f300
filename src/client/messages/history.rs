//! The JSON of those who held a lock or led an election before.

use serde::{Deserialize, Serialize};

/// The time in which somebody held a lock or led an election. It has ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(remote = "Self")]
pub struct PastHolder {
    /// The fencing token of the holder.
    pub token: u64,
    /// The name of the node through which the lease was granted. Null if that node is no longer a
    /// member.
    pub node: Option<String>,
    /// The pid of the process that the lease was bound to, or else of the process that requested
    /// it. Null if unknown.
    pub pid: Option<u32>,
    /// The id of the user who requested the lease.
    pub uid: u32,
    /// A description for people.
    pub info: String,
    /// When the holder began to hold, in milliseconds since 1970.
    pub since_ms: u64,
    /// When the holder ceased to hold, in milliseconds since 1970.
    pub until_ms: u64,
    /// The reason of the end.
    pub end: EndReason,
    /// Why the holder has released it or has failed, if the holder has said so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    /// What the `cause` means for programs. Missing if it is only for people.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause_code: Option<CauseCode>,
    /// Who ended it. Present only with the reason `revoked`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revoked_by: Option<Revoker>,
}

/// The reason why a holder no longer holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum EndReason {
    /// The process of the holder has exited, or its connection was closed.
    Exited,
    /// The holder has not renewed its lease.
    Expired,
    /// The holder released the lock because its work failed.
    Failed,
    /// The node of the holder has not renewed the lease: it was down or disconnected.
    NodeLost,
    /// The daemon was restarted while the queue entry was bound to a connection.
    NodeRestarted,
    /// The holder released the lock.
    Released,
    /// An operator has taken it over, or another user or a user on another node has ended it.
    Revoked,
    /// A reason that this program does not know.
    #[serde(other)]
    Unknown,
}

/// A cause of an end that programs can tell apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum CauseCode {
    /// A supervisor has released the lock without starting anything.
    NotStarted,
    /// A supervisor has released the lock after a late renewal.
    RenewedLate,
    /// The time of a timed lock was over before its holder released it.
    TimeUp,
    /// A value that this program does not know.
    #[serde(other)]
    Unknown,
}

/// The user who forcibly released another caller's lock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Revoker {
    /// The name of the node that received the request. Null if that node is no longer a member.
    pub node: Option<String>,
    /// The id of the user.
    pub uid: u32,
}
