//! The faults of members that daemons report to each other, only to show them to operators.
//!
//! `server/api/health/relay.rs` sends and describes them.

use quorumd_base::limits;

use super::codec::{codes, message};

/// A fault of one member. The gravest sorts first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Concern {
    /// What is wrong.
    pub kind: ConcernKind,
    /// The name of the member.
    pub member: String,
}

impl Concern {
    /// Maximum number in one message, whose size must not grow with the cluster.
    pub const PER_MESSAGE_MAX: usize = 16;
}

/// What is wrong with a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConcernKind {
    /// It has applied entries that the leader lacks.
    HistoryLost,
    /// It has met another cluster with the same CA.
    SecondCluster,
    /// It leads, and its membership change waits for voters.
    ChangeWaits,
    /// It is a voter whose disk is full or hangs.
    CannotWrite,
    /// It does not respond to the leader.
    Silent,
    /// It applies no changes.
    Behind,
}

message! {
    Concern { 1 kind, 2 member: 1..=limits::NODE_NAME_BYTES_MAX }
}

codes! {
    ConcernKind { 1 HistoryLost, 2 SecondCluster, 3 ChangeWaits, 4 CannotWrite, 5 Silent, 6 Behind }
}
