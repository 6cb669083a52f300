//! The thread that writes `raft.log`. It uses group commit: one sync for all writes that wait.
//!
//! Writes come from the replica thread, in a queue whose length is limited by raft. The writer
//! reports the token of a write once this write and all before it are durable.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError};

use prometheus_client::metrics::histogram::Histogram;
use quorumd_base::{Span, log};
use quorumd_engine::raft::PersistToken;
use quorumd_engine::replica::Event;
use quorumd_engine::storage::{Identity, LogBatch, RaftStore, StorageError};
use tokio::sync::oneshot;

use super::disk_wait::DiskWait;
use crate::node::handle::mailbox::Mailbox;
use crate::node::process::clock::Clock;
use crate::node::process::error::Ended;
use crate::node::process::heap;
use crate::node::process::timings::observe;

/// One item of work for the writer thread.
pub(super) enum Write {
    /// Write the batch, then report its token.
    Batch(PersistToken, Box<LogBatch>),
    /// Respond to the watchdog's check.
    CheckThreads(oneshot::Sender<()>),
    /// Return unused memory and disk space. A busy writer may skip this.
    Shrink { bytes_min: u64 },
}

/// One batch for the log, with the token to report.
type Batch = (PersistToken, LogBatch);

/// Time between two attempts to write on a full disk.
const FULL_DISK_RETRY: Span = Span::from_millis(200);

/// The writer thread and all that it owns.
pub(super) struct Writer {
    pub(super) store: RaftStore,
    pub(crate) path: PathBuf,
    pub(crate) identity: Identity,
    pub(super) queue: Receiver<Write>,
    /// Batches that were received but must be written separately from the ones before them.
    pub(super) next: VecDeque<Batch>,
    pub(crate) mailbox: Mailbox,
    /// Duration of the last write, in microseconds.
    pub(super) last_write: Arc<AtomicU64>,
    /// The durations of all writes.
    pub(super) durations: Histogram,
}

impl Writer {
    /// Runs until the queue is closed. If it returns an error, the process ends.
    pub(super) fn run(mut self, disk: &DiskWait) -> Result<(), Ended> {
        while let Some(write) = self.next_write() {
            match write {
                Write::Batch(token, batch) => self = disk.during(|| self.write(token, *batch))?,
                Write::CheckThreads(response) => confirm_check(response),
                Write::Shrink { bytes_min } => self = disk.during(|| self.shrink(bytes_min))?,
            }
        }
        match self.store.flush() {
            // The next start learns the commit index from the leader.
            Ok(()) | Err(StorageError::Full { .. }) => Ok(()),
            Err(error) => Err(Ended::Storage(error)),
        }
    }

    /// Waits for the next item of work. Returns `None` if the queue is closed.
    fn next_write(&mut self) -> Option<Write> {
        match self.next.pop_front() {
            Some((token, batch)) => Some(Write::Batch(token, Box::new(batch))),
            None => self.queue.recv().ok(),
        }
    }

    /// Writes a batch together with those that wait behind it, and reports the last token. Takes
    /// `self` by value, because on a full disk the store is dropped and opened again.
    fn write(mut self, mut token: PersistToken, mut batch: LogBatch) -> Result<Self, Ended> {
        // Merging ends at the first batch that must be written separately, to keep the order.
        while self.next.is_empty()
            && let Ok(write) = self.queue.try_recv()
        {
            if let Some(separate) = try_merge(&mut token, &mut batch, write) {
                self.next.push_back(separate);
            }
        }

        let started = Clock.instant();
        match self.store.write(&batch) {
            Ok(()) => {}
            Err(StorageError::Full { .. }) => {
                self = self.write_when_space_is_free(&mut token, &mut batch)?;
            }
            Err(error) => return Err(Ended::Storage(error)),
        }

        let took = Clock.instant().since(started);
        self.last_write.store(took.as_micros(), Ordering::Relaxed);
        observe(&self.durations, took);

        // A replica that has stopped needs no report, but its last writes still count.
        self.mailbox.send_always(Event::Written(token));
        Ok(self)
    }

    /// Returns unused memory and log space to the system. Shrinking writes to the log, so it can
    /// find the disk full.
    fn shrink(mut self, bytes_min: u64) -> Result<Self, Ended> {
        heap::collect();
        match self.store.shrink(bytes_min) {
            Ok(()) => {}
            Err(StorageError::Full { .. }) => {
                // The failed store must be reopened, even though there is nothing to write yet.
                let (mut token, mut batch) = Batch::default();
                self = self.write_when_space_is_free(&mut token, &mut batch)?;
                self.mailbox.send_always(Event::Written(token));
            }
            Err(error) => return Err(Ended::Storage(error)),
        }
        Ok(self)
    }

    /// Opens the store again and repeats the batch, until there is space on the disk. After an
    /// error of its file, a store rejects everything. Parts of the batch that are already durable
    /// are replaced by the same entries. Batches that arrive meanwhile are added.
    fn write_when_space_is_free(
        self,
        token: &mut PersistToken,
        batch: &mut LogBatch,
    ) -> Result<Self, Ended> {
        log::error!("the disk is full: raft.log cannot grow; writes wait until space is freed");
        let Self { store, path, identity, queue, mut next, mailbox, last_write, durations } = self;
        drop(store);
        mailbox.send_always(Event::Disk { full: true });

        loop {
            collect_until_retry(&queue, &mut next, token, batch)?;

            let written = RaftStore::open_path(&path, || identity.clone())
                .and_then(|(mut store, _)| store.write(batch).map(|()| store));
            match written {
                Ok(store) => {
                    log::info!("the disk has space again: writes continue");
                    mailbox.send_always(Event::Disk { full: false });
                    return Ok(Self {
                        store,
                        path,
                        identity,
                        queue,
                        next,
                        mailbox,
                        last_write,
                        durations,
                    });
                }
                Err(StorageError::Full { .. }) => {
                    // Repeated, because the saver reports "not full" after each successful save.
                    if !mailbox.send_always(Event::Disk { full: true }) {
                        return Err(Ended::StoppedOnFullDisk);
                    }
                }
                Err(error) => return Err(Ended::Storage(error)),
            }
        }
    }
}

/// Waits for the next attempt on a full disk. Writes that arrive meanwhile are merged into `batch`
/// or added to `next`, and do not postpone the attempt.
fn collect_until_retry(
    queue: &Receiver<Write>,
    next: &mut VecDeque<Batch>,
    token: &mut PersistToken,
    batch: &mut LogBatch,
) -> Result<(), Ended> {
    let retry_at = Clock.instant() + FULL_DISK_RETRY;
    loop {
        let now = Clock.instant();
        if now >= retry_at {
            return Ok(());
        }

        match queue.recv_timeout(retry_at.since(now).as_duration()) {
            // This batch must not overtake one that already waits to be written separately.
            Ok(Write::Batch(later_token, later_batch)) if !next.is_empty() => {
                next.push_back((later_token, *later_batch));
            }
            Ok(write) => {
                if let Some(separate) = try_merge(token, batch, write) {
                    next.push_back(separate);
                }
            }
            Err(RecvTimeoutError::Timeout) => return Ok(()),
            Err(RecvTimeoutError::Disconnected) => return Err(Ended::StoppedOnFullDisk),
        }
    }
}

/// Merges `write` into `batch`, or returns its batch if that must be written separately. A check of
/// the watchdog is confirmed at once, and a request to shrink is skipped.
fn try_merge(token: &mut PersistToken, batch: &mut LogBatch, write: Write) -> Option<Batch> {
    let (later_token, later_batch) = match write {
        Write::Batch(later_token, later_batch) => (later_token, *later_batch),
        Write::CheckThreads(response) => {
            confirm_check(response);
            return None;
        }
        Write::Shrink { .. } => return None,
    };
    if !batch.can_merge(&later_batch) {
        return Some((later_token, later_batch));
    }

    // The report of a token covers all earlier writes, so only the later token is needed.
    *token = later_token;
    batch.merge(later_batch);
    None
}

/// Responds to the watchdog's check. The caller may no longer wait.
fn confirm_check(response: oneshot::Sender<()>) {
    let _ = response.send(());
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::{Duration, Instant};

    use quorumd_base::NodeId;

    use super::*;
    use crate::node::process::timings::duration_histogram;

    #[test]
    fn steady_work_does_not_postpone_the_retry_on_a_full_disk() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("raft.log");
        let identity =
            Identity { node: NodeId(7), name: "alpha".to_owned(), cluster_name: "test".to_owned() };
        let (store, _) = RaftStore::open_path(&path, || identity.clone()).unwrap();
        let (writes, queue) = mpsc::sync_channel(0);
        let (mailbox, _inbox) = Mailbox::new();
        let writer = Writer {
            store,
            path,
            identity,
            queue,
            next: VecDeque::new(),
            mailbox,
            last_write: Arc::default(),
            durations: duration_histogram(),
        };

        let retry = std::thread::spawn(move || {
            let (mut token, mut batch) = Batch::default();
            writer.write_when_space_is_free(&mut token, &mut batch).is_ok()
        });

        // The queue closes when the retry has succeeded, because that drops the writer.
        let deadline = Instant::now() + Duration::from_secs(30);
        while writes.send(Write::Shrink { bytes_min: 0 }).is_ok() {
            assert!(Instant::now() < deadline, "the writer has not tried again");
        }
        assert!(retry.join().unwrap());
    }
}
