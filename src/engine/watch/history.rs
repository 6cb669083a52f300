//! Stores the recent changes that all watchers of a node share, within limits.
//!
//! `cursor.rs` reads them for each watcher, and decides what happens if a watcher is too slow.

use std::collections::VecDeque;
use std::sync::Arc;

use quorumd_base::{Revision, limits};

use crate::state::{RevisionEvents, StateMachine};

/// The limits of the history that is kept for watchers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HistoryOptions {
    /// The maximum number of revisions.
    pub revisions_max: usize,
    /// The maximum number of bytes of keys and values, counted as if the store shared none of them.
    /// The newest revision is kept whatever its size, because watchers could not receive it
    /// otherwise.
    pub bytes_max: u64,
    /// The number of newest revisions that are kept although they are compacted. So a compaction at
    /// the newest revision does not end the streams of watchers that were just woken for it.
    pub grace_revisions: usize,
}

impl Default for HistoryOptions {
    fn default() -> Self {
        let revisions_max = usize::try_from(limits::HISTORY_REVISIONS_DEFAULT)
            .expect("the default number of revisions fits any address space");
        Self {
            revisions_max,
            bytes_max: limits::HISTORY_BYTES_DEFAULT,
            grace_revisions: limits::WATCH_GRACE_REVISIONS,
        }
    }
}

/// The changes of the revisions in `(floor, newest]`. All watchers share them. No queue grows for
/// a stuck reader.
///
/// - Every revision in `(floor, newest]` that has changed a key is there exactly once and in order.
///   Only rises leave holes.
/// - `newest` is the store's revision. Neither end ever moves back (etcd#15271, etcd#17780).
/// - `floor` is at least 1, the revision of the empty store, which has no events.
/// - `bytes` is the sum of the weights of the stored revisions.
#[derive(Clone, Debug)]
pub struct History {
    options: HistoryOptions,
    floor: Revision,
    newest: Revision,
    /// Only watches that are already open may read the revisions up to this one.
    forgotten: Revision,
    revisions: VecDeque<Arc<RevisionEvents>>,
    bytes: u64,
}

impl History {
    /// Returns an empty history whose newest revision is `revision`.
    pub fn new(options: HistoryOptions, revision: Revision) -> Self {
        assert!(options.revisions_max > 0, "a history needs room for a revision");
        assert!(revision >= Revision(1), "the empty store has revision 1, not {revision}");
        let (floor, newest, forgotten) = (revision, revision, revision);
        Self { options, floor, newest, forgotten, revisions: VecDeque::new(), bytes: 0 }
    }

    /// Returns the history that a state machine still has. It replaces the old history after a
    /// start, and after a snapshot was installed: the revisions between the end of the old history
    /// and the new state are not known.
    pub fn of(options: HistoryOptions, machine: &StateMachine) -> Self {
        let floor = machine.watch_floor().max(Revision(1));
        let mut retained = machine.events_from(floor.next());
        let last_dropped = retained.len().checked_sub(options.revisions_max.saturating_add(1));
        let last_dropped = last_dropped.and_then(|rank| retained.nth(rank));

        let mut history = Self::new(options, last_dropped.map_or(floor, |events| events.revision));
        for events in retained {
            history.rise_to(events.revision.previous());
            history.push(Arc::clone(events));
        }
        history.rise_to(machine.revision());
        history
    }

    /// Notes that the store has reached `revision` without a change.
    pub fn rise_to(&mut self, revision: Revision) {
        assert!(revision >= self.newest, "a rise from {} back to {revision}", self.newest);
        self.newest = revision;
    }

    /// Adds the next revision, and drops the oldest ones beyond the limits.
    pub fn push(&mut self, events: Arc<RevisionEvents>) {
        let revision = events.revision;
        assert!(revision == self.newest().next(), "{revision} follows {}", self.newest());
        assert!(!events.events.is_empty(), "revision {revision} changed no key");
        for pair in events.events.windows(2) {
            assert!(
                pair[0].record.key < pair[1].record.key,
                "the events of revision {revision} are not in key order"
            );
        }

        self.bytes += weight(&events);
        self.revisions.push_back(events);
        self.newest = revision;

        // The newest revision stays whatever its size, or no watcher could receive it.
        while self.revisions.len() > self.options.revisions_max
            || (self.bytes > self.options.bytes_max && self.revisions.len() > 1)
        {
            self.drop_oldest();
        }
        assert!(self.floor < revision, "new revision {revision} was dropped");
    }

    /// Drops the revisions before `compact_revision`, except the newest `grace_revisions`. These
    /// are kept for running watches; a new watch cannot start there.
    pub fn trim(&mut self, compact_revision: Revision) {
        assert!(
            compact_revision <= self.newest(),
            "compaction at {compact_revision} is ahead of {}",
            self.newest()
        );
        while self.revisions.front().is_some_and(|oldest| oldest.revision < compact_revision)
            && self.revisions.len() > self.options.grace_revisions
        {
            self.drop_oldest();
        }
    }

    /// Hides `compact_revision` from new watches, because its events contain the previous values.
    pub fn forget(&mut self, compact_revision: Revision) {
        self.forgotten = self.forgotten.max(compact_revision);
    }

    /// Drops the revisions that [`trim`](Self::trim) has kept, until the history takes little
    /// memory. A watch may start at `compact_revision`, so that revision stays unless it is
    /// forgotten, or so large that the next write would push it out anyway.
    pub fn end_grace(&mut self, compact_revision: Revision) {
        let stays = compact_revision > self.forgotten && self.bytes <= self.options.bytes_max;
        let last_to_drop = if stays { compact_revision.previous() } else { compact_revision };
        while self.revisions.front().is_some_and(|oldest| oldest.revision <= last_to_drop)
            && self.bytes > limits::WATCH_GRACE_BYTES
        {
            self.drop_oldest();
        }
        self.revisions.shrink_to(2 * self.revisions.len());
    }

    fn drop_oldest(&mut self) {
        let oldest = self.revisions.pop_front().expect("callers drop existing revisions only");
        self.floor = oldest.revision;
        self.bytes -= weight(&oldest);
    }

    /// Returns the newest revision, which is also the store's revision.
    pub fn newest(&self) -> Revision {
        self.newest
    }

    /// Returns the newest revision that is not stored. A watcher that has received everything up to
    /// this one misses nothing.
    pub fn floor(&self) -> Revision {
        self.floor
    }

    /// Returns the compacted revision if its events are stored and not forgotten, or else the
    /// oldest stored one after it. A history that was rebuilt lacks these events, because the state
    /// has dropped their deletions, and a watch without them would miss changes (etcd#18089).
    pub fn oldest_start(&self, machine: &StateMachine) -> Revision {
        machine.compact_revision().max(self.floor.max(self.forgotten).next())
    }

    /// Returns the bytes of keys, values and previous values, with a fixed part for each event.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the number of stored revisions.
    pub fn len(&self) -> usize {
        self.revisions.len()
    }

    /// Returns true if no revision is stored.
    pub fn is_empty(&self) -> bool {
        self.revisions.is_empty()
    }

    /// Returns the revisions from `from` on, oldest first. `from` must be above the floor.
    pub fn since(&self, from: Revision) -> impl Iterator<Item = &Arc<RevisionEvents>> {
        assert!(from > self.floor, "revision {from} is not above the floor {}", self.floor);
        self.revisions.range(self.revisions.partition_point(|events| events.revision < from)..)
    }
}

/// Returns the memory of a revision in bytes: keys and values, and roughly the structures around
/// them.
pub(super) fn weight(revision: &RevisionEvents) -> u64 {
    const EVENT_BYTES: usize = 256;
    let bytes: usize = revision
        .events
        .iter()
        .map(|event| {
            let previous = event.previous.as_ref().map_or(0, |record| record.value.len());
            EVENT_BYTES + event.record.key.len() + event.record.value.len() + previous
        })
        .sum();
    bytes as u64
}
