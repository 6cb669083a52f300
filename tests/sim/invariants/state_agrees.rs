//! Checks that all replicas have the same state at the same applied index (Raft paper, 5.4.3), also
//! after restarts, and publish the same events. They are compared with one more state machine,
//! which applies each committed entry.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quorumd_base::{Index, NodeId, Revision};
use quorumd_engine::raft::{Entry, Payload};
use quorumd_engine::state::{
    Applied, Command, Event, EventKind, Operation, Record, RevisionEvents, Selection, StateMachine,
};
use quorumd_engine::wire::decode_stamped;

/// The state after each committed entry, and all events.
#[derive(Debug)]
pub struct StateAgrees {
    machine: StateMachine,
    digests: Vec<(u64, Revision)>,
    events: BTreeMap<Revision, Arc<RevisionEvents>>,
}

impl Default for StateAgrees {
    fn default() -> Self {
        Self::founded(StateMachine::founded(None))
    }
}

/// Returns the current keys that are not reserved.
fn present(machine: &StateMachine) -> BTreeMap<Bytes, Record> {
    let all = Selection::Prefix(Bytes::new());
    let records = machine.records(&all, None, machine.revision()).expect("it is readable");
    records.map(|record| (record.key.clone(), record)).collect()
}

/// Returns the keys at the revision that a command compacts, if that revision can be read.
fn at_compaction(machine: &StateMachine, command: &Command) -> Option<Vec<Record>> {
    let Operation::Compact { revision } = command.operation else { return None };
    let all = Selection::Prefix(Bytes::new());
    Some(machine.records(&all, None, revision).ok()?.collect())
}

impl StateAgrees {
    /// Begins with the state of a new cluster.
    pub fn founded(machine: StateMachine) -> Self {
        let digests = vec![(machine.digest(), machine.revision())];
        Self { machine, digests, events: BTreeMap::new() }
    }

    /// Applies the next committed entry.
    pub fn committed(&mut self, entry: &Entry) -> Option<(Command, Applied)> {
        let mut applied = None;
        match &entry.payload {
            Payload::Command(bytes) => {
                let (wall, command) = decode_stamped(bytes).expect("a leader can decode it");
                let finishes = matches!(command.operation, Operation::FinishRestore { .. });
                let before = if finishes { present(&self.machine) } else { BTreeMap::new() };
                let readable = at_compaction(&self.machine, &command);
                let done = self.machine.apply(entry.index, entry.term, wall, &command);
                crate::ensure!(
                    at_compaction(&self.machine, &command) == readable,
                    "state_agrees",
                    "the compaction at {} has changed the keys at its own revision",
                    entry.index
                );
                if finishes && done.compacted.is_some() {
                    self.restored(&before);
                }
                if let Some(events) = &done.events {
                    self.events.insert(events.revision, events.clone());
                }
                applied = Some((command, done));
            }
            Payload::Membership(members) => {
                self.machine.change_members(entry.index, entry.term, |node| members.contains(node));
            }
            Payload::Empty => self.machine.skip(entry.index, entry.term),
        }
        self.digests.push((self.machine.digest(), self.machine.revision()));
        applied
    }

    /// Adds the changes of a restored backup to the events, so that `value_at` knows them. Watchers
    /// do not receive them.
    fn restored(&mut self, before: &BTreeMap<Bytes, Record>) {
        let (revision, after) = (self.machine.revision(), present(&self.machine));
        let gone = before.values().filter(|record| !after.contains_key(&record.key));
        let gone = gone.map(|record| (EventKind::Delete, record));
        let new = after.values().filter(|record| record.mod_revision == revision);
        let changes = gone.chain(new.map(|record| (EventKind::Put, record)));
        let event = |(kind, record): (EventKind, &Record)| Event {
            kind,
            record: record.clone(),
            previous: before.get(&record.key).cloned(),
            order: 0,
        };
        let events = changes.map(event).collect();
        self.events.insert(revision, Arc::new(RevisionEvents { revision, events }));
    }

    /// Returns true if the committed entries up to `index` produce a state with this digest.
    pub fn agrees(&self, index: Index, digest: u64) -> bool {
        let known = usize::try_from(index.get()).ok().and_then(|index| self.digests.get(index));
        known.is_some_and(|(known, _)| *known == digest)
    }

    /// Returns true if the store has passed this revision, but never had it.
    pub fn has_skipped(&self, revision: Revision) -> bool {
        revision < self.machine.revision() && self.digests.iter().all(|(_, it)| *it != revision)
    }

    /// Checks the state of a node.
    pub fn applied(&self, node: NodeId, machine: &StateMachine) {
        let index = machine.applied_index();
        let found = (machine.digest(), machine.revision());
        let known = self.digests.get(usize::try_from(index.get()).unwrap_or(usize::MAX));
        crate::ensure!(
            known == Some(&found),
            "state_agrees",
            "n{node} at {index} has {found:?}, the committed log gives {known:?}"
        );
    }

    /// Checks events that a node publishes.
    pub fn published(&self, node: NodeId, events: &Arc<RevisionEvents>) {
        let known = self.events.get(&events.revision);
        crate::ensure!(
            known == Some(events),
            "state_agrees",
            "n{node} publishes {events:?}, the committed log gives {known:?}"
        );
    }

    /// Returns the state after all committed entries.
    pub fn machine(&self) -> &StateMachine {
        &self.machine
    }

    /// Returns all events up to now.
    pub fn events(&self) -> &BTreeMap<Revision, Arc<RevisionEvents>> {
        &self.events
    }

    /// Returns the value and revision of a key's last change at or before `at`. Both are empty if
    /// the key did not exist.
    pub fn value_at(&self, key: &[u8], at: Revision) -> (Option<&[u8]>, Revision) {
        for (revision, events) in self.events.range(..=at).rev() {
            if let Some(event) = events.events.iter().find(|event| event.record.key == key) {
                return match event.kind {
                    EventKind::Put => (Some(&event.record.value), *revision),
                    EventKind::Delete => (None, Revision(0)),
                };
            }
        }
        (None, Revision(0))
    }
}
