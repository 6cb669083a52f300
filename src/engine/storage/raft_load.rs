//! Reads the records of `raft.log` at a start, and checks that they agree with each other.
//!
//! `journal.rs` finds the records, `raft_log.rs` writes them, and `recover.rs` checks that they fit
//! the saved state.

use super::format::{
    KEY_BOOT, KEY_CUT, KEY_EMPTIED, KEY_ENTRIES, KEY_GENESIS, KEY_HARD_STATE, KEY_IDENTITY,
    KEY_MARK, decode_boot, decode_cut, decode_identity, decode_mark,
};
use super::journal::{FILE, Journal};
use super::log_extent::LogExtent;
use super::raft_log::Facts;
use super::{LogCut, RecoveredLog, StorageError};
use crate::raft::{Entry, HardState};
use crate::wire::{WireError, decode_entry_batch, decode_genesis, decode_hard_state};

/// The facts and entries that result from all records in order.
#[derive(Default)]
pub(super) struct Replayed {
    pub(super) facts: Facts,
    /// The number of the newest record that contains all facts.
    pub(super) facts_record: u64,
    /// The extent of `entries`. Both still contain entries before the cut.
    pub(super) log: LogExtent,
    pub(super) entries: Vec<Entry>,
}

/// Applies the changes of all needed records, oldest first.
pub(super) fn replay(journal: &Journal) -> Result<Replayed, StorageError> {
    let mut replayed = Replayed::default();
    for record in journal.records() {
        let record = record?;
        let mut rest = &record.body[..];
        while !rest.is_empty() {
            read_part(&mut rest)
                .and_then(|(key, value)| replayed.apply(key, value, record.number))
                .map_err(|error| StorageError::row(FILE, "a part of a record", error))?;
        }
    }
    Ok(replayed)
}

/// Removes the next part of a record from `rest`, and returns its key and value.
fn read_part<'a>(rest: &mut &'a [u8]) -> Result<(&'a [u8], &'a [u8]), WireError> {
    let (length, after) = rest.split_first().ok_or(WireError::Truncated)?;
    let (key, after) = after.split_at_checked(usize::from(*length)).ok_or(WireError::Truncated)?;
    let (length, after) = after.split_first_chunk().ok_or(WireError::Truncated)?;
    let length = u32::from_le_bytes(*length) as usize;
    let (value, after) = after.split_at_checked(length).ok_or(WireError::Truncated)?;
    *rest = after;
    Ok((key, value))
}

impl Replayed {
    fn apply(&mut self, key: &[u8], value: &[u8], record: u64) -> Result<(), WireError> {
        match key {
            KEY_ENTRIES => {
                let entries = decode_entry_batch(value)?;
                self.log.append(&entries, record);
                self.append(entries);
            }
            KEY_EMPTIED => {
                self.log.clear();
                self.entries.clear();
            }
            _ => {
                if key == KEY_IDENTITY {
                    // This record contains all facts. Facts that it does not contain no longer
                    // apply.
                    self.facts.clear();
                    self.facts_record = record;
                }
                self.facts.insert(key.to_vec(), value.to_vec());
            }
        }
        Ok(())
    }

    /// Changes the entries as [`LogExtent::append`] changes their extent.
    fn append(&mut self, entries: Vec<Entry>) {
        let first = entries[0].index;
        self.entries.truncate(self.entries.partition_point(|entry| entry.index < first));
        if self.entries.last().is_some_and(|last| last.index.next() < first) {
            self.entries.clear();
        }
        self.entries.extend(entries);
    }
}

/// Decodes the facts and compares them with the entries. Removes the entries before the cut.
pub(super) fn check_and_decode(
    facts: &Facts,
    mut entries: Vec<Entry>,
) -> Result<RecoveredLog, StorageError> {
    let mut identity = None;
    let mut boot = None;
    let mut hard_state = None;
    let mut genesis = None;
    let mut cut = LogCut::default();
    let mut marks = Vec::new();
    for (key, value) in facts {
        let refused = |error| StorageError::row(FILE, "a fact", error);
        match &key[..] {
            KEY_IDENTITY => identity = Some(decode_identity(value).map_err(refused)?),
            KEY_BOOT => boot = Some(decode_boot(value).map_err(refused)?),
            KEY_GENESIS => genesis = Some(decode_genesis(value).map_err(refused)?),
            KEY_CUT => cut = decode_cut(key, value).map_err(refused)?,
            KEY_HARD_STATE => hard_state = Some(decode_hard_state(value).map_err(refused)?),
            [KEY_MARK, ..] => marks.push(decode_mark(key, value).map_err(refused)?),
            _ => return Err(refused(WireError::UnknownKind("fact"))),
        }
    }

    let (Some(identity), Some(boot), Some(hard_state)) = (identity, boot, hard_state) else {
        return Err(corrupt("the identity, the boot or the term is missing".to_owned()));
    };

    check(&cut, &hard_state, &entries)?;
    entries.retain(|entry| entry.index > cut.index);
    Ok(RecoveredLog { identity, boot, genesis, hard_state, cut, entries, marks })
}

/// Checks that cut, hard state and entries do not contradict each other.
fn check(cut: &LogCut, state: &HardState, entries: &[Entry]) -> Result<(), StorageError> {
    if let Some(first) = entries.first().filter(|first| first.index > cut.index.next()) {
        let first = first.index;
        let cut = cut.index;
        return Err(corrupt(format!(
            "entries are missing between the cut at {cut} and entry {first}"
        )));
    }
    let at_cut = entries.iter().find(|entry| entry.index == cut.index);
    if at_cut.is_some_and(|entry| entry.term != cut.term) {
        return Err(corrupt(format!("entry {} has another term than the cut", cut.index)));
    }

    if entries.windows(2).any(|pair| pair[0].term > pair[1].term) {
        return Err(corrupt("the terms of the log decrease".to_owned()));
    }

    let (last, last_term) = entries
        .last()
        .filter(|last| last.index >= cut.index)
        .map_or((cut.index, cut.term), |entry| (entry.index, entry.term));
    if last_term > state.term {
        let term = state.term;
        return Err(corrupt(format!("entry {last} has term {last_term}, the node has {term}")));
    }
    if state.commit > last {
        let commit = state.commit;
        return Err(corrupt(format!(
            "entries up to {commit} are committed, but the log ends at {last}"
        )));
    }
    Ok(())
}

fn corrupt(what: String) -> StorageError {
    StorageError::Corrupt { file: FILE, what }
}
