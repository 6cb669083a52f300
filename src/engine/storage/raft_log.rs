//! Stores hard state, log, cut and identity in `raft.log`, as records of the journal.
//!
//! `raft::Ready` decides what is written, and when. `journal.rs` makes records durable,
//! `raft_load.rs` reads them at a start, and `recover.rs` checks that both files match.
//!
//! A record contains the changes of one batch: entries, and *facts*, each under its key
//! (`format.rs`). From time to time a record repeats all facts, beginning with the identity. Older
//! records are then needed only for their entries. Once these are cut from the log, the journal
//! reuses the space.

use std::collections::BTreeMap;

use quorumd_base::{Boot, Index, NodeId, limits};
use redb::StorageBackend;

use super::backend::{copy_in_memory, drop_cached_pages, open_file};
use super::format::{
    KEY_BOOT, KEY_CUT, KEY_EMPTIED, KEY_ENTRIES, KEY_GENESIS, KEY_HARD_STATE, KEY_IDENTITY,
    KEY_MARK, encode_boot, encode_cut, encode_identity, encode_mark, mark_key,
};
use super::journal::{FILE, Journal, SEGMENT_BYTES};
use super::log_extent::LogExtent;
use super::raft_load::{Replayed, check_and_decode, replay};
use super::{Identity, LogCut, PeerMark, StorageError};
use crate::raft::{Entry, HardState, Membership, Payload};
use crate::wire::{Genesis, encode_entry_batch, encode_genesis, encode_hard_state};

/// The newest value of each fact by its key. The identity has the smallest key.
pub(super) type Facts = BTreeMap<Vec<u8>, Vec<u8>>;

/// Changes that become durable together.
#[derive(Clone, Debug, Default)]
pub struct LogBatch {
    /// The newest hard state, if it changed.
    pub hard_state: Option<HardState>,
    /// Set after a snapshot was installed: the log begins after this point. This change precedes
    /// all others in the batch. If the log contains the entry at this point, with the same term,
    /// the entries after it stay. Otherwise they belong to another history, and the log loses all
    /// its entries.
    pub begin: Option<Box<LogCut>>,
    /// The appends, in order. Each replaces all entries from its first index on. An empty one
    /// changes nothing.
    pub entries: Vec<Vec<Entry>>,
    /// The new point after which the log begins. If it is beyond the last entry, the log loses all
    /// entries, and the next append follows this point.
    pub cut: Option<LogCut>,
    /// The marks of all peers, which replace the stored ones. Empty if they have not changed.
    pub marks: Vec<PeerMark>,
    /// True if the batch must be durable when `write` returns. Otherwise a batch that only contains
    /// a newer commit index waits for the next write. Losing it is harmless (see `HardState`).
    pub must_sync: bool,
}

impl LogBatch {
    /// Returns true if `next` may be merged into this batch. A batch with [`begin`](Self::begin)
    /// may not, because its effect depends on what is on the disk before it.
    pub fn can_merge(&self, next: &LogBatch) -> bool {
        next.begin.is_none()
    }

    /// Merges `next`, which follows this batch, so that both become durable together. Panics if
    /// [`Self::can_merge`] returns false.
    pub fn merge(&mut self, next: LogBatch) {
        assert!(self.can_merge(&next), "a batch that sets `begin` cannot be merged");
        self.hard_state = next.hard_state.or(self.hard_state);
        self.entries.extend(next.entries);
        self.cut = next.cut.or(self.cut.take());
        if !next.marks.is_empty() {
            self.marks = next.marks;
        }
        self.must_sync |= next.must_sync;
    }
}

/// The content of `raft.log` at a start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveredLog {
    /// The identity of the data directory.
    pub identity: Identity,
    /// The number of this start, already durable. The first is 1.
    pub boot: Boot,
    /// The identity of the cluster, if it is known.
    pub genesis: Option<Genesis>,
    /// Term, vote and commit index. The commit index may be less than the applied index of the
    /// saved state.
    pub hard_state: HardState,
    /// The point after which the log begins.
    pub cut: LogCut,
    /// The entries after the cut, consecutive.
    pub entries: Vec<Entry>,
    /// The highest boot, term and entry that each peer has acknowledged, sorted by node.
    pub marks: Vec<PeerMark>,
}

impl RecoveredLog {
    /// Returns the newest configuration in the log, committed or not. Returns `None` if the node
    /// does not belong to a cluster yet.
    pub fn membership(&self) -> Option<&Membership> {
        let newest = self.entries.iter().rev().find_map(|entry| match &entry.payload {
            Payload::Membership(membership) => Some(&**membership),
            Payload::Command(_) | Payload::Empty => None,
        });
        newest.or_else(|| self.first_membership())
    }

    /// Returns the configuration at the point where the log begins. Returns `None` if the node does
    /// not belong to a cluster yet.
    pub fn first_membership(&self) -> Option<&Membership> {
        let genesis = self.genesis.as_ref();
        self.cut.membership.as_ref().or(genesis.map(|genesis| &genesis.membership))
    }
}

/// `raft.log`, open for writing. Dropping it appends an empty record. So the last record with
/// content is not the newest one, and the next start detects damage to it.
///
/// Invariants:
/// - The fields describe the file as the last successful write left it.
/// - After an error nothing is written any more.
#[derive(Debug)]
pub struct RaftStore {
    journal: Journal,
    log: LogExtent,
    hard_state: HardState,
    /// A newer commit index that waits for the next write.
    deferred: Option<HardState>,
    facts: Facts,
    /// The number of the newest record that contains all facts.
    facts_record: u64,
    /// Bytes that are still written before a record contains all facts again.
    bytes_until_facts: u64,
    is_failed: bool,
}

impl RaftStore {
    /// Opens `raft.log` at `path`. If the file does not exist, creates it with the identity that
    /// `fresh` returns. See [`RaftStore::create_or_open`].
    pub fn open_path(
        path: &std::path::Path,
        fresh: impl FnOnce() -> Identity,
    ) -> Result<(Self, RecoveredLog), StorageError> {
        let backend = open_file(FILE, path)?;
        drop_cached_pages(FILE, path)?;
        Self::open(backend, fresh)
    }

    /// Copies `raft.log` at `path` into memory and opens the copy. The file does not change, and
    /// all writes are lost, including the new boot. Errors like [`RaftStore::open_path`], and if
    /// the file does not exist.
    pub fn open_copy(path: &std::path::Path) -> Result<(Self, RecoveredLog), StorageError> {
        let backend = copy_in_memory(FILE, path)?;
        // Only called if the creation of the file was interrupted. The file then belongs to no
        // node.
        let nobody =
            || Identity { node: NodeId(0), name: String::new(), cluster_name: String::new() };
        Self::open(backend, nobody)
    }

    /// Opens the log in `backend`, and makes the number of the new boot durable. If `backend` is
    /// empty, or a crash interrupted its creation, creates the log with the identity that `fresh`
    /// returns.
    ///
    /// Reads every record and verifies its checksum. If the content differs from what was written,
    /// returns an error that says what to do next, and leaves the file as it is.
    pub fn create_or_open(
        backend: impl StorageBackend,
        fresh: impl FnOnce() -> Identity,
    ) -> Result<(Self, RecoveredLog), StorageError> {
        Self::open(Box::new(backend), fresh)
    }

    fn open(
        backend: Box<dyn StorageBackend>,
        fresh: impl FnOnce() -> Identity,
    ) -> Result<(Self, RecoveredLog), StorageError> {
        let mut new_identity = None;
        let journal = Journal::open(backend, || new_identity.insert(fresh()).node)?;
        let Replayed { mut facts, facts_record, mut log, entries } = replay(&journal)?;
        if let Some(identity) = new_identity {
            facts.insert(KEY_IDENTITY.to_vec(), encode_identity(&identity));
            facts.insert(KEY_BOOT.to_vec(), encode_boot(Boot(0)));
            facts.insert(KEY_HARD_STATE.to_vec(), encode_hard_state(&HardState::default()));
        }

        let mut recovered = check_and_decode(&facts, entries)?;
        recovered.boot = recovered.boot.next();
        log.cut(recovered.cut.index);
        let mut store = Self {
            journal,
            log,
            hard_state: recovered.hard_state,
            deferred: None,
            facts,
            facts_record,
            bytes_until_facts: 0,
            is_failed: false,
        };

        let boot = (KEY_BOOT.to_vec(), encode_boot(recovered.boot));
        store.commit(&LogBatch::default(), Facts::from([boot]))?;
        Ok((store, recovered))
    }

    /// Makes all of `batch` durable, with one record and one sync, or nothing of it.
    ///
    /// After an error the store refuses further writes. Only opening the file again shows if the
    /// batch is on the disk. Panics if an append leaves a gap or replaces entries that were cut.
    pub fn write(&mut self, batch: &LogBatch) -> Result<(), StorageError> {
        if !self.is_failed && self.can_be_deferred(batch) {
            self.deferred = batch.hard_state.or(self.deferred);
            return Ok(());
        }
        self.commit(batch, Facts::new())
    }

    /// Writes a commit index that waits for the next write. To be called before a clean stop.
    pub fn flush(&mut self) -> Result<(), StorageError> {
        match self.deferred {
            Some(_) => self.commit(&LogBatch::default(), Facts::new()),
            None => Ok(()),
        }
    }

    /// Stores the identity of the cluster durably. `replica/` ensures that the identity is made
    /// once, and is the same on all members.
    pub fn set_genesis(&mut self, genesis: &Genesis) -> Result<(), StorageError> {
        let genesis = (KEY_GENESIS.to_vec(), encode_genesis(genesis));
        self.commit(&LogBatch::default(), Facts::from([genesis]))
    }

    /// Starts another cluster, which continues with the same log. One record stores the identity of
    /// the new cluster, appends the entries of `batch`, and removes the marks of all peers. After a
    /// crash at any point the file belongs to the old cluster or to the new one.
    ///
    /// Panics as [`RaftStore::write`] does.
    pub fn start_cluster(
        &mut self,
        genesis: &Genesis,
        batch: &LogBatch,
    ) -> Result<(), StorageError> {
        assert!(batch.marks.is_empty(), "a new cluster cannot have marks of peers");
        self.facts.retain(|key, _| key.first() != Some(&KEY_MARK));
        // Only a record that contains all facts can remove some.
        self.bytes_until_facts = 0;
        let genesis = (KEY_GENESIS.to_vec(), encode_genesis(genesis));
        self.commit(batch, Facts::from([genesis]))
    }

    /// Returns space to the file system that the log has not needed since the last call, if that is
    /// at least `bytes_min`. Errors as [`RaftStore::write`] does, and never changes the content.
    pub fn shrink(&mut self, bytes_min: u64) -> Result<(), StorageError> {
        self.unless_failed(|store| store.journal.shrink(bytes_min))
    }

    /// Returns the length of the file in bytes.
    pub fn file_bytes(&self) -> u64 {
        self.journal.file_bytes()
    }

    /// Returns true if the batch contains only a newer commit index, and need not be synced.
    fn can_be_deferred(&self, batch: &LogBatch) -> bool {
        let same_term_and_vote = batch.hard_state.is_none_or(|state| {
            state.term == self.hard_state.term && state.vote == self.hard_state.vote
        });
        !batch.must_sync
            && same_term_and_vote
            && batch.entries.iter().all(Vec::is_empty)
            && batch.cut.is_none()
            && batch.begin.is_none()
            && batch.marks.is_empty()
    }

    /// Appends one record with the changes of `batch` and the facts in `changed`.
    fn commit(&mut self, batch: &LogBatch, changed: Facts) -> Result<(), StorageError> {
        self.unless_failed(|store| store.append_record(batch, changed))
    }

    /// Changes the file. The store refuses all further changes unless this one becomes durable.
    fn unless_failed(
        &mut self,
        change: impl FnOnce(&mut Self) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        if std::mem::replace(&mut self.is_failed, true) {
            return Err(StorageError::AlreadyFailed { file: FILE });
        }
        change(self)?;
        self.is_failed = false;
        Ok(())
    }

    fn append_record(&mut self, batch: &LogBatch, mut changed: Facts) -> Result<(), StorageError> {
        // The deferred hard state is taken in either case, because the batch's own one is newer.
        let hard_state = batch.hard_state.or(self.deferred.take());
        if let Some(state) = hard_state.filter(|state| *state != self.hard_state) {
            changed.insert(KEY_HARD_STATE.to_vec(), encode_hard_state(&state));
            self.hard_state = state;
        }
        if let Some(cut) = batch.cut.as_ref().or(batch.begin.as_deref()) {
            changed.insert(KEY_CUT.to_vec(), encode_cut(KEY_CUT, cut));
            // Otherwise the facts would keep the records in use that the cut frees.
            self.bytes_until_facts = 0;
        }

        // The marks of a batch replace all stored marks, so those that it lacks are dropped.
        changed.extend(batch.marks.iter().map(|mark| (mark_key(mark.node), encode_mark(mark))));
        let is_dropped =
            |key: &Vec<u8>| key.first() == Some(&KEY_MARK) && !changed.contains_key(key);
        if !batch.marks.is_empty()
            && self.facts.extract_if(.., |key, _| is_dropped(key)).count() > 0
        {
            // Only a record that contains all facts can remove some.
            self.bytes_until_facts = 0;
        }

        for (key, value) in &changed {
            // Nearly every record has a new hard state, which fits into the memory of the last one.
            match self.facts.get_mut(key) {
                Some(former) => former.clone_from(value),
                None => {
                    self.facts.insert(key.clone(), value.clone());
                }
            }
        }

        let entry_bytes: usize = batch.entries.iter().flatten().map(Entry::size_bytes).sum();
        let mut body = Vec::with_capacity(entry_bytes + 64);
        self.change_log(batch, &mut body);
        let has_all_facts = self.bytes_until_facts == 0;
        for (key, value) in if has_all_facts { &self.facts } else { &changed } {
            put(&mut body, key, value);
        }
        if has_all_facts {
            self.facts_record = self.journal.next_number();
        }

        // A start needs the records with entries, and all since the last one with all facts.
        let oldest = self.log.oldest_record().unwrap_or(self.facts_record).min(self.facts_record);
        let written = self.journal.append(body, oldest)?;

        self.bytes_until_facts = if has_all_facts {
            // Repeating all facts adds at most an eighth to what is written.
            (8 * written).max(SEGMENT_BYTES)
        } else {
            self.bytes_until_facts.saturating_sub(written)
        };
        Ok(())
    }

    /// Adds the changes of the log to the record `body`, and applies them in memory.
    fn change_log(&mut self, batch: &LogBatch, body: &mut Vec<u8>) {
        let record = self.journal.next_number();
        if let Some(begin) = &batch.begin {
            if self.log.term_at(begin.index) != Some(begin.term) {
                put(body, KEY_EMPTIED, &[]);
                self.log.clear();
            }
            self.log.cut(begin.index);
        }
        // A cut beyond the last entry replaces the entries that are missing before an append.
        let reaches = batch.cut.as_ref().map_or(Index(0), |cut| cut.index).max(self.log.last());
        for append in batch.entries.iter().filter(|append| !append.is_empty()) {
            let first = append[0].index;
            assert!(first <= reaches.max(self.log.last()).next(), "entry {first} leaves a gap");
            for entries in append.chunks(limits::APPEND_ENTRIES_MAX) {
                put(body, KEY_ENTRIES, &encode_entry_batch(entries));
            }
            self.log.append(append, record);
        }
        if let Some(cut) = &batch.cut {
            self.log.cut(cut.index);
        }
    }
}

impl Drop for RaftStore {
    fn drop(&mut self) {
        if !self.is_failed {
            // An error loses nothing: this record only protects the record before it.
            let _ = self.commit(&LogBatch::default(), Facts::new());
        }
    }
}

/// Appends a part of a record: a fact, or a change of the log.
fn put(body: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    let length = u32::try_from(value.len()).expect("a value is shorter than 4 GiB");
    body.push(u8::try_from(key.len()).expect("keys have nine bytes at most"));
    body.extend_from_slice(key);
    body.extend_from_slice(&length.to_le_bytes());
    body.extend_from_slice(value);
}
