//! Performs the snapshot jobs on `state.redb`: opens, reads, receives and installs snapshots.
//!
//! The thread that owns `state.redb` runs the jobs, one after the other, in order with the saves.
//! `snapshots/mod.rs` requests them and handles their results.

use std::collections::BTreeMap;
use std::sync::{Arc, RwLock};

use bytes::Bytes;
use quorumd_base::{limits, read_lock};

use crate::replica::View;
use crate::state::{Meta, Row, RowKey, StateMachine};
use crate::storage::{StateSnapshot, StateStore, StorageError};
use crate::wire::{SnapshotChunk, SnapshotOffer, SnapshotRefusal};

/// One job for the owner of `state.redb`.
#[derive(Debug)]
pub enum SnapshotJob {
    /// Closes a snapshot. This job reports no result.
    Close {
        /// The id of the snapshot.
        id: u64,
    },
    /// Discards the rows of a snapshot that was given up. This job reports no result.
    Discard,
    /// Frees the memory of a state that was replaced, which can take a second. This job reports no
    /// result.
    Free(Box<StateMachine>),
    /// Replaces the saved state with the received one, if that is the offered one.
    Install {
        /// The leader's description of the state.
        offer: Box<SnapshotOffer>,
    },
    /// Opens a snapshot of the saved state.
    Open {
        /// The id that later jobs use for this snapshot.
        id: u64,
    },
    /// Reads the next chunk.
    Read {
        /// The id of the snapshot.
        id: u64,
        /// The number of the chunk.
        number: u32,
        /// The last key of the previous chunk. `None` for the first chunk.
        after: Option<Bytes>,
    },
    /// Writes and checks a received chunk. The first chunk begins a new snapshot, and discards an
    /// unfinished one.
    Receive(SnapshotChunk),
}

/// The result of a job.
#[derive(Debug)]
pub enum SnapshotDone {
    /// The result of an install. If it was rejected, the previously saved state is unchanged.
    Installed {
        /// The id of the snapshot.
        id: u64,
        /// The restored state after all checks, or the reason for the rejection.
        result: Result<Box<StateMachine>, SnapshotRefusal>,
    },
    /// A snapshot was opened.
    Opened {
        /// The id of the snapshot.
        id: u64,
        /// Counters of the saved state, and its number of rows. `None` if no state was ever saved.
        opened: Option<(Meta, u64)>,
    },
    /// A chunk was read.
    Read {
        /// The id of the snapshot.
        id: u64,
        /// The rows that were read. `None` if the snapshot is no longer open.
        chunk: Option<SnapshotChunk>,
    },
    /// A received chunk was written, or refused.
    Received {
        /// The id of the snapshot.
        id: u64,
        /// The number of the chunk.
        number: u32,
        /// The reason if the rows were refused.
        result: Result<(), SnapshotRefusal>,
    },
}

/// The snapshots that the owner of `state.redb` has open.
#[derive(Debug, Default)]
pub struct OpenSnapshots {
    open: BTreeMap<u64, StateSnapshot>,
    /// The state that an incoming snapshot replaces.
    view: Option<Arc<RwLock<View>>>,
}

impl SnapshotJob {
    /// Returns the result to report when the disk was too full for this job.
    pub fn failed(&self) -> Option<SnapshotDone> {
        match self {
            Self::Close { .. } | Self::Discard | Self::Free(_) => None,
            Self::Install { offer } => {
                let result = Err(SnapshotRefusal::DiskFull);
                Some(SnapshotDone::Installed { id: offer.id, result })
            }
            Self::Open { id } => Some(SnapshotDone::Opened { id: *id, opened: None }),
            Self::Read { id, .. } => Some(SnapshotDone::Read { id: *id, chunk: None }),
            Self::Receive(chunk) => Some(received(chunk, Err(SnapshotRefusal::DiskFull))),
        }
    }
}

impl OpenSnapshots {
    /// Lets incoming snapshots use the memory of the values that `view` has already.
    pub fn beside(view: Arc<RwLock<View>>) -> Self {
        Self { open: BTreeMap::new(), view: Some(view) }
    }

    fn share_memory(&self, key: &RowKey, row: &mut Row) {
        if let Some(view) = &self.view {
            read_lock(view).machine.share_memory(key, row);
        }
    }

    /// Performs one job. After an error the store rejects all further work. If the disk was full,
    /// the owner calls [`close_all`](Self::close_all), opens the store again, and reports
    /// [`SnapshotJob::failed`].
    pub fn perform(
        &mut self,
        store: &mut StateStore,
        job: &SnapshotJob,
    ) -> Result<Option<SnapshotDone>, StorageError> {
        match job {
            SnapshotJob::Close { id } => {
                self.open.remove(id);
                Ok(None)
            }
            SnapshotJob::Discard => {
                store.discard_incoming();
                Ok(None)
            }
            // The caller drops the job, and the state with it.
            SnapshotJob::Free(_) => Ok(None),
            SnapshotJob::Install { offer } => {
                let result = store.install(offer)?.map(Box::new);
                Ok(Some(SnapshotDone::Installed { id: offer.id, result }))
            }
            SnapshotJob::Open { id } => {
                let snapshot = store.snapshot()?;
                let opened = snapshot.as_ref().map(|snapshot| (*snapshot.meta(), snapshot.rows()));
                self.open.extend(snapshot.map(|snapshot| (*id, snapshot)));
                Ok(Some(SnapshotDone::Opened { id: *id, opened }))
            }
            SnapshotJob::Read { id, number, after } => {
                let chunk = match self.open.get(id) {
                    None => None,
                    Some(snapshot) => {
                        let chunk =
                            snapshot.chunk(after.as_deref(), limits::SNAPSHOT_CHUNK_BYTES)?;
                        Some(SnapshotChunk::new(*id, *number, chunk.is_last, chunk.rows))
                    }
                };
                Ok(Some(SnapshotDone::Read { id: *id, chunk }))
            }
            SnapshotJob::Receive(chunk) => {
                let result = store.receive(chunk, |key, row| self.share_memory(key, row))?;
                Ok(Some(received(chunk, result)))
            }
        }
    }

    /// Closes all snapshots, so that the store can be opened again. Later reads return no chunk.
    pub fn close_all(&mut self) {
        self.open.clear();
    }
}

fn received(chunk: &SnapshotChunk, result: Result<(), SnapshotRefusal>) -> SnapshotDone {
    SnapshotDone::Received { id: chunk.id, number: chunk.number, result }
}
