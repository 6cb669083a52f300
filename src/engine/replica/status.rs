//! The status of a replica, and the errors of requests that have no outcome.

use quorumd_base::limits::{LEASES_MAX, QUEUE_LENGTH_MAX};
use quorumd_base::{Boot, ClusterId, Index, NodeId, Span, Term};

use super::SnapshotStatus;
use crate::raft::{Membership, Progress, Role};
use crate::wire::ChangeReport;

/// A copy of the replica's most important values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaStatus {
    /// This node's incarnation.
    pub node: NodeId,
    /// Number of times that this data directory was started.
    pub boot: Boot,
    /// The cluster that this node belongs to.
    pub cluster: ClusterId,
    /// This node's current role.
    pub role: Role,
    /// The current term.
    pub term: Term,
    /// The leader, if known.
    pub leader: Option<NodeId>,
    /// The highest index that this node knows to be committed.
    pub commit: Index,
    /// The last applied index.
    pub applied: Index,
    /// The last index in the log.
    pub last_index: Index,
    /// The last index that is durable on this node.
    pub persisted: Index,
    /// Bytes of log entries held in memory.
    pub log_bytes: u64,
    /// The applied index of the last saved state.
    pub saved: Index,
    /// All members, as this node sees them.
    pub members: Vec<MemberStatus>,
    /// True if the configuration is joint.
    pub joint: bool,
    /// The configuration in force. During a change that adds voters it also contains the goal.
    pub membership: Membership,
    /// The number by which membership requests name `membership`: see
    /// [`Replica::members_index`](crate::replica::Replica::members_index).
    pub membership_index: Index,
    /// True if `membership` is known to be committed.
    pub membership_committed: bool,
    /// On a leader: the progress of the change of members under way.
    pub change: ChangeReport,
    /// True if a leader is known and this node has applied everything that was committed at its
    /// start, and can keep up.
    pub ready: bool,
    /// Why this node has not applied for seconds what the cluster has committed, if that is so.
    pub behind: Option<UnavailableReason>,
    /// True if the disk is too full for writes.
    pub disk_full: bool,
    /// True if the disk takes no more entries from the leader.
    pub falls_behind: bool,
    /// True if a write of the log has not returned for seconds.
    pub disk_hangs: bool,
    /// On the leader: the voters that have reported a full or hanging disk.
    pub cannot_write: Vec<NodeId>,
    /// See [`Replica::is_handing_over`](crate::replica::Replica::is_handing_over).
    pub is_handing_over: bool,
    /// The median time that the leader has lately taken to confirm a keepalive of this node.
    pub renewal_time: Option<Span>,
    /// The configured election timeout.
    pub election_timeout: Span,
    /// The format in which the members write.
    pub format: u32,
    /// Number of requests that wait for their outcome.
    pub pending: usize,
    /// Snapshots in transfer, the incoming one first.
    pub snapshots: Vec<SnapshotStatus>,
    /// Set when this node was removed from the cluster.
    pub removed: Option<Removal>,
    /// An entry that this node has applied, and that the cluster has lost (`history/lost.rs`).
    pub lost_entry: Option<Index>,
    /// On the leader: the nodes that have applied such entries.
    pub peers_with_lost_entries: Vec<NodeId>,
    /// The last index at which a quorum of the voters had the same digest as this node.
    pub digests_agreed: Index,
}

impl ReplicaStatus {
    /// Returns why this node is not current, so that its streams may lack changes.
    pub fn why_outdated(&self) -> Option<RequestError> {
        let lost = self.lost_entry.map(|_| UnavailableReason::HistoryLost);
        match lost.or(self.removed.map(UnavailableReason::Removed)) {
            None if self.leader.is_none() => Some(RequestError::NoLeader),
            outside => outside.or(self.behind).map(RequestError::Unavailable),
        }
    }

    /// Returns why this node is behind, or why its disk would not take the next change.
    pub fn why_behind(&self) -> Option<RequestError> {
        let reason = match self.disk_hangs && !self.disk_full {
            true => UnavailableReason::OwnDiskHangs,
            false => UnavailableReason::OwnDiskFull,
        };
        self.falls_behind.then_some(reason).or(self.behind).map(RequestError::Unavailable)
    }
}

/// The removal of a node from the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Removal {
    /// The log index of the first configuration without the node. `None` if the node has not
    /// received that entry, and only its former peers report the removal.
    pub at: Option<Index>,
}

impl std::fmt::Display for Removal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("this node was removed from the cluster")?;
        match self.at {
            Some(index) => write!(f, " at index {index}")?,
            None => f.write_str(", as its members report")?,
        }
        f.write_str(": use another host's daemon, or add this one again")
    }
}

/// One member as this node sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberStatus {
    /// The member's incarnation.
    pub node: NodeId,
    /// The member's name.
    pub name: String,
    /// The address of the member's peer port.
    pub address: String,
    /// True if the member is a voter.
    pub voter: bool,
    /// True if the member is the leader.
    pub leader: bool,
    /// The member's replication progress. `None` unless this node leads.
    pub progress: Option<Progress>,
}

/// The reason why a request has no outcome. `OutcomeUnknown` is used only if the request was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum RequestError {
    /// Not applied: the leader does not allow this node to do it.
    #[error(
        "this node is not allowed to do this, and nothing was applied: the names are reserved for \
         other nodes (_access/), or this node is a learner and only voters administer the \
         cluster; for a reserved name, use a node that its reservation lists, and otherwise \
         run the command on a voter (`quorumctl members list`)"
    )]
    Forbidden,
    /// Not applied: no leader was found in time.
    #[error("the cluster has no leader that this node can reach; nothing was applied")]
    NoLeader,
    /// Not applied: this node has no state yet.
    #[error("this node has not received its first state yet; nothing was applied")]
    NotReady,
    /// Not applied: the state has a format in which no member serves.
    #[error(
        "this node keeps its data in the old format {0}, and serves once a quorum of upgraded \
         members has raised that; nothing was applied"
    )]
    OldFormat(u32),
    /// The request was sent, and no outcome arrived in time.
    #[error(
        "the request was sent, but no outcome arrived in time; it may or may not be applied: \
         check the result, or retry it with the same Idempotency-Key if it had one"
    )]
    OutcomeUnknown,
    /// Not applied: the store has reached its quota.
    #[error(
        "the store has reached its quota: delete keys, or raise quota.store_bytes and restart the \
         daemons; `quorumctl doctor` names the largest consumer"
    )]
    QuotaExceeded,
    /// A read, a keepalive, a member report or a leadership transfer was not confirmed in time.
    #[error("the request was not confirmed in time: retry it")]
    Timeout,
    /// Not applied: too many requests wait on this node.
    #[error("too many requests are waiting on this node; nothing was applied: retry later")]
    TooManyRequests,
    /// Not applied, for another reason.
    #[error("{0}; nothing was applied")]
    Unavailable(UnavailableReason),
}

/// The reason why a request was rejected before anything was applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum UnavailableReason {
    /// This node has not applied for seconds what the cluster has committed.
    #[error("this host has stopped applying changes: check its log, or use another host")]
    Behind,
    /// The cluster has blocked itself, because it has taken the place of another one.
    #[error(
        "this cluster has taken the place of another one, so it grants and renews nothing: run \
         `quorumctl doctor`"
    )]
    Blocked,
    /// The leader's disk has less free space than its reserve.
    #[error("the leader's disk is full: free space on it")]
    DiskFull,
    /// This node has applied entries that the cluster has lost.
    #[error(
        "the cluster has lost writes that this host still has: use another host, and run \
         `quorumctl doctor`"
    )]
    HistoryLost,
    /// The user has reached the limit of remembered idempotency keys.
    #[error(
        "this user has sent more writes with an Idempotency-Key in the last 10 minutes than the \
         limit per user allows (10,000 a second): try again later"
    )]
    IdempotencyKeys,
    /// The cluster has reached the limit of leases.
    #[error("the cluster has reached its limit of {LEASES_MAX} leases: revoke some")]
    Leases,
    /// The leader could not decode the request: the two nodes run different versions.
    #[error("not all members can decode this request: upgrade them")]
    Malformed,
    /// The leader is overloaded.
    #[error("the leader is overloaded: retry later")]
    Overloaded,
    /// The disk of this node takes no more entries from the leader.
    #[error("the disk of this host is full: free space on it, or use another host")]
    OwnDiskFull,
    /// A write to the disk of this node has not returned for seconds.
    #[error("the disk of this host does not respond: check it, or use another host")]
    OwnDiskHangs,
    /// The queue of this lock, election or barrier is full.
    #[error("this name has reached its limit of {QUEUE_LENGTH_MAX} holders and waiters")]
    Queue,
    /// This node was removed from the cluster.
    #[error("{0}")]
    Removed(Removal),
    /// This voter has stopped, because `quorumd recover` has replaced its cluster.
    #[error(
        "`quorumd recover` has replaced this host's cluster: use a host of the new cluster, and \
         run `quorumctl doctor`"
    )]
    Replaced,
    /// The daemon is stopping.
    #[error("this daemon is stopping")]
    ShuttingDown,
    /// An operator has taken the lease over. Its holder must not take this for a loss.
    #[error(
        "an operator has taken this lease over, so it is not renewed: stop the work before the \
         lease deadline"
    )]
    TakenOver,
}
