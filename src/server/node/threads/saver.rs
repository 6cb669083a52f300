//! The thread that owns `state.redb`: saves the state in the background, and runs snapshot jobs.

use std::path::PathBuf;
use std::sync::mpsc::Receiver;

use quorumd_base::{Span, log};
use quorumd_engine::replica::{Event, OpenSnapshots, SnapshotJob};
use quorumd_engine::state::UnsavedRows;
use quorumd_engine::storage::{Identity, StateStore, StorageError};

use crate::node::handle::mailbox::Mailbox;
use crate::node::process::error::Ended;
use crate::node::process::heap;

/// Time between two attempts to write on a full disk.
const FULL_DISK_RETRY: Span = Span::from_millis(500);

/// One item of work for the saver thread.
#[derive(Debug)]
pub(super) enum Work {
    /// Save these rows.
    Save(UnsavedRows),
    /// Run a snapshot job.
    Snapshot(SnapshotJob),
    /// Let the replica thread defragment its memory, now that earlier work shares no more values.
    Defragment,
    /// Return unused memory. The state of a snapshot lives in pages of this thread.
    Shrink,
}

/// The saver thread and all that it owns.
pub(super) struct Saver {
    pub(super) store: StateStore,
    pub(crate) path: PathBuf,
    pub(crate) identity: Identity,
    pub(super) queue: Receiver<Work>,
    pub(super) open_snapshots: OpenSnapshots,
    pub(crate) mailbox: Mailbox,
}

impl Saver {
    /// Runs until the queue is closed. If it returns an error, the process ends.
    pub(super) fn run(mut self) -> Result<(), Ended> {
        while let Ok(work) = self.queue.recv() {
            let event = match work {
                Work::Save(rows) => {
                    let changes = rows.changes();
                    match self.store.save(&changes) {
                        Ok(()) => {}
                        Err(StorageError::Full { .. }) => {
                            log::error!(
                                "the disk is full: state.redb cannot grow; saves wait for space"
                            );
                            self = self.retry_when_disk_has_space(|store| store.save(&changes))?;
                        }
                        Err(error) => return Err(Ended::Storage(error)),
                    }
                    drop(changes);
                    heap::collect();
                    Some(Event::Saved)
                }
                Work::Snapshot(job) => {
                    let done = match self.open_snapshots.perform(&mut self.store, &job) {
                        Ok(done) => done,
                        Err(StorageError::Full { .. }) => {
                            log::error!("the disk is full: a snapshot cannot be installed");
                            self = self.retry_when_disk_has_space(|_| Ok(()))?;
                            job.failed()
                        }
                        Err(error) => return Err(Ended::Storage(error)),
                    };
                    done.map(Event::Snapshot)
                }
                Work::Defragment => {
                    self.mailbox.defragment();
                    continue;
                }
                Work::Shrink => {
                    heap::collect();
                    continue;
                }
            };

            if event.is_some_and(|event| !self.mailbox.send_always(event)) {
                break;
            }

            // The replica has already received the event that the state is saved.
            match self.store.compact() {
                Ok(()) => {}
                Err(StorageError::Full { .. }) => {
                    self = self.retry_when_disk_has_space(|_| Ok(()))?
                }
                Err(error) => return Err(Ended::Storage(error)),
            }
        }
        Ok(())
    }

    /// Opens the store again and retries, until there is space on the disk. Returns an error when
    /// the node stops meanwhile: the next start repeats the lost save from the log. Closes all open
    /// snapshots, because they keep the file open.
    fn retry_when_disk_has_space(
        self,
        again: impl Fn(&mut StateStore) -> Result<(), StorageError>,
    ) -> Result<Self, Ended> {
        let Self { store, path, identity, queue, mut open_snapshots, mailbox } = self;
        open_snapshots.close_all();
        drop(store);
        loop {
            if !mailbox.send_always(Event::DiskLow { low: true }) {
                return Err(Ended::StoppedOnFullDisk);
            }
            std::thread::sleep(FULL_DISK_RETRY.as_duration());
            let saved = StateStore::open_path(&path, &identity)
                .and_then(|(mut store, _)| again(&mut store).map(|()| store));
            match saved {
                Ok(store) => {
                    mailbox.send_always(Event::DiskLow { low: false });
                    return Ok(Self { store, path, identity, queue, open_snapshots, mailbox });
                }
                Err(StorageError::Full { .. }) => {}
                Err(error) => return Err(Ended::Storage(error)),
            }
        }
    }
}
