//! Tests that `state.redb` survives a garbled page during any write, and that versions without the
//! copy of the head can use the same file.

use quorumd_base::Epoch;
use quorumd_testkit::disk::Disk;
use redb::{Builder, TableDefinition};

use super::StateStore;
use super::corruption_test::{apply_sample_commands, identity};
use crate::state::{Row, RowChange, RowKey, StateMachine};

fn rows(disk: &Disk) -> Vec<(RowKey, Row)> {
    StateStore::create_or_open(disk.clone(), &identity()).unwrap().1
}

fn sample_changes() -> Vec<RowChange> {
    let mut state = StateMachine::new(Epoch(1));
    apply_sample_commands(&mut state, &mut 0);
    state.take_unsaved().changes()
}

/// Uses the file as earlier versions do: with redb alone, which takes the copy for a free page.
fn write_as_earlier_version(disk: &Disk) {
    let mut builder = Builder::new();
    let database = builder.set_check_integrity_on_open(true).create_with_backend(disk.clone());
    let database = database.unwrap();
    let mut transaction = database.begin_write().unwrap();
    transaction.set_two_phase_commit(true);
    transaction.open_table(TableDefinition::<u8, u8>::new("other")).unwrap().insert(1, 2).unwrap();
    transaction.commit().unwrap();
}

#[test]
fn a_garbled_page_during_creation_save_or_close_leaves_before_or_after() {
    let changes = sample_changes();
    let save =
        |disk: &Disk| StateStore::create_or_open(disk.clone(), &identity())?.0.save(&changes);
    let whole = Disk::new();
    save(&whole).unwrap();
    let (points, saved) = (whole.changes(), rows(&whole));
    for at in 0..points {
        let disk = Disk::new();
        disk.power_off_after(at);
        let is_acknowledged = save(&disk).is_ok();
        for image in disk.garbled_images() {
            let found = rows(&image);
            assert!(found == saved || (!is_acknowledged && found.is_empty()), "change {at}");
        }
    }
}

#[test]
fn an_earlier_version_uses_the_file_and_the_first_start_after_it_is_protected() {
    let disk = Disk::new();
    let (mut store, _) = StateStore::create_or_open(disk.clone(), &identity()).unwrap();
    store.save(&sample_changes()).unwrap();
    let crashed = Disk::with_content(disk.content());
    drop(store);
    let saved = rows(&disk);
    for disk in [disk, crashed] {
        write_as_earlier_version(&disk);
        let (content, before) = (disk.content(), disk.changes());
        assert!(rows(&disk) == saved);
        for at in 0..disk.changes() - before {
            let disk = Disk::with_content(content.clone());
            disk.power_off_after(at);
            drop(StateStore::create_or_open(disk.clone(), &identity()));
            assert!(disk.garbled_images().iter().all(|image| rows(image) == saved), "change {at}");
        }
    }
}
