//! Reads and writes encoded rows in `state.redb`. Long rows are split into parts.
//!
//! redb gives a long value a page whose size is a power of two, so a value of 1 MiB with its header
//! would take 2 MiB. Parts fill their pages. Nothing outside of this file sees them, and the
//! checksum of a row covers all of its parts.

use std::borrow::Cow;

use redb::{ReadableTable, Table, TableDefinition, WriteTransaction};

/// The rows of the state. Encoded keys sort like `RowKey`.
pub(super) const ROWS: TableDefinition<&[u8], &[u8]> = TableDefinition::new("rows");
/// The parts of split rows, by the key of the row and the number of the part. The table exists only
/// after a row was split.
pub(super) const PARTS: TableDefinition<&[u8], &[u8]> = TableDefinition::new("parts");

/// The first byte of a split row, in the place of the version of a whole row. The number of parts
/// and the rest of the row follow.
const SPLIT: u8 = 2;
/// The length of a part together with its key. With redb's header, it fills 16 KiB.
const PART_BYTES: usize = 16 * 1024 - 64;

/// The rows in a transaction.
pub(super) struct RowWriter<'a> {
    transaction: &'a WriteTransaction,
    rows: Table<'a, &'static [u8], &'static [u8]>,
}

impl<'a> RowWriter<'a> {
    pub(super) fn open(transaction: &'a WriteTransaction) -> Result<Self, redb::Error> {
        Ok(Self { transaction, rows: transaction.open_table(ROWS)? })
    }

    /// Sets a row. Returns the bytes that its former key and value took.
    pub(super) fn insert(&mut self, key: &[u8], value: &[u8]) -> Result<u64, redb::Error> {
        let parts = value.chunks_exact(PART_BYTES - key.len());
        if parts.len() == 0 {
            let former = self.rows.insert(key, value)?;
            return former.map_or(Ok(0), |it| remove_parts(self.transaction, key, it.value()));
        }
        let removed = self.remove(key)?;
        let count = u32::try_from(parts.len()).expect("a row is shorter than 4 GiB");
        self.rows
            .insert(key, &[&[SPLIT], &count.to_le_bytes()[..], parts.remainder()].concat()[..])?;
        let mut table = self.transaction.open_table(PARTS)?;
        for (number, part) in (0..).zip(parts) {
            table.insert(&part_key(key, number)[..], part)?;
        }
        Ok(removed)
    }

    /// Removes a row if it exists. Returns the bytes that its key and value took.
    pub(super) fn remove(&mut self, key: &[u8]) -> Result<u64, redb::Error> {
        let former = self.rows.remove(key)?;
        former.map_or(Ok(0), |it| remove_parts(self.transaction, key, it.value()))
    }
}

/// Removes the parts of a row, if it has any. Returns the length of its key and its whole value.
fn remove_parts(
    transaction: &WriteTransaction,
    key: &[u8],
    stored: &[u8],
) -> Result<u64, redb::Error> {
    let Some((count, rest)) = split(stored) else { return Ok((key.len() + stored.len()) as u64) };
    let mut table = transaction.open_table(PARTS)?;
    let mut bytes = key.len() + rest.len();
    for number in 0..count {
        bytes += table.remove(&part_key(key, number)[..])?.ok_or_else(missing_part)?.value().len();
    }
    Ok(bytes as u64)
}

/// Returns the whole value of a row. `open_parts` is called only if the row is split.
pub(super) fn whole_value<'a, T: ReadableTable<&'static [u8], &'static [u8]>>(
    key: &[u8],
    stored: &'a [u8],
    open_parts: impl FnOnce() -> Result<T, redb::TableError>,
) -> Result<Cow<'a, [u8]>, redb::Error> {
    let Some((count, rest)) = split(stored) else { return Ok(Cow::Borrowed(stored)) };
    let table = open_parts()?;
    let mut value = Vec::new();
    for number in 0..count {
        let part = table.get(&part_key(key, number)[..])?.ok_or_else(missing_part)?;
        value.extend_from_slice(part.value());
    }
    value.extend_from_slice(rest);
    Ok(Cow::Owned(value))
}

/// Returns the number of parts and the rest of a stored value, if its row is split.
fn split(stored: &[u8]) -> Option<(u32, &[u8])> {
    let (count, rest) = stored.strip_prefix(&[SPLIT])?.split_first_chunk()?;
    Some((u32::from_le_bytes(*count), rest))
}

fn part_key(key: &[u8], number: u32) -> Vec<u8> {
    [key, &number.to_be_bytes()].concat()
}

fn missing_part() -> redb::Error {
    redb::Error::Corrupted("a part of a row is missing".to_owned())
}
