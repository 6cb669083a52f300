//! Receives a snapshot from another member, and replaces the saved state with it.
//!
//! All rows of a snapshot are written in one transaction, which stays open until the last row has
//! arrived. redb writes them to unused pages of the file, so they are never in memory together.
//! Each row is checked when it arrives, and added to the new state.
//!
//! Until the commit, no page of the old state changes, and nothing in the file refers to the new
//! rows. So after a crash at any point the file contains the old state, or the whole new one with
//! the point after which the log must begin. A transaction that a crash interrupts leaves only
//! unused pages.

use redb::WriteTransaction;

use super::format::{FACTS, KEY_INSTALLED, encode_cut};
use super::row_table::{PARTS, ROWS, RowWriter};
use super::state_rows::begin;
use super::{LogCut, StateStore, StorageError};
use crate::state::{RestoreError, Restorer, Row, RowKey, StateMachine};
use crate::wire::{SnapshotChunk, SnapshotOffer, SnapshotRefusal, StoredRow, decode_row};

/// A snapshot of which some chunks have arrived.
pub(super) struct Incoming {
    /// Replaces all rows. It is aborted if it is dropped before the commit.
    transaction: WriteTransaction,
    /// The state in the rows so far.
    state: Restorer,
    /// The number of the next chunk.
    next: u32,
    /// The length of the received keys and values in bytes.
    row_bytes: u64,
}

impl StateStore {
    /// Writes and checks the rows of the next chunk. The first chunk begins a new snapshot. Nothing
    /// is durable before [`install`](Self::install). `share` sees each row before the new state
    /// keeps it: see [`StateMachine::share_memory`].
    ///
    /// If the chunk is refused, the rows before it are discarded. After an error the store refuses
    /// all operations until it is opened again.
    pub fn receive(
        &mut self,
        chunk: &SnapshotChunk,
        share: impl Fn(&RowKey, &mut Row),
    ) -> Result<Result<(), SnapshotRefusal>, StorageError> {
        self.check_usable()?;
        let incoming = self.incoming.take();
        let received = self.add_chunk(incoming, chunk, share);
        self.is_failed = received.is_err();
        Ok(received?.map(|incoming| self.incoming = Some(incoming)))
    }

    /// Discards the rows of a snapshot that was not installed.
    pub fn discard_incoming(&mut self) {
        self.incoming = None;
    }

    fn add_chunk(
        &self,
        incoming: Option<Incoming>,
        chunk: &SnapshotChunk,
        share: impl Fn(&RowKey, &mut Row),
    ) -> Result<Result<Incoming, SnapshotRefusal>, StorageError> {
        let mut incoming = match incoming {
            Some(incoming) if incoming.next == chunk.number => incoming,
            _ if chunk.number > 0 => return Ok(Err(SnapshotRefusal::Unknown)),
            unfinished => {
                // Only one transaction can write at a time.
                drop(unfinished);
                self.begin_snapshot()?
            }
        };

        {
            let table = RowWriter::open(&incoming.transaction);
            let mut rows = table.map_err(|e| self.monitor.error(e))?;
            for StoredRow { key, value } in &chunk.rows {
                let Ok((name, mut row)) = decode_row(key, value) else {
                    return Ok(Err(SnapshotRefusal::Rows));
                };
                share(&name, &mut row);
                if incoming.state.add(name, row).is_err() {
                    return Ok(Err(SnapshotRefusal::Rows));
                }
                rows.insert(key, value).map_err(|e| self.monitor.error(e))?;
                incoming.row_bytes += (key.len() + value.len()) as u64;
            }
        }

        incoming.next += 1;
        Ok(Ok(incoming))
    }

    fn begin_snapshot(&self) -> Result<Incoming, StorageError> {
        let transaction = begin(&self.database, &self.monitor)?;
        // Delete whole tables, so that no row of the old state remains.
        for table in [ROWS, PARTS] {
            transaction.delete_table(table).map_err(|e| self.monitor.error(e))?;
        }
        Ok(Incoming { transaction, state: Restorer::default(), next: 0, row_bytes: 0 })
    }

    /// Replaces the saved state with the received one, if that is the offered one, and returns it.
    /// The same transaction stores that the log begins after the applied index of the state. If the
    /// process stops before `raft.log` is changed too, [`finish_install`] changes it at the next
    /// start.
    ///
    /// After an error the store refuses all operations until it is opened again, and then contains
    /// the old state or the new one.
    ///
    /// [`finish_install`]: crate::storage::finish_install
    pub fn install(
        &mut self,
        offer: &SnapshotOffer,
    ) -> Result<Result<StateMachine, SnapshotRefusal>, StorageError> {
        self.check_usable()?;
        let Some(incoming) = self.incoming.take() else {
            return Ok(Err(SnapshotRefusal::Unknown));
        };
        let Incoming { transaction, state, row_bytes, .. } = incoming;
        let machine = match state.finish() {
            Ok(machine) if is_offered(&machine, offer) => machine,
            Ok(_) | Err(RestoreError::Digest { .. }) => return Ok(Err(SnapshotRefusal::Digest)),
            Err(_) => return Ok(Err(SnapshotRefusal::Rows)),
        };
        let start = &offer.start;
        let membership = Some(start.membership.clone());
        let point = LogCut { index: start.index, term: start.term, membership };
        let committed = self.commit_snapshot(transaction, &point);
        self.is_failed = committed.is_err();
        committed?;
        self.row_bytes = row_bytes;
        self.installed = Some(point);
        Ok(Ok(machine))
    }

    fn commit_snapshot(
        &self,
        transaction: WriteTransaction,
        point: &LogCut,
    ) -> Result<(), StorageError> {
        {
            let mut facts = transaction.open_table(FACTS).map_err(|e| self.monitor.error(e))?;
            let value = encode_cut(KEY_INSTALLED, point);
            facts.insert(KEY_INSTALLED, &value[..]).map_err(|e| self.monitor.error(e))?;
        }
        transaction.commit().map_err(|e| self.monitor.error(e))
    }
}

fn is_offered(machine: &StateMachine, offer: &SnapshotOffer) -> bool {
    machine.digest() == offer.digest
        && machine.epoch() == offer.epoch
        && machine.applied_index() == offer.start.index
        && machine.applied_term() == offer.start.term
}

impl std::fmt::Debug for Incoming {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Incoming").field("next", &self.next).finish_non_exhaustive()
    }
}
