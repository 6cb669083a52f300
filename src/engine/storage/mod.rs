//! Stores the durable data of a node, in two files of its data directory.
//!
//! - `raft.log` ([`RaftStore`]): identity, hard state and log, as records of a journal
//!   (`journal.rs`). Each round of group commit writes one record and syncs once. After `write` has
//!   returned, the node may send votes and acknowledgements that depend on the batch.
//! - `state.redb` ([`StateStore`]): the state at some applied index, in a redb database. The node
//!   saves it in the background. The log is cut only up to the saved state.
//!
//! # The durability contract
//!
//! - A write is atomic: after a crash at any point the file contains all of it or nothing of it,
//!   and all earlier writes. `crash_test.rs` simulates a crash at each write and sync, and again
//!   during recovery.
//! - A power cut may garble every page of 4 KiB that is being written. So no write touches a page
//!   with the only copy of durable data (`journal.rs`, `head_copy.rs`).
//! - A start syncs both files before it relies on them, because a killed process may have left
//!   writes in the page cache.
//! - Damage to the *last* record of `raft.log` looks like a write that a crash interrupted. The
//!   next start undoes that record. Peers remember the highest term and entry that the node has
//!   acknowledged ([`PeerMark`]), and so detect the rollback. After a clean stop the last record is
//!   empty, so nothing is lost.
//! - `state.redb` commits in two phases.
//! - The state is saved only up to an index that is durable in the log of this node. [`check`]
//!   refuses data directories that violate this.
//! - A snapshot from another member replaces the saved state in one transaction, which also stores
//!   where the log must begin ([`StateStore::install`]). The transaction is open while the rows
//!   arrive, so after a crash in this time the file has the old state. `raft.log` is changed after
//!   the commit. If the process stops in between, the next start completes the change
//!   ([`finish_install`]). So an applied index is never stored without its state (compare
//!   rqlite#2747), and neither file mixes old and new content.
//! - After an error a store refuses all further operations. A failed sync ([`StorageError::Sync`])
//!   ends the process. After a full disk ([`StorageError::Full`]) the store is opened again once
//!   there is space.
//! - Opening verifies every checksum of both files. `corruption_test.rs` damages each byte, and
//!   opening fails each time without a panic. A file that another process uses is refused
//!   ([`StorageError::InUse`]), and so is a file of another node, cluster or version.
//!
//! Tests inject faults below both stores, through `StorageBackend` of redb (`tests/sim/disk.rs`).

mod backend;
mod error;
mod format;
mod head_copy;
mod install;
mod journal;
mod log_extent;
mod raft_load;
mod raft_log;
mod recover;
mod row_table;
mod snapshot;
mod state_rows;

#[cfg(test)]
mod corruption_test;
#[cfg(test)]
mod crash_test;
#[cfg(test)]
mod head_copy_test;
#[cfg(test)]
mod install_test;
#[cfg(test)]
mod journal_test;
#[cfg(test)]
mod recovery_test;
#[cfg(test)]
mod row_table_test;
#[cfg(test)]
mod store_test;

pub use error::StorageError;
pub use format::{Identity, LogCut, PeerMark};
pub use raft_log::{LogBatch, RaftStore, RecoveredLog};
pub use recover::{check, finish_install};
pub use snapshot::{RowChunk, StateSnapshot};
pub use state_rows::StateStore;
