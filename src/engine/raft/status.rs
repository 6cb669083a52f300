//! The status of a core, as its owner sees it.

use std::collections::BTreeMap;

use quorumd_base::{Index, NodeId, Span, Term};

use super::roles::State;
use super::{Membership, Raft};

/// The role of a node (paper, figure 4). Pre-candidates and learners have roles of their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// Requests votes in its term.
    Candidate,
    /// A voter that follows a leader, or waits for one.
    Follower,
    /// Leads the term.
    Leader,
    /// Receives the log and does not vote.
    Learner,
    /// Asks the voters whether it would win an election.
    PreCandidate,
}

/// The way in which a leader sends the log to a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProgressState {
    /// Looks for the last common entry, one append at a time.
    Probe,
    /// Sends appends without waiting for the responses.
    Replicate,
    /// Waits until the member has a snapshot, because the log no longer holds the entries that it
    /// lacks.
    Snapshot,
}

/// A leader's knowledge about one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The way in which the leader sends the log to the member.
    pub state: ProgressState,
    /// The index up to which the member's log is known to be durable and equal to the leader's.
    pub matched: Index,
    /// The next entry to send.
    pub next: Index,
    /// True if the member responded within the last election timeout.
    pub recent_active: bool,
    /// The time since its last response, or since this leader began to send to it.
    pub silent_for: Span,
    /// True if the member needs entries that the leader's log no longer holds. It then gets only
    /// heartbeats until it has a snapshot.
    pub cut_off: bool,
}

/// A copy of the state of a core.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The id of the node.
    pub node: NodeId,
    /// The current role.
    pub role: Role,
    /// The current term.
    pub term: Term,
    /// The leader of the term, if known.
    pub leader: Option<NodeId>,
    /// The node for which it voted in this term.
    pub vote: Option<NodeId>,
    /// Highest index that is known to be committed.
    pub commit: Index,
    /// Highest index that was reported with `Raft::applied`.
    pub applied: Index,
    /// Highest index that is known to be durable on this node.
    pub persisted: Index,
    /// First index still in the log.
    pub first_index: Index,
    /// Last index in the log.
    pub last_index: Index,
    /// The configuration in force.
    pub membership: Membership,
    /// On a leader, the progress of every other member and of removed ones that still get the log.
    /// Empty on other nodes.
    pub progress: BTreeMap<NodeId, Progress>,
    /// True on a leader that has committed an entry of its own term. Only then may it serve reads.
    pub has_committed_in_term: bool,
}

impl Raft {
    /// On a leader, returns the size of the entries that are not committed yet. Otherwise zero.
    pub fn uncommitted_bytes(&self) -> u64 {
        let State::Leader(leader) = &self.state else { return 0 };
        leader.uncommitted_bytes
    }

    /// On a leader, returns the number of the last round of heartbeats that it has begun.
    pub(crate) fn last_round(&self) -> Option<u64> {
        let State::Leader(leader) = &self.state else { return None };
        Some(leader.rounds.last_number)
    }

    /// On a leader, returns the progress of `node`.
    pub fn progress(&self, node: NodeId) -> Option<Progress> {
        let State::Leader(leader) = &self.state else { return None };
        let peer_progress = leader.progress.get(&node)?;
        Some(peer_progress.progress(&self.log, self.now, &self.options))
    }
}
