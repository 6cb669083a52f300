//! Checks that a term has at most one leader (Raft paper, 5.2), over the whole run and across
//! restarts.

use std::collections::BTreeMap;

use quorumd_base::{NodeId, Term};

/// The leader of each term.
#[derive(Debug, Default)]
pub struct ElectionSafety {
    leaders: BTreeMap<Term, NodeId>,
}

impl ElectionSafety {
    /// Records that a node leads a term. Returns true if the term had no leader before.
    pub fn leads(&mut self, node: NodeId, term: Term) -> bool {
        let known = self.leaders.insert(term, node);
        crate::ensure!(
            known.is_none_or(|known| known == node),
            "election_safety",
            "n{node} and n{} both lead term {term}",
            known.unwrap_or_default()
        );
        known.is_none()
    }

    /// Returns the last term that had a leader.
    pub fn last_term(&self) -> Term {
        self.leaders.keys().next_back().copied().unwrap_or_default()
    }

    /// Returns the number of terms that had a leader.
    pub fn count(&self) -> u64 {
        self.leaders.len() as u64
    }
}
