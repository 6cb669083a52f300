//! Damages either file while no process uses it. Opening the file must report the damage, or return
//! exactly the content that was written. Ganesan et al., "Redundancy Does Not Imply Fault
//! Tolerance" (FAST 2017), show what happens otherwise.
//!
//! There is one exception for files that were not closed. Damage to the last record of `raft.log`
//! looks like a write that a crash interrupted, so the record is undone. Peers detect this, because
//! they remember the highest term and entry that the node has acknowledged. In `state.redb`, which
//! commits in two phases, one bit of redb's head can undo the last commit. The node then applies
//! the entries since then again, or detects that the log begins later.
//!
//! `QUORUMD_DISK=all` changes every byte of both files instead of a sample, and each byte of redb's
//! head to every value.

use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use quorumd_base::{
    Boot, Epoch, Index, NodeId, RequestId, Revision, Rng, Sequence, Span, Term, WallMillis,
};
use quorumd_testkit::disk::Disk;
use quorumd_testkit::fuzz::{mutate, run_cases};

use super::format::{
    KEY_BOOT, KEY_CUT, KEY_IDENTITY, decode_boot, decode_cut, decode_identity, decode_mark,
    encode_boot, encode_cut, encode_identity, encode_mark, mark_key,
};
use super::{
    Identity, LogBatch, LogCut, PeerMark, RaftStore, RecoveredLog, StateStore, StorageError,
};
use crate::raft::{Entry, HardState, Payload};
use crate::state::{
    Acquire, Bind, Command, Condition, Holder, IdempotencyKey, Mode, NewLease, Operation,
    QueueKind, QueueName, Row, RowKey, Selection, StateMachine, WaitPolicy,
};
use crate::wire::{samples_test as samples, seal_bytes};

const PAGE_BYTES: usize = 4_096;
const SECTOR_BYTES: usize = 512;
/// The length of redb's head, which contains the magic number and two commit slots.
const HEAD_BYTES: usize = 320;

/// A file to damage, how to open it, and the results that are allowed.
struct File<T> {
    name: &'static str,
    open: fn(&Disk) -> Result<T, StorageError>,
    /// The undamaged file. Opening it returns `expected`.
    content: Vec<u8>,
    expected: T,
    /// An earlier image of the same file. Its blocks simulate writes that the disk has lost.
    earlier: Vec<u8>,
    /// The content before the last commit, and how many damaged files may return it at most.
    undone: Option<(T, u32)>,
}

/// Counts the results of opening damaged files.
#[derive(Debug, Default)]
struct ResultCounts {
    found: u32,
    harmless: u32,
    undone: u32,
}

pub(super) fn identity() -> Identity {
    Identity { node: NodeId(7), name: "alpha".to_owned(), cluster_name: "test".to_owned() }
}

fn open_log(disk: &Disk) -> Result<RecoveredLog, StorageError> {
    let (_, mut log) = RaftStore::create_or_open(disk.clone(), || panic!("created again"))?;
    // Each start increases the boot. `crash_test.rs` compares boots.
    log.boot = Boot(0);
    Ok(log)
}

fn open_state(disk: &Disk) -> Result<Vec<(RowKey, Row)>, StorageError> {
    Ok(StateStore::create_or_open(disk.clone(), &identity())?.1)
}

pub(super) fn entries(first: u64, count: u64, bytes: usize) -> Vec<Entry> {
    let entry = |index| Entry {
        term: Term(3),
        index: Index(index),
        payload: Payload::Command(vec![index as u8; bytes].into()),
    };
    (first..first + count).map(entry).collect()
}

pub(super) fn appended(first: u64, count: u64, commit: u64) -> LogBatch {
    let state = HardState { term: Term(3), vote: Some(NodeId(7)), commit: Index(commit) };
    LogBatch {
        hard_state: Some(state),
        entries: vec![entries(first, count, 310)],
        must_sync: true,
        ..LogBatch::default()
    }
}

/// Writes the identity of a cluster, marks of peers, entries, and a cut.
pub(super) fn write_log(store: &mut RaftStore) {
    let mark = |node| PeerMark {
        node: NodeId(node),
        boot: Boot(2),
        term: Term(3),
        last_term: Term(3),
        last_index: Index(40),
    };
    store.set_genesis(&samples::genesis(&mut Rng::new(1))).unwrap();
    store.write(&appended(1, 40, 0)).unwrap();
    store.write(&appended(41, 20, 40)).unwrap();
    store.write(&appended(61, 5, 60)).unwrap();
    let cut = LogCut {
        index: Index(30),
        term: Term(3),
        membership: Some(samples::membership(&mut Rng::new(2))),
    };
    let marks = vec![mark(8), mark(9)];
    store
        .write(&LogBatch { cut: Some(cut), marks, must_sync: true, ..LogBatch::default() })
        .unwrap();
    store.write(&appended(66, 2, 65)).unwrap();
}

/// Returns `raft.log` after a clean stop, and as a crash left it after its last write.
fn logs() -> [File<RecoveredLog>; 2] {
    let disk = Disk::new();
    let (mut store, _) = RaftStore::create_or_open(disk.clone(), identity).unwrap();
    write_log(&mut store);
    let earlier = disk.content();
    let before = open_log(&Disk::with_content(earlier.clone())).unwrap();
    store.write(&appended(68, 1, 67)).unwrap();
    let crashed = disk.content();
    drop(store);
    let file = |name, content: Vec<u8>, undone| File {
        name,
        open: open_log,
        expected: open_log(&Disk::with_content(content.clone())).unwrap(),
        content,
        earlier: earlier.clone(),
        undone,
    };
    [
        file("raft.log, stopped", disk.content(), None),
        file("raft.log, crashed", crashed, Some((before, u32::MAX))),
    ]
}

/// Returns `state.redb` after a clean stop, and as a crash left it after its last save.
fn states() -> [File<Vec<(RowKey, Row)>>; 2] {
    let disk = Disk::new();
    let (mut store, _) = StateStore::create_or_open(disk.clone(), &identity()).unwrap();
    let mut state = StateMachine::new(Epoch(1));
    let mut sequence = 0;
    apply_sample_commands(&mut state, &mut sequence);
    store.save(&state.take_unsaved().changes()).unwrap();
    let earlier = disk.content();
    apply_sample_commands(&mut state, &mut sequence);
    store.save(&state.take_unsaved().changes()).unwrap();
    let crashed = disk.content();
    drop(store);
    let before = open_state(&Disk::with_content(earlier.clone())).unwrap();
    let file = |name, content: Vec<u8>, undone| {
        let expected = open_state(&Disk::with_content(content.clone())).unwrap();
        let restored = StateMachine::restore(expected.clone()).unwrap();
        assert_eq!(restored.digest(), state.digest(), "{name}");
        File { name, open: open_state, expected, content, earlier: earlier.clone(), undone }
    };
    [
        file("state.redb, stopped", disk.content(), None),
        // One bit in the head of redb selects the newer of two commits, and no checksum covers it.
        file("state.redb, crashed", crashed, Some((before, 2))),
    ]
}

/// Applies commands to `state` that make keys with history, tombstones, leases, queue entries,
/// requests and idempotency keys.
pub(super) fn apply_sample_commands(state: &mut StateMachine, sequence: &mut u64) {
    let put = |key: String, value: usize| Operation::Put {
        key: Bytes::from(key),
        value: Bytes::from(vec![b'v'; value]),
        lease: None,
        condition: Condition::None,
    };
    let acquire = |name: &'static [u8]| {
        let lease = NewLease {
            ttl: Span::from_secs(10),
            bind: Bind::Process,
            pid: Some(7),
            uid: 1_000,
            info: "app".to_owned(),
            process: Some("kernel.1.7.i9".to_owned()),
        };
        Operation::Acquire(Acquire {
            queue: QueueName { kind: QueueKind::Lock, name: Bytes::from_static(name) },
            holder: Holder::New(lease),
            slots: 2,
            mode: Mode::Exclusive,
            value: Bytes::new(),
            wait_policy: WaitPolicy::Wait,
        })
    };
    let mut operations: Vec<Operation> =
        (0..40).map(|key| put(format!("config/{}", key % 25), 50 + 20 * key)).collect();
    operations.push(Operation::Delete {
        selection: Selection::Prefix(Bytes::from_static(b"config/2")),
        condition: Condition::None,
    });
    operations.extend([acquire(b"l"), acquire(b"l"), acquire(b"m"), put("a".to_owned(), 3_000)]);
    operations.push(Operation::Compact { revision: Revision(*sequence + 3) });
    for operation in operations {
        *sequence += 1;
        let key = IdempotencyKey::new(0, &format!("k{sequence}"));
        let command = Command {
            request: RequestId { node: NodeId(1), boot: Boot(1), sequence: Sequence(*sequence) },
            floor: Sequence(2),
            idempotency: sequence.is_multiple_of(5).then_some(key),
            agent: None,
            fence: None,
            uid: None,
            operation,
        };
        state.apply(Index(*sequence), Term(3), WallMillis(*sequence), &command);
    }
}

/// Gives damaged facts with correct checksums to their decoders. None may panic.
#[test]
fn damaged_facts_never_panic() {
    let mark = PeerMark {
        node: NodeId(8),
        boot: Boot(2),
        term: Term(3),
        last_term: Term(3),
        last_index: Index(40),
    };
    run_cases("facts", 2_000, |rng| {
        let cut =
            LogCut { index: Index(30), term: Term(3), membership: Some(samples::membership(rng)) };
        let facts = [
            (KEY_IDENTITY.to_vec(), encode_identity(&identity())),
            (KEY_BOOT.to_vec(), encode_boot(Boot(7))),
            (KEY_CUT.to_vec(), encode_cut(KEY_CUT, &cut)),
            (mark_key(NodeId(8)), encode_mark(&mark)),
        ];
        let place = rng.below(4) as usize;
        let (mut key, mut sealed) = facts[place].clone();
        let other = &facts[(place + 1) % 4].1;
        if rng.chance(1, 8) {
            mutate(rng, &mut key, other);
        }
        if rng.chance(1, 2) {
            mutate(rng, &mut sealed, other);
        } else {
            let mut content = sealed.split_off(5);
            mutate(rng, &mut content, other);
            sealed = seal_bytes(1, &key, &content);
        }
        let _ = (decode_identity(&sealed), decode_boot(&sealed));
        let _ = (decode_cut(KEY_CUT, &sealed), decode_mark(&key, &sealed));
    });
}

/// Opens a damaged file and counts the result in `tally`. Panics if the result is not allowed.
fn count_result<T: PartialEq>(
    file: &File<T>,
    mutant: Vec<u8>,
    what: &str,
    tally: &mut ResultCounts,
) {
    let name = file.name;
    let length = mutant.len();
    let disk = Disk::with_content(mutant);
    let opened = catch_unwind(AssertUnwindSafe(|| (file.open)(&disk)));
    let Ok(opened) = opened else {
        panic!("{name}, {what}: opening panics");
    };
    let grown = disk.length().saturating_sub(length);
    assert!(grown <= 1 << 20, "{name}, {what}: the file grew by {grown} bytes");
    match opened {
        Ok(content) if content == file.expected => tally.harmless += 1,
        Ok(content) if file.undone.as_ref().is_some_and(|(undone, _)| *undone == content) => {
            tally.undone += 1;
        }
        Ok(_) => panic!("{name}, {what}: opened with other content"),
        Err(StorageError::Corrupt { .. } | StorageError::Format { .. }) => tally.found += 1,
        Err(error) => panic!("{name}, {what}: {error:?}"),
    }
}

/// Returns true if `QUORUMD_DISK=all` selects the long run.
fn is_long_run() -> bool {
    std::env::var_os("QUORUMD_DISK").is_some_and(|value| value == "all")
}

/// Changes single bytes: all bytes of the head of redb, and every byte or a sample of the rest.
fn rot_bytes<T: PartialEq>(file: &File<T>) -> ResultCounts {
    let all = is_long_run();
    let rng = &mut Rng::new(5);
    let mut tally = ResultCounts::default();
    let mut rot = |place: usize, mask: u8| {
        let mut mutant = file.content.clone();
        mutant[place] ^= mask;
        count_result(file, mutant, &format!("byte {place} with {mask:#04x}"), &mut tally);
    };
    // This byte selects the newest commit, and says how it was made.
    (0..8).for_each(|bit| rot(9, 1 << bit));
    if all {
        (0..HEAD_BYTES).for_each(|place| (1..=255).for_each(|mask| rot(place, mask)));
    }
    let mut place = 0;
    while place < file.content.len() {
        rot(place, rng.between(1, 255) as u8);
        let sample = place >= HEAD_BYTES && !all;
        place += if sample { rng.between(1, 600) as usize } else { 1 };
    }
    tally
}

/// Damages sectors and pages, and the length of the file. A block gets zeros, ones, the content of
/// another block, or its earlier content.
fn rot_blocks<T: PartialEq>(file: &File<T>) -> ResultCounts {
    let (all, mut tally) = (is_long_run(), ResultCounts::default());
    for block in [SECTOR_BYTES, PAGE_BYTES] {
        for start in (0..file.content.len()).step_by(block) {
            let place = start..(start + block).min(file.content.len());
            let mut variants = vec![vec![0; place.len()], vec![0xff; place.len()]];
            if block == SECTOR_BYTES && !all && start / block % 7 != 0 {
                continue;
            }
            let other = (start + 3 * PAGE_BYTES) % file.content.len();
            variants.extend(file.content.get(other..other + place.len()).map(<[u8]>::to_vec));
            // If only the write of the head is lost, the file is a valid older one.
            if start > 0 {
                variants.extend(file.earlier.get(place.clone()).map(<[u8]>::to_vec));
            }
            for (kind, variant) in variants.into_iter().enumerate() {
                let mut mutant = file.content.clone();
                mutant[place.clone()].copy_from_slice(&variant);
                let what = format!("block {place:?}, kind {kind}");
                count_result(file, mutant, &what, &mut tally);
            }
        }
    }
    for pages in 0..file.content.len() / PAGE_BYTES {
        for length in [pages * PAGE_BYTES, pages * PAGE_BYTES + 100] {
            if length > 0 {
                let mutant = file.content[..length].to_vec();
                count_result(file, mutant, &format!("cut to {length} bytes"), &mut tally);
            }
        }
    }
    for more in [1, SECTOR_BYTES, PAGE_BYTES, 100 * PAGE_BYTES] {
        let mut mutant = file.content.clone();
        mutant.resize(file.content.len() + more, 0xa5);
        count_result(file, mutant, &format!("{more} bytes longer"), &mut tally);
    }
    tally
}

fn rot<T: PartialEq>(file: &File<T>) {
    let bytes = rot_bytes(file);
    let blocks = rot_blocks(file);
    let undone = bytes.undone + blocks.undone;
    let most = file.undone.as_ref().map_or(0, |(_, most)| *most);
    assert!(undone <= most, "{}: {undone} times a commit was undone", file.name);
    assert!(bytes.found > 30 && blocks.found > 30, "{}: {bytes:?}, {blocks:?}", file.name);
    eprintln!("{} ({} bytes): bytes {bytes:?}; blocks {blocks:?}", file.name, file.content.len());
}

#[test]
fn a_damaged_log_is_refused_or_as_it_was() {
    logs().iter().for_each(rot);
}

#[test]
#[ignore = "long: a search"]
fn long_a_damaged_state_is_refused_or_as_it_was() {
    states().iter().for_each(rot);
}
