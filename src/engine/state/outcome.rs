//! Defines the outcomes of applied entries. A refusal is an outcome and no error, because it is the
//! same on every replica.

use quorumd_base::{LeaseId, Revision, Span, Token};

use super::{QueueEntry, Record};

/// The outcome of one applied command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The request has a queue entry.
    Acquired {
        /// The lease of the queue entry.
        lease: LeaseId,
        /// The fencing token. It is greater than the token of every earlier entry in this queue.
        token: Token,
        /// How many queue entries must leave before this one is granted, or must arrive before the
        /// barrier releases it. Zero if it was granted or released.
        ahead: u64,
        /// The store's revision after this entry.
        revision: Revision,
    },
    /// The history was compacted.
    Compacted {
        /// The oldest revision that can still be read.
        compact_revision: Revision,
        /// The store's revision.
        revision: Revision,
    },
    /// Keys were deleted.
    Deleted {
        /// The number of keys that the request deleted, in all its entries together.
        deleted: u64,
        /// The store's revision after this entry.
        revision: Revision,
    },
    /// The entry was applied, and its operation has no other result.
    Done {
        /// The store's revision after this entry.
        revision: Revision,
    },
    /// An earlier entry has applied the same request, and this one changed nothing. The node has
    /// already received the outcome of the earlier entry.
    Duplicate,
    /// A lease was created.
    Granted {
        /// The id of the lease.
        lease: LeaseId,
        /// The store's revision.
        revision: Revision,
    },
    /// A key was set.
    Put {
        /// The key's new `mod_revision`, and the store's revision after this entry.
        revision: Revision,
        /// The revision that created the key.
        create_revision: Revision,
        /// The number of times that the key was set since its creation.
        version: u64,
    },
    /// Nothing was changed, for this reason.
    Refused(Refusal),
    /// An entry has left its queue.
    Released {
        /// The store's revision after this entry.
        revision: Revision,
    },
    /// Leases ended.
    Revoked {
        /// The number of the named leases that this entry ended.
        revoked: u64,
        /// The store's revision after this entry.
        revision: Revision,
    },
    /// The time until a lease expires. The leader responds without a log entry.
    TimeLeft(Span),
    /// A transaction ran.
    Txn {
        /// True if all comparisons held, and `then` ran. False if `or_else` ran.
        succeeded: bool,
        /// The store's revision after this entry.
        revision: Revision,
        /// One result per operation of that list. Empty for a remembered outcome whose records were
        /// too large to be stored behind its idempotency key.
        results: Vec<TxnResult>,
    },
}

/// The result of one operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TxnResult {
    /// The number of deleted keys.
    Deleted(u64),
    /// The records that were read, in key order.
    Got(Vec<Record>),
    /// A key was set. The transaction's revision is its `mod_revision`.
    Put {
        /// The revision that created the key.
        create_revision: Revision,
        /// The number of times that the key was set since its creation.
        version: u64,
    },
    /// A nested transaction ran.
    Txn {
        /// True if all its comparisons held.
        succeeded: bool,
        /// One result per operation of the list that ran.
        results: Vec<TxnResult>,
    },
}

/// The reason why a request was refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The revision is already compacted.
    Compacted {
        /// The oldest revision that can still be read.
        compact_revision: Revision,
    },
    /// One list of a transaction writes the same key twice.
    DuplicateKey,
    /// The token that the write names does not hold its lock or election. Format 7.
    Fenced,
    /// The revision does not exist yet.
    FutureRevision {
        /// The store's revision.
        revision: Revision,
    },
    /// The lease does not exist.
    LeaseNotFound {
        /// The lease that the request named.
        lease: LeaseId,
    },
    /// The lease belongs to a step or a timed lock alone. Format 9.
    LeaseOfGrant,
    /// The lease belongs to an unmanaged service. Format 4.
    LeasePinned,
    /// The request does not wait, and no slot is free or the barrier is not complete.
    LockHeld {
        /// The holders, or the participants that wait at the barrier.
        holders: Vec<QueueEntry>,
    },
    /// The queue has no entry with this token.
    NotHeld,
    /// The lease already has a queue entry in this lock, in the other mode.
    OtherMode {
        /// The token of that queue entry.
        token: Token,
    },
    /// The condition of the write does not hold (`If-Match` or `If-None-Match`), or the chosen id
    /// of a lease is taken.
    PreconditionFailed {
        /// The revision of the key's last change; zero if the key does not exist.
        mod_revision: Revision,
    },
    /// The idempotency key belongs to another request.
    IdempotencyKeyReused,
    /// The election belongs to an unmanaged service that has no holder. Format 4.
    QueueClosed,
    /// The restore of a backup has ended, or a part of the backup is missing.
    RestoreEnded,
    /// The queue has another number of slots.
    SlotsDiffer {
        /// The number of slots of the queue.
        slots: u32,
    },
    /// The request comes from an earlier boot of its node, or its sequence is below that node's
    /// floor.
    Stale,
    /// The request exceeds this limit. It changed nothing.
    TooLarge(Limit),
}

/// A limit that is the same on every replica. The values are in [`limits`](quorumd_base::limits).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// Keys that are attached to one lease.
    LeaseKeys,
    /// Keys that are attached to leases while a backup is restored.
    RestoreLeasedKeys,
    /// Keys that one transaction deletes by prefix in format 1.
    TxnDeletes,
    /// Bytes of keys and values that one transaction reads.
    TxnReadBytes,
    /// Keys that one transaction reads, including deleted keys that still have a history.
    TxnReadKeys,
}
