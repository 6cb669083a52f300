//! The roles of a node, each with the data that only this role needs.
//!
//! Only `core` ([`Raft::change_role`](crate::raft::Raft)) changes the role.

use std::collections::BTreeMap;

use quorumd_base::{Index, Instant, NodeId, ReadContext};

use super::change::RemovedMember;
use super::progress::PeerProgress;
use super::read::Rounds;
use super::sending::LearnerSchedule;
use super::transfer::Transfer;
use super::urgency::DueEntries;

/// The role of a node in its current term, with its data.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[expect(clippy::large_enum_variant, reason = "a node has only one state")]
pub(super) enum State {
    Candidate(Campaigner),
    Follower(Follower),
    Leader(Leader),
    PreCandidate(Campaigner),
}

/// A node that follows a leader or waits for one. It may be a voter or a learner.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Follower {
    /// The leader of the term, if known and not lost.
    pub(super) leader: Option<NodeId>,
    /// The time of the last message from the leader. `None` without a leader.
    pub(super) last_contact: Option<Instant>,
    /// When a voter campaigns, or a learner forgets its leader, unless the leader sends a message
    /// before.
    pub(super) deadline: Instant,
    /// Reads for which the leader's response is missing, each with the time of the latest request.
    pub(super) reads: BTreeMap<ReadContext, Instant>,
    /// True if this node has voted for another one and waits for the end of that election.
    pub(super) has_voted: bool,
}

impl Follower {
    /// Creates a follower without waiting reads.
    pub(super) fn new(
        leader: Option<NodeId>,
        last_contact: Option<Instant>,
        deadline: Instant,
    ) -> Self {
        Self { leader, last_contact, deadline, reads: BTreeMap::new(), has_voted: false }
    }
}

/// A node that collects the responses to a pre-vote or a vote. A candidate whose election takes
/// long does both, so that a late vote still elects it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Campaigner {
    /// The response of each voter in the current term: true if granted. A repeated message counts
    /// once. Empty on a pre-candidate.
    pub(super) votes: BTreeMap<NodeId, bool>,
    /// The same for the next term. Empty unless a pre-vote is under way.
    pub(super) pre_votes: BTreeMap<NodeId, bool>,
    /// The time at which the node began to request votes.
    pub(super) began: Instant,
    /// When the node campaigns again.
    pub(super) deadline: Instant,
}

impl Campaigner {
    /// Creates a campaigner that has no responses yet.
    pub(super) fn new(began: Instant, deadline: Instant) -> Self {
        Self { votes: BTreeMap::new(), pre_votes: BTreeMap::new(), began, deadline }
    }

    /// Returns true if a pre-vote is under way.
    pub(super) fn is_pre_voting(&self) -> bool {
        !self.pre_votes.is_empty()
    }
}

/// A node that leads the term.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Leader {
    /// The progress of every other member, and of every node in `removed`.
    pub(super) progress: BTreeMap<NodeId, PeerProgress>,
    /// Nodes that were removed but have not yet received the entry that removes them.
    pub(super) removed: BTreeMap<NodeId, RemovedMember>,
    /// The leadership transfer in progress.
    pub(super) transfer: Option<Transfer>,
    /// The earliest time of the next transfer by a leader that is about to lose its vote.
    pub(super) next_transfer_at: Instant,
    /// The schedule of appends and heartbeats for members without a vote.
    pub(super) learner_schedule: LearnerSchedule,
    /// The entries that these members should have by now.
    pub(super) due_entries: DueEntries,
    /// When the next heartbeat is due.
    pub(super) heartbeat_at: Instant,
    /// The index of the empty entry with which the leader started its term.
    pub(super) term_start: Index,
    /// Size in bytes of the entries above the commit index.
    pub(super) uncommitted_bytes: u64,
    /// Linearizable reads that wait for a confirmation of the leadership.
    pub(super) rounds: Rounds,
    /// True if something happened since the last `Ready` that may allow another message to be sent.
    pub(super) dirty: bool,
}
