//! The format of backups: a text that names the format, and blocks with the keys.
//!
//! ```text
//! | "quorumd backup format " | version | header | exclusion | ... | records | ... | end |
//! ```
//!
//! Each block is a frame (`frame.rs`). The header contains the number of keys, and the end has a
//! checksum of all blocks. So a reader notices a block that is missing, damaged, repeated or from
//! another backup. `state/backup.rs` restores the keys.

use bytes::{Buf, Bytes, BytesMut};
use quorumd_base::{ClusterId, Epoch, PAUSE_PREFIX, Revision, WallMillis, limits};

use super::WireError;
use super::codec::{Value, message, one_of};
use super::frame::{HEAD_BYTES, read_frame, write_frame};
use super::values::Fixed;
use crate::state::{BackupRecord, EpochStart};

const MAGIC: &[u8; 22] = b"quorumd backup format ";
/// The version of a backup that has its history and exclusions. With a version of its own, an older
/// program asks for an upgrade, instead of calling the file damaged.
const VERSION: u32 = 3;
const VERSION_WITHOUT_HISTORY: u32 = 2;
const VERSION_WITHOUT_ID: u32 = 1;

/// A backup that `etcdctl snapshot save` has written is filled with zeros up to a multiple of the
/// first number of bytes. A checksum with the second number of bytes follows.
const ETCD_TRAILER: (u64, u64) = (512, 32);

/// Such a file begins with a database for the tools of etcd (`api/etcd/bolt.rs`), which has this
/// number after its first 16 bytes. The backup follows the last page.
pub const BOLT_MAGIC: u32 = 0xed0c_daed;
/// The size of a page in that database.
pub const BOLT_PAGE_BYTES: usize = 4_096;
/// The length of its beginning, which ends with the number of pages.
const BOLT_HEAD_BYTES: usize = 64;

/// The kind of all frames in a backup. Frames between daemons have other kinds.
const BLOCK: u8 = 0x40;

/// A part of a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupBlock {
    /// The end. Nothing follows.
    End {
        /// The checksum of the heads of all other blocks. Each head has the checksum of its block.
        checksum: u32,
    },
    /// A pause or a drain. These come before the keys.
    Exclusion(BackupExclusion),
    /// The description of the backup. It comes first.
    Header(BackupHeader),
    /// The next keys, in key order.
    Records {
        /// The keys, at most [`limits::BACKUP_BLOCK_KEYS_MAX`].
        records: Vec<BackupRecord>,
    },
}

/// The description of a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupHeader {
    /// The name of the cluster.
    pub cluster_name: String,
    /// The id of the cluster, from format 9 on. It tells a cluster from the one that replaces it.
    pub cluster_id: Option<ClusterId>,
    /// The revision at which the keys were read.
    pub revision: Revision,
    /// The epoch of the revision.
    pub epoch: Epoch,
    /// The time of the backup, on the clock of the node that made it.
    pub wall: WallMillis,
    /// The number of keys.
    pub keys: u64,
    /// The last revisions that have led to this backup, the oldest first, from format 10 on. An
    /// earlier backup at another revision may have writes that a rollback or a restore has undone.
    pub history: Vec<BackupRevisions>,
}

impl BackupHeader {
    /// Maximum length of [`history`](Self::history), with which a header ends within 512 bytes.
    pub const HISTORY_MAX: usize = 6;

    /// Returns the revision that a rise after this backup reaches, if the clocks are right.
    pub fn next_rise(&self) -> Revision {
        EpochStart::revision_at(self.wall)
    }

    fn version(&self) -> u32 {
        match self.cluster_id {
            None => VERSION_WITHOUT_ID,
            Some(_) if self.history.is_empty() => VERSION_WITHOUT_HISTORY,
            Some(_) => VERSION,
        }
    }
}

/// Revisions that a cluster has gone through without a gap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BackupRevisions {
    /// The first of them.
    pub first: Revision,
    /// The last of them.
    pub last: Revision,
}

/// What operators had kept from running. These are no records, so that no file can set any other
/// reserved key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupExclusion {
    /// A host that runs no services and jobs.
    Drain {
        /// The name of the host.
        host: String,
        /// When it was drained.
        since: WallMillis,
    },
    /// A service, job or election that runs on no host.
    Pause {
        /// Its name.
        name: Bytes,
        /// Since when it is paused, and why.
        note: Bytes,
    },
}

one_of! {
    BackupBlock {
        1 Header(0),
        2 Records { 1 records: 1..=limits::BACKUP_BLOCK_KEYS_MAX },
        3 End { 1 checksum: Fixed::<32> },
        4 Exclusion(0),
    }
    BackupExclusion {
        1 Pause {
            1 name: 0..=limits::KEY_BYTES_MAX - PAUSE_PREFIX.len(),
            2 note: 0..=limits::STORED_VALUE_BYTES_MAX,
        },
        2 Drain { 1 host: 0..=limits::STORED_VALUE_BYTES_MAX, 2 since },
    }
}

message! {
    BackupHeader {
        1 cluster_name: 1..=limits::NODE_NAME_BYTES_MAX,
        2 revision,
        3 epoch,
        4 wall,
        5 keys,
        6 cluster_id,
        7 history: 0..=BackupHeader::HISTORY_MAX,
    }
    BackupRevisions { 1 first, 2 last }
}

/// The reason why a file cannot be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BackupError {
    /// The content differs from what was written.
    #[error("the backup is damaged ({0}): use another copy")]
    Damaged(WireError),
    /// The file was not written by quorumd.
    #[error("this is not a backup of quorumd")]
    Foreign,
    /// The end of the file is missing.
    #[error("the backup is incomplete, because its end is missing: use another copy")]
    Truncated,
    /// The file has a format that this program does not know.
    #[error(
        "the backup has format {0}, but this program supports at most format {VERSION}: upgrade it"
    )]
    UnknownVersion(u32),
}

impl From<WireError> for BackupError {
    fn from(error: WireError) -> Self {
        Self::Damaged(error)
    }
}

/// Encodes the blocks of a backup.
#[derive(Debug, Default)]
pub struct BackupWriter {
    heads: crc32fast::Hasher,
}

impl BackupWriter {
    /// Returns the beginning of a backup.
    pub fn header(&mut self, header: BackupHeader) -> Bytes {
        let mut buffer = BytesMut::from(&MAGIC[..]);
        buffer.extend_from_slice(&header.version().to_le_bytes());
        self.append(&BackupBlock::Header(header), buffer)
    }

    /// Returns a pause or a drain as a block. The header must have a history.
    pub fn exclusion(&mut self, exclusion: BackupExclusion) -> Bytes {
        self.append(&BackupBlock::Exclusion(exclusion), BytesMut::new())
    }

    /// Returns the next keys as a block. The keys of all blocks must be in key order, and not
    /// reserved.
    pub fn records(&mut self, records: Vec<BackupRecord>) -> Bytes {
        self.append(&BackupBlock::Records { records }, BytesMut::new())
    }

    /// Returns the end of the backup.
    pub fn end(mut self) -> Bytes {
        let checksum = self.heads.clone().finalize();
        self.append(&BackupBlock::End { checksum }, BytesMut::new())
    }

    fn append(&mut self, block: &BackupBlock, mut buffer: BytesMut) -> Bytes {
        let start = buffer.len();
        write_frame(BLOCK, &mut buffer, |out| block.write(out));
        self.heads.update(&buffer[start..start + HEAD_BYTES]);
        buffer.freeze()
    }
}

/// Reads and checks a backup that arrives in pieces of any size.
#[derive(Debug, Default)]
pub struct BackupReader {
    buffer: BytesMut,
    /// The number of bytes that have arrived.
    length: u64,
    /// The number of bytes of etcd's database that are still to be skipped.
    database_left: u64,
    heads: crc32fast::Hasher,
    position: Position,
    /// The last key that was read.
    last_key: Bytes,
}

/// The part of a backup that a reader expects next.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Position {
    /// The text that names the format.
    #[default]
    Start,
    /// A header of this version.
    Header(u32),
    /// Any exclusions, and then this many keys.
    Exclusions(u64),
    /// This many keys, and then the end.
    Records(u64),
    /// The end was read.
    Complete,
}

impl BackupReader {
    /// Adds the next bytes of the backup.
    pub fn add(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
        self.length += bytes.len() as u64;
    }

    /// Returns the next block. Returns `None` if its bytes have not arrived completely. The keys
    /// may be used only if [`finish`](Self::finish) succeeds at the end.
    pub fn next_block(&mut self) -> Result<Option<BackupBlock>, BackupError> {
        if self.position == Position::Start && !(self.skip_database() && self.read_start()?) {
            return Ok(None);
        }
        if self.position == Position::Complete {
            return Ok(None);
        }
        let head = self.buffer.first_chunk::<HEAD_BYTES>().copied().unwrap_or_default();
        let Some((kind, content)) = read_frame(&mut self.buffer, limits::FRAME_BYTES_MAX)? else {
            return Ok(None);
        };
        if kind != BLOCK {
            return Err(WireError::UnknownKind("block").into());
        }
        let block = super::codec::Reader::strict(&content).message()?;
        self.check_order(&block)?;
        self.heads.update(&head);
        Ok(Some(block))
    }

    /// Succeeds if the backup was complete. Call this when no more bytes follow.
    pub fn finish(&self) -> Result<(), BackupError> {
        match self.position {
            Position::Complete if self.buffer.is_empty() || self.has_etcd_trailer() => Ok(()),
            Position::Complete => Err(WireError::Malformed("bytes after the end").into()),
            Position::Start if self.database_left > 0 => Err(BackupError::Truncated),
            Position::Start => Err(BackupError::Foreign),
            Position::Header(_) | Position::Exclusions(_) | Position::Records(_) => {
                Err(BackupError::Truncated)
            }
        }
    }

    fn has_etcd_trailer(&self) -> bool {
        let (unit, checksum) = ETCD_TRAILER;
        let padding = (self.buffer.len() as u64).checked_sub(checksum);
        self.length % unit == checksum && padding.is_some_and(|padding| padding < unit)
    }

    /// Skips what has arrived of a database before the backup. Returns false if more must arrive.
    fn skip_database(&mut self) -> bool {
        if self.length == self.buffer.len() as u64 && self.buffer.first() == Some(&0) {
            let Some(head) = self.buffer.first_chunk::<BOLT_HEAD_BYTES>() else { return false };
            if (&head[16..]).get_u32_le() == BOLT_MAGIC {
                let pages = (&head[BOLT_HEAD_BYTES - 8..]).get_u64_le();
                self.database_left = pages.saturating_mul(BOLT_PAGE_BYTES as u64);
            }
        }
        let skipped = self.database_left.min(self.buffer.len() as u64);
        self.buffer.advance(skipped as usize);
        self.database_left -= skipped;
        self.database_left == 0
    }

    /// Returns false if the first bytes have not arrived completely.
    fn read_start(&mut self) -> Result<bool, BackupError> {
        let length = self.buffer.len().min(MAGIC.len());
        if self.buffer[..length] != MAGIC[..length] {
            return Err(BackupError::Foreign);
        }
        if self.buffer.len() < MAGIC.len() + 4 {
            return Ok(false);
        }
        self.buffer.advance(MAGIC.len());
        let version = self.buffer.get_u32_le();
        if !(VERSION_WITHOUT_ID..=VERSION).contains(&version) {
            return Err(BackupError::UnknownVersion(version));
        }
        self.position = Position::Header(version);
        Ok(true)
    }

    /// Errors if a block is missing before this one, or if its keys are not in order.
    fn check_order(&mut self, block: &BackupBlock) -> Result<(), BackupError> {
        self.position = match (self.position, block) {
            (Position::Header(version), BackupBlock::Header(header)) => {
                if version != header.version() {
                    return Err(WireError::Malformed("the header has another version").into());
                }
                match version {
                    VERSION => Position::Exclusions(header.keys),
                    _ => Position::Records(header.keys),
                }
            }
            (Position::Exclusions(_), BackupBlock::Exclusion(_)) => self.position,
            (
                Position::Exclusions(left) | Position::Records(left),
                BackupBlock::Records { records },
            ) if records.len() as u64 <= left => {
                for record in records {
                    if record.key <= self.last_key {
                        return Err(WireError::Malformed("the keys are not in order").into());
                    }
                    self.last_key = record.key.clone();
                }
                Position::Records(left - records.len() as u64)
            }
            (Position::Exclusions(0) | Position::Records(0), BackupBlock::End { checksum }) => {
                if *checksum != self.heads.clone().finalize() {
                    return Err(WireError::Checksum.into());
                }
                Position::Complete
            }
            _ => return Err(WireError::Malformed("a block is missing or repeated").into()),
        };
        Ok(())
    }
}
