//! The log in memory, and how much of it was handed out to be written and is durable.
//!
//! `replication` and `follower` decide which entries are appended or replaced. The caller of
//! [`Raft::persisted`](crate::raft::Raft::persisted) reports when a write is durable.

use std::collections::VecDeque;

use quorumd_base::{Index, Term};

use super::Entry;

/// The entries that a node holds.
///
/// Invariants:
/// - Indexes are consecutive from `start_index + 1`; terms never decrease, from `start_term` on.
/// - `start_index <= durable <= handed <= last_index`.
/// - `bytes` is the sum of the sizes of the entries.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Log {
    start_index: Index,
    start_term: Term,
    entries: VecDeque<Entry>,
    bytes: u64,
    /// The last entry that was handed out to be written.
    handed: Index,
    /// The last durable entry. No write in progress replaces it or an entry before it.
    durable: Index,
}

impl Log {
    /// Creates a log whose entries are all durable. The caller has checked that `entries` follow
    /// the start.
    pub(super) fn restored(start_index: Index, start_term: Term, entries: Vec<Entry>) -> Self {
        let last = entries.last().map_or(start_index, |entry| entry.index);
        assert_eq!(
            last,
            start_index.plus(entries.len() as u64),
            "restored entries do not follow {start_index} without gaps"
        );
        let bytes = entries.iter().map(|entry| entry.size_bytes() as u64).sum();
        let entries = VecDeque::from(entries);
        Self { start_index, start_term, entries, bytes, handed: last, durable: last }
    }

    /// Returns the index just before the first entry. It is zero if nothing was removed from the
    /// log.
    pub(super) fn start_index(&self) -> Index {
        self.start_index
    }

    /// Returns the term of the entry at `start_index`.
    pub(super) fn start_term(&self) -> Term {
        self.start_term
    }

    /// Returns the index of the first entry in the log, or of the next entry if the log is empty.
    pub(super) fn first_index(&self) -> Index {
        self.start_index.next()
    }

    pub(super) fn last_index(&self) -> Index {
        self.entries.back().map_or(self.start_index, |entry| entry.index)
    }

    pub(super) fn last_term(&self) -> Term {
        self.entries.back().map_or(self.start_term, |entry| entry.term)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn handed(&self) -> Index {
        self.handed
    }

    pub(super) fn durable(&self) -> Index {
        self.durable
    }

    pub(super) fn entries(&self) -> &VecDeque<Entry> {
        &self.entries
    }

    /// Returns the term at `index`, if the log holds that entry or starts right after it.
    pub(super) fn term_at(&self, index: Index) -> Option<Term> {
        if index == self.start_index {
            return Some(self.start_term);
        }
        self.entry(index).map(|entry| entry.term)
    }

    pub(super) fn entry(&self, index: Index) -> Option<&Entry> {
        if index <= self.start_index {
            return None;
        }
        let offset = index.since(self.first_index());
        usize::try_from(offset).ok().and_then(|offset| self.entries.get(offset))
    }

    /// Returns entries from `first` to at most `last`, within the limits `bytes_max` and
    /// `entries_max`. Returns at least one entry if there is one.
    pub(super) fn slice(
        &self,
        first: Index,
        last: Index,
        bytes_max: usize,
        entries_max: usize,
    ) -> Vec<Entry> {
        assert!(
            first > self.start_index,
            "{first} was removed; the log starts after {}",
            self.start_index
        );
        let last = last.min(self.last_index());
        if first > last {
            return Vec::new();
        }

        let from = self.offset(first);
        let to = self.offset(last) + 1;
        let mut end = from;
        let mut bytes = 0;
        while end < to && end - from < entries_max.max(1) {
            bytes += self.entries[end].size_bytes();
            if bytes > bytes_max && end > from {
                break;
            }
            end += 1;
        }

        self.entries.range(from..end).cloned().collect()
    }

    /// Returns the total size in bytes of the entries in `(after, last]`.
    pub(super) fn bytes_between(&self, after: Index, last: Index) -> u64 {
        if after >= last {
            return 0;
        }
        let range = self.offset(after.next())..self.offset(last) + 1;
        self.entries.range(range).map(|entry| entry.size_bytes() as u64).sum()
    }

    pub(super) fn append(&mut self, entry: Entry) {
        let last = self.last_index();
        let term = self.last_term();
        assert_eq!(entry.index, last.next(), "entry {} appended after {last}", entry.index);
        assert!(entry.term >= term, "entry of term {} appended after term {term}", entry.term);
        self.bytes += entry.size_bytes() as u64;
        self.entries.push_back(entry);
    }

    /// Removes all entries from `index` on. They no longer count as handed out or durable, even if
    /// their write is in progress.
    pub(super) fn truncate_from(&mut self, index: Index) {
        let first = self.first_index();
        assert!(index >= first, "truncation at {index} reaches before the first entry {first}");
        for entry in self.entries.drain(index.since(first) as usize..) {
            self.bytes -= entry.size_bytes() as u64;
        }
        self.handed = self.handed.min(index.previous());
        self.durable = self.durable.min(index.previous());
        assert_eq!(self.last_index(), index.previous(), "truncation at {index} left a gap");
    }

    /// Removes all entries up to `index` and keeps the term of the last one.
    pub(super) fn compact(&mut self, index: Index) {
        if index <= self.start_index {
            return;
        }
        let durable = self.durable;
        assert!(index <= durable, "compaction to {index} beyond the durable index {durable}");
        let term = self.term_at(index).expect("a durable entry after the start is held");
        let count = index.since(self.start_index) as usize;
        for entry in self.entries.drain(..count) {
            self.bytes -= entry.size_bytes() as u64;
        }
        if self.entries.capacity() > 4 * self.entries.len() + 1_024 {
            self.entries.shrink_to_fit();
        }
        self.start_index = index;
        self.start_term = term;
    }

    /// Returns the index up to which entries must be removed for the rest to be within the limits
    /// `entries` and `bytes`. Returns no more than `limit`.
    pub(super) fn beyond(&self, entries: u64, bytes: u64, limit: Index) -> Index {
        let mut index = self.start_index;
        let mut count = self.entries.len() as u64;
        let mut sum = self.bytes;
        for entry in &self.entries {
            if entry.index > limit || (count <= entries && sum <= bytes) {
                break;
            }
            index = entry.index;
            count -= 1;
            sum -= entry.size_bytes() as u64;
        }
        index
    }

    /// Makes the log begin after `index`, an entry that it holds. The installed state at `index` is
    /// durable, so the entries up to there count as durable, whether or not they were written.
    pub(super) fn begin_after(&mut self, index: Index, term: Term) {
        assert_eq!(self.term_at(index), Some(term), "the log does not hold {index} of term {term}");
        self.handed = self.handed.max(index);
        self.durable = self.durable.max(index);
        self.compact(index);
    }

    /// Replaces the log by an empty one that begins after `index`.
    pub(super) fn restart_after(&mut self, index: Index, term: Term) {
        let start = self.start_index;
        assert!(index > start, "a log that begins after {start} cannot restart after {index}");
        *self = Self::restored(index, term, Vec::new());
    }

    /// Returns the entries that were not handed out to be written yet, and marks them as handed
    /// out.
    pub(super) fn take_unwritten(&mut self) -> Vec<Entry> {
        let from = self.offset(self.handed.next());
        self.handed = self.last_index();
        self.entries.range(from..).cloned().collect()
    }

    /// Records that everything up to `index` is durable.
    pub(super) fn set_durable(&mut self, index: Index) {
        let handed = self.handed;
        assert!(index <= handed, "{index} is durable, but only {handed} was handed out");
        self.durable = self.durable.max(index);
    }

    /// Returns the highest index at or below `index` whose term is at most `term`. It is the last
    /// position at which this log and one with `term` at `index` can agree (paper, end of section
    /// 5.3). Terms never decrease along a log, so whole terms are skipped at once. If that position
    /// was removed from the log, returns an index before the start of the log.
    pub(super) fn last_possible_agreement(&self, index: Index, term: Term) -> Index {
        if index < self.start_index {
            return index;
        }
        let count = self.entries.partition_point(|entry| entry.term <= term);
        if count == 0 && self.start_term > term {
            return self.start_index.previous();
        }
        index.min(self.start_index.plus(count as u64))
    }

    fn offset(&self, index: Index) -> usize {
        index.since(self.first_index()) as usize
    }
}
