//! The file that marks a directory whose export has not finished.
//!
//! A running export holds a lock on its marker. It then looks for locked markers above and below,
//! so of two exports that overlap, at least one sees the other. The lock is not on the directory,
//! which the caller may have locked with flock(1).

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags};

use super::paths::INCOMPLETE;

/// The locked marker of this process. Dropping it leaves the file.
pub(super) struct Marker {
    path: PathBuf,
    is_new: bool,
    _lock: File,
}

impl Marker {
    /// Creates the directory and its marker, or takes over the marker of an export that has ended.
    pub(super) fn acquire(folder: &Path) -> io::Result<Self> {
        DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
        let path = folder.join(INCOMPLETE);
        let (mut file, is_new) = match open(&path, OFlags::RDWR | OFlags::CREATE | OFlags::EXCL) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                (open(&path, OFlags::RDWR | OFlags::CREATE)?, false)
            }
            file => (file?, true),
        };
        check_unlocked(file.try_lock())?;
        // The lock of a marker that its export has just removed would keep nobody out.
        if file.metadata()?.nlink() == 0 {
            return Err(busy());
        }
        if is_new {
            file.write_all(b"`quorumctl export` has not finished writing this directory.\n")?;
        }
        Ok(Self { path, is_new, _lock: file })
    }

    /// Gives up before the first write. The marker of an earlier export stays.
    pub(super) fn withdraw(self) {
        if self.is_new {
            // A marker that stays only makes an import refuse the directory.
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// Fails if a running export has marked this directory.
pub(super) fn check_idle(folder: &Path) -> io::Result<()> {
    match open(&folder.join(INCOMPLETE), OFlags::RDONLY) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        file => check_unlocked(file?.try_lock_shared()),
    }
}

/// Follows no link and waits for no pipe, which somebody may have planted.
fn open(path: &Path, flags: OFlags) -> io::Result<File> {
    let flags = flags | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    Ok(rustix::fs::open(path, flags, Mode::RUSR | Mode::WUSR)?.into())
}

fn check_unlocked(attempt: Result<(), TryLockError>) -> io::Result<()> {
    match attempt {
        Err(TryLockError::WouldBlock) => Err(busy()),
        // Some network file systems have no locks, and must still take an export.
        Ok(()) | Err(TryLockError::Error(_)) => Ok(()),
    }
}

fn busy() -> io::Error {
    io::Error::other("another export is writing this directory: repeat the command after its end")
}
