//! Checks all responses that clients got during a run:
//!
//! - All operations have one order that agrees with real time.
//! - Acknowledged writes are kept, and each value was written by a request.
//! - A request takes effect at most once, which is the promise of idempotency keys.
//! - Linearizable reads and revisions never go back.
//! - A request that was reported as not applied is never applied. One whose outcome is unknown may
//!   be applied.
//!
//! Revisions give the order, so that no search is needed: each value is written by one operation
//! only, and the events of the committed log contain its revision.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorumd_base::Revision;
use quorumd_engine::replica::RequestError;
use quorumd_engine::state::{Condition, EventKind, Outcome, Refusal};

use super::state_agrees::StateAgrees;

/// The request of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Requested {
    /// Set a key to a value that no other operation writes.
    Put(Bytes, Bytes, Condition),
    /// Delete a key.
    Delete(Bytes),
    /// Read a key as of now.
    Read(Bytes),
    /// Set this key, and perhaps another, to a value that no other operation writes.
    Txn(Bytes, Bytes),
    /// Any other operation. It returns a revision.
    Other,
}

/// The result of an operation, as its client knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
enum ClientResult {
    Open,
    NotApplied,
    Unknown,
    Applied(Revision),
    Refused,
}

#[derive(Clone, Debug)]
struct Op {
    asked: Requested,
    /// The newest revision that any client had seen when the operation began.
    seen_before: Revision,
    result: ClientResult,
    attempts: u32,
    /// Number of attempts that may still be applied.
    open_attempts: u32,
}

/// All operations of one run.
#[derive(Debug, Default)]
pub struct Histories {
    ops: BTreeMap<u64, Op>,
    /// The newest revision that any client has seen.
    newest_seen: Revision,
    /// The revision up to which the clients of an earlier cluster have written.
    pub inherited: Revision,
    by_revision: BTreeMap<Revision, u64>,
    /// Number of acknowledged writes.
    pub acked: u64,
    /// Number of linearizable reads that were served.
    pub reads: u64,
    /// Number of attempts whose outcome stayed unknown.
    pub unknown: u64,
}

impl Histories {
    /// Records that an operation begins, or that it is retried.
    pub fn begin(&mut self, id: u64, asked: Requested) {
        let op = Op {
            asked,
            seen_before: self.newest_seen,
            result: ClientResult::Open,
            attempts: 0,
            open_attempts: 0,
        };
        let op = self.ops.entry(id).or_insert(op);
        op.attempts += 1;
        op.open_attempts += 1;
    }

    /// Records an attempt that failed or has an unknown outcome.
    pub fn failed(&mut self, id: u64, error: RequestError) {
        let op = self.ops.get_mut(&id).expect("the operation has begun");
        if error == RequestError::OutcomeUnknown || error == RequestError::Timeout {
            op.result = ClientResult::Unknown;
            self.unknown += 1;
            return;
        }
        op.open_attempts -= 1;
        if op.open_attempts == 0 && op.result == ClientResult::Open {
            op.result = ClientResult::NotApplied;
        }
    }

    /// Records an attempt whose node has crashed.
    pub fn lost(&mut self, id: u64) {
        self.failed(id, RequestError::OutcomeUnknown);
    }

    /// Checks a linearizable read that was served from a view at `revision`.
    pub fn read(&mut self, id: u64, value: Option<&[u8]>, revision: Revision, truth: &StateAgrees) {
        let op = self.ops.get_mut(&id).expect("the operation has begun");
        let Requested::Read(key) = &op.asked else { panic!("{op:?} was answered as a read") };
        crate::ensure!(
            revision >= op.seen_before,
            "read_linearizable",
            "read {id} of {key:?} sees {revision}; a client had seen {} before it began",
            op.seen_before
        );
        let (expected, _) = truth.value_at(key, revision);
        crate::ensure!(
            value == expected,
            "read_linearizable",
            "read {id} of {key:?} at {revision} sees {value:?}, not {expected:?}"
        );
        op.result = ClientResult::Applied(revision);
        self.newest_seen = self.newest_seen.max(revision);
        self.reads += 1;
    }

    /// Checks the response to a write.
    pub fn wrote(&mut self, id: u64, outcome: &Outcome, truth: &StateAgrees) {
        let (seen_before, other) =
            (self.ops[&id].seen_before, self.ops[&id].asked == Requested::Other);
        let (revision, changed) = match outcome {
            Outcome::Put { revision, .. } | Outcome::Deleted { revision, .. } if other => {
                (*revision, false)
            }
            Outcome::Put { revision, .. } => (*revision, true),
            Outcome::Deleted { deleted, revision } => (*revision, *deleted > 0),
            Outcome::Acquired { revision, .. }
            | Outcome::Compacted { revision, .. }
            | Outcome::Done { revision }
            | Outcome::Granted { revision, .. }
            | Outcome::Released { revision }
            | Outcome::Revoked { revision, .. } => (*revision, false),
            Outcome::Txn { revision, succeeded, .. } => (*revision, *succeeded && !other),
            Outcome::Refused(refusal) => {
                self.refused(id, refusal, truth);
                return;
            }
            Outcome::TimeLeft(_) => unreachable!("no write has this outcome"),
            Outcome::Duplicate => panic!("invariant exactly_once: {id} is answered as a duplicate"),
        };
        let op = self.ops.get_mut(&id).expect("the operation has begun");
        crate::ensure!(
            revision > seen_before || (revision == seen_before && !changed),
            "read_linearizable",
            "write {id} {:?} got {revision}; a client had seen {seen_before} before it began",
            op.asked
        );
        if let ClientResult::Applied(earlier) = op.result {
            crate::ensure!(
                earlier == revision,
                "exactly_once",
                "{id} was answered with {earlier} and with {revision}"
            );
        }
        op.result = ClientResult::Applied(revision);
        if changed {
            self.check_effect(id, revision, truth);
        }
        self.newest_seen = self.newest_seen.max(revision);
        self.acked += 1;
    }

    fn check_effect(&mut self, id: u64, revision: Revision, truth: &StateAgrees) {
        let other = self.by_revision.insert(revision, id);
        crate::ensure!(
            other.is_none_or(|other| other == id),
            "exactly_once",
            "{id} and {other:?} were both answered with {revision}"
        );
        let Some(events) = truth.events().get(&revision) else {
            panic!("invariant durability does not hold: {revision} of {id} is not committed");
        };
        let op = &self.ops[&id];
        let found = events.events.iter().any(|event| match &op.asked {
            Requested::Put(key, value, _) | Requested::Txn(key, value) => {
                (&event.record.key, &event.record.value) == (key, value)
                    && event.kind == EventKind::Put
            }
            Requested::Delete(key) => event.record.key == key && event.kind == EventKind::Delete,
            Requested::Read(_) | Requested::Other => false,
        });
        crate::ensure!(found, "durability", "{id} {:?} is not at {revision}: {events:?}", op.asked);
        if let Requested::Put(key, _, condition) = &op.asked {
            let before = truth.value_at(key, revision.previous()).1;
            let holds = match condition {
                Condition::Absent => before == Revision(0),
                Condition::ModRevision(expected) => before == *expected,
                Condition::None => true,
            };
            crate::ensure!(
                holds,
                "compare_and_set",
                "{id} with {condition:?} wrote {revision} over {before}"
            );
        }
    }

    fn refused(&mut self, id: u64, refusal: &Refusal, truth: &StateAgrees) {
        let op = self.ops.get_mut(&id).expect("the operation has begun");
        // An earlier attempt whose outcome is unknown may still be applied.
        op.open_attempts -= 1;
        op.result =
            if op.open_attempts == 0 { ClientResult::Refused } else { ClientResult::Unknown };
        if let (Refusal::PreconditionFailed { mod_revision }, Requested::Put(key, ..)) =
            (refusal, &op.asked)
        {
            let later = truth.events().range(op.seen_before..).map(|(revision, _)| *revision);
            let mut window = [op.seen_before].into_iter().chain(later);
            crate::ensure!(
                window.any(|at| truth.value_at(key, at).1 == *mod_revision),
                "compare_and_set",
                "{id} was refused because {key:?} is at {mod_revision}, but it never was"
            );
        }
    }

    /// Checks at the end that each value was written by one operation, at one revision, and that
    /// this operation was not reported as refused or not applied.
    pub fn check_end(&self, truth: &StateAgrees) {
        let mut writers: BTreeMap<&Bytes, u64> = BTreeMap::new();
        for (id, op) in &self.ops {
            if let Requested::Put(_, value, _) | Requested::Txn(_, value) = &op.asked {
                writers.insert(value, *id);
            }
        }
        let mut written: BTreeMap<u64, Revision> = BTreeMap::new();
        for (revision, events) in truth.events().range(self.inherited.next()..) {
            for event in &events.events {
                if event.kind != EventKind::Put || !event.record.key.starts_with(b"k") {
                    continue;
                }
                let id = writers.get(&event.record.value).copied();
                let Some(id) = id else {
                    panic!("invariant no_phantom does not hold: nobody wrote {:?}", event.record);
                };
                let earlier = written.insert(id, *revision);
                crate::ensure!(
                    earlier.is_none_or(|earlier| earlier == *revision),
                    "exactly_once",
                    "{id} is applied at {earlier:?} and {revision}"
                );
                let result = &self.ops[&id].result;
                crate::ensure!(
                    !matches!(result, ClientResult::NotApplied | ClientResult::Refused),
                    "not_applied",
                    "{id} was answered with {result:?}, but is applied at {revision}"
                );
            }
        }
    }
}
