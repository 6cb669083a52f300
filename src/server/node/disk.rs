//! Watches the free space of the data directory. Writes are rejected before the disk is full,
//! because a store cannot be used after an error of its file.
//!
//! While there is space, some is allocated beyond the end of `raft.log`. When another program then
//! fills the disk, a follower goes on with it, and keeps serving and voting. A
//! copy-on-write file system needs free space for every write, so nothing is allocated there.
//!
//! Shrinking `raft.log` gives up that space. So on a nearly full disk the file shrinks only if that
//! frees enough to allocate the space again.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use rustix::fs::FallocateFlags;
use tokio::sync::watch;
use tokio::task::spawn_blocking;

use super::heap;
use super::mailbox::Mailbox;
use super::runner::Gauges;
use crate::engine::replica::Event;

/// Time between two checks of the free space.
const INTERVAL: Duration = Duration::from_millis(250);
/// The same while more than `AMPLE_BYTES` are free beyond the reserve.
const AMPLE_INTERVAL: Duration = Duration::from_secs(1);
const AMPLE_BYTES: u64 = 4 * 1024 * 1024 * 1024;
/// Pause after an allocation that failed, or that the file system ignored.
const ALLOCATE_RETRY: Duration = Duration::from_secs(60);
/// Time between two attempts to return unused memory and disk space. `raft.log` keeps twice what it
/// has needed in this time, so half of the time between two saves keeps it stable under load.
const SHRINK_INTERVAL: Duration = Duration::from_secs(15);

/// Maximum number of bytes that are allocated ahead for the log: some 30,000 small writes.
const SPARE_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// Returns the free bytes that an unprivileged process may use on the file system of `path`
/// (statvfs(3), `f_bavail`).
pub fn free_bytes(path: &Path) -> std::io::Result<u64> {
    let stat = rustix::fs::statvfs(path)?;
    Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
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

/// Reports the free space until the node stops. Below `reserve` bytes, the node as a leader rejects
/// writes. Below half of `reserve`, and with less than a quarter of the log's spare space left, the
/// disk counts as full, and the node also rejects entries from other leaders.
pub(super) async fn run(
    data_dir: PathBuf,
    reserve: u64,
    gauges: Gauges,
    mailbox: Mailbox,
    mut stopped: watch::Receiver<bool>,
) {
    let mut low = Threshold { bytes: reserve, reached: false };
    let mut full = Threshold { bytes: reserve / 2, reached: false };
    let spare_max = if is_copy_on_write(&data_dir) { 0 } else { SPARE_BYTES_MAX };
    let (log_path, spare_wanted) = (data_dir.join("raft.log"), spare_max.min(reserve / 4));
    let (mut allocate_from, mut shrink_from) = (Instant::now(), Instant::now() + SHRINK_INTERVAL);
    let mut pause = Duration::ZERO;
    loop {
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            // An error means that the last handle and all threads of the node are gone.
            _ = stopped.wait_for(|&stopped| stopped) => return,
        }
        // Even statvfs(3) can wait for the disk, which the callers' tasks on this thread must not.
        let measured = {
            let data_dir = data_dir.clone();
            let gauges = gauges.clone();
            spawn_blocking(move || measure(&data_dir, &gauges)).await.ok().flatten()
        };
        let is_ample = measured.is_some_and(|(bytes, _)| bytes > reserve + AMPLE_BYTES);
        pause = if is_ample { AMPLE_INTERVAL } else { INTERVAL };
        let Some((bytes, spare)) = measured else { continue };
        // An earlier version may have allocated space that cannot be relied on.
        let spare = if spare_max == 0 { 0 } else { spare };
        // The spare space is a part of the reserve.
        let (is_low, tell_low) = low.compare(bytes + spare.min(spare_wanted));
        if is_low != low.reached {
            log(is_low, bytes, reserve);
        }
        if !tell_low || mailbox.send_event(Event::DiskLow { low: is_low }) {
            low.reached = is_low;
        }
        let needed_to_allocate = reserve / 2 + 2 * spare_wanted;
        if spare < spare_wanted / 2
            && bytes >= needed_to_allocate
            && Instant::now() >= allocate_from
        {
            // Without it, the node only stops earlier on a full disk.
            let path = log_path.clone();
            let has_grown = spawn_blocking(move || {
                allocate_ahead(&path, spare_wanted).is_ok() && length_and_spare(&path).1 > spare
            });
            if !has_grown.await.unwrap_or(false) {
                allocate_from = Instant::now() + ALLOCATE_RETRY;
            }
        } else if Instant::now() >= shrink_from {
            shrink_from = Instant::now() + SHRINK_INTERVAL;
            heap::collect();
            mailbox.shrink(needed_to_allocate.saturating_sub(bytes + spare));
        }
        // Repeated while the disk is full, because the writer reports "not full" after each
        // successful write.
        let (is_full, tell_full) =
            full.compare(if spare > spare_wanted / 4 { u64::MAX } else { bytes });
        if !tell_full || mailbox.send_event(Event::Disk { full: is_full }) {
            full.reached = is_full;
        }
    }
}

/// Updates the gauges. Returns the free bytes, and those that are preallocated for the log.
fn measure(data_dir: &Path, gauges: &Gauges) -> Option<(u64, u64)> {
    let free = free_bytes(data_dir).ok()?;
    let (log_bytes, spare) = length_and_spare(&data_dir.join("raft.log"));
    let (state_bytes, _) = length_and_spare(&data_dir.join("state.redb"));

    gauges.free_bytes.store(free, Ordering::Relaxed);
    gauges.raft_bytes.store(log_bytes, Ordering::Relaxed);
    gauges.state_bytes.store(state_bytes, Ordering::Relaxed);
    Some((free, spare))
}

fn is_copy_on_write(path: &Path) -> bool {
    // The magic numbers of btrfs, bcachefs and ZFS (statfs(2)).
    const TYPES: [u32; 3] = [0x9123_683e, 0xca45_1a4e, 0x2fc1_2fc1];
    rustix::fs::statfs(path).is_ok_and(|stat| TYPES.contains(&(stat.f_type as u32)))
}

fn log(is_low: bool, free_bytes: u64, reserve_bytes: u64) {
    if is_low {
        tracing::error!(free_bytes, reserve_bytes, "the disk is nearly full: free some space");
    } else {
        tracing::info!(free_bytes, "the disk has space again");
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
