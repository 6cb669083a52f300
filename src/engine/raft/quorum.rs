//! Majorities of voters, and of both halves of a joint configuration.
//!
//! This file only counts. `membership` defines who the voters are, and the callers define what is
//! counted.

use std::collections::BTreeSet;

use quorumd_base::{Index, NodeId, mutant};

use super::Membership;

/// The result of a vote so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tally {
    /// So many voters have refused that the vote cannot be won any more.
    Lost,
    /// The vote can still be won or lost.
    Pending,
    /// A quorum has granted the vote.
    Won,
}

/// Returns how many of `voters` nodes are a majority.
pub(super) const fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

/// Returns the highest index that a quorum of each half of `membership` has reached.
pub(super) fn quorum_index(membership: &Membership, reached: impl Fn(NodeId) -> Index) -> Index {
    mutant!(
        LearnerCounts,
        return majority_index(&membership.members().keys().copied().collect(), &reached)
    );
    let incoming = majority_index(membership.voters(), &reached);
    mutant!(JointHalfCommits, return incoming);
    if membership.is_joint() {
        incoming.min(majority_index(membership.outgoing(), &reached))
    } else {
        incoming
    }
}

/// Returns true if the nodes that satisfy `counts` are a quorum in each half of `membership`.
pub(super) fn is_quorum(membership: &Membership, counts: impl Fn(NodeId) -> bool) -> bool {
    tally(membership, |node| counts(node).then_some(true)) == Tally::Won
}

/// Returns the result of a vote so far. `vote` returns the response of a voter, or `None` if there
/// is none yet.
pub(super) fn tally(membership: &Membership, vote: impl Fn(NodeId) -> Option<bool>) -> Tally {
    let incoming = tally_in(membership.voters(), &vote);
    mutant!(JointHalfElects, return incoming);
    if !membership.is_joint() {
        return incoming;
    }
    match (incoming, tally_in(membership.outgoing(), &vote)) {
        (Tally::Lost, _) | (_, Tally::Lost) => Tally::Lost,
        (Tally::Won, Tally::Won) => Tally::Won,
        _ => Tally::Pending,
    }
}

fn majority_index(voters: &BTreeSet<NodeId>, reached: &impl Fn(NodeId) -> Index) -> Index {
    assert!(!voters.is_empty(), "a quorum needs at least one voter");
    let mut indexes: Vec<Index> = voters.iter().map(|node| reached(*node)).collect();
    indexes.sort_unstable();
    mutant!(CommitByHalf, return indexes[indexes.len() / 2]);
    // The indexes are in ascending order. This one and all higher ones are exactly a majority.
    indexes[indexes.len() - majority(indexes.len())]
}

fn tally_in(voters: &BTreeSet<NodeId>, vote: &impl Fn(NodeId) -> Option<bool>) -> Tally {
    assert!(!voters.is_empty(), "a vote needs at least one voter");
    let mut granted = 0;
    let mut refused = 0;
    for node in voters {
        match vote(*node) {
            Some(true) => granted += 1,
            Some(false) => refused += 1,
            None => {}
        }
    }
    let needed = majority(voters.len());
    if granted >= needed {
        Tally::Won
    } else if voters.len() - refused < needed {
        Tally::Lost
    } else {
        Tally::Pending
    }
}
