//! Wraps the files that redb uses. The wrapper notes the length of the file and the first operation
//! that failed.
//!
//! redb reports a failed sync and a failed write with the same error. The caller must distinguish
//! them: a failed sync ends the process, and a failed write may mean that the disk is full.

use std::io::{self, Read as _};
use std::ops::Bound;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use quorumd_base::lock;
use redb::backends::{FileBackend, InMemoryBackend};
use redb::{BackendError, Builder, Database, StorageBackend};
use rustix::fs::{Advice, fadvise};

use super::StorageError;
use super::head_copy::{REDB_MAGIC, WithHeadCopy};

/// A backend that notes the length of its file, and which operation failed.
#[derive(Debug)]
struct MonitoredBackend {
    inner: Box<dyn StorageBackend>,
    notes: Arc<FileNotes>,
}

/// The notes about a file.
#[derive(Debug)]
struct FileNotes {
    bytes: AtomicU64,
    /// The first operation that failed. A full disk counts only if nothing else has failed.
    failure: Mutex<Option<Operation>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    Other,
    Sync,
    Write,
    /// A write for which the disk had no space.
    WriteToFullDisk,
}

/// Gives a store access to the notes about its file, and converts errors of redb.
#[derive(Clone, Debug)]
pub(super) struct FileMonitor {
    file: &'static str,
    notes: Arc<FileNotes>,
}

/// The size of the cache that redb keeps for a file, in bytes. It can be small, because no request
/// reads the file, and saves and snapshots visit its pages in order.
const CACHE_BYTES: usize = 1024 * 1024;

impl FileMonitor {
    /// Opens the database on `backend`, or creates it if `backend` is empty. Verifies all
    /// checksums, so that a damaged page is found now and not while the node runs. `marker` is a
    /// text that every complete file contains.
    pub(super) fn open(
        file: &'static str,
        backend: Box<dyn StorageBackend>,
        marker: &[u8],
    ) -> Result<(Database, FileMonitor), StorageError> {
        let io = |source| StorageError::Io { file, source };
        let notes = Arc::new(FileNotes {
            bytes: AtomicU64::new(backend.len().map_err(io)?),
            failure: Mutex::new(None),
        });
        let monitor = FileMonitor { file, notes: Arc::clone(&notes) };
        let failed = |error| monitor.error(redb::Error::Io(error));
        let backend = WithHeadCopy::open(MonitoredBackend { inner: backend, notes });
        let backend = backend.map_err(failed)?;

        let length = backend.len().map_err(failed)?;
        if length > 0 && is_unfinished(&backend, length, marker).map_err(failed)? {
            backend.set_len(0).map_err(failed)?;
            backend.sync_data().map_err(failed)?;
        }

        let database = Builder::new()
            .set_cache_size(CACHE_BYTES)
            .set_check_integrity_on_open(true)
            .create_with_backend(backend)
            .map_err(|error| monitor.error(error))?;
        Ok((database, monitor))
    }

    /// Returns the name of the file.
    pub(super) fn file(&self) -> &'static str {
        self.file
    }

    /// Returns the length of the file in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.notes.bytes.load(Ordering::Relaxed)
    }

    /// Converts an error of redb, using the operation that failed.
    pub(super) fn error(&self, error: impl Into<redb::Error>) -> StorageError {
        let file = self.file;
        let failure = *lock(&self.notes.failure);
        match error.into() {
            redb::Error::DatabaseAlreadyOpen => StorageError::InUse { file },
            // redb writes when a transaction is dropped, and can report that error only later.
            redb::Error::PreviousIo if failure == Some(Operation::WriteToFullDisk) => {
                StorageError::Full { file }
            }
            redb::Error::PreviousIo | redb::Error::DatabaseClosed => {
                StorageError::AlreadyFailed { file }
            }
            redb::Error::Io(source) => match failure {
                Some(Operation::Sync) => StorageError::Sync { file, source },
                Some(Operation::WriteToFullDisk) if is_full(&source) => StorageError::Full { file },
                None if source.kind() == io::ErrorKind::InvalidData => {
                    let what = format!("it is not a redb database ({source})");
                    StorageError::Format { file, what }
                }
                Some(Operation::Other) if source.kind() == io::ErrorKind::UnexpectedEof => {
                    let what = "it is shorter than when it was written".to_owned();
                    StorageError::Corrupt { file, what }
                }
                _ => StorageError::Io { file, source },
            },
            redb::Error::UpgradeRequired(version) => {
                let what = format!("its redb format {version} is too old");
                StorageError::Format { file, what }
            }
            error => StorageError::Corrupt { file, what: error.to_string() },
        }
    }
}

/// Opens `path` for reading and writing, and locks it. If the file does not exist, creates it,
/// readable by its owner only. Then syncs the directory, because the entry of a new file may
/// otherwise be lost in a power failure (compare cockroach#117383).
pub(super) fn open_file(
    file: &'static str,
    path: &std::path::Path,
) -> Result<Box<dyn StorageBackend>, StorageError> {
    use std::os::unix::fs::OpenOptionsExt as _;

    let io = |source| StorageError::Io { file, source };
    let mut options = std::fs::OpenOptions::new();
    let handle = options
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(path)
        .map_err(io)?;
    handle.try_lock().map_err(|error| not_locked(file, error))?;
    if let Some(directory) = path.parent() {
        let directory = if directory.as_os_str().is_empty() { ".".as_ref() } else { directory };
        let directory = std::fs::OpenOptions::new().read(true).open(directory).map_err(io)?;
        directory.sync_all().map_err(io)?;
    }
    let backend = FileBackend::new(handle)
        .map_err(|error| StorageError::Corrupt { file, what: error.to_string() })?;
    Ok(Box::new(backend))
}

/// Drops the clean pages of the file at `path` from the page cache. After a failed sync, Linux
/// treats pages as clean although the disk lacks them, and no later sync writes them.
pub(super) fn drop_cached_pages(
    file: &'static str,
    path: &std::path::Path,
) -> Result<(), StorageError> {
    let io = |source| StorageError::Io { file, source };
    let handle = std::fs::OpenOptions::new().read(true).open(path).map_err(io)?;
    fadvise(&handle, 0, None, Advice::DontNeed).map_err(|error| io(error.into()))
}

fn not_locked(file: &'static str, error: std::fs::TryLockError) -> StorageError {
    match error {
        std::fs::TryLockError::WouldBlock => StorageError::InUse { file },
        std::fs::TryLockError::Error(source) => StorageError::Io { file, source },
    }
}

/// Copies the file at `path` into memory. Errors if another process has the file open for writing.
pub(super) fn copy_in_memory(
    file: &'static str,
    path: &std::path::Path,
) -> Result<Box<dyn StorageBackend>, StorageError> {
    let io = |source| StorageError::Io { file, source };
    let handle = std::fs::OpenOptions::new().read(true).open(path).map_err(io)?;
    handle.try_lock_shared().map_err(|error| not_locked(file, error))?;
    let copy = MemoryFile(InMemoryBackend::new());
    copy.set_len(handle.metadata().map_err(io)?.len()).map_err(io)?;
    let mut piece = vec![0; 1024 * 1024];
    let mut offset = 0;
    loop {
        let count = (&handle).read(&mut piece).map_err(io)?;
        if count == 0 {
            return Ok(Box::new(copy));
        }
        copy.write(offset, &piece[..count]).map_err(io)?;
        offset += count as u64;
    }
}

/// A copy of a file in memory. Like a file, it grows with a write beyond its end.
#[derive(Debug)]
struct MemoryFile(InMemoryBackend);

impl StorageBackend for MemoryFile {
    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.0.read(offset, out)
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        self.0.set_len(length)
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.set_len(self.len()?.max(offset + data.len() as u64))?;
        self.0.write(offset, data)
    }
}

/// Returns true if a crash interrupted the creation of this file. redb writes its magic number
/// last, and our first transaction writes `marker`. A file without both has never contained data. A
/// file of which only the head was wiped still contains the marker, and must not be changed.
fn is_unfinished(
    backend: &dyn StorageBackend,
    length: u64,
    marker: &[u8],
) -> Result<bool, io::Error> {
    let mut head = vec![0; (REDB_MAGIC.len() as u64).min(length) as usize];
    backend.read(0, &mut head)?;
    // An interrupted write may have written only a part of the magic number.
    if head == REDB_MAGIC || !head.iter().zip(REDB_MAGIC).all(|(a, b)| *a == 0 || a == b) {
        return Ok(false);
    }
    const PIECE_BYTES: u64 = 64 * 1024;
    let mut start = 0;
    while start < length {
        let overlap = marker.len() as u64;
        let mut piece = vec![0; (PIECE_BYTES + overlap).min(length - start) as usize];
        backend.read(start, &mut piece)?;
        if piece.windows(marker.len()).any(|window| window == marker) {
            return Ok(false);
        }
        start += PIECE_BYTES;
    }
    Ok(true)
}

pub(super) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

impl MonitoredBackend {
    fn note<T>(&self, operation: Operation, result: Result<T, io::Error>) -> Result<T, io::Error> {
        if let Err(error) = &result {
            let lacks_space = operation == Operation::Write && is_full(error);
            let failed = if lacks_space { Operation::WriteToFullDisk } else { operation };

            // redb ignores the failure of an optional write. A full disk must then not hide a later
            // failure, such as that of a sync, after which the file cannot be trusted.
            let mut failure = lock(&self.notes.failure);
            if matches!(*failure, None | Some(Operation::WriteToFullDisk)) {
                *failure = Some(failed);
            }
        }
        result
    }
}

/// Implements the methods by which a backend only passes file locks on to the one in a field.
macro_rules! forward_locks {
    ($file:ident) => {
        forward_locks!($file: try_lock_range -> bool, try_lock_shared_range -> bool);
        forward_locks!($file: lock_range -> (), lock_shared_range -> ());
        forward_locks!($file: unlock_range -> (), query_lock_range -> bool);

        fn close(&self) -> io::Result<()> {
            self.$file.close()
        }
    };
    ($file:ident: $($method:ident -> $result:ty),*) => {$(
        fn $method(&self, start: Bound<u64>, end: Bound<u64>) -> Result<$result, BackendError> {
            self.$file.$method(start, end)
        }
    )*};
}
pub(super) use forward_locks;

impl StorageBackend for MonitoredBackend {
    fn len(&self) -> Result<u64, io::Error> {
        self.note(Operation::Other, self.inner.len())
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), io::Error> {
        self.note(Operation::Other, self.inner.read(offset, out))
    }

    fn set_len(&self, len: u64) -> Result<(), io::Error> {
        self.note(Operation::Write, self.inner.set_len(len))?;
        self.notes.bytes.store(len, Ordering::Relaxed);
        Ok(())
    }

    fn sync_data(&self) -> Result<(), io::Error> {
        self.note(Operation::Sync, self.inner.sync_data())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), io::Error> {
        self.note(Operation::Write, self.inner.write(offset, data))
    }

    forward_locks!(inner);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_does_not_hide_a_failed_sync() {
        for failures in [[Operation::Write, Operation::Sync], [Operation::Sync, Operation::Write]] {
            let notes = Arc::new(FileNotes { bytes: AtomicU64::new(0), failure: Mutex::new(None) });
            let monitor = FileMonitor { file: "state.redb", notes: Arc::clone(&notes) };
            let backend = MonitoredBackend { inner: Box::new(InMemoryBackend::new()), notes };
            let no_space = || io::Error::from(io::ErrorKind::StorageFull);

            for operation in failures {
                assert!(backend.note::<()>(operation, Err(no_space())).is_err());
            }

            let reported = monitor.error(redb::Error::Io(no_space()));
            assert!(matches!(reported, StorageError::Sync { .. }), "{reported:?}");
            let hidden = monitor.error(redb::Error::PreviousIo);
            assert!(matches!(hidden, StorageError::AlreadyFailed { .. }), "{hidden:?}");
        }
    }
}
