//! Compares streams with a list of all changes, while writes, compactions, restarts, rises and
//! readers occur at random.
//!
//! A stream must deliver exactly the changes that its filter selects, or say that it cannot. This
//! tests the guarantees in `watch/mod.rs` together, for readers of any speed.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use proptest::prelude::{Just, Strategy, any, prop_oneof};
use proptest::test_runner::Config;
use quorumd_base::{Epoch, Revision};

use super::script_test::{Node, transaction};
use super::{
    Cursor, Delivery, Filter, HistoryOptions, Registry, WatchEnd, WatchError, WatchRequest,
    WatcherId,
};
use crate::state::{EventKind, Operation, RevisionEvents};

const KEYS: [&str; 8] = ["B", "_q", "`", "a", "a/1", "a/2", "b", "c/1"];
const FILTERS: [(bool, &str); 8] = [
    (false, "a"),
    (false, "a/2"),
    (false, "b"),
    (false, "none"),
    (true, ""),
    (true, "_"),
    (true, "a"),
    (true, "a/"),
];

/// One step of a random test.
#[derive(Clone, Debug)]
enum Step {
    /// Compacts the oldest `percent` of the readable history.
    Compact { percent: u8 },
    /// Lets a reader receive at most `count` messages.
    Read { reader: usize, count: usize, budget: usize },
    /// Rebuilds the history from the store.
    Restart,
    /// Lets the revision rise by this much.
    Rise { by: u64 },
    /// Starts a reader. `from` and `resume` are relative to the current revision.
    Watch { filter: usize, from: Option<i8>, resume: Option<i8>, initial: bool },
    /// Writes one revision. Each key is set, deleted or left alone.
    Write { choices: Vec<u8> },
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let near = || proptest::option::weighted(0.4, -8..6_i8);
    let step = prop_oneof![
        8 => proptest::collection::vec(0..6_u8, KEYS.len())
            .prop_map(|choices| Step::Write { choices }),
        8 => (any::<usize>(), 0..6_usize, 1..40_usize)
            .prop_map(|(reader, count, budget)| Step::Read { reader, count, budget }),
        2 => (0..FILTERS.len(), near(), near(), any::<bool>())
            .prop_map(|(filter, from, resume, initial)| {
                Step::Watch { filter, from, resume, initial }
            }),
        1 => (0..=100_u8).prop_map(|percent| Step::Compact { percent }),
        1 => Just(Step::Restart),
        1 => (1..6_u64).prop_map(|by| Step::Rise { by }),
    ];
    proptest::collection::vec(step, 1..120)
}

/// All changes of the store, from which its state at every revision follows.
#[derive(Default)]
struct Model {
    revisions: Vec<Arc<RevisionEvents>>,
}

impl Model {
    /// Returns what a reader with this filter must receive for the revisions in `(after, upto]`.
    fn events(&self, filter: &Filter, after: Revision, upto: Revision) -> Vec<RevisionEvents> {
        let wanted = |revision: &&Arc<RevisionEvents>| {
            revision.revision > after && revision.revision <= upto
        };
        let part = |revision: &Arc<RevisionEvents>| RevisionEvents {
            revision: revision.revision,
            events: revision
                .events
                .iter()
                .filter(|event| filter.matches(&event.record.key))
                .cloned()
                .collect(),
        };
        let parts = self.revisions.iter().filter(wanted).map(part);
        parts.filter(|part| !part.events.is_empty()).collect()
    }

    /// Returns true if only rises lead from the revision `from` to `to`, or if both are equal.
    fn only_rises(&self, from: Revision, to: Revision) -> bool {
        from <= to && !self.revisions.iter().any(|it| from < it.revision && it.revision <= to)
    }

    /// Returns the keys and values at a revision.
    fn state(&self, filter: &Filter, at: Revision) -> BTreeMap<Bytes, Bytes> {
        let mut state = BTreeMap::new();
        for revision in self.events(filter, Revision(0), at) {
            for event in revision.events {
                match event.kind {
                    EventKind::Delete => state.remove(&event.record.key),
                    EventKind::Put => state.insert(event.record.key, event.record.value),
                };
            }
        }
        state
    }
}

/// A stream as its reader sees it, from the received messages alone.
struct Reader {
    id: WatcherId,
    filter: Filter,
    cursor: Cursor,
    /// Nothing at or before this revision may be sent or claimed. `None` if the reader named no
    /// start.
    not_before: Option<Revision>,
    initial: bool,
    snapshot: Option<(Revision, BTreeMap<Bytes, Bytes>)>,
    /// The last revision that the stream sent or claimed. `None` before the first `Synced`.
    received: Option<Revision>,
    idle: bool,
    had_read_all: bool,
    ended: bool,
}

impl Reader {
    fn read(&mut self, registry: &mut Registry, node: &Node, model: &Model, budget: usize) {
        let delivery =
            self.cursor.next(registry.unread(self.id), &node.history, &node.machine, budget);
        registry.has_read(self.id, &self.cursor);
        let is_cut_off = matches!(delivery, Delivery::Ended(_) | Delivery::Resync { .. });
        assert!(!(is_cut_off && self.had_read_all), "{delivery:?} after everything was read");
        self.had_read_all = delivery == Delivery::Idle && self.received.is_some();
        self.take(delivery, node, model);
    }

    fn take(&mut self, delivery: Delivery, node: &Node, model: &Model) {
        let newest = node.machine.revision();
        self.idle = false;
        match delivery {
            Delivery::Changes { events, selection } => {
                let received = self.received.expect("changes came before the stream was synced");
                let wanted = model.events(&self.filter, received, newest);
                let first = wanted.first().expect("the stream sent a change that does not exist");
                assert_eq!(events.revision, first.revision, "a revision was skipped or repeated");
                let events: Vec<_> = selection.events(&events).cloned().collect();
                assert_eq!(events, first.events, "the events of {} differ", first.revision);
                self.received = Some(first.revision);
            }
            Delivery::Ended(end) => {
                assert!(!self.initial, "a stream that can be resynced ended: {end:?}");
                match (end, self.received) {
                    (WatchEnd::Lagged { last_sent }, Some(received)) => {
                        let missed = model.events(&self.filter, received, last_sent);
                        assert!(missed.is_empty(), "{last_sent} claims {missed:?}");
                        assert!(last_sent < node.history.floor(), "the stream ended too early");
                    }
                    (WatchEnd::Compacted { .. }, None) => {}
                    (end, received) => panic!("{end:?} came after {received:?}"),
                }
                self.ended = true;
            }
            Delivery::Idle => self.idle = true,
            Delivery::Resync { revision, .. } => {
                assert!(self.initial, "a stream without `initial` was resynced");
                assert_eq!(revision, newest, "the new snapshot is not the newest");
                (self.snapshot, self.received) = (None, None);
            }
            Delivery::Snapshot { revision, records, more: _ } => {
                let (at, state) = self.snapshot.get_or_insert((revision, BTreeMap::new()));
                assert_eq!(*at, revision, "the parts of one snapshot differ in their revision");
                for record in records {
                    let again = state.insert(record.key, record.value);
                    assert!(again.is_none(), "two parts have the same key");
                }
            }
            Delivery::Synced { revision } => {
                assert!(revision <= newest, "synced at {revision}, the store is at {newest}");
                if let Some((at, state)) = self.snapshot.take() {
                    assert!(model.only_rises(at, revision), "synced at {revision} after {at}");
                    assert_eq!(
                        state,
                        model.state(&self.filter, at),
                        "the snapshot at {at} differs"
                    );
                } else if let Some(bound) = self.not_before {
                    assert!(model.only_rises(bound, revision), "begins at {revision}, not {bound}");
                }
                self.received = Some(revision);
            }
        }
        self.check_claims(newest, model);
    }

    fn check_claims(&self, newest: Revision, model: &Model) {
        if self.not_before.is_some_and(|bound| newest < bound) {
            assert!(self.idle, "something was sent too early");
            assert_eq!(self.cursor.progress(), None, "progress is claimed too early");
        }
        if let Some(progress) = self.cursor.progress() {
            let received = self.received.expect("progress is claimed before the stream is synced");
            let missed = model.events(&self.filter, received, progress);
            assert!(missed.is_empty(), "progress {progress} claims {missed:?}");
            assert!(progress >= received, "progress {progress} is behind {received}");
            assert!(!self.idle || progress == newest, "idle at {progress} of {newest}");
        }
    }
}

struct World {
    node: Node,
    model: Model,
    readers: Vec<Reader>,
    registry: Registry,
    written: u64,
}

impl World {
    fn run(&mut self, step: &Step) {
        match step {
            Step::Compact { percent } => {
                let (from, to) =
                    (self.node.machine.compact_revision(), self.node.machine.revision());
                let revision = from.get() + (to.get() - from.get()) * u64::from(*percent) / 100;
                self.node.write(Operation::Compact { revision: Revision(revision) });
            }
            Step::Read { reader, count, budget } => {
                let count_readers = self.readers.len().max(1);
                if let Some(reader) = self.readers.get_mut(reader % count_readers) {
                    for _ in 0..*count {
                        reader.read(&mut self.registry, &self.node, &self.model, *budget);
                    }
                }
            }
            Step::Restart => self.node.restart(),
            Step::Rise { by } => {
                let revision = Revision(self.node.machine.revision().get() + by);
                self.node.rise(revision, &mut self.registry);
            }
            Step::Watch { filter, from, resume, initial } => {
                self.watch(*filter, *from, *resume, *initial);
            }
            Step::Write { choices } => self.write(choices),
        }
    }

    fn write(&mut self, choices: &[u8]) {
        let (mut puts, mut deletes) = (Vec::new(), Vec::new());
        for (key, choice) in KEYS.iter().zip(choices) {
            match choice {
                0 => deletes.push((*key).to_owned()),
                1 | 2 => {
                    self.written += 1;
                    puts.push(((*key).to_owned(), self.written.to_string()));
                }
                _ => {}
            }
        }
        let before = self.idle_readers();
        let applied = self.node.write(transaction(&puts, &deletes));
        if let Some(events) = applied.events {
            self.model.revisions.push(events.clone());
            let mut woken = Vec::new();
            self.registry.find_watchers(&events, &mut woken);
            for reader in before {
                let concerned = self.has_work(reader);
                let is_woken = woken.contains(&WatcherId(reader as u64));
                assert_eq!(concerned, is_woken, "reader {reader} at {}", events.revision);
            }
        }
    }

    /// Returns the readers that have received everything. A write must wake such a reader exactly
    /// if it has an event for the reader.
    fn idle_readers(&self) -> Vec<usize> {
        let idle = |reader: &usize| {
            let reader = &self.readers[*reader];
            reader.idle && reader.cursor.progress() == Some(self.node.machine.revision())
        };
        (0..self.readers.len()).filter(idle).collect()
    }

    fn has_work(&self, reader: usize) -> bool {
        let mut cursor = self.readers[reader].cursor.clone();
        let unread = self.registry.unread(self.readers[reader].id);
        cursor.next(unread, &self.node.history, &self.node.machine, 1) != Delivery::Idle
    }

    fn watch(&mut self, filter: usize, from: Option<i8>, resume: Option<i8>, initial: bool) {
        let now = self.node.machine.revision();
        let near = |offset: i8| Revision(now.get().saturating_add_signed(i64::from(offset)));
        let (is_prefix, word) = FILTERS[filter];
        let word = Bytes::from_static(word.as_bytes());
        let filter = if is_prefix { Filter::Prefix(word) } else { Filter::Key(word) };
        let request = WatchRequest {
            filter: filter.clone(),
            from: from.map(near),
            initial,
            previous: false,
            resume_after: resume.map(near),
            epoch: None,
        };
        let start = request.from.map(Revision::previous).max(request.resume_after);
        let start = start.map(|start| start.max(Revision(1)));
        match Cursor::open(request, &self.node.history, &self.node.machine) {
            Ok(cursor) => {
                let compacted = self.node.machine.compact_revision();
                let is_there = start.is_none_or(|start| {
                    start >= compacted || self.model.only_rises(start, compacted)
                });
                assert!(is_there || initial, "{start:?} is accepted, compacted {compacted}");
                let id = WatcherId(self.readers.len() as u64);
                self.registry.add(id, &cursor, &self.node.history);
                self.readers.push(Reader {
                    filter,
                    cursor,
                    not_before: start,
                    initial,
                    snapshot: None,
                    received: None,
                    idle: false,
                    had_read_all: false,
                    id,
                    ended: false,
                });
            }
            Err(WatchError::Compacted { compact_revision, revision }) => {
                let start = start.expect("a watch from now on was refused");
                assert!(start < compact_revision, "{start} is after {compact_revision}");
                assert!(compact_revision <= revision, "{compact_revision} is in the future");
                assert!(!initial, "a watch with the state first was refused");
            }
        }
    }

    /// Lets every reader read to the end. It must then have received everything, or have said that
    /// it cannot.
    fn finish(&mut self) {
        for reader in &mut self.readers {
            while !reader.idle && !reader.ended {
                reader.read(&mut self.registry, &self.node, &self.model, 64);
            }
        }
    }
}

proptest::proptest! {
    #![proptest_config(Config { cases: 512, failure_persistence: None, ..Config::default() })]

    #[test]
    fn streams_deliver_every_change_or_end(
        steps in steps(),
        revisions_max in 1..12_usize,
        grace_revisions in 0..4_usize,
    ) {
        let options = HistoryOptions { revisions_max, bytes_max: 8_192, grace_revisions };
        let mut world = World {
            node: Node::new(options, Epoch(1)),
            model: Model::default(),
            readers: Vec::new(),
            registry: Registry::new(400),
            written: 0,
        };
        for step in &steps {
            world.run(step);
        }
        world.finish();
    }
}
