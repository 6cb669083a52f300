//! Configurations of the cluster: voters, outgoing voters of a joint configuration, learners.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorumd_base::NodeId;

use super::quorum;

/// The name and address of a member.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Member {
    /// The name in its certificate, which is also shown to people. Two members have the same name
    /// only while one replaces the other.
    pub name: String,
    /// `host:port` at which other members connect to it.
    pub address: String,
}

/// The members that the operator requested, while the cluster has not reached that configuration
/// yet. The core stores the goal in the log, so that the next leader continues with it. `replica/`
/// acts on it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Goal {
    /// The requested voters.
    pub voters: BTreeSet<NodeId>,
    /// The requested learners.
    pub learners: BTreeSet<NodeId>,
}

/// A configuration of the cluster (Raft dissertation, chapter 4).
///
/// Invariants:
/// - `voters`, `outgoing` and `learners` contain only nodes of `members`, and each member is in at
///   least one of them.
/// - No learner is in `voters`. (An outgoing voter that becomes a learner is in `outgoing` and
///   `learners` at once, until the joint configuration is left.)
/// - `outgoing` is empty unless the configuration is joint.
/// - A goal has at least one voter and contains only members, none of them twice.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Membership {
    voters: BTreeSet<NodeId>,
    outgoing: BTreeSet<NodeId>,
    /// Shared like `members`, because each append and each status of a node has a copy.
    learners: Arc<BTreeSet<NodeId>>,
    members: Arc<BTreeMap<NodeId, Member>>,
    goal: Option<Goal>,
}

/// The reason why a set of members is not a valid configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    /// The goal has no voter, contains a node as voter and learner, or contains a node that is not
    /// a member.
    #[error("the goal has no voter, has a node that is not a member, or has a node twice")]
    Goal,
    /// A voter or learner has no name and address, or a member is neither voter nor learner.
    #[error("the lists of nodes and the table of members differ")]
    Unlisted,
    /// A node is both voter and learner.
    #[error("a node cannot be a voter and a learner at once")]
    VoterAndLearner,
    /// There is no voter.
    #[error("a configuration needs at least one voter")]
    NoVoter,
}

impl Membership {
    /// Creates a configuration from its parts. `outgoing` is empty unless the configuration is
    /// joint.
    pub fn new(
        voters: BTreeSet<NodeId>,
        outgoing: BTreeSet<NodeId>,
        learners: BTreeSet<NodeId>,
        members: BTreeMap<NodeId, Member>,
    ) -> Result<Self, MembershipError> {
        if voters.is_empty() {
            return Err(MembershipError::NoVoter);
        }
        if voters.intersection(&learners).next().is_some() {
            return Err(MembershipError::VoterAndLearner);
        }
        let listed: BTreeSet<NodeId> =
            voters.iter().chain(&outgoing).chain(&learners).copied().collect();
        if !listed.iter().eq(members.keys()) {
            return Err(MembershipError::Unlisted);
        }
        let (learners, members) = (Arc::new(learners), Arc::new(members));
        Ok(Self { voters, outgoing, learners, members, goal: None })
    }

    /// Returns the voters. In a joint configuration, these are the incoming ones.
    pub fn voters(&self) -> &BTreeSet<NodeId> {
        &self.voters
    }

    /// Returns the voters of the previous configuration while the configuration is joint, and an
    /// empty set otherwise.
    pub fn outgoing(&self) -> &BTreeSet<NodeId> {
        &self.outgoing
    }

    /// Returns the members that receive the log and do not vote.
    pub fn learners(&self) -> &BTreeSet<NodeId> {
        &self.learners
    }

    /// Returns every member with its name and address.
    pub fn members(&self) -> &BTreeMap<NodeId, Member> {
        &self.members
    }

    /// Returns the members that the operator requested, if the cluster has not reached that
    /// configuration yet.
    pub fn goal(&self) -> Option<&Goal> {
        self.goal.as_ref()
    }

    /// Returns the same configuration with another goal, or without one.
    pub fn with_goal(self, goal: Option<Goal>) -> Result<Self, MembershipError> {
        if let Some(goal) = &goal {
            let twice = goal.voters.intersection(&goal.learners).next().is_some();
            let unlisted =
                goal.voters.union(&goal.learners).any(|node| !self.members.contains_key(node));
            if goal.voters.is_empty() || twice || unlisted {
                return Err(MembershipError::Goal);
            }
        }
        Ok(Self { goal, ..self })
    }

    /// Returns the joint configuration between this one and `target`. The current voters are its
    /// outgoing half. Neither this configuration nor `target` may be joint.
    pub(super) fn joint_with(&self, target: Membership) -> Membership {
        assert!(!self.is_joint(), "a joint configuration follows another one: {self:?}");
        assert!(!target.is_joint(), "the target is joint itself: {target:?}");
        let mut joint = Self { outgoing: self.voters.clone(), ..target };
        for voter in &self.voters {
            if let Some(member) = self.members.get(voter) {
                Arc::make_mut(&mut joint.members).entry(*voter).or_insert_with(|| member.clone());
            }
        }
        joint
    }

    /// Returns the configuration that remains when a joint one drops its outgoing half.
    pub(super) fn without_outgoing(&self) -> Membership {
        assert!(self.is_joint(), "there is no outgoing half to drop: {self:?}");
        let mut rest = Self { outgoing: BTreeSet::new(), ..self.clone() };
        Arc::make_mut(&mut rest.members)
            .retain(|node, _| self.voters.contains(node) || self.learners.contains(node));
        rest
    }

    /// Returns true if the configuration is joint: decisions need two majorities.
    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Returns true if both configurations have the same voters at the same addresses, and neither
    /// is a step towards other voters.
    pub(crate) fn differs_only_in_learners(&self, other: &Membership) -> bool {
        let is_settled = |it: &Membership| !it.is_joint() && it.goal.is_none();
        is_settled(self)
            && is_settled(other)
            && self.voters == other.voters
            && self.voters.iter().all(|voter| self.members.get(voter) == other.members.get(voter))
    }

    /// Returns true if `node` votes, in either half.
    pub fn is_voter(&self, node: NodeId) -> bool {
        self.voters.contains(&node) || self.outgoing.contains(&node)
    }

    /// Returns the names of the voters of both halves.
    pub fn voter_names(&self) -> BTreeSet<String> {
        let voters = self.members.iter().filter(|(node, _)| self.is_voter(**node));
        voters.map(|(_, member)| member.name.clone()).collect()
    }

    /// Returns true if the nodes that satisfy `counts` are a majority of the voters and, in a joint
    /// configuration, also of the outgoing voters. Panics if there are no voters, which no
    /// configuration in a log allows.
    pub fn is_quorum(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        quorum::is_quorum(self, counts)
    }

    /// Returns true if `node` is a member of any kind.
    pub fn contains(&self, node: NodeId) -> bool {
        self.members.contains_key(&node)
    }
}
