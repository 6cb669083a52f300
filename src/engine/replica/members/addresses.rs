//! Records the new addresses of members, without changing who is a member or who votes.
//!
//! `server/node/threads/addresses.rs` finds and verifies the addresses.

use std::collections::BTreeSet;

use quorumd_base::{Instant, NodeId};

use crate::raft::Membership;
use crate::replica::Replica;

/// The move of a member from one address to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddressChange {
    /// The member.
    pub node: NodeId,
    /// The recorded address. The change is ignored if an operator has set another one meanwhile.
    pub old: String,
    /// The address at which the member responds now.
    pub new: String,
}

impl Replica {
    /// Returns the incarnation of this node.
    pub fn node(&self) -> NodeId {
        self.node
    }

    /// Appends a configuration with the new addresses, if this node can do that now.
    pub(crate) fn change_addresses(&mut self, now: Instant, changes: Vec<AddressChange>) {
        if let Some(next) = with_addresses(self.raft.membership(), changes)
            && self.append_members(now, next).is_ok()
        {
            self.published.status = true;
        }
    }
}

/// Returns `current` with the new addresses. A joint configuration has to end first.
fn with_addresses(current: &Membership, changes: Vec<AddressChange>) -> Option<Membership> {
    if current.is_joint() {
        return None;
    }

    let mut members = current.members().clone();
    for AddressChange { node, old, new } in changes {
        if let Some(member) = members.get_mut(&node).filter(|member| member.address == old) {
            member.address = new;
        }
    }

    let voters = current.voters().clone();
    let learners = current.learners().clone();
    let next = Membership::new(voters, BTreeSet::new(), learners, members).ok()?;
    next.with_goal(current.goal().cloned()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::Goal;

    #[test]
    fn only_an_unchanged_address_of_a_current_member_is_replaced() {
        let goal = Goal { voters: [NodeId(1)].into(), learners: [NodeId(2)].into() };
        let current = crate::fixtures::voters(3).with_goal(Some(goal)).unwrap();
        let old = &current.members()[&NodeId(1)].address;
        let change = |node, old: &str| AddressChange {
            node: NodeId(node),
            old: old.to_owned(),
            new: "new:1".to_owned(),
        };

        let outdated = vec![change(2, "other:1"), change(9, old)];
        assert_eq!(with_addresses(&current, outdated).as_ref(), Some(&current));

        let next = with_addresses(&current, vec![change(1, old)]).unwrap();
        assert_eq!(next.members()[&NodeId(1)].address, "new:1");
        assert_eq!((next.voters(), next.goal()), (current.voters(), current.goal()));
    }
}
