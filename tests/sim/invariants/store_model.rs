//! Computes a second time, in the simplest way, what each committed entry does to the keys, and
//! compares the results:
//!
//! - Conditions and comparisons are evaluated correctly.
//! - A request takes effect once, by its number and by its idempotency key.
//! - Each change increases the revision by one. The restore of a backup increases it by more.
//! - Events contain the previous value.
//!
//! All replicas run the same code, so that comparing them with each other finds none of its bugs.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorumd_base::{LeaseId, RequestId, Revision};
use quorumd_engine::raft::Entry;
use quorumd_engine::state::{
    Applied, Command, Compare, CompareField, CompareOp, Condition, Event, EventKind,
    IdempotencyKey, Operation, Outcome, Record, Refusal, Selection, StateMachine, TxnOperation,
};
use quorumd_engine::wire::FORMAT_MIN;

use crate::restorer::StagedKeys;

/// The keys with their current values, and all requests so far.
#[derive(Debug)]
pub struct StoreModel {
    keys: BTreeMap<Bytes, Record>,
    revision: Revision,
    requests: BTreeSet<RequestId>,
    named: BTreeMap<IdempotencyKey, Outcome>,
    staged: StagedKeys,
    /// Number of backups that were restored.
    pub restored: u64,
}

impl Default for StoreModel {
    fn default() -> Self {
        let (keys, requests, named, staged) = Default::default();
        Self { keys, revision: Revision(1), requests, named, staged, restored: 0 }
    }
}

impl StoreModel {
    /// Returns the model of a new cluster that begins at this revision.
    pub fn at(revision: Revision) -> Self {
        Self { revision, ..Self::default() }
    }

    /// Checks an entry that was applied by the code under test.
    pub fn applied(
        &mut self,
        entry: &Entry,
        command: &Command,
        applied: &Applied,
        machine: &StateMachine,
    ) {
        let request = command.request;
        crate::ensure!(
            machine.format() >= FORMAT_MIN
                || matches!(command.operation, Operation::RaiseFormat { .. }),
            "old_format_replayed",
            "{} is applied in format {}",
            entry.index,
            machine.format()
        );
        let events = applied.events.as_ref().map_or(&[][..], |events| &events.events);
        let known = command.idempotency.as_ref().and_then(|key| self.named.get(key)).cloned();
        // The retry of a timed lock that has ended may be new. `grants_end.rs` checks when.
        let known = known.filter(|first| match (&command.operation, first) {
            (Operation::AcquireTimed { .. }, Outcome::Acquired { lease, .. }) => {
                *first == applied.outcome || machine.lease(*lease).is_some()
            }
            _ => true,
        });
        if !self.requests.insert(request) {
            let settled =
                matches!(applied.outcome, Outcome::Duplicate | Outcome::Refused(Refusal::Stale));
            crate::ensure!(
                settled && events.is_empty() && applied.leases.is_empty(),
                "exactly_once",
                "{} repeats {request} and does {:?}",
                entry.index,
                applied.outcome
            );
        } else if applied.outcome == Outcome::Refused(Refusal::Stale) {
            crate::ensure!(events.is_empty(), "exactly_once", "{} is stale", entry.index);
        } else if let Some(known) = known {
            crate::ensure!(
                applied.outcome == known && events.is_empty() && applied.leases.is_empty(),
                "exactly_once",
                "{} repeats {:?}, was {known:?}, is {:?} with {events:?}",
                entry.index,
                command.idempotency,
                applied.outcome
            );
        } else {
            self.check_effects(entry, command, applied, events);
            if self.staged.follow(&command.operation, &applied.outcome, &mut self.keys) {
                self.restored += 1;
                self.check_restored(machine);
            } else if matches!(
                command.operation,
                Operation::Jump { .. } | Operation::StartEpoch { .. }
            ) {
                self.revision = machine.revision();
                self.staged = StagedKeys::default();
            } else if let Operation::Rise { revision } = command.operation
                && revision > self.revision
            {
                self.revision = revision;
                self.staged = StagedKeys::default();
            }
        }
        if let Some(after) = &applied.events {
            crate::ensure!(
                after.revision == self.revision.next(),
                "revision_monotone",
                "{} makes {} after {}",
                entry.index,
                after.revision,
                self.revision
            );
            self.revision = after.revision;
            for event in &after.events {
                self.follow(event);
            }
        }
    }

    /// Checks the store after a backup was restored.
    fn check_restored(&mut self, machine: &StateMachine) {
        let revision = machine.revision();
        crate::ensure!(
            revision > self.revision,
            "revision_monotone",
            "a restore makes {revision} after {}",
            self.revision
        );
        self.revision = revision;
        for prefix in [&b""[..], b"_"] {
            let selection = Selection::Prefix(Bytes::from_static(prefix));
            let found = machine.records(&selection, None, revision).expect("it is readable");
            let found: Vec<Record> = found.collect();
            let is_inside = |key: &Bytes| key.starts_with(b"_") != prefix.is_empty();
            let expected = self.keys.values().filter(|record| is_inside(&record.key));
            let expected: Vec<Record> = expected.cloned().collect();
            crate::ensure!(
                found == expected,
                "restore_complete",
                "a restore at {revision} leads to {found:?}, should be {expected:?}"
            );
        }
    }

    fn check_effects(
        &mut self,
        entry: &Entry,
        command: &Command,
        applied: &Applied,
        events: &[Event],
    ) {
        let at = entry.index;
        let expected = match &command.operation {
            // `lock_order.rs` checks that the token did not hold.
            _ if applied.outcome == Outcome::Refused(Refusal::Fenced) => None,
            Operation::Put { key, value, lease, condition } => {
                let holds = self.condition(key, *condition, &applied.outcome, at.get());
                holds.then(|| vec![self.put(key, value, *lease)])
            }
            Operation::Delete { selection: Selection::Key(key), condition } => {
                let holds = self.condition(key, *condition, &applied.outcome, at.get());
                holds
                    .then(|| self.keys.contains_key(key).then(|| self.gone(key)))
                    .map(|event| event.into_iter().collect())
            }
            Operation::Txn(txn) => {
                let holds = txn.compares.iter().all(|compare| self.compare(compare));
                match &applied.outcome {
                    Outcome::Txn { succeeded, .. } => {
                        crate::ensure!(
                            *succeeded == holds,
                            "compare_and_set",
                            "{at} evaluates {:?} to {succeeded}, but it is {holds}",
                            txn.compares
                        );
                        Some(self.run(if holds { &txn.then } else { &txn.or_else }))
                    }
                    _ => None,
                }
            }
            _ => {
                self.record_outcome(command, applied);
                return;
            }
        };
        let refused = matches!(applied.outcome, Outcome::Refused(_));
        let expected = expected.filter(|_| !refused).unwrap_or_default();
        crate::ensure!(
            events == expected,
            "store_model",
            "{at} {:?} has the effects {events:?}, should have {expected:?}",
            command.operation
        );
        self.record_outcome(command, applied);
    }

    fn record_outcome(&mut self, command: &Command, applied: &Applied) {
        // The client of a large request gets the outcome of its last part.
        let told = applied.rest.is_none()
            && !matches!(applied.outcome, Outcome::Refused(_) | Outcome::Duplicate);
        if let Some(key) = command.idempotency.clone().filter(|_| told) {
            self.named.insert(key, applied.outcome.clone());
        }
    }

    /// Returns true if the condition of a write holds. Checks that the code under test came to the
    /// same result.
    fn condition(&self, key: &Bytes, condition: Condition, outcome: &Outcome, at: u64) -> bool {
        let found = self.keys.get(key).map_or(Revision(0), |record| record.mod_revision);
        let holds = match condition {
            Condition::Absent => found == Revision(0),
            Condition::ModRevision(expected) => found == expected,
            Condition::None => true,
        };
        let failed = matches!(outcome, Outcome::Refused(Refusal::PreconditionFailed { .. }));
        crate::ensure!(
            holds != failed,
            "compare_and_set",
            "{at}: {key:?} is at {found}, {condition:?} is answered {outcome:?}"
        );
        holds
    }

    fn compare(&self, compare: &Compare) -> bool {
        let Selection::Key(key) = &compare.keys else {
            unreachable!("the workload compares single keys")
        };
        let record = self.keys.get(key);
        let of = |field: fn(&Record) -> u64| record.map_or(0, field);
        let order = match &compare.field {
            CompareField::CreateRevision(with) => of(|r| r.create_revision.get()).cmp(&with.get()),
            CompareField::Lease(with) => of(|r| r.lease.map_or(0, LeaseId::get)).cmp(&with.get()),
            CompareField::ModRevision(with) => of(|r| r.mod_revision.get()).cmp(&with.get()),
            CompareField::Version(with) => of(|r| r.version).cmp(with),
            CompareField::Value(with) => match record {
                Some(record) => record.value.cmp(with),
                None => return false,
            },
        };
        match compare.op {
            CompareOp::Equal => order.is_eq(),
            CompareOp::Greater => order.is_gt(),
            CompareOp::Less => order.is_lt(),
            CompareOp::NotEqual => order.is_ne(),
        }
    }

    /// Returns the events of a list of operations that writes no key twice.
    fn run(&self, operations: &[TxnOperation]) -> Vec<Event> {
        let mut events = Vec::new();
        for operation in operations {
            match operation {
                TxnOperation::Put { key, value, lease } => {
                    events.push(self.put(key, value, *lease));
                }
                TxnOperation::Delete(Selection::Key(key)) if self.keys.contains_key(key) => {
                    events.push(self.gone(key));
                }
                TxnOperation::Delete(_) | TxnOperation::Get(_) => {}
                TxnOperation::Txn(_) => unreachable!("the workload nests no transactions"),
            }
        }
        events.iter_mut().zip(0..).for_each(|(event, order)| event.order = order);
        events.sort_by(|a, b| a.record.key.cmp(&b.record.key));
        events
    }

    fn put(&self, key: &Bytes, value: &Bytes, lease: Option<LeaseId>) -> Event {
        let (previous, now) = (self.keys.get(key), self.revision.next());
        let record = Record {
            key: key.clone(),
            value: value.clone(),
            create_revision: previous.map_or(now, |previous| previous.create_revision),
            mod_revision: now,
            version: previous.map_or(1, |previous| previous.version + 1),
            lease,
        };
        Event { kind: EventKind::Put, record, previous: previous.cloned(), order: 0 }
    }

    fn gone(&self, key: &Bytes) -> Event {
        let record = Record {
            key: key.clone(),
            value: Bytes::new(),
            create_revision: Revision(0),
            mod_revision: self.revision.next(),
            version: 0,
            lease: None,
        };
        Event { kind: EventKind::Delete, record, previous: self.keys.get(key).cloned(), order: 0 }
    }

    fn follow(&mut self, event: &Event) {
        let key = &event.record.key;
        let before = self.keys.remove(key);
        crate::ensure!(
            before == event.previous,
            "previous_value",
            "{:?} had {before:?} before {}, but its event contains {:?}",
            key,
            event.record.mod_revision,
            event.previous
        );
        if event.kind == EventKind::Put {
            self.keys.insert(key.clone(), event.record.clone());
        }
    }
}
