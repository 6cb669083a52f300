//! Wakes a reader after a change in the directories of its files, and after a long silence.
//!
//! The watch only says which paths may have changed: the reader reads them again and compares.
//! Events can get lost, because the queue of inotify(7) is bounded, and some file systems send
//! none. So the reader is also woken after a silence.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ffi::{OsStr, OsString};
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use notify::event::{AccessKind, AccessMode};
use notify::{Event, EventKind, RecommendedWatcher, RecursiveMode, Watcher};
use quorumd_base::{lock, log};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

/// A change is reported after this much quiet, because files often change in groups.
const QUIET: Duration = Duration::from_millis(100);
/// A change is reported after this time even without quiet.
const QUIET_MAX: Duration = Duration::from_secs(1);
/// A silence of this length counts as a change.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// Most symbolic links in one path, the same as in the kernel (path_resolution(7)).
const LINKS_MAX: usize = 40;
/// Attempts to watch directories that change at the same time.
const ARM_ATTEMPTS_MAX: usize = 5;

/// Watches files and directories by their paths, whether or not they exist.
///
/// - The directory of each file is watched, and the directory of each symbolic link on the way.
/// - If a part of the path is missing, the directory in which it would appear is watched.
/// - The paths are resolved again before a change is reported. So a reader that reads after
///   [`FileWatch::changed`] misses nothing.
pub struct FileWatch {
    paths: Vec<PathBuf>,
    shared: Arc<WatchState>,
    /// `None` if the system gave no watcher. Then only the silence wakes the reader.
    watcher: Option<RecommendedWatcher>,
    armed: BTreeMap<PathBuf, FileId>,
    /// Times of the first and the last event that were not reported yet.
    untold: Option<(Instant, Instant)>,
    silent_until: Instant,
    silence_max: Duration,
}

/// State that the thread of the watcher and the waiting task share.
#[derive(Default)]
struct WatchState {
    /// Holds a permit if an event has arrived since the task last looked.
    signal: Notify,
    /// True if a watched directory was moved or removed, which ends its watch. A new directory may
    /// already have the same path and inode.
    stale: AtomicBool,
    /// What matters for each watched path.
    interests: Mutex<BTreeMap<PathBuf, Interests>>,
    /// The watched paths with events that were not reported yet.
    touched: Mutex<BTreeSet<PathBuf>>,
}

/// Device and inode of a directory.
#[derive(Clone, Copy, PartialEq, Eq)]
struct FileId(u64, u64);

/// The relevant names in each watched directory. The paths contain no symbolic links.
#[derive(Default)]
pub(super) struct Interests {
    by_directory: BTreeMap<PathBuf, Names>,
}

#[derive(Default)]
struct Names {
    /// True if the directory itself is watched, with all its files.
    all: bool,
    some: BTreeSet<OsString>,
}

impl FileWatch {
    /// Starts to watch. Needs a running tokio runtime. For a directory, the files directly inside
    /// are watched. Relative paths start at the current directory.
    ///
    /// Fails if the system gives no more watches (`fs.inotify.max_user_instances` and
    /// `max_user_watches`), or if the current directory was removed.
    pub fn new(paths: &[PathBuf]) -> io::Result<Self> {
        Self::with_silence(paths, SILENCE_MAX)
    }

    /// Does the same as [`FileWatch::new`] with another length of the silence.
    pub(super) fn with_silence(paths: &[PathBuf], silence_max: Duration) -> io::Result<Self> {
        let mut watch = Self {
            paths: paths.iter().map(std::path::absolute).collect::<io::Result<_>>()?,
            shared: Arc::default(),
            watcher: None,
            armed: BTreeMap::new(),
            untold: None,
            silent_until: Instant::now() + silence_max,
            silence_max,
        };
        watch.arm()?;
        // The reader has read nothing yet.
        lock(&watch.shared.touched).clear();
        Ok(watch)
    }

    /// Waits until a file may have changed since the last return, or since the start.
    ///
    /// The future may be dropped at any await: the next call reports changes that happened
    /// meanwhile.
    pub async fn changed(&mut self) {
        self.changed_paths().await;
    }

    /// Does the same as [`FileWatch::changed`], and returns the watched paths that events were
    /// about, as absolute paths. After a silence there are none.
    pub async fn changed_paths(&mut self) -> BTreeSet<PathBuf> {
        loop {
            let until = match self.untold {
                Some((first, last)) => (last + QUIET).min(first + QUIET_MAX),
                None => self.silent_until,
            };
            tokio::select! {
                biased;
                () = sleep_until(until) => break,
                () = self.shared.signal.notified() => {
                    let now = Instant::now();
                    self.untold = Some((self.untold.map_or(now, |(first, _)| first), now));
                }
            }
        }
        if let Err(error) = self.arm() {
            log::warn!(%error, "files cannot be watched; they are polled once a minute");
        }
        self.untold = None;
        self.silent_until = Instant::now() + self.silence_max;
        std::mem::take(&mut lock(&self.shared.touched))
    }

    /// Watches the directories that matter now. If a directory appears meanwhile, the next round or
    /// an event notices it.
    fn arm(&mut self) -> io::Result<()> {
        for _ in 0..ARM_ATTEMPTS_MAX {
            let interests: BTreeMap<_, _> =
                self.paths.iter().map(|path| (path.clone(), Interests::of(path))).collect();
            let wanted: BTreeMap<_, _> =
                interests.values().flat_map(Interests::directories).collect();
            *lock(&self.shared.interests) = interests;

            let stale = self.shared.stale.swap(false, Ordering::AcqRel);
            if self.watcher.is_some() && wanted == self.armed && !stale {
                return Ok(());
            }

            // A new watcher is needed, because a path may lead to another directory now. The old
            // watcher stays until the new one works, but the events in its queue are lost.
            lock(&self.shared.touched).extend(self.paths.iter().cloned());
            match self.watch(&wanted) {
                Ok(watcher) => (self.watcher, self.armed) = (Some(watcher), wanted),
                Err(error) => {
                    self.watcher = None;
                    return Err(error);
                }
            }
        }

        // The directories change too fast: look again soon.
        self.shared.signal.notify_one();
        Ok(())
    }

    fn watch(&self, directories: &BTreeMap<PathBuf, FileId>) -> io::Result<RecommendedWatcher> {
        let shared = Arc::clone(&self.shared);
        let told = move |event| shared.told(event);
        let mut watcher = notify::recommended_watcher(told).map_err(into_io)?;
        for directory in directories.keys() {
            match watcher.watch(directory, RecursiveMode::NonRecursive) {
                // The directory was removed. The next round notices.
                Err(notify::Error { kind: notify::ErrorKind::PathNotFound, .. }) => {}
                Err(error) => match into_io(error) {
                    gone if gone.kind() == io::ErrorKind::NotFound => {}
                    // This directory can be entered but not read. Only the silence reports its
                    // changes.
                    closed if closed.kind() == io::ErrorKind::PermissionDenied => {}
                    error => return Err(error),
                },
                Ok(()) => {}
            }
        }
        Ok(watcher)
    }
}

impl WatchState {
    /// The thread of the watcher calls this for each event. An error means that events were lost.
    fn told(&self, event: notify::Result<Event>) {
        let event = event.unwrap_or_else(|_| Event::new(EventKind::Other));
        for (path, interests) in lock(&self.interests).iter().filter(|(_, it)| it.concern(&event)) {
            if interests.lose(&event) {
                self.stale.store(true, Ordering::Release);
            }
            lock(&self.touched).insert(path.clone());
            self.signal.notify_one();
        }
    }
}

impl Interests {
    /// Finds the directories and names that decide where `path` leads now.
    pub(super) fn of(path: &Path) -> Self {
        let mut interests = Self::default();
        interests.follow(path);
        interests
    }

    /// Resolves an absolute path in the same way as the kernel.
    fn follow(&mut self, path: &Path) {
        let mut here = PathBuf::from("/");
        let mut ahead: VecDeque<OsString> = names(path).collect();
        let mut links_left = LINKS_MAX;
        while let Some(name) = ahead.pop_front() {
            if name == ".." {
                here.pop();
                continue;
            }

            let next = here.join(&name);
            let kind = fs::symlink_metadata(&next).map(|metadata| metadata.file_type());
            let is_link = kind.as_ref().is_ok_and(fs::FileType::is_symlink);
            if is_link || kind.is_err() || ahead.is_empty() {
                self.by_directory.entry(here.clone()).or_default().some.insert(name);
            }

            if is_link {
                let Ok(target) = fs::read_link(&next) else { return };
                if links_left == 0 {
                    return;
                }
                links_left -= 1;
                if target.is_absolute() {
                    here = PathBuf::from("/");
                }
                for name in names(&target).collect::<Vec<_>>().into_iter().rev() {
                    ahead.push_front(name);
                }
                continue;
            }

            match kind {
                Ok(kind) if kind.is_dir() => here = next,
                // The path ends here, at a file or at a missing name.
                _ => return,
            }
        }

        self.by_directory.entry(here).or_default().all = true;
    }

    fn directories(&self) -> BTreeMap<PathBuf, FileId> {
        let with_id = |directory: &PathBuf| {
            let metadata = fs::metadata(directory).ok()?;
            Some((directory.clone(), FileId(metadata.dev(), metadata.ino())))
        };
        self.by_directory.keys().filter_map(with_id).collect()
    }

    /// Returns true if the event is about a watched directory itself.
    fn lose(&self, event: &Event) -> bool {
        event.paths.iter().any(|path| self.by_directory.contains_key(path))
    }

    /// Returns true if the reader must look again. Events that the reader itself causes do not
    /// count.
    pub(super) fn concern(&self, event: &Event) -> bool {
        // An event without a path means that the queue of the kernel was full.
        if event.need_rescan() || event.paths.is_empty() {
            return true;
        }
        let written = EventKind::Access(AccessKind::Close(AccessMode::Write));
        if event.kind.is_access() && event.kind != written {
            return false;
        }
        event.paths.iter().any(|path| self.concern_path(path))
    }

    fn concern_path(&self, path: &Path) -> bool {
        if self.by_directory.contains_key(path) {
            return true;
        }
        let names = path.parent().and_then(|directory| self.by_directory.get(directory));
        let name = path.file_name().unwrap_or(OsStr::new(""));
        names.is_some_and(|names| names.all || names.some.contains(name))
    }
}

/// Returns the names in a path, including `..`.
fn names(path: &Path) -> impl Iterator<Item = OsString> {
    path.components().filter_map(|part| match part {
        Component::Normal(name) => Some(name.to_owned()),
        Component::ParentDir => Some(OsString::from("..")),
        Component::CurDir | Component::Prefix(_) | Component::RootDir => None,
    })
}

fn into_io(error: notify::Error) -> io::Error {
    match error.kind {
        notify::ErrorKind::Io(error) => error,
        notify::ErrorKind::MaxFilesWatch => io::Error::other(
            "no more files may be watched on this host; raise fs.inotify.max_user_watches",
        ),
        _ => io::Error::other(error),
    }
}
