//! Keeps a copy of the first page of `state.redb` at the end of the file.
//!
//! redb writes everything to unused pages, except its head, which every commit overwrites in place.
//! A power cut that garbles this page would lose the whole database. So the new head is first made
//! durable in one more page, which redb does not see, and a start restores a garbled head from it.
//!
//! A reader that does not know the copy finds a file that is one page longer than its head says.
//! redb then uses this page as a free one.

use std::io;
use std::ops::Bound;
use std::sync::atomic::{AtomicU64, Ordering};

use quorumd_base::mutant;
use redb::{BackendError, StorageBackend};

use super::backend::forward_locks;
use super::format::PAGE_BYTES;

/// The first bytes of every complete redb file (`docs/design.md` of redb).
pub(super) const REDB_MAGIC: &[u8; 9] = b"redb\x1A\x0A\xA9\x0D\x0A";
/// The position of the page size in the head of redb.
const PAGE_SIZE_OFFSET: usize = 12;

/// A redb file whose last page is a copy of its first page.
///
/// Invariant: while one of the two pages is not durable, the other one is.
#[derive(Debug)]
pub(super) struct WithHeadCopy<B> {
    file: B,
    /// The length of the file without the copy, which is the position of the copy.
    length: AtomicU64,
}

impl<B: StorageBackend> WithHeadCopy<B> {
    /// Opens `file`, and restores its head if a power cut has garbled it. A file without a copy
    /// gets one when its head is written next.
    pub(super) fn open(file: B) -> io::Result<Self> {
        // A killed process may have left either page only in the page cache.
        file.sync_data()?;
        let mut length = file.len()?;
        if length > PAGE_BYTES && length.is_multiple_of(PAGE_BYTES) {
            let mut head = read_page(&file, 0)?;
            let last = read_page(&file, length - PAGE_BYTES)?;
            if is_head(&last) && head != last && !head.starts_with(REDB_MAGIC) {
                file.write(0, &last)?;
                file.sync_data()?;
                head.clone_from(&last);
            }
            // A value cannot pass for the copy, because the head has a checksum of all values.
            if is_head(&last) && head == last {
                length -= PAGE_BYTES;
            }
        }
        Ok(Self { file, length: AtomicU64::new(length) })
    }

    /// Makes the file end with `head`, after `length` bytes of the database.
    fn write_copy(&self, length: u64, head: &[u8]) -> io::Result<()> {
        if self.file.len()? != length + PAGE_BYTES {
            self.file.set_len(length + PAGE_BYTES)?;
            // Otherwise a torn write could end the file within a page, which redb refuses.
            self.file.sync_data()?;
        }
        self.file.write(length, head)
    }
}

fn read_page(file: &impl StorageBackend, offset: u64) -> io::Result<Vec<u8>> {
    let mut page = vec![0; PAGE_BYTES as usize];
    file.read(offset, &mut page)?;
    Ok(page)
}

/// Returns true if `page` begins like a head of redb. While redb creates a file, the head has zeros
/// instead of the magic number.
fn is_head(page: &[u8]) -> bool {
    (page.starts_with(REDB_MAGIC) || page.starts_with(&[0; REDB_MAGIC.len()]))
        && page[PAGE_SIZE_OFFSET..].starts_with(&(PAGE_BYTES as u32).to_le_bytes())
}

impl<B: StorageBackend> StorageBackend for WithHeadCopy<B> {
    fn len(&self) -> io::Result<u64> {
        Ok(self.length.load(Ordering::Relaxed))
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.file.read(offset, out)
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        let before = self.len()?;
        if length.min(before) < PAGE_BYTES {
            self.file.set_len(length)?;
        } else if let Err(error) = self.write_copy(length, &read_page(&self.file, 0)?) {
            if length > before {
                // The old copy keeps its space, so that a start on a full disk needs none.
                self.file.set_len(before + PAGE_BYTES)?;
            }
            return Err(error);
        }
        self.length.store(length, Ordering::Relaxed);
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        if offset >= PAGE_BYTES {
            return self.file.write(offset, data);
        }
        mutant!(StateHeadNotCopied, return self.file.write(offset, data));
        let mut head = read_page(&self.file, 0)?;
        head[offset as usize..][..data.len()].copy_from_slice(data);
        self.write_copy(self.len()?, &head)?;
        self.file.sync_data()?;
        self.file.write(offset, data)?;
        self.file.sync_data()
    }

    forward_locks!(file);
}
