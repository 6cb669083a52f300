//! Membership changes: the steps from one configuration to the next, and how removed nodes receive
//! their removal.
//!
//! `replica/` decides which nodes the cluster needs and whether they are ready to vote.
//! `membership` defines what a configuration is, and `configurations` which one is in force.

use std::collections::BTreeMap;

use quorumd_base::{Index, Instant, NodeId, Span, limits, mutant};

use super::configurations::Configurations;
use super::progress::PeerProgress;
use super::roles::{Leader, State};
use super::urgency::Urgency;
use super::{Member, Membership, Payload, Proposed, Raft};

/// Number of election timeouts after the commit of a removal during which the leader tries to send
/// it to the removed node.
const REMOVAL_TIMEOUTS: u64 = 3;

/// The reason why a membership change was refused. The node's state is unchanged, and nothing was
/// sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// The target is a joint configuration. Only the core creates those.
    #[error("the target of a membership change must not be a joint configuration")]
    Joint,
    /// This node does not lead.
    #[error("this node is not the leader")]
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// The leader has not committed an entry of its own term yet. Until then it does not know
    /// whether a change of an earlier leader is still in progress (Ongaro, raft-dev, July 2015).
    #[error("this leader has not committed an entry of its own term yet")]
    TermNotCommitted,
    /// The target and the current voters together have too many members.
    #[error("a configuration has at most {members_max} members, including voters being removed")]
    TooManyMembers {
        /// The limit.
        members_max: usize,
    },
    /// The target has too many voters.
    #[error("a configuration has at most {voters_max} voters")]
    TooManyVoters {
        /// The limit.
        voters_max: usize,
    },
    /// The leader is transferring its leadership.
    #[error("leadership is being transferred to {to}")]
    Transferring {
        /// The node that will lead next.
        to: NodeId,
    },
    /// The target is the configuration in force.
    #[error("the target is already the current configuration")]
    Unchanged,
    /// The previous change is not committed yet, or its joint configuration is still in force.
    #[error("the membership change at entry {index} is still in progress")]
    UnderWay {
        /// The entry of the configuration in force.
        index: Index,
    },
}

/// A node that was removed from the configuration but has not received the entry that removes it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct RemovedMember {
    member: Member,
    /// The entry of the configuration that removes it.
    index: Index,
    /// The time at which the leader stops sending to this node. `None` until the removal is
    /// committed.
    until: Option<Instant>,
}

impl RemovedMember {
    /// Returns the last entry that this node may receive.
    pub(super) fn index(&self) -> Index {
        self.index
    }
}

impl Raft {
    /// Starts the change to `target`, which must not be joint and may have a goal. If at most one
    /// voter differs and this leader keeps its vote, the change is one entry. Otherwise it starts
    /// with a joint configuration, which the leader leaves once it is committed. The new
    /// configuration is in force on this node at once. The change is complete when
    /// [`committed_membership`](Raft::committed_membership) is no longer joint.
    ///
    /// If this leader is not a voter of the target, it commits the joint configuration and
    /// transfers leadership to the best voter of the target, which completes the change.
    pub fn change_membership(
        &mut self,
        now: Instant,
        target: Membership,
    ) -> Result<Proposed, ChangeError> {
        self.advance_clock(now);
        let State::Leader(leader) = &self.state else {
            return Err(ChangeError::NotLeader { leader: self.leader() });
        };
        if let Some(transfer) = &leader.transfer {
            return Err(ChangeError::Transferring { to: transfer.to });
        }

        // Until this leader commits an entry of its term, an uncommitted configuration of an
        // earlier leader may still win, and its quorums need not overlap with the new ones.
        let has_committed_in_term = self.commit >= leader.term_start;
        mutant!(ChangeBeforeOwnCommit, let has_committed_in_term = true);
        if !has_committed_in_term {
            return Err(ChangeError::TermNotCommitted);
        }
        let index = self.membership_index();
        let is_committed = index <= self.commit;
        mutant!(ChangeOverUncommitted, let is_committed = true);
        if !is_committed || self.membership().is_joint() {
            return Err(ChangeError::UnderWay { index });
        }

        if target.is_joint() {
            return Err(ChangeError::Joint);
        }
        if *self.membership() == target {
            return Err(ChangeError::Unchanged);
        }
        if target.voters().len() > limits::VOTERS_MAX {
            return Err(ChangeError::TooManyVoters { voters_max: limits::VOTERS_MAX });
        }

        let next = self.next_configuration(target);
        if next.members().len() > limits::MEMBERS_MAX {
            return Err(ChangeError::TooManyMembers { members_max: limits::MEMBERS_MAX });
        }

        self.append_configuration(next);
        let last = self.log.last_index();
        Ok(Proposed { term: self.term, first: last, last })
    }

    /// Returns the index of the entry that holds the configuration in force, or the start of the
    /// log.
    pub fn membership_index(&self) -> Index {
        self.configurations.current_index()
    }

    /// Returns the newest configuration that is known to be committed, and its index.
    pub fn committed_membership(&self) -> (Index, &Membership) {
        self.configurations.committed(self.commit)
    }

    /// Returns the configuration that was in force at `index`, if it is still known.
    pub(crate) fn membership_at(&self, index: Index) -> Option<&Membership> {
        self.configurations.at(index).map(|(_, membership)| membership)
    }

    /// On a leader, returns the number of removed nodes that have yet to receive their removal.
    pub(crate) fn removed_count(&self) -> usize {
        let State::Leader(leader) = &self.state else { return 0 };
        leader.removed.len()
    }

    /// Returns all nodes with which this node must be able to exchange messages. These are the
    /// members of the newest committed configuration and of all later ones, because a truncation
    /// may bring an earlier one back. On a leader, these are also removed nodes that have not
    /// received their removal yet.
    pub fn contacts(&self) -> BTreeMap<NodeId, Member> {
        self.contacts_among(|_| true)
    }

    /// Returns the [`contacts`](Self::contacts) that are `wanted`, without copying the others.
    pub fn contacts_among(&self, wanted: impl Fn(NodeId) -> bool) -> BTreeMap<NodeId, Member> {
        let (committed, _) = self.committed_membership();
        let mut contacts = BTreeMap::new();
        if let State::Leader(leader) = &self.state {
            let removed = leader.removed.iter().filter(|(node, _)| wanted(**node));
            contacts.extend(removed.map(|(node, removed)| (*node, removed.member.clone())));
        }
        // For a node in several configurations, the name and address in the newest one are valid.
        for (_, membership) in self.configurations.iter().filter(|(at, _)| *at >= committed) {
            let members = membership.members().iter().filter(|(node, _)| wanted(**node));
            contacts.extend(members.map(|(node, member)| (*node, member.clone())));
        }
        contacts.remove(&self.node);
        contacts
    }

    /// Completes a committed joint configuration. The leader leaves it, or, if it would have no
    /// vote afterwards, transfers leadership to a node that has one.
    ///
    /// The leader leaves a joint configuration only after both that configuration and an entry of
    /// its own term are committed. Otherwise the incoming half could commit entries alone while the
    /// outgoing half does not know of the change (camunda#60086). No node ever appends an entry
    /// that removes its own vote. If it crashed then, it could not campaign, and its longer log
    /// could keep the others from winning.
    pub(super) fn complete_joint_change(&mut self) {
        let State::Leader(leader) = &self.state else { return };
        let opened = self.commit >= leader.term_start;
        let committed = self.membership_index() <= self.commit;
        mutant!(JointLeftEarly, let committed = true);
        if !opened || !committed || !self.membership().is_joint() || leader.transfer.is_some() {
            return;
        }
        if self.membership().voters().contains(&self.node) {
            let rest = self.membership().without_outgoing();
            self.append_configuration(rest);
        } else if self.now >= leader.next_transfer_at
            && let Some(to) = self.successor(|_| true)
        {
            self.begin_transfer(to);
        }
    }

    /// Stops sending to removed nodes that have received the entry that removes them, or that have
    /// not responded for too long. A node that holds this entry knows that it is committed, because
    /// it is not sent before ([`send_limit`]).
    pub(super) fn forget_removed(&mut self) {
        let timeout = self.options.member_timeout().as_micros();
        let patience = Span::from_micros(timeout.saturating_mul(REMOVAL_TIMEOUTS));
        let now = self.now;
        let commit = self.commit;
        let State::Leader(Leader { progress, removed, .. }) = &mut self.state else { return };
        removed.retain(|node, removed| {
            if removed.index > commit {
                return true;
            }
            let until = *removed.until.get_or_insert(now + patience);
            let told = progress
                .get(node)
                .is_none_or(|peer_progress| peer_progress.matched() >= removed.index);
            let keep = !told && now < until;
            if !keep {
                progress.remove(node);
            }
            keep
        });
    }

    /// Returns the next configuration on the way to `target`. One voter can be added or removed in
    /// one step (dissertation, 4.1), but not the leader itself, see
    /// [`complete_joint_change`](Raft::complete_joint_change).
    fn next_configuration(&self, target: Membership) -> Membership {
        let current = self.membership();
        let differing = current.voters().symmetric_difference(target.voters()).count();
        if differing <= 1 && target.voters().contains(&self.node) {
            target
        } else {
            current.joint_with(target)
        }
    }

    fn append_configuration(&mut self, next: Membership) {
        let now = self.now;
        let before = self.membership().clone();
        let index = self.log.last_index().next();
        assert!(next.is_voter(self.node), "leader {} would remove its own vote", self.node);
        let is_routine = before.differs_only_in_learners(&next);
        let urgency = if is_routine { Urgency::Routine } else { Urgency::Urgent };
        self.append_own(Payload::Membership(Box::new(next.clone())), urgency);
        self.configurations.append(index, next.clone());

        let progress: Vec<(NodeId, PeerProgress)> =
            next.members().keys().map(|node| (*node, self.new_progress(*node, index))).collect();
        let State::Leader(leader) = &mut self.state else { return };
        record_removed(&mut leader.removed, &before, index, &next);
        for (node, peer_progress) in progress.into_iter().filter(|(node, _)| *node != self.node) {
            leader.progress.entry(node).or_insert(peer_progress);
        }

        // Every voter of the new configuration gets a full election timeout to respond. Otherwise,
        // a change that adds silent voters would depose the leader before it has even contacted
        // them.
        for voter in next.voters() {
            if let Some(peer_progress) = leader.progress.get_mut(voter) {
                peer_progress.last_contact(now);
            }
        }

        // Those who have confirmed the current round of reads may be a quorum now. If this node is
        // the only voter left, no further response would complete the round.
        mutant!(ReadWaitsForRemovedVoter, return);
        self.finish_round();
    }
}

/// Returns the nodes that were removed by the newest configuration or by one that is not known to
/// be committed. The previous leader may not have sent them their removal.
pub(super) fn removed_members(raft: &Raft) -> BTreeMap<NodeId, RemovedMember> {
    let newest = raft.membership_index();
    let mut removed = BTreeMap::new();
    for (before, index, after) in raft.configurations.steps() {
        if index > raft.commit || index == newest {
            record_removed(&mut removed, before, index, after);
        }
    }
    removed.remove(&raft.node);
    removed
}

/// Returns the last entry that may be sent to `node` now, or `None` if there is no limit.
///
/// - A node without a vote receives only committed entries: nobody waits for it to hold more.
/// - A configuration that removes the vote or the membership of a node is sent to that node only
///   when it is committed.
///
/// Otherwise such a node could have the longest log of all that remain when the leader dies. It
/// could not campaign, because it has no vote in its own configuration, and the others could not
/// win with shorter logs. The second rule also lets a node that receives its own removal stop at
/// once.
pub(super) fn send_limit(
    configurations: &Configurations,
    commit: Index,
    node: NodeId,
) -> Option<Index> {
    if !configurations.current().is_voter(node) {
        return Some(commit);
    }
    if configurations.current_index() <= commit {
        return None;
    }
    let loses = |before: &Membership, after: &Membership| {
        before.is_voter(node) && !after.is_voter(node)
            || before.contains(node) && !after.contains(node)
    };
    let mut steps = configurations.steps();
    let found = steps.find(|(before, index, after)| *index > commit && loses(before, after));
    found.map(|(_, index, _)| index.previous())
}

fn record_removed(
    removed: &mut BTreeMap<NodeId, RemovedMember>,
    before: &Membership,
    index: Index,
    after: &Membership,
) {
    removed.retain(|node, _| !after.contains(*node));
    for (node, member) in before.members() {
        if !after.contains(*node) {
            let member = member.clone();
            removed.insert(*node, RemovedMember { member, index, until: None });
        }
    }
}
