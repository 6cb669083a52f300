//! Reads the state: keys now and in the past, leases, queues and retained events.
//!
//! Reads change nothing and are not in the log. `replica/` decides if a read is linearizable, and
//! `host/` decides who may read.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use quorumd_base::{LeaseId, Revision, WallMillis, limits};

use crate::state::{Lease, Record, RevisionEvents, Selection, StateMachine};

/// A query for one page of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeQuery {
    /// The keys to read.
    pub selection: Selection,
    /// The page begins after this key.
    pub start_after: Option<Bytes>,
    /// The maximum number of records in the page.
    pub limit: usize,
    /// The maximum number of bytes of keys and values in the page. The first record always fits.
    pub bytes_max: usize,
    /// The past revision to read at, or `None` for the current state.
    pub at: Option<Revision>,
    /// The content of the page.
    pub content: RangeContent,
}

/// The content of a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RangeContent {
    /// Only the number of keys.
    Count,
    /// Records with empty values.
    Keys,
    /// Records with their values.
    Records,
}

/// A page of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// The records in key order.
    pub records: Vec<Record>,
    /// The number of keys. With [`RangeContent::Count`] these are all selected keys at that
    /// revision, otherwise the records of this page.
    pub count: u64,
    /// True if more keys follow the last record of the page.
    pub more: bool,
    /// The revision of the page. To get pages that agree, read the next page at this revision.
    pub revision: Revision,
}

/// The reason why a revision cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueryError {
    /// The revision is compacted.
    Compacted {
        /// The oldest revision that can be read.
        compact_revision: Revision,
    },
    /// The revision does not exist yet.
    Future {
        /// The newest revision.
        revision: Revision,
    },
    /// A jump or a rise has skipped the revision.
    Skipped {
        /// The last revision before the gap.
        from: Revision,
        /// The first revision after the gap.
        to: Revision,
    },
}

impl fmt::Display for QueryError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            QueryError::Compacted { compact_revision } => write!(
                f,
                "the revision is compacted; the oldest that can be read is {compact_revision}"
            ),
            QueryError::Future { revision } => {
                write!(f, "the revision has not happened yet; the newest is {revision}")
            }
            QueryError::Skipped { from, to } => {
                write!(f, "the revision is not in this history, which jumped from {from} to {to}")
            }
        }
    }
}

impl std::error::Error for QueryError {}

/// Reads a page of keys in steps, all at one revision. The caller can unlock the state between two
/// steps, so that a large page does not delay the entries that wait to be applied.
#[derive(Debug)]
pub struct PageReader {
    query: RangeQuery,
    page: Page,
    bytes: usize,
}

impl PageReader {
    /// Starts a page. A count ignores `start_after`.
    pub fn new(mut query: RangeQuery) -> Self {
        if query.content == RangeContent::Count {
            query.start_after = None;
        }
        let page = Page { records: Vec::new(), count: 0, more: false, revision: Revision(0) };
        Self { query, page, bytes: 0 }
    }

    /// Reads the next [`LIST_STEP_KEYS`](limits::LIST_STEP_KEYS) keys, including deleted keys that
    /// still have a history. Returns true when the page is complete.
    pub fn step(&mut self, machine: &StateMachine) -> Result<bool, QueryError> {
        let revision = machine.check_readable(self.query.at)?;
        self.query.at = Some(revision);
        self.page.revision = revision;
        let start_after = self.query.start_after.take();
        let selection = self.query.selection.clone();
        let mut keys = machine.keys.scan(&selection, start_after.as_deref());
        for looked in 1.. {
            let Some((key, history)) = keys.next() else { break };
            let record = history.at(revision).and_then(|version| version.record(key));
            if record.is_some_and(|record| !self.take(record)) {
                self.page.more = true;
                break;
            }
            if looked == limits::LIST_STEP_KEYS {
                self.query.start_after = Some(key.clone());
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Adds a record to the page. Returns false if the page is full.
    fn take(&mut self, mut record: Record) -> bool {
        if self.query.content != RangeContent::Count {
            if self.query.content == RangeContent::Keys {
                record.value = Bytes::new();
            }
            self.bytes = self.bytes.saturating_add(record.key.len() + record.value.len());
            let is_first = self.page.records.is_empty();
            if (self.bytes > self.query.bytes_max && !is_first)
                || self.page.records.len() >= self.query.limit
            {
                return false;
            }
            self.page.records.push(record);
        }
        self.page.count += 1;
        true
    }

    /// Returns the page. It is complete after [`step`](Self::step) has returned true.
    pub fn into_page(self) -> Page {
        self.page
    }
}

impl StateMachine {
    /// Returns a key, now or at a past revision.
    pub fn get(&self, key: &[u8], at: Option<Revision>) -> Result<Option<Record>, QueryError> {
        let revision = self.check_readable(at)?;
        let found = self.keys.history(key);
        Ok(found.and_then(|(key, history)| history.at(revision)?.record(key)))
    }

    /// Returns a page of keys, now or at a past revision. To count a large store, or if others wait
    /// for the state, read the page in steps with a [`PageReader`].
    pub fn range(&self, query: &RangeQuery) -> Result<Page, QueryError> {
        let mut reader = PageReader::new(query.clone());
        while !reader.step(self)? {}
        Ok(reader.into_page())
    }

    /// Returns at how many keys a query must look, including deleted ones, but at most `max`.
    pub fn scan_length(&self, query: &RangeQuery, max: usize) -> usize {
        let revision = query.at.unwrap_or(self.revision);
        let (start_after, limit) = match query.content {
            RangeContent::Count => (None, usize::MAX),
            RangeContent::Keys | RangeContent::Records => {
                (query.start_after.as_deref(), query.limit)
            }
        };
        let mut found = 0;
        let keys = self.keys.scan(&query.selection, start_after).take_while(|(_, history)| {
            found += usize::from(history.at(revision).is_some_and(|it| it.content.is_some()));
            found <= limit
        });
        keys.take(max).count()
    }

    /// Returns the selected records whose keys lie after `start_after`, in key order, at one
    /// revision. The iterator reads no more records than the caller takes.
    pub fn records<'a>(
        &'a self,
        selection: &'a Selection,
        start_after: Option<&'a [u8]>,
        at: Revision,
    ) -> Result<impl Iterator<Item = Record> + 'a, QueryError> {
        let revision = self.check_readable(Some(at))?;
        let keys = self.keys.scan(selection, start_after);
        Ok(keys.filter_map(move |(key, history)| history.at(revision)?.record(key)))
    }

    fn check_readable(&self, at: Option<Revision>) -> Result<Revision, QueryError> {
        let revision = at.unwrap_or(self.revision);
        if revision > self.revision {
            return Err(QueryError::Future { revision: self.revision });
        }
        if revision < self.compact_revision {
            return Err(QueryError::Compacted { compact_revision: self.compact_revision });
        }
        self.check_not_skipped(revision)?;
        Ok(revision)
    }

    /// Returns a lease with the keys that are attached to it.
    pub fn lease(&self, lease: LeaseId) -> Option<&Lease> {
        self.leases.find(lease)
    }

    /// Returns all leases in order of their ids.
    pub fn leases(&self) -> impl Iterator<Item = &Lease> {
        self.leases.all()
    }

    /// Returns the number of leases.
    pub fn lease_count(&self) -> usize {
        self.leases.count()
    }

    /// Returns the names of all queues that have entries.
    pub fn queue_names(&self) -> impl Iterator<Item = &crate::state::QueueName> {
        self.queues.keys()
    }

    /// Returns the direct children of a lease, in order of their ids.
    pub fn children(&self, lease: LeaseId) -> impl Iterator<Item = LeaseId> {
        self.leases.children(lease)
    }

    /// Returns the events of every retained revision from `from` on. The watch history is filled
    /// with them after a restart. Revisions above `compact_revision` are retained; every event
    /// there has its previous record.
    pub fn events_from(
        &self,
        from: Revision,
    ) -> impl ExactSizeIterator<Item = &Arc<RevisionEvents>> {
        let skipped = self.changed.partition_point(|events| events.revision < from);
        self.changed.range(skipped..)
    }

    /// Returns the newest revision that is known to have been made at or before this stamp, for
    /// retention by age. The samples are coarse and begin with the start of this process. So the
    /// result may be older than necessary, but never newer. `apply` must not depend on it.
    pub fn revision_at(&self, wall: WallMillis) -> Revision {
        self.revision_times.at(wall).unwrap_or(self.compact_revision)
    }
}

/// Maps wall-clock stamps to revisions, with a bounded number of samples.
#[derive(Clone, Debug)]
pub(crate) struct RevisionTimes {
    samples: VecDeque<(WallMillis, Revision)>,
    /// The time that one sample covers, in milliseconds.
    sample_millis: u64,
}

impl Default for RevisionTimes {
    fn default() -> Self {
        Self { samples: VecDeque::new(), sample_millis: SAMPLE_MILLIS_MIN }
    }
}

/// The time that one sample covers at first, in milliseconds.
const SAMPLE_MILLIS_MIN: u64 = 1_000;
/// The maximum number of samples. Beyond it, every second sample is dropped, and each further one
/// covers twice the time.
const SAMPLES_MAX: usize = 4_096;

impl RevisionTimes {
    /// Records the stamp of a new revision. A sample keeps only its last revision.
    pub(crate) fn add_sample(&mut self, wall: WallMillis, revision: Revision) {
        match self.samples.back_mut() {
            Some(last) if last.0.0 / self.sample_millis == wall.0 / self.sample_millis => {
                *last = (wall, revision);
            }
            _ => self.samples.push_back((wall, revision)),
        }
        if self.samples.len() > SAMPLES_MAX {
            self.sample_millis = self.sample_millis.saturating_mul(2);
            let mut keep = false;
            self.samples.retain(|_| {
                keep = !keep;
                keep
            });
        }
    }

    /// Drops the samples of revisions before this one.
    pub(crate) fn forget_before(&mut self, revision: Revision) {
        let count = self.samples.partition_point(|(_, made)| *made < revision);
        self.samples.drain(..count);
    }

    fn at(&self, wall: WallMillis) -> Option<Revision> {
        let count = self.samples.partition_point(|(made, _)| *made <= wall);
        count.checked_sub(1).map(|last| self.samples[last].1)
    }
}

#[cfg(test)]
mod tests {
    use quorumd_base::{Revision, WallMillis};

    use super::{RevisionTimes, SAMPLES_MAX};

    /// However coarse the index becomes, it never returns a revision that is too new: compaction
    /// would forget history that must still be kept. Its size stays bounded, and its results
    /// useful.
    #[test]
    fn revision_times_are_bounded_and_never_too_new() {
        let mut index = RevisionTimes::default();
        assert_eq!(index.at(WallMillis(5)), None, "an empty index returned a revision");
        let made = |revision: u64| WallMillis(revision * 700);
        let last = 20_000;
        for revision in 1..=last {
            index.add_sample(made(revision), Revision(revision));
            assert!(index.samples.len() <= SAMPLES_MAX, "{} samples", index.samples.len());
        }
        for asked in (0..made(last).0 + 10).step_by(333) {
            let newest = Revision(asked / 700);
            let found = index.at(WallMillis(asked)).unwrap_or(Revision(0));
            assert!(found <= newest, "at {asked} ms: {found}, but the newest was {newest}");
            // Twice the time of one sample: every second sample may be missing, and a sample covers
            // a span.
            let slack = 2 * index.sample_millis / 700 + 1;
            assert!(found.get() + slack >= newest.get(), "at {asked} ms: only {found} of {newest}");
        }
        assert!(index.samples.len() > SAMPLES_MAX / 4, "the index is coarser than necessary");
        index.forget_before(Revision(last));
        assert_eq!(index.samples.len(), 1, "older samples were not dropped");
    }
}
