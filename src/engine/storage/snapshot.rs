//! A snapshot: a consistent view of the saved state, which is read in chunks while saves continue.
//!
//! A snapshot is an open read transaction of redb. It copies nothing, but redb cannot reuse old
//! pages before it is closed. So close it in time. `replica/` decides how to send the rows.

use bytes::Bytes;
use redb::{Database, ReadOnlyTable, ReadTransaction, ReadableDatabase, ReadableTableMetadata};

use super::StorageError;
use super::backend::FileMonitor;
use super::row_table::{PARTS, ROWS, whole_value};
use crate::state::{Meta, Row, RowKey};
use crate::wire::{StoredRow, decode_row, encode_row_key};

/// The saved state at one applied index. Later saves do not change it.
pub struct StateSnapshot {
    table: ReadOnlyTable<&'static [u8], &'static [u8]>,
    transaction: ReadTransaction,
    monitor: FileMonitor,
    meta: Meta,
    rows: u64,
}

/// Consecutive rows of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowChunk {
    /// The rows in the order of their keys.
    pub rows: Vec<StoredRow>,
    /// True if no rows follow.
    pub is_last: bool,
}

impl StateSnapshot {
    /// Opens a snapshot of `database`. Returns `None` if no state was ever saved.
    pub(super) fn open(
        database: &Database,
        monitor: &FileMonitor,
    ) -> Result<Option<Self>, StorageError> {
        let transaction = database.begin_read().map_err(|e| monitor.error(e))?;
        let table = transaction.open_table(ROWS).map_err(|e| monitor.error(e))?;
        let key = encode_row_key(&RowKey::Meta);
        let meta = match table.get(&key[..]).map_err(|e| monitor.error(e))? {
            None => return Ok(None),
            Some(value) => decode_row(&key, value.value())
                .map_err(|error| StorageError::row(monitor.file(), "the counters", error))?,
        };
        let (_, Row::Meta(meta)) = meta else {
            let what = "the counters are a row of another kind".to_owned();
            return Err(StorageError::Corrupt { file: monitor.file(), what });
        };
        let rows = table.len().map_err(|e| monitor.error(e))?;
        Ok(Some(Self { table, transaction, monitor: monitor.clone(), meta, rows }))
    }

    /// Returns the counters of the state, for example its applied index and digest.
    pub fn meta(&self) -> &Meta {
        &self.meta
    }

    /// Returns the number of rows.
    pub fn rows(&self) -> u64 {
        self.rows
    }

    /// Returns the rows after the key `after`, or the first rows if it is `None`: at most
    /// `bytes_max` of keys and values, but at least one row if there is one. Verifies the checksum
    /// of each row, because redb may read its page from the disk again, long after the file was
    /// checked.
    pub fn chunk(&self, after: Option<&[u8]>, bytes_max: usize) -> Result<RowChunk, StorageError> {
        let from = match after {
            Some(key) => (std::ops::Bound::Excluded(key), std::ops::Bound::Unbounded),
            None => (std::ops::Bound::Unbounded, std::ops::Bound::Unbounded),
        };
        let mut rows = Vec::new();
        let mut bytes = 0;
        for row in self.table.range::<&[u8]>(from).map_err(|e| self.monitor.error(e))? {
            let (key, value) = row.map_err(|e| self.monitor.error(e))?;
            let value =
                whole_value(key.value(), value.value(), || self.transaction.open_table(PARTS))
                    .map_err(|e| self.monitor.error(e))?;
            decode_row(key.value(), &value).map_err(|error| {
                StorageError::row(self.monitor.file(), "a row of the state", error)
            })?;
            bytes += key.value().len() + value.len();
            if bytes > bytes_max && !rows.is_empty() {
                return Ok(RowChunk { rows, is_last: false });
            }
            let key = Bytes::copy_from_slice(key.value());
            rows.push(StoredRow { key, value: value.into_owned().into() });
        }
        Ok(RowChunk { rows, is_last: true })
    }
}

impl std::fmt::Debug for StateSnapshot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StateSnapshot").field("meta", &self.meta).finish_non_exhaustive()
    }
}
