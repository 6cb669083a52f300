//! Replays recorded logs of each released format. An entry must have the same effect forever,
//! because members of different versions replay it, and then compare their states.
//!
//! The state machine of a release computed the checkpoints: 0.8.0 for the logs that reach format 9,
//! and 0.7.0 for the others. Never change a log: no program can write it again. The name of a file
//! says in which format the log begins, and how it was made:
//!
//! - `format_N_LEAN_SEED_LIFE` has the committed entries of a run of the simulator, whose nodes
//!   could read only format N. Some runs end with an upgrade to format 8 or 9.
//! - `format_N_script` has commands that the simulator never or rarely sends, such as a restore
//!   over the records of jobs. `format_4_holders` overflows the history of lock holders.
//! - `format_N_random_SEED` has random commands for the existing queue entries and leases, with
//!   many rises, jumps and takeovers. In format 8, it shares leases before it raises the format.
//!
//! The logs were chosen from many runs, so that they have each operation in each format in which a
//! run had it. Up to format 8, a checkpoint changes if a `Feature` check that affects an entry
//! gives the wrong result. In format 9, each operation has each kind of outcome that a run had.
//!
//! A log is a gzip file of records, each of which follows its length in four big-endian bytes. The
//! first record is the genesis. Then follow pairs of a batch of committed entries and the
//! [`checkpoint`] after that batch.

#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "a test program reads its logs from files"
)]

use std::path::{Path, PathBuf};
use std::process::Command;

use quorumd_base::{WallMillis, mix};
use quorumd_engine::raft::{Entry, Payload};
use quorumd_engine::state::{IdempotencyKey, Outcome, Remembered, Row, RowKey, StateMachine};
use quorumd_engine::wire::{
    decode_entry_batch, decode_genesis, decode_stamped, encode_row, encode_row_key,
};

/// The newest format that a release writes.
const RELEASED_FORMAT: u32 = 9;

#[test]
fn recorded_logs_replay_to_the_same_states_and_outcomes() {
    let package = PathBuf::from(std::env::var_os("CARGO_MANIFEST_DIR").unwrap());
    let files = std::fs::read_dir(package.join("recorded/logs")).unwrap();
    let mut formats = Vec::from_iter(files.map(|file| replay(&file.unwrap().path())));

    formats.sort_unstable();
    formats.dedup();
    assert_eq!(formats, Vec::from_iter(1..=RELEASED_FORMAT), "each format has a log");
}

/// Checks all checkpoints of a log, and returns the format in which it begins.
fn replay(file: &Path) -> u32 {
    let unpacked = Command::new("gzip").arg("-dc").arg(file).output().unwrap();
    assert!(unpacked.status.success(), "{}: {unpacked:?}", file.display());
    let mut rest = &unpacked.stdout[..];

    let mut machine = decode_genesis(next_record(&mut rest)).unwrap().first_state();
    let format = machine.format();
    while !rest.is_empty() {
        let entries = decode_entry_batch(next_record(&mut rest)).unwrap();
        let outcomes =
            Vec::from_iter(entries.iter().filter_map(|entry| apply(&mut machine, entry)));
        assert_eq!(
            checkpoint(&machine, outcomes),
            String::from_utf8_lossy(next_record(&mut rest)),
            "{}: an entry from {} to {} has a different effect, in format {}",
            file.display(),
            entries[0].index,
            machine.applied_index(),
            machine.format(),
        );
    }
    format
}

fn next_record<'a>(rest: &mut &'a [u8]) -> &'a [u8] {
    let (length, after) = rest.split_first_chunk().unwrap();
    let (record, after) = after.split_at(u32::from_be_bytes(*length) as usize);
    *rest = after;
    record
}

/// Applies an entry, and returns its outcome if it is a command.
fn apply(machine: &mut StateMachine, entry: &Entry) -> Option<Outcome> {
    match &entry.payload {
        Payload::Command(bytes) => {
            let (stamp, command) = decode_stamped(bytes).unwrap();
            return Some(machine.apply(entry.index, entry.term, stamp, &command).outcome);
        }
        Payload::Membership(members) => {
            machine.change_members(entry.index, entry.term, |node| members.contains(node));
        }
        Payload::Empty => machine.skip(entry.index, entry.term),
    }
    None
}

/// Describes the state after a batch, and the outcomes of its commands.
fn checkpoint(machine: &StateMachine, outcomes: Vec<Outcome>) -> String {
    // Unlike its debug output, the stored form of an outcome never changes.
    let key = encode_row_key(&RowKey::Idempotency(IdempotencyKey::new(0, "")));
    let bytes = outcomes.into_iter().flat_map(|outcome| {
        let row = Row::Idempotency(Remembered { wall: WallMillis(0), outcome, fingerprint: 0 });
        encode_row(&key, &row)
    });
    let outcomes = bytes.fold(0, |hash, byte| mix(hash ^ u64::from(byte)));
    format!("digest {:016x}, outcomes {outcomes:016x}", machine.digest())
}
