//! Tests that long rows take little more space than their length, and come back whole.

use quorumd_base::Revision;
use quorumd_testkit::disk::Disk;
use redb::{ReadableDatabase, ReadableTableMetadata};

use super::StateStore;
use super::corruption_test::identity;
use super::row_table::PARTS;
use crate::state::{Meta, Row, RowChange, RowKey};
use crate::wire::decode_row;

fn version(key: Vec<u8>, length: usize) -> (RowKey, Row) {
    let value: Vec<u8> = (0..length).map(|at| (at % 251) as u8).collect();
    let (value, create_revision) = (value.into(), Revision(2));
    let row = Row::Version { value, create_revision, version: 1, lease: None, author: None };
    (RowKey::Version(key.into(), create_revision), row)
}

fn counters() -> (RowKey, Row) {
    (RowKey::Meta, Row::Meta(Meta::default()))
}

fn save(store: &mut StateStore, rows: &[(RowKey, Row)]) {
    let set = |(key, row)| RowChange { key, row: Some(row) };
    store.save(&rows.iter().cloned().map(set).collect::<Vec<_>>()).unwrap();
}

/// Returns the number of parts, or `None` if their table does not exist.
fn parts(store: &StateStore) -> Option<u64> {
    Some(store.database.begin_read().unwrap().open_table(PARTS).ok()?.len().unwrap())
}

#[test]
fn values_of_a_mebibyte_take_little_more_than_that() {
    let (mut store, _) = StateStore::create_or_open(Disk::new(), &identity()).unwrap();
    let versions = (0..10).map(|key| version(vec![key], 1 << 20));
    save(&mut store, &[counters()].into_iter().chain(versions).collect::<Vec<_>>());
    let stats = store.database.begin_write().unwrap().stats().unwrap();
    let bytes = stats.allocated_pages() * stats.page_size() as u64;
    assert!(bytes < 11 << 20, "10 MiB take {bytes} bytes");
}

#[test]
fn rows_of_any_length_are_read_replaced_and_removed_whole() {
    let disk = Disk::new();
    let (mut store, _) = StateStore::create_or_open(disk.clone(), &identity()).unwrap();
    // The longest key, whose zeros are escaped, and rows around the length of one and two parts.
    let mut rows = vec![counters(), version(vec![0; 4_096], 100_000)];
    let lengths = (16_270..16_310).chain(32_570..32_610).chain([0]);
    rows.extend((1..).zip(lengths).map(|(key, length)| version(vec![key], length)));
    save(&mut store, &rows);
    rows[1] = version(vec![0; 4_096], 20_000);
    rows[60] = version(vec![59], 1);
    save(&mut store, &rows);

    let sent = store.snapshot().unwrap().unwrap().chunk(None, usize::MAX).unwrap().rows;
    assert!(sent.iter().map(|it| decode_row(&it.key, &it.value).unwrap()).eq(rows.clone()));
    let row_bytes = store.row_bytes;
    drop(store);
    let (mut store, found) = StateStore::create_or_open(disk, &identity()).unwrap();
    assert!(found == rows);
    assert_eq!(store.row_bytes, row_bytes);

    let removals = rows.into_iter().map(|(key, _)| RowChange { key, row: None });
    store.save(&removals.collect::<Vec<_>>()).unwrap();
    assert_eq!((parts(&store), store.row_bytes), (Some(0), 0));
}
