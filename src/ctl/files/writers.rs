//! Knows which published files a writer still has open, as in `slow-command >FILE`.
//!
//! No size or time shows that such a file is unfinished. `/proc` and file leases would, but not for
//! the processes and files of other users. So this follows the events of inotify(7), and knows only
//! the writers that have created or written their file since its directory has been watched.

use std::collections::BTreeMap;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use quorumd_base::{lock, log};
use quorumd_support::os::watch_readable;
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, Reader, WatchFlags};
use tokio::io::unix::AsyncFd;

const EVENTS: WatchFlags = WatchFlags::CREATE
    .union(WatchFlags::OPEN)
    .union(WatchFlags::MODIFY)
    .union(WatchFlags::CLOSE)
    .union(WatchFlags::MOVE)
    .union(WatchFlags::DELETE)
    // The writer of a file that was removed or replaced has nothing to do with the new file.
    .union(WatchFlags::EXCL_UNLINK);
const EVENT_BUFFER_BYTES: usize = 4096;

/// The writers in all published directories. Clones share one instance of inotify(7), of which a
/// user has only 128 by default.
#[derive(Clone, Default)]
pub(super) struct Writers(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// Created for the first directory.
    inotify: Option<Arc<AsyncFd<OwnedFd>>>,
    /// The watch of each directory. `None` if the system has given none.
    watches: BTreeMap<PathBuf, Option<i32>>,
    /// The unfinished files, by their watch and name.
    files: BTreeMap<(i32, Vec<u8>), Unfinished>,
    /// The file between the two events of a rename, and the cookie of these events.
    renamed: Option<(u32, Unfinished)>,
}

#[derive(Clone, Copy)]
enum Unfinished {
    /// The file is new, and nothing is written yet. An event does not say whether a file is opened
    /// for writing, and a hard link is not opened at all. So its users are counted.
    Created { since: Instant, users: u32 },
    /// The file was written, and no writer has closed it since.
    Written { since: Instant },
}

impl Writers {
    /// Watches the directory that is now at `path`.
    pub(super) fn watch(&self, path: &Path) {
        let mut state = lock(&self.0);
        let watch = self.inotify(&mut state).and_then(|inotify| {
            Ok(inotify::add_watch(inotify.get_ref(), path, EVENTS | WatchFlags::ONLYDIR)?)
        });
        let before = state.watches.insert(path.to_owned(), watch.as_ref().ok().copied());
        // The publisher itself reports a missing directory.
        if let (Err(error), None | Some(Some(_))) = (&watch, before)
            && error.kind() != io::ErrorKind::NotFound
        {
            log::warn!("cannot see which files in {} are unfinished: {error}", path.display());
        }

        if let (Some(Some(former)), Some(inotify)) = (before, &state.inotify)
            && !state.watches.values().any(|watch| *watch == Some(former))
        {
            // This fails if the watch has ended with its directory.
            let _ = inotify::remove_watch(inotify.get_ref(), former);
        }
    }

    /// Returns since when a writer is known to have a file open. The result includes all that has
    /// happened before this call.
    pub(super) fn open_since(&self, directory: &Path, name: &str) -> Option<Instant> {
        let mut state = lock(&self.0);
        state.read_events();
        let watch = (*state.watches.get(directory)?)?;
        match *state.files.get(&(watch, name.into()))? {
            Unfinished::Created { users: 0, .. } => None,
            Unfinished::Created { since, .. } | Unfinished::Written { since } => Some(since),
        }
    }

    fn inotify(&self, state: &mut State) -> io::Result<Arc<AsyncFd<OwnedFd>>> {
        if let Some(inotify) = &state.inotify {
            return Ok(inotify.clone());
        }
        let descriptor = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
        let inotify = Arc::new(watch_readable(descriptor)?);
        tokio::spawn(self.clone().follow(inotify.clone()));
        Ok(state.inotify.insert(inotify).clone())
    }

    /// Reads events as they come, because the kernel merges equal ones and drops surplus ones.
    async fn follow(self, inotify: Arc<AsyncFd<OwnedFd>>) {
        while let Ok(mut ready) = inotify.readable().await {
            lock(&self.0).read_events();
            ready.clear_ready();
        }
    }
}

impl State {
    fn read_events(&mut self) {
        let Some(inotify) = self.inotify.clone() else { return };
        let mut buffer = [MaybeUninit::uninit(); EVENT_BUFFER_BYTES];
        let mut events = Reader::new(inotify.get_ref(), &mut buffer);
        while let Ok(event) = events.next() {
            let (watch, kind) = (event.wd(), event.events());
            match event.file_name() {
                Some(_) if kind.contains(ReadFlags::ISDIR) => {}
                Some(name) => self.note((watch, name.to_bytes().into()), kind, event.cookie()),
                // A file whose last event is lost would stay unfinished for ever.
                None if kind.contains(ReadFlags::QUEUE_OVERFLOW) => self.files.clear(),
                None if kind.contains(ReadFlags::IGNORED) => {
                    self.files.retain(|(other, _), _| *other != watch);
                }
                None => {}
            }
        }
    }

    fn note(&mut self, file: (i32, Vec<u8>), kind: ReadFlags, cookie: u32) {
        use Unfinished::{Created, Written};

        let now = Instant::now();
        let after = match (kind, self.files.remove(&file)) {
            (ReadFlags::CREATE, _) => Some(Created { since: now, users: 0 }),
            (ReadFlags::OPEN, Some(Created { since, users })) => {
                Some(Created { since, users: users + 1 })
            }
            (ReadFlags::CLOSE_NOWRITE, Some(Created { since, users })) => {
                (users > 1).then(|| Created { since, users: users - 1 })
            }
            (ReadFlags::MODIFY, Some(Written { since })) => Some(Written { since }),
            (ReadFlags::MODIFY, _) => Some(Written { since: now }),
            (ReadFlags::CLOSE_WRITE | ReadFlags::DELETE, _) => None,
            (ReadFlags::MOVED_FROM, before) => {
                self.renamed = before.map(|before| (cookie, before));
                None
            }
            (ReadFlags::MOVED_TO, _) => {
                self.renamed.take_if(|(from, _)| *from == cookie).map(|(_, before)| before)
            }
            (_, before) => before,
        };
        self.files.extend(after.map(|after| (file, after)));
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::io::Write;

    use super::Writers;

    #[tokio::test]
    async fn a_file_is_unfinished_from_its_creation_or_first_write_until_it_is_closed() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        fs::write(path("old"), "1").unwrap();
        let writers = Writers::default();
        writers.watch(directory.path());
        let is_open = |name: &str| writers.open_since(directory.path(), name).is_some();

        for name in ["old", "new"] {
            let mut file = File::create(path(name)).unwrap();
            for part in ["", "half"] {
                file.write_all(part.as_bytes()).unwrap();
                assert!(is_open(name), "{name} with {part:?}");
                fs::read(path(name)).unwrap();
                assert!(is_open(name), "{name} with {part:?}, after a reader");
            }
            fs::rename(path(name), path("renamed")).unwrap();
            assert!(is_open("renamed") && !is_open(name));

            // The writer of the replaced file goes on.
            fs::write(path("next"), "whole").unwrap();
            fs::rename(path("next"), path("renamed")).unwrap();
            file.write_all(b"more").unwrap();
            assert!(!is_open("renamed"));
        }

        fs::hard_link(path("renamed"), path("linked")).unwrap();
        let _idle = File::options().append(true).open(path("renamed")).unwrap();
        assert!(!is_open("linked") && !is_open("renamed"));
    }
}
