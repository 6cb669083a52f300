//! Gives a host a disk that can be slow, hang, freeze, fill up and lose its power.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use fuser::{BackgroundSession, Errno, ReplyEmpty};
use quorumd::base::Rng;

use super::files::{Files, PAGE, ROOT, Tearing};
use super::fuse::Fuse;

pub use super::files::Tearing::{GarbledPages, WholePages};

/// How long an fsync takes on a healthy disk. A power cut needs time in which it can hit.
pub const USUAL_SYNC_TIME: Duration = Duration::from_millis(2);
pub const USUAL_FREE_BYTES: u64 = 1 << 40;

pub(super) struct State {
    pub files: Files,
    pub free_pages: u64,
    pub has_run_full: bool,
    has_power: bool,
    is_frozen: bool,
    sync_time: Duration,
    sync_time_since: Instant,
    /// The longest fsync since the last query, without the time in which a fault delayed it.
    longest_sync: Option<Duration>,
    /// The calls of fsync that have not returned, each with its start and its inode.
    syncs: VecDeque<(Instant, u64, ReplyEmpty)>,
    is_mounted: bool,
}

pub(super) struct Device {
    state: Mutex<State>,
    changed: Condvar,
}

/// A mounted disk. Only other processes may open its files: if the process that serves the disk is
/// killed while it waits for its own disk, it can never exit.
pub struct Disk {
    device: Arc<Device>,
    _mount: BackgroundSession,
}

/// The content of a disk at one moment.
pub struct Snapshot(Files);

impl Device {
    pub fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// Waits while the file system is frozen. One thread serves it, so all later calls wait too.
    pub fn until_thawed(&self) {
        drop(self.changed.wait_while(self.lock(), |state| state.is_frozen).unwrap());
    }

    pub fn begin_sync(&self, inode: u64, reply: ReplyEmpty) {
        self.change(|state| state.syncs.push_back((Instant::now(), inode, reply)));
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.lock());
        self.changed.notify_all();
    }

    fn complete_syncs(&self) {
        let mut state = self.lock();
        while state.is_mounted {
            let left = |sync: &(Instant, _, _)| state.sync_time.saturating_sub(sync.0.elapsed());
            let wait = state.syncs.front().filter(|_| state.has_power).map_or(Duration::MAX, left);
            if wait.is_zero() {
                let (start, inode, reply) = state.syncs.pop_front().unwrap();
                state.files.inodes.entry(inode).and_modify(|inode| inode.sync());
                reply.ok();
                if state.sync_time == USUAL_SYNC_TIME {
                    let took = start.max(state.sync_time_since).elapsed();
                    state.longest_sync = state.longest_sync.max(Some(took));
                }
            } else {
                state = self.changed.wait_timeout(state, wait).unwrap().0;
            }
        }
    }
}

impl Disk {
    pub fn mount(path: &Path) -> Self {
        std::fs::create_dir_all(path).unwrap();
        let state = State {
            files: Files::default(),
            free_pages: USUAL_FREE_BYTES / PAGE,
            has_run_full: false,
            has_power: true,
            is_frozen: false,
            sync_time: USUAL_SYNC_TIME,
            sync_time_since: Instant::now(),
            longest_sync: None,
            syncs: VecDeque::new(),
            is_mounted: true,
        };
        let device = Arc::new(Device { state: Mutex::new(state), changed: Condvar::new() });
        let syncing = device.clone();
        std::thread::spawn(move || syncing.complete_syncs());
        let mount = fuser::spawn_mount(Fuse(device.clone()), path, &fuser::Config::default());
        Self { device, _mount: mount.unwrap() }
    }

    pub fn set_sync_time(&self, time: Duration) {
        self.device.change(|state| {
            state.sync_time = time;
            state.sync_time_since = Instant::now();
        });
    }

    /// Blocks the next change to a file or directory, as for a snapshot, and every call behind it.
    pub fn freeze(&self) {
        self.device.change(|state| state.is_frozen = true);
    }

    pub fn thaw(&self) {
        self.device.change(|state| state.is_frozen = false);
    }

    pub fn take_longest_sync(&self) -> Option<Duration> {
        self.device.lock().longest_sync.take()
    }

    /// Space that files give back does not become free, as if another program took it at once.
    pub fn set_free_bytes(&self, bytes: u64) {
        self.device.lock().free_pages = bytes / PAGE;
    }

    /// Fails the calls of fsync that wait. A killed process exits only when its call has returned.
    pub fn abort_syncs(&self) {
        self.device.lock().syncs.drain(..).for_each(|(.., reply)| reply.error(Errno::EIO));
    }

    /// Returns true if a write has failed for lack of space since the last call.
    pub fn take_has_run_full(&self) -> bool {
        std::mem::take(&mut self.device.lock().has_run_full)
    }

    /// No fsync completes from now on.
    pub fn power_off(&self) {
        self.device.lock().has_power = false;
    }

    /// Loses some of what was not synced when the power failed.
    pub fn power_on(&self, rng: &mut Rng, tearing: Tearing) {
        self.abort_syncs();
        self.device.change(|state| {
            state.files.cut_power(rng, tearing);
            state.has_power = true;
        });
    }

    /// Writes an atomic snapshot of all files into a new directory.
    pub fn copy_to(&self, path: &Path) {
        self.device.lock().files.export(ROOT, path);
    }

    pub fn snapshot(&self) -> Snapshot {
        Snapshot(self.device.lock().files.clone())
    }

    /// Takes snapshots of several disks at one moment.
    pub fn snapshot_together<'a>(disks: impl Iterator<Item = &'a Self>) -> Vec<Snapshot> {
        let locked: Vec<_> = disks.map(|disk| disk.device.lock()).collect();
        locked.iter().map(|state| Snapshot(state.files.clone())).collect()
    }

    /// The host must have no power.
    pub fn restore(&self, snapshot: Snapshot) {
        self.device.lock().files.restore(snapshot.0);
    }

    /// Removes a directory at the root of the disk, while the host has no power.
    pub fn remove(&self, name: &str) {
        self.device.lock().files.remove(name.as_ref());
    }

    pub fn erase(&self) {
        self.device.lock().files.erase();
    }

    /// Returns the content of a file. `path` begins at the root of the disk.
    pub fn read(&self, path: &str) -> Option<String> {
        let bytes = self.device.lock().files.read_path(Path::new(path))?;
        Some(String::from_utf8_lossy(&bytes).into_owned())
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        self.thaw();
        self.device.change(|state| state.is_mounted = false);
    }
}
