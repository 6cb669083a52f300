//! The messages that transfer a snapshot from the leader to a member, and their fields.
//!
//! A member needs a snapshot if the log of the leader no longer holds the entries that the member
//! lacks. `replica/` decides when to send each message, and what follows a refusal. The rows are
//! encoded as on disk (`rows.rs`), each with its own checksum.

use bytes::Bytes;
use quorumd_base::{Epoch, Term, limits};

use super::WireError;
use super::codec::{codes, message, one_of};
use super::seal::checksum;
use super::values::Fixed;
use crate::raft::LogStart;

/// A message between the sender and the receiver of a snapshot. It may be lost or repeated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnapshotMessage {
    /// Leader to member: some of the rows.
    Chunk(SnapshotChunk),
    /// Leader to member: announces a snapshot. The leader repeats the offer when the member is
    /// silent, to query its progress.
    Offer(SnapshotOffer),
    /// Member to leader: the progress of the transfer.
    Progress {
        /// The id of the snapshot.
        id: u64,
        /// The number of the next chunk that the member needs. It has all chunks before.
        next: u32,
        /// True if the member has saved this state or a later one: the transfer is complete.
        done: bool,
    },
    /// Member to leader: the member refuses the snapshot.
    Refused {
        /// The id of the snapshot.
        id: u64,
        /// The reason.
        reason: SnapshotRefusal,
    },
}

/// The announcement of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotOffer {
    /// The leader's term.
    pub term: Term,
    /// The id of the snapshot. The sender never reuses it.
    pub id: u64,
    /// The applied index of the state, with its term and the committed configuration there.
    pub start: LogStart,
    /// The digest of the state.
    pub digest: u64,
    /// The epoch of the revisions in the state.
    pub epoch: Epoch,
    /// The number of rows.
    pub rows: u64,
    /// True if the cluster cannot commit without the receiver, which may then use the reserve of
    /// its disk.
    pub is_needed: bool,
}

/// Consecutive rows of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotChunk {
    /// The id of the snapshot.
    pub id: u64,
    /// The number of the chunk, counted from zero.
    pub number: u32,
    /// True if this is the last chunk.
    pub is_last: bool,
    /// The rows, by ascending key.
    pub rows: Vec<StoredRow>,
    /// The checksum over all other fields, computed when the rows were read from the disk.
    pub checksum: u32,
}

/// A row as it is stored on disk, encoded by
/// [`encode_row_key`](crate::wire::encode_row_key) and
/// [`encode_row`](crate::wire::encode_row).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredRow {
    /// The encoded key.
    pub key: Bytes,
    /// The encoded row.
    pub value: Bytes,
}

impl StoredRow {
    /// Returns the length of key and value in bytes.
    pub fn size_bytes(&self) -> usize {
        self.key.len() + self.value.len()
    }
}

/// The reason why a member refuses a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum SnapshotRefusal {
    /// The member is installing another snapshot.
    #[error("the member is installing another snapshot")]
    Busy,
    /// A chunk differs from what the leader read from its disk.
    #[error("a part of the snapshot does not match its checksum")]
    Checksum,
    /// The state in the rows is not the one that was announced.
    #[error("the state does not match the announced digest")]
    Digest,
    /// The disk of the member has no room for the snapshot.
    #[error("the disk of the member is full: free some space there")]
    DiskFull,
    /// Rows are missing, too many, or out of order.
    #[error("rows of the snapshot are missing or out of order")]
    Incomplete,
    /// The rows do not form a valid state.
    #[error("the rows do not form a valid state: they are damaged, or a newer version wrote them")]
    Rows,
    /// The sender is no longer the leader.
    #[error("the sender is no longer the leader")]
    Stale,
    /// The snapshot exceeds the quota of the member.
    #[error("the snapshot exceeds the quota of the member: raise quota.store_bytes there")]
    TooLarge,
    /// The member does not know the snapshot: it has restarted, or has given the transfer up.
    #[error("the member no longer knows this snapshot")]
    Unknown,
}

impl SnapshotChunk {
    /// Returns a chunk with its checksum.
    pub fn new(id: u64, number: u32, is_last: bool, rows: Vec<StoredRow>) -> Self {
        let mut chunk = Self { id, number, is_last, rows, checksum: 0 };
        chunk.checksum = chunk.sum();
        chunk
    }

    /// Returns true if the checksum matches the other fields.
    pub fn is_intact(&self) -> bool {
        self.checksum == self.sum()
    }

    /// Returns the length of all keys and values in bytes.
    pub fn size_bytes(&self) -> usize {
        self.rows.iter().map(StoredRow::size_bytes).sum()
    }

    fn sum(&self) -> u32 {
        let head = [&self.id.to_le_bytes()[..], &self.number.to_le_bytes(), &[self.is_last.into()]];
        let lengths: Vec<[u8; 4]> =
            self.rows.iter().map(|row| (row.key.len() as u32).to_le_bytes()).collect();
        let rows = self.rows.iter().zip(&lengths);
        let parts = rows.flat_map(|(row, length)| [&length[..], &row.key, &row.value]);
        checksum(&head.into_iter().chain(parts).collect::<Vec<_>>())
    }
}

one_of! {
    SnapshotMessage {
        1 Chunk(0),
        2 Offer(0),
        3 Progress { 1 id: Fixed::<64>, 2 next, 3 done },
        4 Refused { 1 id: Fixed::<64>, 2 reason },
    }
}

message! {
    SnapshotChunk {
        1 id: Fixed::<64>,
        2 number,
        3 is_last,
        4 rows: 0..=limits::SNAPSHOT_CHUNK_ROWS_MAX,
        5 checksum: Fixed::<32>,
    }
    StoredRow { 1 key: 1..=limits::FRAME_BYTES_MAX, 2 value: 1..=limits::FRAME_BYTES_MAX }
    SnapshotOffer, checked by check_offer {
        1 term,
        2 id: Fixed::<64>,
        .. start,
        6 digest: Fixed::<64>,
        7 epoch,
        8 rows,
        9 is_needed,
    }
    LogStart { 3 index, 4 term, 5 membership }
}

codes! {
    SnapshotRefusal {
        1 Busy,
        2 Checksum,
        3 Digest,
        4 DiskFull,
        5 Incomplete,
        6 Rows,
        7 Stale,
        8 TooLarge,
        9 Unknown,
    }
}

fn check_offer(offer: SnapshotOffer) -> Result<SnapshotOffer, WireError> {
    let start = &offer.start;
    if start.index.0 == 0 || start.term.0 == 0 || start.term > offer.term {
        return Err(WireError::Malformed("a snapshot without index, or of a later term"));
    }
    Ok(offer)
}
