//! The extent of the log: its first and last index, its terms, and the records with its entries.
//!
//! `raft/` stores the entries themselves. `journal.rs` reuses the space of records that the extent
//! does not need.

use quorumd_base::{Index, Term};

use crate::raft::Entry;

/// The indexes and terms of the log's entries, without their content.
///
/// Invariants:
/// - `runs` is sorted by index and by record, and empty if the log has no entries.
/// - `cut` never decreases, and `last` is not less than `cut`.
#[derive(Debug, Default)]
pub(super) struct LogExtent {
    /// The index after which the log begins.
    cut: Index,
    /// The index of the last entry; equal to `cut` if the log has no entries.
    last: Index,
    runs: Vec<Run>,
}

/// Consecutive entries with one term in one record, up to the beginning of the next run.
#[derive(Debug)]
struct Run {
    first: Index,
    term: Term,
    record: u64,
}

impl LogExtent {
    /// Returns the index of the last entry, or of the cut if the log has no entries.
    pub(super) fn last(&self) -> Index {
        self.last
    }

    /// Returns the term of the entry at `index`, if the log has this entry.
    pub(super) fn term_at(&self, index: Index) -> Option<Term> {
        let runs = self.runs.partition_point(|run| run.first <= index);
        let is_held = self.cut < index && index <= self.last;
        if is_held { self.runs[..runs].last().map(|run| run.term) } else { None }
    }

    /// Returns the number of the oldest record that contains an entry of the log.
    pub(super) fn oldest_record(&self) -> Option<u64> {
        self.runs.first().map(|run| run.record)
    }

    /// Notes that `record` contains `entries`, which replace all entries from their first index on.
    /// If there is a gap before them, all earlier entries are removed, because the log is cut up to
    /// the new ones.
    pub(super) fn append(&mut self, entries: &[Entry], record: u64) {
        let first = entries[0].index;
        let last = entries[entries.len() - 1].index;
        assert!(first > self.cut, "entry {first} is not after the cut at {}", self.cut);
        if first > self.last.next() {
            self.runs.clear();
        }
        self.runs.truncate(self.runs.partition_point(|run| run.first < first));
        let mut term = None;
        for entry in entries {
            if term != Some(entry.term) {
                term = Some(entry.term);
                self.runs.push(Run { first: entry.index, term: entry.term, record });
            }
        }
        self.last = last;
    }

    /// Removes all entries up to `index`.
    pub(super) fn cut(&mut self, index: Index) {
        assert!(index >= self.cut, "the cut goes back from {} to {index}", self.cut);
        let behind = if index >= self.last {
            self.runs.len()
        } else {
            self.runs.partition_point(|run| run.first <= index.next()).saturating_sub(1)
        };
        self.runs.drain(..behind);
        self.runs.shrink_to(2 * self.runs.len());
        self.cut = index;
        self.last = self.last.max(index);
    }

    /// Removes all entries.
    pub(super) fn clear(&mut self) {
        self.runs.clear();
        self.last = self.cut;
    }
}
