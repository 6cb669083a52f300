//! The replicated state machine: keys with history, leases, lock and election queues, request
//! dedupe.
//!
//! `StateMachine::apply` is a pure function: its result depends only on the state and the entry,
//! never on a clock, on the configuration or on a limit of this node. Otherwise replicas would
//! differ. A node that refuses a request because of its own limits or access rules does so before
//! it proposes an entry. `apply` cannot fail: a request that cannot be executed is refused, and the
//! refusal is an outcome that is the same on every replica.
//!
//! # Keys
//!
//! Every entry that changes keys makes exactly one new revision; other entries make none. A key
//! keeps its versions until the history is compacted. Reads of past revisions, reads in
//! transactions and the events of retained revisions all use these versions. Each version names its
//! author, and the last few outlive their compaction (`retained.rs`).
//!
//! Only three functions in `keys/mod.rs` change a single key. They also update everything that
//! depends on the key: the key set of its lease, its queue entry, the digest and the event. The
//! event is for watchers, for the next save, and for the compaction that removes the version
//! before.
//!
//! # Leases
//!
//! A lease that is bound to a connection or a process is a child of the lease of its host, and ends
//! with it in the same revision. The host lease is created together with the first such lease of a
//! boot. The state machine has no clock: an overdue lease is ended by an entry. The entry is void
//! if the leader or the lease has changed since the leader decided.
//!
//! # Queues
//!
//! A queue entry of a lock, semaphore, election or barrier is a key that is attached to the lease
//! of its holder or waiter. The key's create revision is its rank in the queue and its fencing
//! token. The first queue entries are the holders, so no write is needed to grant a lock. Only
//! barriers write: the log entry that completes a barrier updates all its queue entries in one
//! revision.
//!
//! # Requests
//!
//! An entry that is in the log twice is applied once, because every command carries the id of its
//! request. A caller that retries with the same idempotency key gets the stored outcome of its
//! first request.
//!
//! # Backups
//!
//! The keys of a backup arrive in many entries, and are collected alongside the current keys. The
//! last entry replaces the current keys with them in one step, and begins a new epoch
//! (`backup.rs`). `epoch.rs` chooses its numbers.
//!
//! # Rows
//!
//! The state is saved as rows, and each save writes only the rows that changed. They are collected
//! while entries are applied, so that a save delays no entry. A state that is restored from rows is
//! equal to the saved state; the digest proves it.

mod backup;
#[cfg(test)]
mod backup_test;
mod changes;
mod classify;
mod command;
mod dedupe;
mod digest;
mod epoch;
mod fingerprint;
mod idempotency;
mod invariants;
mod jump;
mod keys;
mod lease;
mod machine;
mod outcome;
mod queue;
mod records;
mod restart;
mod restore;
#[cfg(test)]
mod restore_test;
mod rise;
mod rows;
mod takeover;
#[cfg(test)]
mod tests;
mod unsaved;
mod usage;

pub use backup::PendingRestore;
pub use changes::{Applied, Event, EventKind, LeaseChange, RevisionEvents};
pub(crate) use classify::Delivery;
pub use classify::LeaseUse;
pub use command::{
    Acquire, BackupRecord, Bind, Command, Compare, CompareField, CompareOp, Condition, Holder,
    IdempotencyKey, Mode, NewLease, Operation, QueueKind, QueueName, Selection, Stamp, Txn,
    TxnOperation, WaitPolicy,
};
pub use epoch::EpochStart;
pub use idempotency::Remembered;
pub use invariants::check;
pub use jump::Gap;
pub use keys::author::{Author, Cause};
pub use keys::coordination::is_coordination;
pub use keys::prefix_log::{ChangePage, ChangedKey, DiffReader, FormerState, LogReader};
pub use keys::query::{Page, PageReader, QueryError, RangeContent, RangeQuery};
pub use keys::retained::KeyChange;
pub use machine::StateMachine;
pub use outcome::{Limit, Outcome, Refusal, TxnResult};
pub use queue::QueuePosition;
pub use queue::candidate::{Candidacy, Candidate, StepBounds};
pub use queue::claim::Claim;
pub use queue::early_claim::EarlyClaim;
pub use queue::entry_key::{kind_prefix, parse_queue_key, queue_key, queue_prefix};
pub use queue::fence::Fence;
pub use queue::history::{EndReason, Hold, HoldEnd};
pub use queue::maintenance::ManageRequest;
pub(crate) use queue::owner::LEADER_EXITED;
pub use queue::owner::{ClockReading, Owner, OwnerEnd, Sidecar};
pub use queue::timed::{LastClaim, TimedEnd};
pub use records::{Lease, LeaseKind, QueueEntry, QueueView, Record};
pub use restore::{RestoreError, Restorer};
pub use rows::{Meta, Row, RowChange, RowKey};
pub use takeover::TakenOverBy;
pub use unsaved::UnsavedRows;
pub use usage::{UserTotals, stored_bytes};
