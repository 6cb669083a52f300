//! Stores the state in `state.redb`, as rows. Each save changes the rows in one atomic transaction.
//!
//! `state/` decides which rows have changed, and `node/` when to save them. No request waits for a
//! save, so saves use the safest commit of redb, in two phases. redb does not save the state of its
//! allocator, because each open verifies all pages and computes it again.

use quorumd_base::mutant;
use redb::{
    CompactionError, Database, Durability, ReadableTable, StorageBackend, WriteTransaction,
};

use super::backend::{FileMonitor, copy_in_memory, open_file};
use super::format::{
    FACTS, KEY_FORMAT, KEY_IDENTITY, KEY_INSTALLED, decode_cut, decode_identity, encode_format,
    encode_identity, is_new_file, marker,
};
use super::install::Incoming;
use super::row_table::{PARTS, ROWS, RowWriter, whole_value};
use super::{Identity, LogCut, StateSnapshot, StorageError};
use crate::state::{Row, RowChange, RowKey};
use crate::wire::{decode_row, encode_row, encode_row_key};

const FILE: &str = "state.redb";

/// `state.redb`, open for saving. After an error nothing is written any more.
#[derive(Debug)]
pub struct StateStore {
    /// The snapshot that is being received. It is dropped before the database.
    pub(super) incoming: Option<Incoming>,
    pub(super) database: Database,
    pub(super) monitor: FileMonitor,
    /// The point after which the log must begin; `None` once a state was saved after an
    /// installation.
    pub(super) installed: Option<LogCut>,
    pub(super) is_failed: bool,
    /// The length of all keys and values in bytes.
    pub(super) row_bytes: u64,
    /// The length of the rows that the last save has written, in bytes.
    written_bytes: u64,
    /// `row_bytes` and the length of the file after it was last compacted.
    compacted: (u64, u64),
}

/// Shorter files are not compacted.
const COMPACTED_BYTES_MIN: u64 = 4 * 1024 * 1024;
/// A file is compacted when it is this many times longer than its rows. Pages that are partly
/// filled make up to twice the length.
const COMPACTED_RATIO: u64 = 4;

impl StateStore {
    /// Opens `state.redb` at `path`, or creates it. See [`StateStore::create_or_open`].
    pub fn open_path(
        path: &std::path::Path,
        expected: &Identity,
    ) -> Result<(Self, Vec<(RowKey, Row)>), StorageError> {
        Self::open(open_file(FILE, path)?, expected)
    }

    /// Copies `state.redb` at `path` into memory and opens the copy, as [`RaftStore::open_copy`]
    /// does.
    ///
    /// [`RaftStore::open_copy`]: crate::storage::RaftStore::open_copy
    pub fn open_copy(
        path: &std::path::Path,
        expected: &Identity,
    ) -> Result<(Self, Vec<(RowKey, Row)>), StorageError> {
        Self::open(copy_in_memory(FILE, path)?, expected)
    }

    /// Opens the database in `backend`, or creates it if `backend` is empty. Returns all rows in
    /// key order, and no rows if no state was ever saved.
    ///
    /// `expected` is the identity in `raft.log`. Errors if the file belongs to another node, or if
    /// a row differs from what was written.
    pub fn create_or_open(
        backend: impl StorageBackend,
        expected: &Identity,
    ) -> Result<(Self, Vec<(RowKey, Row)>), StorageError> {
        Self::open(Box::new(backend), expected)
    }

    fn open(
        backend: Box<dyn StorageBackend>,
        expected: &Identity,
    ) -> Result<(Self, Vec<(RowKey, Row)>), StorageError> {
        let (database, monitor) = FileMonitor::open(FILE, backend, marker(FILE).as_bytes())?;
        let transaction = begin(&database, &monitor)?;
        if is_new_file(&monitor, &transaction)? {
            make(&monitor, &transaction, expected)?;
            transaction.commit().map_err(|e| monitor.error(e))?;
            return Ok((Self::with(database, monitor, None, 0), Vec::new()));
        }
        check_identity(&monitor, &transaction, expected)?;
        let (rows, row_bytes) = read_rows(&monitor, &transaction)?;
        let installed = read_installed(&monitor, &transaction)?;
        transaction.abort().map_err(|e| monitor.error(e))?;
        Ok((Self::with(database, monitor, installed, row_bytes), rows))
    }

    fn with(
        database: Database,
        monitor: FileMonitor,
        installed: Option<LogCut>,
        row_bytes: u64,
    ) -> Self {
        let incoming = None;
        let compacted = (u64::MAX, 0);
        Self {
            incoming,
            database,
            monitor,
            installed,
            is_failed: false,
            row_bytes,
            written_bytes: 0,
            compacted,
        }
    }

    /// Makes all of `changes` durable in one transaction, or none of them. They include the row of
    /// the counters ([`RowKey::Meta`]), so that the applied index always matches the rows (compare
    /// etcd#13766). Discards a snapshot that has not arrived completely.
    ///
    /// After an error the store refuses all operations until it is opened again.
    pub fn save(&mut self, changes: &[RowChange]) -> Result<(), StorageError> {
        self.check_usable()?;
        // Only one transaction can write at a time.
        self.incoming = None;
        let result = self.commit(changes);
        self.is_failed = result.is_err();
        (self.row_bytes, self.written_bytes) = result?;
        self.installed = None;
        Ok(())
    }

    /// Returns unused space to the file system if the file is several times as long as its rows.
    /// Takes as long as writing all rows. Does nothing while a snapshot is sent or received.
    ///
    /// After an error the store refuses all operations until it is opened again.
    pub fn compact(&mut self) -> Result<(), StorageError> {
        let rows = self.row_bytes;
        let file = self.file_bytes();
        // A save puts its pages beside the old ones, and the next one needs that room again.
        let needed = rows + self.written_bytes;
        let is_large = file > COMPACTED_BYTES_MIN.max(needed.saturating_mul(COMPACTED_RATIO));
        // Without a change, compacting again would result in the same length. The first save after
        // a compaction is no change, although redb doubles the file for it.
        let has_changed = rows < self.compacted.0 / 2 || file > 3 * self.compacted.1;
        if self.is_failed || !is_large || !has_changed {
            return Ok(());
        }
        match self.database.compact() {
            Ok(_) => {
                self.compacted = (rows, self.file_bytes());
                Ok(())
            }
            Err(CompactionError::TransactionInProgress) => Ok(()),
            Err(error) => {
                self.is_failed = true;
                Err(self.monitor.error(error))
            }
        }
    }

    /// Opens a snapshot of the saved state. Returns `None` if no state was ever saved.
    pub fn snapshot(&self) -> Result<Option<StateSnapshot>, StorageError> {
        self.check_usable()?;
        StateSnapshot::open(&self.database, &self.monitor)
    }

    /// Returns the point after which the log must begin, if a snapshot was installed and no state
    /// was saved since.
    pub fn installed(&self) -> Option<&LogCut> {
        self.installed.as_ref()
    }

    /// Returns the length of the file in bytes.
    pub fn file_bytes(&self) -> u64 {
        self.monitor.bytes()
    }

    /// Errors if an earlier operation failed.
    pub(super) fn check_usable(&self) -> Result<(), StorageError> {
        if self.is_failed { Err(StorageError::AlreadyFailed { file: FILE }) } else { Ok(()) }
    }

    /// Returns the new length of all rows, and that of the written ones, in bytes.
    fn commit(&self, changes: &[RowChange]) -> Result<(u64, u64), StorageError> {
        let mut written = 0;
        let mut removed = 0;
        let transaction = begin(&self.database, &self.monitor)?;
        if self.installed.is_some() {
            let mut facts = transaction.open_table(FACTS).map_err(|e| self.monitor.error(e))?;
            facts.remove(KEY_INSTALLED).map_err(|e| self.monitor.error(e))?;
        }

        {
            let mut rows = RowWriter::open(&transaction).map_err(|e| self.monitor.error(e))?;
            mutant!(SaveLosesRow, let changes = &changes[usize::from(changes.len() > 1)..]);
            for change in changes {
                let key = encode_row_key(&change.key);
                let former_bytes = match &change.row {
                    Some(row) => {
                        let value = encode_row(&key, row);
                        written += (key.len() + value.len()) as u64;
                        rows.insert(&key, &value)
                    }
                    None => rows.remove(&key),
                };
                removed += former_bytes.map_err(|e| self.monitor.error(e))?;
            }
        }

        transaction.commit().map_err(|e| self.monitor.error(e))?;
        Ok((self.row_bytes + written - removed, written))
    }
}

pub(super) fn begin(
    database: &Database,
    monitor: &FileMonitor,
) -> Result<WriteTransaction, StorageError> {
    let mut transaction = database.begin_write().map_err(|e| monitor.error(e))?;
    transaction.set_durability(Durability::Immediate).map_err(|e| monitor.error(e))?;
    transaction.set_two_phase_commit(true);
    Ok(transaction)
}

fn make(
    monitor: &FileMonitor,
    transaction: &WriteTransaction,
    identity: &Identity,
) -> Result<(), StorageError> {
    let mut facts = transaction.open_table(FACTS).map_err(|e| monitor.error(e))?;
    let rows = [(KEY_FORMAT, encode_format(FILE)), (KEY_IDENTITY, encode_identity(identity))];
    for (key, value) in rows {
        facts.insert(key, &value[..]).map_err(|e| monitor.error(e))?;
    }
    transaction.open_table(ROWS).map_err(|e| monitor.error(e))?;
    Ok(())
}

fn check_identity(
    monitor: &FileMonitor,
    transaction: &WriteTransaction,
    expected: &Identity,
) -> Result<(), StorageError> {
    let facts = transaction.open_table(FACTS).map_err(|e| monitor.error(e))?;
    let value = facts.get(KEY_IDENTITY).map_err(|e| monitor.error(e))?;
    let Some(value) = value else {
        let what = "the identity is missing".to_owned();
        return Err(StorageError::Corrupt { file: FILE, what });
    };

    let found = decode_identity(value.value())
        .map_err(|error| StorageError::row(FILE, "the identity", error))?;
    if found == *expected {
        return Ok(());
    }

    let what = format!(
        "state.redb belongs to node {:?} ({}) of cluster {:?}, raft.log to node {:?} ({}) of \
         cluster {:?}; put back the files that were made together",
        found.name,
        found.node,
        found.cluster_name,
        expected.name,
        expected.node,
        expected.cluster_name
    );
    Err(StorageError::Mismatch { what })
}

fn read_installed(
    monitor: &FileMonitor,
    transaction: &WriteTransaction,
) -> Result<Option<LogCut>, StorageError> {
    let facts = transaction.open_table(FACTS).map_err(|e| monitor.error(e))?;
    let value = facts.get(KEY_INSTALLED).map_err(|e| monitor.error(e))?;
    let decoded = value.map(|value| decode_cut(KEY_INSTALLED, value.value()));
    decoded.transpose().map_err(|error| StorageError::row(FILE, "the installed state", error))
}

/// Returns all rows in key order, and their length in bytes.
fn read_rows(
    monitor: &FileMonitor,
    transaction: &WriteTransaction,
) -> Result<(Vec<(RowKey, Row)>, u64), StorageError> {
    let table = transaction.open_table(ROWS).map_err(|e| monitor.error(e))?;
    let mut rows = Vec::new();
    let mut bytes = 0;
    for row in table.iter().map_err(|e| monitor.error(e))? {
        let (key, value) = row.map_err(|e| monitor.error(e))?;
        let value = whole_value(key.value(), value.value(), || transaction.open_table(PARTS))
            .map_err(|e| monitor.error(e))?;
        let row = decode_row(key.value(), &value)
            .map_err(|error| StorageError::row(FILE, "a row of the state", error))?;
        bytes += (key.value().len() + value.len()) as u64;
        rows.push(row);
    }
    Ok((rows, bytes))
}
