//! Tests that the journal reuses its space, also over a long time and with crashes, and that it
//! detects missing records.

use quorumd_base::mutation::Mutation;
use quorumd_base::{Index, Rng, Term};
use quorumd_testkit::caught_by;
use quorumd_testkit::disk::Disk;
use redb::StorageBackend as _;

use super::corruption_test::identity;
use super::{LogBatch, LogCut, RaftStore, RecoveredLog, StorageError};
use crate::raft::{Entry, HardState, Payload};

const SECTOR_BYTES: usize = 512;
const PAGE_BYTES: usize = 4_096;

fn open(disk: &Disk) -> Result<(RaftStore, RecoveredLog), StorageError> {
    RaftStore::create_or_open(disk.clone(), identity)
}

fn entry(index: u64, value: Vec<u8>) -> Entry {
    Entry { term: Term(1), index: Index(index), payload: Payload::Command(value.into()) }
}

fn append(entries: Vec<Entry>) -> LogBatch {
    let hard_state = HardState { term: Term(1), vote: None, commit: Index(0) };
    LogBatch {
        hard_state: Some(hard_state),
        entries: vec![entries],
        must_sync: true,
        ..LogBatch::default()
    }
}

fn cut(index: u64) -> Option<LogCut> {
    Some(LogCut { index: Index(index), term: Term(1), membership: None })
}

/// The expected content of a log: the cut, and all entries after it.
#[derive(Clone, Debug, Default, PartialEq)]
struct Model {
    cut: u64,
    entries: Vec<Entry>,
}

impl Model {
    fn of(log: &RecoveredLog) -> Self {
        Self { cut: log.cut.index.0, entries: log.entries.clone() }
    }

    fn last(&self) -> u64 {
        self.cut + self.entries.len() as u64
    }

    fn apply(&mut self, batch: &LogBatch) {
        self.entries.extend(batch.entries.iter().flatten().cloned());
        if let Some(cut) = &batch.cut {
            self.entries.retain(|entry| entry.index > cut.index);
            self.cut = cut.index.0;
        }
    }
}

/// Writes thousands of batches, most of them small, and cuts the log now and then to free space.
/// Cuts the power during many writes. No acknowledged entry may be lost, and the file must stay
/// small.
#[test]
#[ignore = "long: a search"]
fn long_the_file_stays_small_over_many_writes_and_crashes() {
    let rng = &mut Rng::new(1);
    let mut disk = Disk::new();
    let (mut store, _) = open(&disk).unwrap();
    let (mut model, mut crashes, mut longest) = (Model::default(), 0, 0);
    for number in 0..6_000 {
        let bytes = *[10, 300, 300, 300, 700, 5_000].get(rng.below(6) as usize).unwrap();
        let bytes = if rng.chance(1, 300) { 150_000 } else { bytes };
        let first = model.last() + 1;
        let entries = first..=first + rng.below(2);
        let mut batch =
            append(entries.map(|index| entry(index, vec![index as u8; bytes])).collect());
        if rng.chance(1, 20) {
            batch.cut = cut(rng.between(model.cut, model.last()));
        }
        let mut after = model.clone();
        after.apply(&batch);
        let crash = rng.chance(1, 3);
        if crash {
            disk.power_off_after(rng.below(4));
        }
        let acknowledged = store.write(&batch).is_ok();
        if acknowledged && rng.chance(1, 10) {
            assert!(store.shrink(0).is_ok() || crash, "write {number}: cannot shrink");
        }
        assert!(acknowledged || crash, "write {number} failed without a fault");
        longest = longest.max(disk.length());
        if !crash {
            model = after;
            continue;
        }
        crashes += 1;
        disk = disk.crash(rng);
        let (next, log) =
            open(&disk).unwrap_or_else(|error| panic!("write {number}: refused: {error}"));
        let found = Model::of(&log);
        let known = found == after || (!acknowledged && found == model);
        assert!(known, "write {number}: other content");
        (store, model) = (next, found);
    }
    assert!(longest < 3_000_000, "the file was {longest} bytes long");
    eprintln!("raft.log: {crashes} crashes while space is used again, {longest} bytes at most");
}

/// Returns a store that was large, and whose last ten entries are at the end of its file.
fn after_a_burst(disk: &Disk, entries: u64) -> (RaftStore, Model) {
    let (mut store, _) = open(disk).unwrap();
    let mut model = Model::default();
    for index in 1..=entries + 10 {
        let bytes = if index > entries { 300 } else { 50_000 };
        let mut batch = append(vec![entry(index, vec![7; bytes])]);
        batch.cut = if index == entries + 10 { cut(entries) } else { None };
        store.write(&batch).unwrap();
        model.apply(&batch);
    }
    store.shrink(0).unwrap();
    (store, model)
}

#[test]
fn a_file_grows_with_its_log_and_shrinks_without_further_writes() {
    let disk = Disk::new();
    let (mut store, model) = after_a_burst(&disk, 300);
    let large = disk.length();
    assert!((15_000_000..30_000_000).contains(&large), "{large} bytes just after 15 MB were cut");
    store.shrink(large as u64).unwrap();
    assert_eq!(disk.length(), large, "it cannot free as much as was demanded");
    store.shrink(0).unwrap();
    let after = disk.length();
    assert!(after < 500_000, "{after} bytes after {large}, for few small entries");
    assert_eq!(store.file_bytes(), after as u64);
    let changes = disk.changes();
    store.shrink(0).unwrap();
    assert_eq!(disk.changes(), changes, "a small file is not written again");
    drop(store);
    assert_eq!(Model::of(&open(&disk).unwrap().1), model);
}

#[test]
fn a_crash_at_each_point_of_shrinking_loses_nothing() {
    let rng = &mut Rng::new(5);
    for at in 0.. {
        let disk = Disk::new();
        let (mut store, model) = after_a_burst(&disk, 30);
        disk.power_off_after(at);
        let is_done = store.shrink(0).is_ok();
        for image in disk.garbled_images().into_iter().chain((0..10).map(|_| disk.crash(rng))) {
            let (_, log) = open(&image).unwrap_or_else(|error| panic!("change {at}: {error}"));
            assert_eq!(Model::of(&log), model, "change {at}");
        }
        if is_done {
            return assert!(at >= 4 && disk.length() < 500_000, "the file has not shrunk");
        }
    }
}

#[test]
fn a_file_keeps_its_length_under_steady_load() {
    let disk = Disk::new();
    let (mut store, _) = open(&disk).unwrap();
    let mut lengths = Vec::new();
    for index in 1..=600 {
        let mut batch = append(vec![entry(index, vec![7; 20_000])]);
        batch.cut = if index % 100 == 0 { cut(index) } else { None };
        store.write(&batch).unwrap();
        if index % 50 == 0 {
            store.shrink(0).unwrap();
        }
        lengths.push(disk.length());
    }
    assert!(lengths[100..].iter().all(|length| *length == lengths[100]), "{lengths:?}");
}

/// Stores copies of the journal as values. Their space is used again, so that a part of such a
/// value is at a position where a record may begin.
#[test]
fn a_value_that_contains_a_journal_is_not_read_as_records() {
    let rng = &mut Rng::new(2);
    let disk = Disk::new();
    let (mut store, _) = open(&disk).unwrap();
    let mut model = Model::default();
    for round in 0..300 {
        let mut value = vec![0; rng.below(SECTOR_BYTES as u64 + 1) as usize];
        value.extend(disk.content().into_iter().skip(4_096).take(60_000));
        let batches = [append(vec![entry(model.last() + 1, value)]), {
            let mut small = append(vec![entry(model.last() + 2, vec![1; 400])]);
            small.cut = cut(model.last() + 1);
            small
        }];
        for batch in batches {
            store.write(&batch).unwrap();
            model.apply(&batch);
            let (_, log) = open(&Disk::with_content(disk.content())).unwrap();
            assert_eq!(Model::of(&log), model, "round {round}");
        }
    }
}

/// Returns position and number of each record, in a file whose log was never cut.
fn records(content: &[u8]) -> Vec<(usize, u64)> {
    let begins = (4_096..content.len()).step_by(SECTOR_BYTES).filter(|place| content[*place] == 1);
    let number = |place: usize| *content[place + 13..].first_chunk().unwrap();
    begins.map(|place| (place, u64::from_le_bytes(number(place)))).collect()
}

#[test]
fn a_missing_record_is_refused_unless_it_is_the_newest() {
    let disk = Disk::new();
    let (mut store, _) = open(&disk).unwrap();
    for index in 1..=40 {
        store.write(&append(vec![entry(index, vec![7; 300])])).unwrap();
    }
    let content = disk.content();
    let records = records(&content);
    assert_eq!(records.len(), 41, "one record for the start, and one for each write");
    for (place, number) in records {
        let mut damaged = content.clone();
        damaged[place] = 0;
        match open(&Disk::with_content(damaged)) {
            Ok((_, log)) => assert_eq!((number, log.entries.len()), (41, 39)),
            Err(error) => {
                assert!(number < 41, "the newest record: {error}");
                assert!(error.to_string().contains("is missing"), "{error}");
            }
        }
    }
}

/// A process is killed between a write and its sync. The next process reads the record from the
/// page cache. The test cuts the power at each point of that start. The record may be lost, but the
/// file must never be refused because a newer record reached the disk before it, or reused the
/// space that it frees by a cut or by packing.
#[test]
fn a_record_that_was_not_synced_is_made_durable_before_the_next() {
    let rng = &mut Rng::new(3);
    let disk = Disk::new();
    let (mut store, _) = open(&disk).unwrap();
    let (mut model, mut unsynced) = (Model::default(), 0);
    for index in 1..=100 {
        let mut batch = append(vec![entry(index, vec![index as u8; 900])]);
        batch.cut = if index % 45 == 0 { cut(index - 1) } else { None };
        let (durable, before) = (disk.content(), model.clone());
        store.write(&batch).unwrap();
        model.apply(&batch);
        if disk.length() != durable.len() {
            continue;
        }
        unsynced += 1;
        let written = disk.content();
        for at in (0..4).cycle().take(12) {
            let killed = Disk::with_content(durable.clone());
            for (page, content) in (0..).step_by(PAGE_BYTES).zip(written.chunks(PAGE_BYTES)) {
                if !durable[page..].starts_with(content) {
                    killed.write(page as u64, content).unwrap();
                }
            }
            killed.power_off_after(at);
            let started = open(&killed);
            let (_, log) = open(&killed.crash(rng))
                .unwrap_or_else(|error| panic!("entry {index}, change {at}: {error}"));
            let found = Model::of(&log);
            assert!(found == model || (started.is_err() && found == before), "entry {index}");
        }
    }
    assert!(unsynced > 80, "only {unsynced} records");
}

caught_by!(StartTrustsPageCache, a_record_that_was_not_synced_is_made_durable_before_the_next());

/// Runs `change` on a copy of the file, with the power cut at each of its writes and syncs. Garbles
/// each page of the interrupted write, and checks that the next start finds one of `allowed`.
fn garble_each_page(content: &[u8], allowed: &[&Model], change: impl Fn(&Disk) -> bool) {
    for at in 0.. {
        let disk = Disk::with_content(content.to_vec());
        disk.power_off_after(at);
        if change(&disk) {
            return;
        }
        for image in disk.garbled_images() {
            let (_, log) = open(&image).unwrap_or_else(|error| panic!("change {at}: {error}"));
            assert!(allowed.contains(&&Model::of(&log)), "change {at}: other content");
        }
    }
}

#[test]
fn a_garbled_page_during_the_creation_leaves_a_file_that_opens() {
    let empty = Model::default();
    garble_each_page(&[], &[&empty], |disk| open(disk).is_ok());
    // The creation is repeated after its head was garbled, and is interrupted again.
    let disk = Disk::new();
    let _store = open(&disk).unwrap();
    let mut content = disk.content();
    content[..PAGE_BYTES].fill(0xa5);
    garble_each_page(&content, &[&empty], |disk| open(disk).is_ok());
}

/// Earlier versions wrote several records into a page, and the newest one may be acknowledged.
#[test]
#[cfg_attr(not(debug_assertions), ignore = "needs debug assertions")]
fn a_garbled_page_after_an_upgrade_damages_no_record_of_the_earlier_version() {
    let disk = Disk::new();
    let (mut store, _) = open(&disk).unwrap();
    let mut model = Model::default();
    for index in 1..=20 {
        let batch = append(vec![entry(index, vec![7; 300])]);
        Mutation::LogRecordsSharePage.with(|| store.write(&batch)).unwrap();
        model.apply(&batch);
        let (next, mut after) = (append(vec![entry(index + 1, vec![8; 300])]), model.clone());
        after.apply(&next);
        garble_each_page(&disk.content(), &[&model, &after], |disk| {
            open(disk).is_ok_and(|(mut store, _)| store.write(&next).is_ok())
        });
    }
}

/// Runs long enough between two power cuts that records are packed, and their segments reused.
#[test]
fn a_garbled_page_during_any_write_damages_no_earlier_record() {
    let rng = &mut Rng::new(4);
    let disk = Disk::new();
    let (mut store, _) = open(&disk).unwrap();
    let mut model = Model::default();
    for index in 1..=500 {
        let bytes = if rng.chance(1, 60) { 20_000 } else { rng.below(900) as usize };
        let mut batch = append(vec![entry(index, vec![index as u8; bytes])]);
        if rng.chance(1, 70) {
            batch.cut = cut(rng.between(model.cut, model.last()));
        }
        let before = disk.content();
        store.write(&batch).unwrap();
        let mut garbled = disk.content();
        for (after, before) in garbled.chunks_mut(PAGE_BYTES).zip(before.chunks(PAGE_BYTES)) {
            if after != before {
                after.fill(0xa5);
            }
        }
        if garbled.len() > before.len() {
            garbled[before.len()..].fill(0xa5);
        }
        let (_, log) = open(&Disk::with_content(garbled))
            .unwrap_or_else(|error| panic!("entry {index}: {error}"));
        assert!(Model::of(&log) == model, "entry {index}: other content");
        model.apply(&batch);
    }
}

/// A crash interrupts a write. The node starts, and writes the same record to the same position,
/// and a crash interrupts this write too. The remains of both writes must not form a complete
/// record, because the next start has undone the first one.
#[test]
fn a_record_that_was_undone_is_not_completed_by_a_later_one() {
    let disk = Disk::new();
    let (mut store, _) = open(&disk).unwrap();
    // Each entry takes a segment. In the end the segments at the beginning of the file are free.
    // Two records stay, so that the record of the next start fits behind the older one.
    for index in 1..=8 {
        let mut batch = append(vec![entry(index, vec![7; 20_000])]);
        batch.cut = if index == 8 { cut(6) } else { None };
        store.write(&batch).unwrap();
    }
    let before = disk.content();
    let same = append(vec![entry(9, vec![8; 20_000])]);
    store.write(&same).unwrap();
    let mut first = disk.content();
    let place = (0..first.len()).find(|at| first[*at] != before[*at]).map(|at| at / 512 * 512);
    let place = place.expect("the write has changed the file");
    let (head, lost) = (place..place + SECTOR_BYTES, place + SECTOR_BYTES..place + 1_024);
    first[lost.clone()].copy_from_slice(&before[lost]);

    let disk = Disk::with_content(first.clone());
    let (mut store, started) = open(&disk).unwrap();
    assert_eq!(started.entries.len(), 2, "the write was undone");
    store.write(&same).unwrap();
    let mut second = disk.content();
    assert_ne!(second[head.clone()], first[head.clone()], "the second write has the same position");
    second[head.clone()].copy_from_slice(&first[head]);

    let (_, log) = open(&Disk::with_content(second)).unwrap();
    assert_eq!((log.entries.len(), log.boot.0), (2, started.boot.0 + 1), "the write is undone too");
}
