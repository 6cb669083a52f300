//! Watches the free space of the data directory. Writes are rejected before the disk is full,
//! because a store cannot be used after an error of its file.
//!
//! While there is space, some is allocated beyond the end of `raft.log`. When another program then
//! fills the disk, a follower goes on with it, and keeps serving and voting. A
//! copy-on-write file system needs free space for every write, so nothing is allocated there.
//!
//! Shrinking `raft.log` gives up that space. So on a nearly full disk the file shrinks only if that
//! frees enough to allocate the space again.

use std::convert::Infallible;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use quorumd_base::log;
use quorumd_engine::replica::Event;
use rustix::fs::FallocateFlags;

use super::runner::Gauges;
use crate::node::handle::mailbox::Mailbox;

/// Time between two checks of the free space.
const INTERVAL: Duration = Duration::from_millis(250);
/// The same while more than `AMPLE_BYTES` are free beyond the reserve.
const AMPLE_INTERVAL: Duration = Duration::from_secs(1);
const AMPLE_BYTES: u64 = 4 * 1024 * 1024 * 1024;
/// Pause after an allocation that failed, or that the file system ignored.
const ALLOCATE_RETRY: Duration = Duration::from_secs(60);
/// Time between two attempts to return unused memory and disk space. `raft.log` keeps twice what it
/// has needed in this time, so half of the time between two saves keeps it stable under load.
pub(super) const SHRINK_INTERVAL: Duration = Duration::from_secs(15);

/// Maximum number of bytes that are allocated ahead for the log: some 30,000 small writes.
const SPARE_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// Stands for unlimited space, and leaves room for sums.
const FREE_BYTES_MAX: u64 = 1 << 62;

/// Returns the free bytes that an unprivileged process may use on the file system of `path`
/// (statvfs(3), `f_bavail`).
pub fn free_bytes(path: &Path) -> std::io::Result<u64> {
    let stat = rustix::fs::statvfs(path)?;
    // ramfs, an unlimited tmpfs and some FUSE file systems have no size, which is not a full disk.
    if stat.f_blocks == 0 {
        return Ok(FREE_BYTES_MAX);
    }
    Ok(stat.f_bavail.saturating_mul(stat.f_frsize).min(FREE_BYTES_MAX))
}

/// A threshold with hysteresis: it is reached below `bytes`, and left only when a quarter more is
/// free. Otherwise its state could alternate quickly.
struct Threshold {
    bytes: u64,
    reached: bool,
}

impl Threshold {
    /// Returns whether the threshold is reached now, and whether to report that: it is reached now,
    /// or was before.
    fn compare(&self, free: u64) -> (bool, bool) {
        let bound = if self.reached { self.bytes + self.bytes / 4 } else { self.bytes };
        let reached = free < bound;
        (reached, reached || self.reached)
    }
}

/// The thread that reports the free space. It is no task, because even statvfs(3) can wait for the
/// disk.
pub(super) struct DiskMonitor {
    data_dir: PathBuf,
    log_path: PathBuf,
    gauges: Gauges,
    mailbox: Mailbox,
    /// The reserve. Below it, the node as a leader rejects writes.
    low: Threshold,
    /// Half of the reserve. Below it, and with less than a quarter of the log's spare space left,
    /// the node also rejects entries from other leaders.
    full: Threshold,
    allocate_from: Instant,
    shrink_from: Instant,
}

/// One measurement of the disk.
#[derive(Clone, Copy)]
struct Space {
    free_bytes: u64,
    /// Bytes that are preallocated for the log.
    spare_bytes: u64,
    spare_bytes_wanted: u64,
}

impl DiskMonitor {
    pub(super) fn new(data_dir: PathBuf, reserve: u64, gauges: &Gauges, mailbox: &Mailbox) -> Self {
        Self {
            log_path: data_dir.join("raft.log"),
            data_dir,
            gauges: gauges.clone(),
            mailbox: mailbox.clone(),
            low: Threshold { bytes: reserve, reached: false },
            full: Threshold { bytes: reserve / 2, reached: false },
            allocate_from: Instant::now(),
            shrink_from: Instant::now() + SHRINK_INTERVAL,
        }
    }

    /// Runs until the sender of `stopped` is dropped.
    pub(super) fn run(mut self, stopped: &Receiver<Infallible>) {
        let can_preallocate = !is_copy_on_write(&self.data_dir);
        let mut pause = Duration::ZERO;
        while stopped.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
            pause = INTERVAL;
            let Some(mut space) = self.measure() else { continue };
            if !can_preallocate {
                // An earlier version may have allocated space that cannot be relied on.
                space = Space { spare_bytes: 0, spare_bytes_wanted: 0, ..space };
            }

            self.report_low(space);
            self.resize_log(space);
            self.report_full(space);
            if space.free_bytes > self.low.bytes + AMPLE_BYTES {
                pause = AMPLE_INTERVAL;
            }
        }
    }

    /// Measures the disk, and updates the gauges.
    fn measure(&self) -> Option<Space> {
        let free_bytes = free_bytes(&self.data_dir).ok()?;
        let (log_bytes, spare_bytes) = length_and_spare(&self.log_path);
        let (state_bytes, _) = length_and_spare(&self.data_dir.join("state.redb"));

        self.gauges.free_bytes.store(free_bytes, Ordering::Relaxed);
        self.gauges.raft_bytes.store(log_bytes, Ordering::Relaxed);
        self.gauges.state_bytes.store(state_bytes, Ordering::Relaxed);
        let spare_bytes_wanted = SPARE_BYTES_MAX.min(self.low.bytes / 4);
        Some(Space { free_bytes, spare_bytes, spare_bytes_wanted })
    }

    fn report_low(&mut self, space: Space) {
        // The spare space is a part of the reserve.
        let usable = space.free_bytes + space.spare_bytes.min(space.spare_bytes_wanted);
        let (is_low, must_report) = self.low.compare(usable);
        if is_low != self.low.reached {
            log(is_low, space.free_bytes, self.low.bytes);
        }
        if !must_report || self.mailbox.send_event(Event::DiskLow { low: is_low }) {
            self.low.reached = is_low;
        }
    }

    /// Preallocates space for the log, or else has unused space and memory returned, if due.
    fn resize_log(&mut self, space: Space) {
        let Space { free_bytes, spare_bytes, spare_bytes_wanted } = space;
        let needed_to_allocate = self.full.bytes + 2 * spare_bytes_wanted;
        let now = Instant::now();

        if spare_bytes < spare_bytes_wanted / 2
            && free_bytes >= needed_to_allocate
            && now >= self.allocate_from
        {
            // If this fails, the node only stops earlier on a full disk.
            let has_grown = allocate_ahead(&self.log_path, spare_bytes_wanted).is_ok()
                && length_and_spare(&self.log_path).1 > spare_bytes;
            if !has_grown {
                self.allocate_from = Instant::now() + ALLOCATE_RETRY;
            }
        } else if now >= self.shrink_from {
            self.shrink_from = now + SHRINK_INTERVAL;
            self.mailbox.shrink(needed_to_allocate.saturating_sub(free_bytes + spare_bytes));
        }
    }

    /// Repeats the report while the disk is full, because the writer reports "not full" after each
    /// successful write.
    fn report_full(&mut self, space: Space) {
        let has_spare = space.spare_bytes > space.spare_bytes_wanted / 4;
        let (is_full, must_report) =
            self.full.compare(if has_spare { u64::MAX } else { space.free_bytes });
        if !must_report || self.mailbox.send_event(Event::Disk { full: is_full }) {
            self.full.reached = is_full;
        }
    }
}

fn is_copy_on_write(path: &Path) -> bool {
    // The magic numbers of btrfs, bcachefs and ZFS (statfs(2)).
    const TYPES: [u32; 3] = [0x9123_683e, 0xca45_1a4e, 0x2fc1_2fc1];
    rustix::fs::statfs(path).is_ok_and(|stat| TYPES.contains(&(stat.f_type as u32)))
}

fn log(is_low: bool, free_bytes: u64, reserve_bytes: u64) {
    if is_low {
        log::error!(free_bytes, reserve_bytes, "the disk is nearly full: free some space");
    } else {
        log::info!(free_bytes, "the disk has space again");
    }
}

/// Returns the length of a file, and the bytes that belong to it beyond its end.
fn length_and_spare(path: &Path) -> (u64, u64) {
    let Ok(file) = std::fs::metadata(path) else { return (0, 0) };
    (file.len(), (file.blocks() * 512).saturating_sub(file.len()))
}

/// Allocates space beyond the end of a file, whose length and content stay as they are.
fn allocate_ahead(path: &Path, bytes: u64) -> std::io::Result<()> {
    let file = std::fs::File::options().write(true).open(path)?;
    Ok(rustix::fs::fallocate(&file, FallocateFlags::KEEP_SIZE, 0, file.metadata()?.len() + bytes)?)
}
