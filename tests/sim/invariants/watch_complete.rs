//! Checks that a watch delivers each event once, in order and in whole revisions, or reports that
//! it cannot. A watch that is resumed on another node continues where it ended.
//! A watcher that has read everything is never too slow.

use bytes::Bytes;
use quorumd_base::Revision;
use quorumd_engine::replica::{Published, View};
use quorumd_engine::state::Event;
use quorumd_engine::watch::{
    Cursor, Delivery, Filter, Registry, WatchEnd, WatchRequest, WatcherId,
};

use super::state_agrees::StateAgrees;

const ID: WatcherId = WatcherId(1);
/// Room for two small revisions, so that slow watchers do fall behind.
const UNREAD_BYTES: u64 = 400;

/// A watcher, which may move from node to node.
#[derive(Debug)]
pub struct Watcher {
    prefix: Bytes,
    initial: bool,
    cursor: Option<Cursor>,
    /// The node's registry, with only this watcher.
    registry: Registry,
    /// True from the moment the cursor has nothing to deliver until it is woken.
    sleeps: bool,
    /// True if the last delivery was the end of a live stream's history, and the node has skipped
    /// no revision since.
    had_read_all: bool,
    /// The last revision up to which everything was delivered. `None` if nothing was delivered yet.
    position: Option<Revision>,
    /// The first wanted revision, which may be in the future. Zero if the watcher wants all.
    begin: Revision,
    /// The watcher reads this many times less often than it could.
    pub pace: u64,
    /// Number of revisions that were delivered.
    pub delivered: u64,
    /// Number of times that a node refused to continue the watch without a gap.
    pub refused: u64,
}

impl Watcher {
    /// Creates a watcher that is not connected.
    pub fn new(prefix: &[u8], initial: bool) -> Self {
        let prefix = Bytes::copy_from_slice(prefix);
        Self {
            prefix,
            initial,
            cursor: None,
            registry: Registry::default(),
            sleeps: false,
            had_read_all: false,
            position: None,
            begin: Revision(0),
            pace: 1,
            delivered: 0,
            refused: 0,
        }
    }

    /// Sets the first wanted revision. Small numbers mean that the watcher wants all.
    pub fn starting_at(self, begin: u64) -> Self {
        let begin = if self.initial || begin < 20 { Revision(0) } else { Revision(begin) };
        Self { begin, ..self }
    }

    /// Makes the watcher read `pace` times less often.
    pub fn with_pace(self, pace: u64) -> Self {
        Self { pace, ..self }
    }

    /// Closes the stream, because the node has ended or the watcher moves on.
    pub fn disconnected(&mut self) {
        self.cursor = None;
    }

    /// Opens a stream that begins where the last one ended.
    fn open(&mut self, view: &View, truth: &StateAgrees) {
        let request = WatchRequest {
            filter: Filter::Prefix(self.prefix.clone()),
            from: match self.position {
                Some(position) => Some(position.next()).filter(|_| !self.initial),
                None => Some(self.begin).filter(|begin| *begin > Revision(0)),
            },
            initial: self.initial,
            previous: false,
            resume_after: self.position.filter(|_| self.initial),
            epoch: None,
        };
        match Cursor::open(request, &view.history, &view.machine) {
            Ok(cursor) => {
                self.registry = Registry::new(UNREAD_BYTES);
                self.registry.add(ID, &cursor, &view.history);
                (self.cursor, self.sleeps, self.had_read_all) = (Some(cursor), false, false);
            }
            Err(_) => self.compacted(view, truth),
        }
    }

    fn compacted(&mut self, view: &View, truth: &StateAgrees) {
        let gone = view.machine.compact_revision().max(view.history.floor());
        let position = self.position.unwrap_or_default();
        let position = position.max(self.begin.previous());
        crate::ensure!(
            position < gone || (self.position.is_none() && truth.has_skipped(position)),
            "watch_complete",
            "refused because of the compaction at {gone}, but needs only events after {position}"
        );
        self.start_over();
    }

    /// Makes the next stream start without a position.
    fn start_over(&mut self) {
        (self.position, self.cursor, self.begin) = (None, None, Revision(0));
        self.refused += 1;
    }

    /// Passes the changes of the watcher's node to the registry, which may wake the watcher.
    pub fn published(&mut self, published: &Published) {
        let mut woken = Vec::new();
        self.registry.expect_rises(&published.rises);
        for events in &published.events {
            self.registry.find_watchers(events, &mut woken);
            self.sleeps &= woken.is_empty();
        }
        if let Some(revision) = published.skipped_to() {
            self.registry.find_all_watchers(revision, &mut woken);
            self.sleeps = false;
        }
        self.had_read_all &= published.installed.is_none();
    }

    /// Returns true if the watcher waits to be woken.
    pub fn sleeps(&self) -> bool {
        self.sleeps && self.cursor.is_some()
    }

    /// Reads up to `most` deliveries from a node.
    pub fn read(&mut self, view: &View, truth: &StateAgrees, most: usize) {
        if self.cursor.is_none() {
            self.open(view, truth);
        }
        for _ in 0..most {
            let Some(cursor) = &mut self.cursor else { return };
            let delivery = cursor.next(self.registry.unread(ID), &view.history, &view.machine, 200);
            self.registry.has_read(ID, cursor);
            let is_cut_off = matches!(delivery, Delivery::Ended(_) | Delivery::Resync { .. });
            crate::ensure!(!(is_cut_off && self.had_read_all), "watch_keeps_up", "{delivery:?}");
            self.sleeps = delivery == Delivery::Idle;
            self.had_read_all = self.sleeps && cursor.progress().is_some();
            match delivery {
                Delivery::Changes { events, selection } => {
                    self.changes(truth, events.revision, selection.events(&events));
                }
                // A backup was restored. If the node has lagged behind the watcher, the watcher may
                // have seen the restored store already. The node cannot know that.
                Delivery::Ended(_) if cursor.epoch() != view.machine.epoch() => self.start_over(),
                Delivery::Ended(WatchEnd::Compacted { .. } | WatchEnd::Lagged { .. }) => {
                    self.compacted(view, truth);
                }
                Delivery::Idle => {
                    if let Some(position) = cursor.progress() {
                        self.check_no_gap(truth, position.next());
                        self.position = Some(position);
                    }
                    return;
                }
                Delivery::Resync { .. } => {
                    crate::ensure!(self.initial, "watch_complete", "a resync without a snapshot");
                    self.refused += 1;
                    self.position = None;
                }
                Delivery::Snapshot { revision, records, .. } => {
                    for record in &records {
                        let (value, _) = truth.value_at(&record.key, revision);
                        crate::ensure!(
                            value == Some(&record.value[..]),
                            "watch_complete",
                            "the snapshot at {revision} shows {record:?}, not {value:?}"
                        );
                    }
                }
                Delivery::Synced { revision } => {
                    self.check_no_gap(truth, revision.next());
                    self.position = Some(revision);
                }
            }
        }
    }

    /// Checks that no event of the watched keys lies between the last delivered revision and
    /// `next`.
    fn check_no_gap(&self, truth: &StateAgrees, next: Revision) {
        let Some(position) = self.position else { return };
        if next <= position.next() {
            return;
        }
        for (revision, events) in truth.events().range(position.next()..next) {
            let missed = events.events.iter().find(|e| e.record.key.starts_with(&self.prefix));
            crate::ensure!(
                missed.is_none(),
                "watch_complete",
                "{revision} was not delivered between {position} and {next}: {missed:?}"
            );
        }
    }

    fn changes<'a>(
        &mut self,
        truth: &StateAgrees,
        revision: Revision,
        events: impl Iterator<Item = &'a Event>,
    ) {
        crate::ensure!(
            revision >= self.begin,
            "watch_future_start",
            "{revision} was delivered, but the watch begins at {}",
            self.begin
        );
        crate::ensure!(
            self.position.is_none_or(|position| position < revision),
            "watch_complete",
            "{revision} was delivered after {:?}",
            self.position
        );
        self.check_no_gap(truth, revision);
        let committed = truth.events().get(&revision).map(|e| e.events.as_slice());
        let committed = committed.unwrap_or_default().iter();
        let expected: Vec<&Event> =
            committed.filter(|event| event.record.key.starts_with(&self.prefix)).collect();
        let found: Vec<&Event> = events.collect();
        crate::ensure!(
            found == expected,
            "watch_complete",
            "{revision} was delivered as {found:?}, but is {expected:?}"
        );
        self.position = Some(revision);
        self.delivered += 1;
    }

    /// Checks at the end that everything was delivered.
    pub fn check_end(&self, truth: &StateAgrees) {
        let newest = truth.machine().revision();
        crate::ensure!(
            self.position == Some(newest) || self.position.is_none() && self.begin > newest,
            "watch_complete",
            "a watcher has everything up to {:?}, but the store is at {}",
            self.position,
            truth.machine().revision()
        );
    }
}
