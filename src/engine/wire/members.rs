//! Requests to change the members of the cluster or to report a change, and the responses of the
//! leader.
//!
//! An operator sends a request to any node, which passes it on to the leader. `replica/` carries it
//! out, and decides when to send it again.

use std::collections::BTreeMap;

use quorumd_base::{Index, NodeId, limits};

use super::WireError;
use super::codec::{message, one_of};
use crate::raft::{Goal, Member};

/// A request to the leader, with its number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MembersRequest {
    /// The number of the request within the sender's boot. The response repeats it.
    pub context: u64,
    /// The operation that the operator wants.
    pub order: MembersAction,
}

/// An operation that an operator requests from the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MembersAction {
    /// Cancel the change in progress: voters stay voters, and learners stay learners. Refused once
    /// the configuration is joint, because the new voters then vote.
    Cancel {
        /// The index of the current configuration, as the operator has seen it.
        base: Index,
    },
    /// Change the members to this set. Repeating the same set does not start another change.
    Change(WantedMembers),
    /// Report the progress of the change.
    Report,
    /// Transfer leadership.
    Transfer {
        /// The next leader; `None` for the voter that is most suitable.
        to: Option<NodeId>,
    },
}

/// The complete set of members that an operator wants.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WantedMembers {
    /// The index of the current configuration, as the operator has seen it. The request is refused
    /// if the configuration has changed since.
    pub base: Index,
    /// True to start the change even if only a minority of the requested voters responds, so that
    /// nothing can be committed until more of them do.
    pub force: bool,
    /// True to replace a change that still waits for its new voters.
    pub supersede: bool,
    /// The members that will vote.
    pub voters: BTreeMap<NodeId, Member>,
    /// The members that will receive the log without a vote.
    pub learners: BTreeMap<NodeId, Member>,
}

impl WantedMembers {
    /// Returns the set as the goal that configurations contain while the change is in progress.
    pub fn goal(&self) -> Goal {
        let nodes = |half: &BTreeMap<NodeId, Member>| half.keys().copied().collect();
        Goal { voters: nodes(&self.voters), learners: nodes(&self.learners) }
    }
}

/// The leader's response to a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MembersAnswer {
    /// The number of the request that this message responds to.
    pub context: u64,
    /// The result of the request.
    pub reply: MembersReply,
}

/// The result of a request about the members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MembersReply {
    /// The leader has accepted this request, now or when it was sent before. The report contains
    /// the current progress.
    Report(ChangeReport),
    /// The leader refused the request and changed nothing.
    Refused(MembersRefusal),
}

/// The progress of a change of members, as the leader sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChangeReport {
    /// The index of the current configuration on the leader.
    pub index: Index,
    /// The last index in the log of the leader.
    pub last_index: Index,
    /// Nodes that will become voters. Empty if the change does not wait for them.
    pub newcomers: Vec<Newcomer>,
    /// Requested voters that have not responded for an election timeout, if the others are not a
    /// majority. The change then waits for these voters.
    pub silent: Vec<NodeId>,
}

/// A node that will become a voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Newcomer {
    /// The incarnation of the node.
    pub node: NodeId,
    /// True if the node has responded to the leader within an election timeout.
    pub active: bool,
    /// The index up to which the log is known to be durable on the node.
    pub matched: Index,
    /// True if the node needs a snapshot or is receiving one.
    pub snapshot: bool,
    /// True if the node has shown that it keeps up with the log; see `replica/members/mod.rs`.
    pub caught_up: bool,
}

/// The reason why the leader refuses a request. Each text says what to do next.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MembersRefusal {
    /// The leader cannot start the change yet, for example because the previous one is not
    /// committed. The requesting node retries.
    #[error("the leader cannot change the membership right now; try again in a moment")]
    Busy,
    /// The requesting node may not administer the cluster.
    #[error(
        "this node may not administer the cluster: it is a learner, or administration is \
         reserved for other nodes (_access/); run the command on a voter (`quorumctl members \
         list`)"
    )]
    Forbidden,
    /// The request is invalid in a way that programs of this version never cause.
    #[error("the leader does not understand this request: upgrade the leader")]
    Malformed,
    /// The members were changed after the operator had looked at them.
    #[error(
        "the members have been changed meanwhile: look at them again (`quorumctl members list`), \
         then repeat what is still wanted"
    )]
    ChangedMeanwhile,
    /// Two of the wanted members have the same name.
    #[error("two of the requested members have the same name: each name may occur only once")]
    NameTwice,
    /// No other voter can become the leader.
    #[error(
        "no other voter can become the leader: none responds, or the cluster has only one voter"
    )]
    NoSuccessor,
    /// The wanted set has no voter.
    #[error("a cluster needs at least one voter")]
    NoVoter,
    /// The receiver is not the leader. The requesting node retries.
    #[error("the node that received the request is not the leader; try again in a moment")]
    NotLeader,
    /// The wanted leader is not a voter, or will not stay one.
    #[error("only a voter can become the leader, and not one that is about to lose its vote")]
    NotVoter,
    /// Without the requested voters that do not respond, nothing could be committed.
    #[error(
        "only {} of the {voters} requested voters would respond, which is not a majority: the \
         cluster could not commit anything; start the others first, or force the change if you \
         know that they will return", (*voters as usize).saturating_sub(silent.len())
    )]
    QuorumLost {
        /// The voters that do not respond.
        silent: Vec<NodeId>,
        /// The number of wanted voters.
        voters: u32,
    },
    /// The requested leader does not respond, or lags too far behind.
    #[error(
        "the requested leader does not respond, or its log lags too far behind; choose another \
         voter, or try again later"
    )]
    SuccessorNotReady,
    /// More members than are supported.
    #[error("a cluster has at most {} members", quorumd_base::limits::MEMBERS_MAX)]
    TooManyMembers,
    /// More voters than are supported.
    #[error(
        "a cluster has at most {} voters: make the others learners",
        quorumd_base::limits::VOTERS_MAX
    )]
    TooManyVoters,
    /// Another change of members is in progress.
    #[error(
        "another membership change is in progress: wait for it (`quorumctl members list` shows \
         it). Until its new voters have been promoted, `quorumctl members cancel` ends it, and \
         `--supersede` (in the API, `supersede`) replaces it"
    )]
    UnderWay,
}

message! {
    MembersRequest { 1 context, .. order }
    WantedMembers, checked by check_wanted { 1 base, 2 force, 3 supersede, 4 voters, 5 learners }
    MembersAnswer { 1 context, .. reply }
    ChangeReport {
        1 index,
        2 last_index,
        3 newcomers: 0..=limits::MEMBERS_MAX,
        4 silent: 0..=limits::MEMBERS_MAX,
    }
    Newcomer { 1 node, 2 matched, 3 active, 4 snapshot, 5 caught_up }
}

one_of! {
    MembersAction { 2 Cancel(base), 3 Change(0), 4 Report {}, 5 Transfer { 1 to } }
    MembersReply { 2 Report(0), 3 Refused(0) }
    MembersRefusal {
        1 Busy {},
        2 Malformed {},
        3 ChangedMeanwhile {},
        4 NameTwice {},
        5 NoSuccessor {},
        6 NoVoter {},
        7 NotLeader {},
        8 NotVoter {},
        9 SuccessorNotReady {},
        10 QuorumLost { 1 silent: 0..=limits::MEMBERS_MAX, 2 voters },
        11 TooManyMembers {},
        12 TooManyVoters {},
        13 UnderWay {},
        14 Forbidden {},
    }
}

fn check_wanted(wanted: WantedMembers) -> Result<WantedMembers, WireError> {
    if wanted.voters.keys().any(|node| wanted.learners.contains_key(node)) {
        return Err(WireError::Malformed("a node is both voter and learner"));
    }
    Ok(wanted)
}
