//! Models what `raft.log` must hold, in the simplest way. The simulator keeps one model of the
//! batches handed to the disk, and one of those reported as durable.

use std::collections::BTreeMap;

use quorumd_base::{Index, Term};
use quorumd_engine::raft::{Entry, HardState};
use quorumd_engine::storage::{LogBatch, RecoveredLog};

/// The log that a sequence of batches produces.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ExpectedLog {
    /// The newest hard state.
    pub hard_state: HardState,
    /// Index and term of the last entry that was compacted away.
    pub cut: (Index, Term),
    /// The entries after `cut`.
    pub entries: BTreeMap<Index, Entry>,
}

impl ExpectedLog {
    /// Returns the log that a start found on disk.
    pub fn of(log: &RecoveredLog) -> Self {
        Self {
            hard_state: log.hard_state,
            cut: (log.cut.index, log.cut.term),
            entries: log.entries.iter().map(|entry| (entry.index, entry.clone())).collect(),
        }
    }

    /// Applies a batch.
    pub fn apply(&mut self, batch: &LogBatch) {
        self.hard_state = batch.hard_state.unwrap_or(self.hard_state);
        if let Some(begin) = &batch.begin {
            let holds = self.term_at(begin.index) == Some(begin.term);
            let behind = self.entries.split_off(&begin.index.next());
            self.entries = if holds { behind } else { BTreeMap::new() };
            self.cut = (begin.index, begin.term);
        }
        for append in &batch.entries {
            if let Some(first) = append.first() {
                self.entries.split_off(&first.index);
                self.entries.extend(append.iter().map(|entry| (entry.index, entry.clone())));
            }
        }
        if let Some(cut) = &batch.cut {
            self.entries = self.entries.split_off(&cut.index.next());
            self.cut = (cut.index, cut.term);
        }
    }

    /// Returns the term of an entry, or of the last one that was compacted away.
    pub fn term_at(&self, index: Index) -> Option<Term> {
        if index == self.cut.0 {
            return Some(self.cut.1);
        }
        self.entries.get(&index).map(|entry| entry.term)
    }

    /// Returns true if both logs have the same entries, term and vote. The commit index may differ,
    /// because it is written lazily.
    pub fn equals_except_commit(&self, other: &ExpectedLog) -> bool {
        let lease_deadline = |expected_log: &ExpectedLog| {
            (expected_log.hard_state.term, expected_log.hard_state.vote)
        };
        lease_deadline(self) == lease_deadline(other)
            && self.cut == other.cut
            && self.entries == other.entries
    }
}
