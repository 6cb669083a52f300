//! The difference between two configurations that have the same voters.
//!
//! `replica/members/learner_changes.rs` decides when it is sent.

use std::collections::{BTreeMap, BTreeSet};

use bytes::BytesMut;
use quorumd_base::{Index, NodeId, limits};

use super::codec::{Value, Writer, message};
use super::seal::checksum;
use crate::raft::{Member, Membership};

/// Stands for the configuration in one entry, given the configuration before it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LearnerChange {
    /// The index of the entry.
    pub index: Index,
    /// The learners that are new, or have a new address.
    added: BTreeMap<NodeId, Member>,
    removed: BTreeSet<NodeId>,
    /// The CRC-32 of the encoded configuration in the entry.
    checksum: u32,
}

message! {
    LearnerChange { 1 index, 2 added, 3 removed: 0..=limits::MEMBERS_MAX, 4 checksum }
}

impl LearnerChange {
    /// Limits the memory that one short message can take when its configurations are restored.
    pub(crate) const PER_APPEND_MAX: usize = 64;

    /// Returns the change that the entry at `index` makes, or `None` if it concerns voters.
    pub(crate) fn between(before: &Membership, index: Index, after: &Membership) -> Option<Self> {
        if !before.differs_only_in_learners(after) {
            return None;
        }

        let members = after.members().iter();
        let added = members.filter(|&(node, member)| before.members().get(node) != Some(member));
        Some(Self {
            index,
            added: added.map(|(node, member)| (*node, member.clone())).collect(),
            removed: before.learners().difference(after.learners()).copied().collect(),
            checksum: checksum_of(after),
        })
    }

    /// Returns the configuration in the entry, or `None` if it does not follow from `before`.
    pub(crate) fn apply_to(&self, before: &Membership) -> Option<Membership> {
        let kept = before.members().iter().filter(|(node, _)| !self.removed.contains(node));
        let members: BTreeMap<NodeId, Member> =
            kept.chain(&self.added).map(|(node, member)| (*node, member.clone())).collect();
        let voters = before.voters().clone();
        let learners = members.keys().copied().filter(|node| !voters.contains(node)).collect();

        let after = Membership::new(voters, BTreeSet::new(), learners, members).ok()?;
        let is_storable = after.members().len() <= limits::MEMBERS_MAX;
        (is_storable && checksum_of(&after) == self.checksum).then_some(after)
    }
}

fn checksum_of(membership: &Membership) -> u32 {
    let mut encoded = BytesMut::new();
    Writer::append(&mut encoded, &[], |out| membership.write(out));
    checksum(&[&encoded])
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use quorumd_base::{Index, NodeId, limits};

    use super::LearnerChange;
    use crate::raft::{Member, Membership};

    /// Returns a configuration in which the learners have this port.
    fn members(voters: &[u64], learners: &[u64], port: u16) -> Membership {
        let member = |&node: &u64| {
            let address = format!("n{node}:{}", if voters.contains(&node) { 1 } else { port });
            (NodeId(node), Member { name: format!("n{node}"), address })
        };
        let nodes = |numbers: &[u64]| numbers.iter().copied().map(NodeId).collect();
        let all = voters.iter().chain(learners).map(member).collect();
        Membership::new(nodes(voters), BTreeSet::new(), nodes(learners), all).unwrap()
    }

    #[test]
    fn a_change_restores_its_configuration_and_no_other() {
        let before = members(&[1], &[2, 3], 1);
        for after in [members(&[1], &[3, 4], 1), members(&[1], &[2, 3], 9), members(&[1], &[], 1)] {
            let change = LearnerChange::between(&before, Index(7), &after).unwrap();
            assert_eq!(change.apply_to(&before), Some(after));
            assert_eq!(change.apply_to(&members(&[1], &[2, 3, 5], 1)), None);
        }
        assert_eq!(LearnerChange::between(&before, Index(7), &members(&[1, 2], &[3], 1)), None);
    }

    #[test]
    fn a_change_cannot_exceed_the_limit_of_members() {
        let learners = Vec::from_iter(2..=limits::MEMBERS_MAX as u64 + 1);
        let (before, after) = (members(&[1], &learners[1..], 1), members(&[1], &learners, 1));
        let change = LearnerChange::between(&before, Index(7), &after).unwrap();
        assert_eq!(change.apply_to(&before), None);
    }
}
