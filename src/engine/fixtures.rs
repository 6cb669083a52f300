//! Values that many tests need.

use std::collections::BTreeSet;

use quorumd_base::{ClusterId, Index, NodeId, Term};

use super::raft::{HardState, Member, Membership, MembershipError, Restored};
use super::wire::{Affiliation, Genesis};

/// Returns a configuration whose members are called `n1`, `n2`, and so on.
pub(crate) fn members(
    voters: BTreeSet<NodeId>,
    outgoing: BTreeSet<NodeId>,
    learners: BTreeSet<NodeId>,
) -> Result<Membership, MembershipError> {
    let member = |node| Member { name: format!("n{node}"), address: format!("n{node}:1") };
    let all = voters.iter().chain(&outgoing).chain(&learners).map(|&it| (it, member(it))).collect();
    Membership::new(voters, outgoing, learners, all)
}

pub(crate) fn voters(count: u64) -> Membership {
    members((1..=count).map(NodeId).collect(), BTreeSet::new(), BTreeSet::new()).unwrap()
}

pub(crate) fn genesis(membership: Membership) -> Genesis {
    Genesis {
        cluster: ClusterId(1),
        membership,
        index: Index(0),
        epoch: None,
        format: None,
        revision: None,
        awaits_restore: false,
    }
}

/// Returns the state of a member with one entry.
pub(crate) fn member_state() -> Affiliation {
    let cluster = ClusterId(1);
    let term = Term(1);
    Affiliation::Member {
        cluster,
        term,
        last_term: term,
        last_index: Index(1),
        membership: Index(0),
    }
}

/// Returns what the core finds on the disk of a new member.
pub(crate) fn restored(membership: Membership) -> Restored {
    let hard_state = HardState::default();
    let entries = Vec::new();
    let none = Index(0);
    let snapshot_term = Term(0);
    Restored { hard_state, snapshot_index: none, snapshot_term, membership, entries, applied: none }
}

/// Panics unless the golden script at `path`, below `src/engine`, prints its expected output. Never
/// updates the script, because a deliberate error may be switched on.
pub(crate) fn assert_script(mut runner: impl goldenscript::Runner, path: &str) {
    let path = format!("{}/{path}", env!("CARGO_MANIFEST_DIR"));
    let script = std::fs::read_to_string(&path).expect("the script exists");
    let printed = goldenscript::generate(&mut runner, &script).expect("the commands succeed");
    assert_eq!(printed, script, "{path}");
}
