//! The journal `raft.log`: one file with numbered records. A record becomes durable as a whole or
//! not at all.
//!
//! `raft_log.rs` defines the content of a record. `docs/internals/formats.md` describes every byte.
//!
//! ```text
//!  0        4 KiB                  36 KiB                 68 KiB
//!  | head   | segment              | segment              | more segments ...
//!  |        | records 1, 3, 5, ... | records 2, 4, 6, ... |
//! ```
//!
//! - **Records.** A record takes whole sectors of 512 bytes. The first byte of each sector tells if
//!   a record begins there, so a start never mistakes a part of a value for a record.
//! - **Pages.** A record begins a page of 4 KiB, and no other record is written into its last page.
//!   So a power cut that garbles a page damages only the record that was being written. Files of
//!   earlier versions have several records in a page, so a start looks at every sector.
//! - **Packing.** Small records would leave most of their pages empty. From time to time a record
//!   therefore repeats the bodies of the latest ones, and takes their place in the chain of
//!   references. Their segments are then free. This needs no further write or sync.
//! - **Start.** Each record names the record before it and the oldest one that is still needed. A
//!   start finds the newest record and follows these references back. If a record is missing, the
//!   file is refused.
//! - **Undone.** A missing *newest* record looks like a write that a crash interrupted, and is
//!   undone. Its number is not used again. So its remains are never mistaken for a part of a later
//!   record.
//! - **Two segments in use.** Neighbouring records lie in different segments. So a start detects
//!   that the disk has lost a page of 4 KiB with several of the newest records.
//! - **Space.** A segment is free when all its records are older than the oldest needed one. The
//!   file grows when no segment is free, and [shrinks](Journal::shrink) on request. Each record
//!   names the length of the file: a file that was cut short is refused.
//! - **Speed.** Segments are filled with zeros before they are used. The sync of a record then has
//!   no metadata of the file system to write.

use std::collections::{BTreeMap, VecDeque};
use std::io;

use quorumd_base::{NodeId, mutant};
use redb::StorageBackend;

use super::StorageError;
use super::backend::is_full;
use super::format::{PAGE_BYTES, check_format, encode_format, marker};

pub(super) const FILE: &str = "raft.log";

/// The unit of a record's length, and the smallest part of a write that can reach a disk.
const SECTOR_BYTES: usize = 512;
/// The head has its own page, so that no write of a record changes it.
const HEAD_BYTES: u64 = PAGE_BYTES;
pub(super) const SEGMENT_BYTES: u64 = 32 * 1024;
/// At most this many records are packed into one. In one segment, they take a sector each.
const PACKED_RECORDS_MAX: usize = 64;
/// Records are packed when their bodies have this many bytes, so that they nearly fill a segment.
const PACKED_BYTES: usize = 30 * 1024;
/// The file does not shrink below this, because small records need eight segments again and again
/// until they are packed.
const KEPT_SEGMENTS_MIN: usize = 12;
/// The file grows by at most 1 MiB at once, unless one record needs more, because a write must wait
/// for the growth.
const GROWTH_SEGMENTS_MAX: usize = 32;
/// At most 4 MiB of records are moved to the front of the file, because writes wait meanwhile.
const MOVED_SEGMENTS_MAX: usize = 128;

/// First byte of the first sector of a record.
const BEGINS: u8 = 1;
/// First byte of the other sectors of a record.
const CONTINUES: u8 = 2;
/// Checksum, length of the body, and the numbers of a [`Record`].
const RECORD_HEAD_BYTES: usize = 4 + 4 + 4 + 8 + 8 + 8;

/// The open journal. After an error the owner must not use it again.
///
/// Invariants:
/// - A write never touches a page with a record that the newest durable record needs.
/// - The last two needed records lie in different segments, and no needed record follows them
///   there.
#[derive(Debug)]
pub(super) struct Journal {
    backend: Box<dyn StorageBackend>,
    /// The node that the file belongs to. Every checksum covers it.
    node: NodeId,
    /// The number of the newest record in each segment; 0 if the segment has no needed record.
    segments: Vec<u64>,
    /// The numbers and positions of the needed records, oldest first.
    records: VecDeque<(u64, u64)>,
    /// The most segments that were needed at once since the last call of `shrink`.
    needed_peak: usize,
    /// The positions at which the last two records end, the older one first.
    ends: [u64; 2],
    /// The number of the newest record; 0 if there is none.
    newest: u64,
    /// The number that the next record will have.
    next: u64,
    /// The number of the oldest record that is needed.
    oldest: u64,
    /// The length of the file. It may be more than the segments take, never less.
    file_bytes: u64,
    unpacked: Unpacked,
    /// True if the head has been written.
    is_made: bool,
}

/// The latest records, which the next record can replace.
#[derive(Debug, Default)]
struct Unpacked {
    /// The number of the record before the first of them.
    previous: u64,
    count: usize,
    /// Their bodies, one after the other.
    bodies: Vec<u8>,
    /// The length of their pages in bytes.
    page_bytes: u64,
    /// The segments that contain no other needed records.
    segments: Vec<usize>,
}

/// One record: all of it becomes durable, or nothing.
#[derive(Debug)]
pub(super) struct Record {
    /// The length of the file in segments.
    segments: u32,
    /// The first record has number 1.
    pub(super) number: u64,
    /// The number of the record before; 0 if there is none.
    previous: u64,
    /// The number of the oldest record that is needed with this one.
    oldest: u64,
    pub(super) body: Vec<u8>,
}

impl Journal {
    /// Opens the journal. A new journal has no records, and belongs to the node that `fresh`
    /// returns.
    ///
    /// Nothing is written before the first append.
    pub(super) fn open(
        backend: Box<dyn StorageBackend>,
        fresh: impl FnOnce() -> NodeId,
    ) -> Result<Self, StorageError> {
        let file_bytes = backend.len().map_err(read_failed)?;
        let mut journal = Self {
            backend,
            node: NodeId(0),
            segments: Vec::new(),
            records: VecDeque::new(),
            needed_peak: 0,
            ends: [0; 2],
            newest: 0,
            next: 1,
            oldest: 1,
            file_bytes,
            unpacked: Unpacked::default(),
            is_made: false,
        };

        journal.sync_earlier_writes()?;
        let Some(node) = journal.read_head()? else {
            journal.node = fresh();
            return Ok(journal);
        };

        journal.node = node;
        journal.is_made = true;
        journal.find_records()?;
        Ok(journal)
    }

    /// Reads the needed records, oldest first.
    pub(super) fn records(&self) -> impl Iterator<Item = Result<Record, StorageError>> {
        self.records.iter().map(|(number, offset)| {
            let record = self.read(*offset)?.filter(|record| record.number == *number);
            record.ok_or_else(|| corrupt(format!("record {number} differs from what was written")))
        })
    }

    /// Returns the length of the file in bytes.
    pub(super) fn file_bytes(&self) -> u64 {
        self.file_bytes
    }

    /// Returns the number that the next record will have.
    pub(super) fn next_number(&self) -> u64 {
        self.next
    }

    /// Appends a record, makes it durable, and returns the length of the sectors that `body` needs.
    /// `oldest` is the number of the oldest record that is still needed afterwards.
    ///
    /// A start may find the bodies of consecutive records joined, under the number of the last one.
    pub(super) fn append(&mut self, body: Vec<u8>, oldest: u64) -> Result<u64, StorageError> {
        assert!(oldest >= self.oldest, "record {oldest} is needed again, after {}", self.oldest);
        self.truncate()?;

        let bytes = record_bytes(body.len());
        let mut unpacked = std::mem::take(&mut self.unpacked);
        if unpacked.count == 0 {
            unpacked.previous = self.newest;
        }
        unpacked.count += 1;
        unpacked.page_bytes += bytes.next_multiple_of(PAGE_BYTES);
        let joined_bytes = unpacked.bodies.len() + body.len();

        if unpacked.count < PACKED_RECORDS_MAX && joined_bytes < PACKED_BYTES {
            // It is too early to pack. Keep a copy of the body for the record that will.
            unpacked.bodies.extend_from_slice(&body);
            let offset = self.write_record(body, self.newest, oldest)?;
            if offset.is_multiple_of(SEGMENT_BYTES) {
                unpacked.segments.push((offset / SEGMENT_BYTES) as usize);
            }
            self.unpacked = unpacked;
        } else if record_bytes(joined_bytes).next_multiple_of(SEGMENT_BYTES) < unpacked.page_bytes {
            // One packed record takes less space than the pages of the separate ones.
            self.write_packed(unpacked, &body, oldest)?;
        } else {
            // Packing would save nothing. These records stay as they are, and a new run begins.
            self.write_record(body, self.newest, oldest)?;
        }
        Ok(bytes)
    }

    /// Returns free space to the file system if the file is several times as long as the most that
    /// it has needed since the last call. Each cut frees nearly the whole file, which a steady load
    /// then fills again, so the need of one moment is no guide. Does not truncate the file by
    /// less than `bytes_min`.
    pub(super) fn shrink(&mut self, bytes_min: u64) -> Result<(), StorageError> {
        let needed = self.needed();
        let peak = std::mem::take(&mut self.needed_peak).max(needed);
        let target = (2 * peak).max(KEPT_SEGMENTS_MIN);

        let length = self.segments.len();
        let frees_enough =
            |kept| kept < length && (length - kept) as u64 * SEGMENT_BYTES >= bytes_min;
        if length < 2 * target || !frees_enough(target) {
            return Ok(());
        }

        // Only the end of the file can be cut off, so needed records there must move to the front.
        // Without a free run the move would grow the file, which a full disk does not allow.
        let can_move = needed <= MOVED_SEGMENTS_MAX && self.free_run(needed + 1).is_some();
        if self.free_at_end() > target && can_move {
            self.move_to_front()?;
        }
        let kept = self.free_at_end().max(target);
        if !frees_enough(kept) {
            return Ok(());
        }

        self.segments.truncate(kept);
        self.records.shrink_to_fit();

        // The last but one record may be gone with its segment.
        self.ends[0] = 0;
        self.unpacked = Unpacked::default();

        // A record with the new length must be durable before the file is truncated.
        self.write_record(Vec::new(), self.newest, self.oldest)?;
        self.truncate()
    }

    /// Packs all needed records into one, in the first segments that are free.
    fn move_to_front(&mut self) -> Result<(), StorageError> {
        let segments = (0..self.segments.len()).collect();
        let mut all = Unpacked { segments, ..Unpacked::default() };
        for record in self.records() {
            let record = record?;
            if all.count == 0 {
                all.previous = record.previous;
            }
            all.count += 1;
            all.bodies.extend(record.body);
        }
        self.unpacked = Unpacked::default();
        self.write_packed(all, &[], self.oldest)
    }

    /// Cuts off the segments that were dropped, or all that an interrupted creation has left.
    fn truncate(&mut self) -> Result<(), StorageError> {
        let length = if self.is_made { self.end() } else { 0 };
        if self.file_bytes > length {
            self.backend.set_len(length).map_err(write_failed)?;
            self.file_bytes = length;
            if !self.is_made {
                // A garbled head is recognized only while the first record is intact.
                self.sync()?;
            }
        }
        Ok(())
    }

    /// Writes one record that replaces the `unpacked` ones and adds `body`, and frees their space.
    fn write_packed(
        &mut self,
        unpacked: Unpacked,
        body: &[u8],
        oldest: u64,
    ) -> Result<(), StorageError> {
        let Unpacked { previous, mut bodies, segments, .. } = unpacked;
        bodies.extend_from_slice(body);
        // Neither this record nor the next may keep a segment of the replaced ones in use.
        self.ends = [0; 2];
        self.write_record(bodies, previous, oldest)?;
        for segment in segments {
            // A cut may have freed the segment earlier. It may then be gone, or have this record.
            if let Some(newest) = self.segments.get_mut(segment)
                && *newest != self.newest
            {
                *newest = 0;
            }
        }
        Ok(())
    }

    /// Writes the next record, makes it durable, and returns its position.
    fn write_record(
        &mut self,
        body: Vec<u8>,
        previous: u64,
        oldest: u64,
    ) -> Result<u64, StorageError> {
        let number = self.next;
        let bytes = record_bytes(body.len());
        let offset = self.find_space(bytes)?;
        let segments = u32::try_from(self.segments.len()).expect("no disk has so many segments");
        let record = Record { segments, number, previous, oldest, body };
        self.write(HEAD_BYTES + offset, &record.encode(self.node))?;
        self.sync()?;

        // A packed record replaces all records after `previous`.
        self.records.truncate(self.records.partition_point(|(it, _)| *it <= previous));
        self.occupy(number, offset, bytes);
        if oldest > self.oldest {
            self.needed_peak = self.needed_peak.max(self.needed());
            self.records.drain(..self.records.partition_point(|(it, _)| *it < oldest));
        }
        self.newest = number;
        self.next = number + 1;
        self.oldest = oldest;

        // The head comes last, so that a file with a head always has a record.
        if !self.is_made {
            self.write(0, &encode_head(self.node))?;
            self.sync()?;
            self.is_made = true;
        }
        Ok(offset)
    }

    /// Reads the record that begins at `offset`. Returns `None` if no complete record begins there.
    fn read(&self, offset: u64) -> Result<Option<Record>, StorageError> {
        let start = HEAD_BYTES + offset;
        let mut sectors = vec![0; SECTOR_BYTES];
        self.backend.read(start, &mut sectors).map_err(read_failed)?;
        let bytes = record_bytes(body_bytes(&sectors[1..]));
        if sectors[0] != BEGINS || start + bytes > self.file_bytes {
            return Ok(None);
        }
        sectors.resize(bytes as usize, 0);
        self.backend.read(start, &mut sectors).map_err(read_failed)?;
        Ok(Record::decode(self.node, &sectors))
    }

    /// Finds room for a record of `bytes`: in the page after the last but one record, otherwise in
    /// free segments, otherwise in new ones.
    fn find_space(&mut self, bytes: u64) -> Result<u64, StorageError> {
        let end = self.ends[0].next_multiple_of(PAGE_BYTES);
        mutant!(LogRecordsSharePage, let end = self.ends[0]);
        if bytes <= end.next_multiple_of(SEGMENT_BYTES) - end {
            return Ok(end);
        }

        let count = bytes.div_ceil(SEGMENT_BYTES) as usize;
        let first = match self.free_run(count) {
            Some(first) => first,
            None => self.grow(count)?,
        };
        Ok(first as u64 * SEGMENT_BYTES)
    }

    /// Returns the first of `count` free segments in a row.
    fn free_run(&self, count: usize) -> Option<usize> {
        self.segments.windows(count).position(|run| run.iter().all(|newest| *newest < self.oldest))
    }

    /// Returns the number of segments that are not free.
    fn needed(&self) -> usize {
        self.segments.iter().filter(|newest| **newest >= self.oldest).count()
    }

    /// Returns the first of the free segments at the end.
    fn free_at_end(&self) -> usize {
        self.segments.iter().rposition(|newest| *newest >= self.oldest).map_or(0, |last| last + 1)
    }

    /// Makes the file about twice as long, so that `count` segments at the end are free. Returns
    /// the first free one.
    fn grow(&mut self, count: usize) -> Result<usize, StorageError> {
        let first = self.free_at_end();
        let length = self.segments.len();
        let added = length.clamp(1, GROWTH_SEGMENTS_MAX).max(first + count - length);

        // One large write would make the kernel cache the file in large pieces, each of which it
        // then walks through at every sync.
        let zeros = vec![0; SEGMENT_BYTES as usize];
        for segment in 0..added as u64 {
            self.write(self.end() + segment * SEGMENT_BYTES, &zeros)?;
        }

        // The new length must be durable before a record contains it.
        self.sync()?;
        self.segments.resize(length + added, 0);
        self.file_bytes = self.file_bytes.max(self.end());
        Ok(first)
    }

    /// Notes that the newest record, with this `number`, takes `bytes` from `offset` on.
    fn occupy(&mut self, number: u64, offset: u64, bytes: u64) {
        let end = offset + bytes;
        let first = offset / SEGMENT_BYTES;
        let last = (end - 1) / SEGMENT_BYTES;
        self.segments[first as usize..=last as usize].fill(number);
        self.ends = [self.ends[1], end];
        self.records.push_back((number, offset));
    }

    /// Returns the length of the file that the segments need.
    fn end(&self) -> u64 {
        HEAD_BYTES + self.segments.len() as u64 * SEGMENT_BYTES
    }

    /// Searches the whole file for records, and notes the positions of those that are needed.
    fn find_records(&mut self) -> Result<(), StorageError> {
        let mut all = BTreeMap::new();
        let mut found: Option<Record> = None;
        let mut offset = 0;
        let end = self.file_bytes.saturating_sub(HEAD_BYTES);
        while offset + SECTOR_BYTES as u64 <= end {
            let Some(record) = self.read(offset)? else {
                offset += SECTOR_BYTES as u64;
                continue;
            };
            let bytes = record_bytes(record.body.len());
            all.entry(record.number).or_insert((record.previous, offset, bytes));
            if found.as_ref().is_none_or(|newest| newest.number < record.number) {
                found = Some(record);
            }
            offset += bytes;
        }

        let Some(newest) = found else {
            return Err(corrupt("it has no records".to_owned()));
        };
        if end < u64::from(newest.segments) * SEGMENT_BYTES {
            return Err(corrupt("it is shorter than when it was written".to_owned()));
        }

        // Follow the references from the newest record back to the oldest one that it needs.
        let mut needed = Vec::new();
        let mut number = newest.number;
        while number >= newest.oldest {
            let Some((previous, offset, bytes)) = all.get(&number) else {
                let newest = newest.number;
                return Err(corrupt(format!("record {number} of {newest} is missing")));
            };
            needed.push((number, *offset, *bytes));
            number = *previous;
        }
        needed.reverse();

        self.segments = vec![0; newest.segments as usize];
        for (number, offset, bytes) in &needed {
            self.occupy(*number, *offset, *bytes);
        }
        self.newest = newest.number;
        self.oldest = newest.oldest;

        // One number is skipped, because a write that a crash interrupted may have used it.
        self.next = newest.number + 2;
        Ok(())
    }

    /// Returns the node to which the file belongs. Returns `None` if the file is empty, or if a
    /// crash interrupted its creation. The head is written after the first record, and before the
    /// second segment, which begins with the second record.
    fn read_head(&self) -> Result<Option<NodeId>, StorageError> {
        let head = self.read_sector(0)?;
        let second_segment = self.read_sector(HEAD_BYTES + SEGMENT_BYTES)?;

        // A bad head means an interrupted creation only if no second record was written.
        let is_blank = |sector: &[u8]| sector.iter().all(|byte| *byte == 0);
        let has_marker = head.starts_with(marker(FILE).as_bytes());
        let is_garbled = !has_marker && begins_journal(&self.read_sector(HEAD_BYTES)?);
        if is_blank(&second_segment) && (is_blank(&head) || is_garbled) {
            return Ok(None);
        }

        let format_bytes = encode_format(FILE).len();
        check_format(FILE, head.get(..format_bytes).unwrap_or_default())?;

        // Encoding the head again verifies both its checksum and its padding.
        let node_bytes = head.get(format_bytes..).and_then(|rest| rest.first_chunk());
        let node = node_bytes.map(|bytes| NodeId(u64::from_le_bytes(*bytes)));
        match node {
            Some(node) if encode_head(node) == head => Ok(Some(node)),
            _ => Err(corrupt("its head differs from what was written".to_owned())),
        }
    }

    /// Reads the sector at byte `start` of the file. It is short or empty if the file ends earlier.
    fn read_sector(&self, start: u64) -> Result<Vec<u8>, StorageError> {
        let length = self.file_bytes.saturating_sub(start).min(SECTOR_BYTES as u64);
        let mut sector = vec![0; length as usize];
        if length > 0 {
            self.backend.read(start, &mut sector).map_err(read_failed)?;
        }
        Ok(sector)
    }

    fn write(&self, start: u64, bytes: &[u8]) -> Result<(), StorageError> {
        self.backend.write(start, bytes).map_err(write_failed)
    }

    /// The previous process may have been killed before its sync. Its last record must reach the
    /// disk before a later one does, and before the space that it frees is reused.
    fn sync_earlier_writes(&self) -> Result<(), StorageError> {
        mutant!(StartTrustsPageCache, return Ok(()));
        self.sync()
    }

    fn sync(&self) -> Result<(), StorageError> {
        mutant!(SyncSkipped, return Ok(()));
        self.backend.sync_data().map_err(|source| StorageError::Sync { file: FILE, source })
    }
}

impl Record {
    /// Returns the record as whole sectors. The checksum also covers the node. So it does not match
    /// for records of a deleted journal whose blocks the file system has reused for this one.
    fn encode(&self, node: NodeId) -> Vec<u8> {
        let length = u32::try_from(self.body.len()).expect("a record is shorter than 4 GiB");
        let mut content = Vec::with_capacity(RECORD_HEAD_BYTES + self.body.len());
        content.extend_from_slice(&[0; 4]);
        content.extend_from_slice(&length.to_le_bytes());
        content.extend_from_slice(&self.segments.to_le_bytes());
        content.extend_from_slice(&self.number.to_le_bytes());
        content.extend_from_slice(&self.previous.to_le_bytes());
        content.extend_from_slice(&self.oldest.to_le_bytes());
        content.extend_from_slice(&self.body);

        // The checksum covers all that follows it, so its four bytes are filled in last.
        let sum = checksum(node, &content[4..]);
        content[..4].copy_from_slice(&sum.to_le_bytes());

        // Each sector begins with a marker, so that a value is never mistaken for a record.
        let bytes = record_bytes(self.body.len()) as usize;
        let mut sectors = Vec::with_capacity(bytes);
        for part in content.chunks(SECTOR_BYTES - 1) {
            sectors.push(if sectors.is_empty() { BEGINS } else { CONTINUES });
            sectors.extend_from_slice(part);
        }
        sectors.resize(bytes, 0);
        sectors
    }

    /// Returns `None` if [`encode`](Self::encode) did not make these sectors.
    fn decode(node: NodeId, sectors: &[u8]) -> Option<Self> {
        let mut content = Vec::with_capacity(sectors.len());
        for (number, sector) in sectors.chunks(SECTOR_BYTES).enumerate() {
            if number > 0 && sector[0] != CONTINUES {
                return None;
            }
            content.extend_from_slice(&sector[1..]);
        }
        content.truncate(RECORD_HEAD_BYTES + body_bytes(&content));
        let sum = u32::from_le_bytes(array(&content, 0));
        (sum == checksum(node, &content[4..])).then(|| Self {
            segments: u32::from_le_bytes(array(&content, 8)),
            number: u64::from_le_bytes(array(&content, 12)),
            previous: u64::from_le_bytes(array(&content, 20)),
            oldest: u64::from_le_bytes(array(&content, 28)),
            body: content.split_off(RECORD_HEAD_BYTES),
        })
    }
}

fn checksum(node: NodeId, content: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&node.0.to_le_bytes());
    hasher.update(content);
    hasher.finalize()
}

/// Returns true if the record with number 1 begins in `sector`. Its checksum cannot be verified
/// without the head.
fn begins_journal(sector: &[u8]) -> bool {
    let has_number_1 = || u64::from_le_bytes(array(&sector[1..], 12)) == 1;
    sector.len() == SECTOR_BYTES && sector[0] == BEGINS && has_number_1()
}

/// Returns the head: format and version, the node, and a checksum over both.
fn encode_head(node: NodeId) -> Vec<u8> {
    let mut head = encode_format(FILE);
    head.extend_from_slice(&node.0.to_le_bytes());
    head.extend_from_slice(&crc32fast::hash(&head).to_le_bytes());
    head.resize(SECTOR_BYTES, 0);
    head
}

/// Returns how many bytes a record with a body of this length takes in the file.
fn record_bytes(body_bytes: usize) -> u64 {
    ((RECORD_HEAD_BYTES + body_bytes).div_ceil(SECTOR_BYTES - 1) * SECTOR_BYTES) as u64
}

/// Reads the length of the body from the head of a record.
fn body_bytes(content: &[u8]) -> usize {
    u32::from_le_bytes(array(content, 4)) as usize
}

fn array<const LENGTH: usize>(content: &[u8], start: usize) -> [u8; LENGTH] {
    *content[start..].first_chunk().expect("the head of a record fits in a sector")
}

fn corrupt(what: String) -> StorageError {
    StorageError::Corrupt { file: FILE, what }
}

fn read_failed(source: io::Error) -> StorageError {
    StorageError::Io { file: FILE, source }
}

fn write_failed(source: io::Error) -> StorageError {
    if is_full(&source) { StorageError::Full { file: FILE } } else { read_failed(source) }
}
