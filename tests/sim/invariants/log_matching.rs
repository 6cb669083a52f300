//! Checks that two logs with an entry of the same index and term are equal up to this entry (Raft
//! paper, 5.3).
//!
//! It is enough to check that each pair of index and term has one content and one predecessor in
//! all logs. The rest follows by induction.

use std::collections::BTreeMap;

use quorumd_base::{Index, NodeId, Term};
use quorumd_engine::raft::{Entry, Payload};

/// All entries that were ever in a log.
#[derive(Debug, Default)]
pub struct LogMatching {
    seen: BTreeMap<(Index, Term), (Term, Payload)>,
}

impl LogMatching {
    /// Checks an entry that a node appends. `previous` is the term of the entry before.
    pub fn appended(&mut self, node: NodeId, previous: Term, entry: &Entry) {
        let (index, term) = (entry.index, entry.term);
        let known =
            self.seen.entry((index, term)).or_insert_with(|| (previous, entry.payload.clone()));
        crate::ensure!(
            known.0 == previous && known.1 == entry.payload,
            "log_matching",
            "n{node} has {index}@{term} after term {previous}, others after {}",
            known.0
        );
        crate::ensure!(
            previous <= term,
            "log_matching",
            "n{node} has {index}@{term} after term {previous}"
        );
    }
}
