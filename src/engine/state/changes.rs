//! Defines what the state machine reports about an applied entry: its outcome, and the keys, leases
//! and queues that it changed.

use std::sync::Arc;

use quorumd_base::{LeaseId, RequestId, Revision};

use super::{Operation, Outcome, QueueName, Record};

/// The result of applying one entry.
#[derive(Clone, Debug)]
pub struct Applied {
    /// The response to the request.
    pub outcome: Outcome,
    /// The changed keys, which make exactly one new revision. `None` if no key changed.
    pub events: Option<Arc<RevisionEvents>>,
    /// Leases that were created, restarted or ended, in order.
    pub leases: Vec<LeaseChange>,
    /// Queues in which an entry was added, removed or got a new value.
    pub queues: Vec<QueueName>,
    /// Leases that lost a queue entry, or whose waiter became a lock holder.
    pub affected: Vec<LeaseId>,
    /// The leases whose early claims this entry has applied, with the requests that brought them.
    pub early_claims: Vec<(LeaseId, RequestId)>,
    /// The new oldest readable revision, if this entry compacted the history.
    pub compacted: Option<Revision>,
    /// The rest of the request, if the entry did only a part of it. One entry changes at most
    /// [`ENTRY_CHANGES_MAX`](quorumd_base::limits::ENTRY_CHANGES_MAX) keys and leases. The node
    /// that sent the request submits the rest next, and responds to its caller with the outcome of
    /// the last part.
    pub rest: Option<Operation>,
}

/// All changes of one revision. A watcher always receives them together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RevisionEvents {
    /// The revision.
    pub revision: Revision,
    /// One event per changed key, in key order.
    pub events: Vec<Event>,
}

/// The change of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The kind of the change.
    pub kind: EventKind,
    /// After a put: the new record. After a delete: the key, no value, the revision of the delete
    /// as `mod_revision`, and zero in all other fields.
    pub record: Record,
    /// The record before the change. `None` if the key did not exist, or if its old record is
    /// compacted.
    pub previous: Option<Record>,
    /// Sorts the events of a transaction by its operations: see [`Author`](super::Author).
    pub order: u32,
}

/// The kind of a key's change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventKind {
    /// The key was deleted.
    Delete,
    /// The key was set.
    Put,
}

/// A change of a lease that affects its time to live.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseChange {
    /// The lease was created, or its time to live started again.
    Began(LeaseId),
    /// The lease ended, and its keys were deleted.
    Ended(LeaseId),
}
