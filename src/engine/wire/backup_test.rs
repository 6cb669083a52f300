//! Reads backups that are damaged, truncated, foreign or newer. None of them may look complete.

use bytes::Bytes;
use quorumd_base::{ClusterId, Epoch, Revision, WallMillis};
use quorumd_testkit::fuzz::{mutate, run_cases};

use super::frame::write_frame;
use super::{
    BackupBlock, BackupError, BackupExclusion, BackupHeader, BackupReader, BackupRevisions,
    BackupWriter, WireError,
};
use crate::state::BackupRecord;

pub(super) fn record(key: &str, value: &str) -> BackupRecord {
    BackupRecord { key: key.to_owned().into(), value: value.to_owned().into() }
}

pub(super) fn header(keys: u64) -> BackupHeader {
    BackupHeader {
        cluster_name: "prod".to_owned(),
        cluster_id: None,
        revision: Revision(300),
        epoch: Epoch(2),
        wall: WallMillis(1_700_000_000_000),
        keys,
        history: Vec::new(),
    }
}

/// Returns a backup of three keys, in two blocks.
pub(super) fn blocks() -> Vec<Bytes> {
    let mut writer = BackupWriter::default();
    vec![
        writer.header(header(3)),
        writer.records(vec![record("a", "1"), record("b", "")]),
        writer.records(vec![record("c/d", "3")]),
        writer.end(),
    ]
}

/// Returns a backup without keys that has the id of its cluster.
pub(super) fn identified() -> Vec<u8> {
    let mut writer = BackupWriter::default();
    let header = BackupHeader { cluster_id: Some(ClusterId(7)), ..header(0) };
    [writer.header(header), writer.end()].concat()
}

/// Returns a backup with a history, a pause, a drain and a key.
pub(super) fn with_history() -> Vec<Bytes> {
    let revisions =
        |(first, last)| BackupRevisions { first: Revision(first), last: Revision(last) };
    let history = [(1, 9), (200, 300)].map(revisions).to_vec();
    let mut writer = BackupWriter::default();
    vec![
        writer.header(BackupHeader { cluster_id: Some(ClusterId(7)), history, ..header(1) }),
        writer.exclusion(BackupExclusion::Pause { name: "web".into(), note: "since".into() }),
        writer.exclusion(BackupExclusion::Drain { host: "n2".into(), since: WallMillis(5) }),
        writer.records(vec![record("a", "1")]),
        writer.end(),
    ]
}

/// Reads a whole backup, of which `step` bytes arrive at a time.
fn read(bytes: &[u8], step: usize) -> Result<Vec<BackupBlock>, BackupError> {
    let (mut reader, mut blocks) = (BackupReader::default(), Vec::new());
    for bytes in bytes.chunks(step) {
        reader.add(bytes);
        while let Some(block) = reader.next_block()? {
            blocks.push(block);
        }
    }
    reader.finish().map(|()| blocks)
}

#[test]
fn backup_is_read_as_it_was_written() {
    let bytes = blocks().concat();
    for step in [1, 7, bytes.len()] {
        let read = read(&bytes, step).expect("the backup is valid");
        assert_eq!(read.len(), 4);
        assert_eq!(read[0], BackupBlock::Header(header(3)));
        assert_eq!(read[2], BackupBlock::Records { records: vec![record("c/d", "3")] });
    }
}

#[test]
fn only_a_backup_with_an_id_has_version_2() {
    for (mut bytes, version) in [(blocks().concat(), 1), (identified(), 2)] {
        assert_eq!(bytes[22], version);
        assert!(read(&bytes, 7).is_ok());

        bytes[22] = 3 - version;
        let error = WireError::Malformed("the header has another version");
        assert_eq!(read(&bytes, 7), Err(BackupError::Damaged(error)));
    }
}

#[test]
fn exclusions_come_before_the_keys_of_version_3_and_none_may_be_missing() {
    let blocks = with_history();
    assert_eq!(blocks[0][22], 3);
    assert_eq!(read(&blocks.concat(), 7).map(|read| read.len()), Ok(5));
    for places in [&[0, 1, 3, 4][..], &[0, 1, 3, 2, 4], &[0, 1, 2, 4], &[0, 1, 2]] {
        let bytes: Vec<u8> = places.iter().flat_map(|&place| blocks[place].to_vec()).collect();
        assert!(read(&bytes, 100).is_err(), "{places:?}");
    }

    let mut old = BackupWriter::default();
    let pause = BackupExclusion::Pause { name: "web".into(), note: Bytes::new() };
    assert!(read(&[old.header(header(0)), old.exclusion(pause), old.end()].concat(), 100).is_err());
}

#[test]
fn backup_that_is_not_complete_is_refused() {
    let blocks = blocks();
    let whole = blocks.concat();
    for length in 0..whole.len() {
        let error = read(&whole[..length], 16).expect_err("the end is missing");
        let expected = if length < 26 { BackupError::Foreign } else { BackupError::Truncated };
        assert_eq!(error, expected, "{length} bytes");
    }
    let order = |places: &[usize]| {
        let bytes: Vec<u8> = places.iter().flat_map(|&place| blocks[place].to_vec()).collect();
        read(&bytes, 1_000).expect_err("blocks are missing or in the wrong order")
    };
    let missing = WireError::Malformed("a block is missing or repeated");
    let unordered = WireError::Malformed("the keys are not in order");
    for (places, error) in [
        (&[0, 1, 3][..], missing),
        (&[0, 2, 3], missing),
        (&[0, 3], missing),
        (&[0, 2, 1, 3], unordered),
        (&[0, 1, 1, 3], missing),
        (&[0, 2, 2], unordered),
        (&[0, 1, 2, 3, 3], WireError::Malformed("bytes after the end")),
    ] {
        assert_eq!(order(places), BackupError::Damaged(error), "{places:?}");
    }
}

/// `etcdctl snapshot save` accepts only a length that is a multiple of 512 without the last 32
/// bytes.
#[test]
fn backup_that_etcdctl_has_saved_is_complete() {
    let whole = blocks().concat();
    let padding = whole.len().next_multiple_of(512) - whole.len();
    let saved = [&whole[..], &vec![0; padding], &[7; 32]].concat();
    assert_eq!(read(&saved, 100), read(&whole, 100));
    assert!(read(&saved[..saved.len() - 1], 100).is_err());
    assert!(read(&[&saved[..], &[0; 512]].concat(), 100).is_err());
}

#[test]
fn database_of_etcd_before_a_backup_is_skipped() {
    let whole = blocks().concat();
    let mut database = vec![0; 3 * 4_096];
    database[16..20].copy_from_slice(&[0xed, 0xda, 0x0c, 0xed]);
    database[56] = 3;
    for piece in [1, 100, 100_000] {
        assert_eq!(read(&[&database[..], &whole].concat(), piece), read(&whole, piece));
        assert_eq!(read(&database[..5_000], piece), Err(BackupError::Truncated));
        assert_eq!(read(&[&database[..], &[7; 32]].concat(), piece), Err(BackupError::Foreign));
    }
}

#[test]
fn foreign_and_newer_files_are_refused() {
    let whole = blocks().concat();
    for foreign in [&b""[..], b"\x1f\x8b\x08", b"SQLite format 3\0", &whole[1..]] {
        assert_eq!(read(foreign, 5), Err(BackupError::Foreign), "{foreign:?}");
    }
    let mut newer = whole.clone();
    newer[22] = 4;
    assert_eq!(read(&newer, 100), Err(BackupError::UnknownVersion(4)));

    // Another backup with the same keys has another header.
    let mut other = BackupWriter::default();
    let start = other.header(BackupHeader { revision: Revision(301), ..header(3) });
    let mixed = [&start[..], &blocks()[1..].concat()].concat();
    assert_eq!(read(&mixed, 100), Err(BackupError::Damaged(WireError::Checksum)));

    let mut reserved = BackupWriter::default();
    let reserved = [reserved.header(header(1)), reserved.records(vec![record("_ca/x", "")])];
    let error = WireError::Malformed("a reserved key in a backup");
    assert_eq!(read(&reserved.concat(), 100), Err(BackupError::Damaged(error)));

    let mut frame = bytes::BytesMut::from(&blocks()[0][..]);
    write_frame(0x10, &mut frame, |_| {});
    let error = WireError::UnknownKind("block");
    assert_eq!(read(&frame, 100), Err(BackupError::Damaged(error)));
}

/// A damaged backup is refused, unless the damage has left it as it was.
#[test]
fn damaged_backups_are_refused() {
    let whole = blocks().concat();
    assert!(read(&whole, 100).is_ok(), "the sample is invalid");
    run_cases("damaged_backups_are_refused", 3_000, |rng| {
        let mut bytes = whole.clone();
        mutate(rng, &mut bytes, &whole);
        let step = rng.between(1, 200) as usize;
        assert!(bytes == whole || read(&bytes, step).is_err(), "{bytes:x?} was accepted");
    });
}
