//! Tests the writer and the saver on a disk that fails. They must stop with the error, which ends
//! the process, and acknowledge only what is known to be durable: after a failed sync, a retry may
//! succeed although data was lost (Rebello et al., USENIX ATC 2020).

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc;

use quorumd_base::{Epoch, Index, NodeId, Term};
use quorumd_engine::raft::{Entry, HardState, Payload, PersistToken};
use quorumd_engine::replica::{Event, OpenSnapshots};
use quorumd_engine::state::StateMachine;
use quorumd_engine::storage::{Identity, LogBatch, RaftStore, StateStore, StorageError};
use quorumd_testkit::disk::Disk;

use super::disk_wait::DiskWait;
use super::saver::{Saver, Work};
use super::writer::{Write, Writer};
use crate::node::handle::mailbox::{Inbox, Mail, Mailbox};
use crate::node::process::error::Ended;
use crate::node::process::timings::duration_histogram;

fn identity() -> Identity {
    Identity { node: NodeId(7), name: "alpha".to_owned(), cluster_name: "test".to_owned() }
}

fn batch(index: u64) -> LogBatch {
    let vote = Some(NodeId(7));
    let entry = Entry { term: Term(1), index: Index(index), payload: Payload::Empty };
    LogBatch {
        hard_state: Some(HardState { term: Term(1), vote, commit: Index(0) }),
        entries: vec![vec![entry]],
        must_sync: true,
        ..LogBatch::default()
    }
}

fn events(inbox: &mut Inbox) -> Vec<Event> {
    let mut events = Vec::new();
    while let Some(mail) = inbox.try_receive() {
        let Mail::OneWay(event) = mail else { panic!("unexpected mail: {mail:?}") };
        events.push(event);
    }
    events
}

/// Writes once on a disk whose `nth` change fails; later changes succeed. Returns the result of the
/// writer, the events that it sent, and the number of entries that the next start finds.
fn write_once(nth: u64) -> (Result<(), Ended>, Vec<Event>, usize) {
    let disk = Disk::new();
    let (mut store, _) = RaftStore::create_or_open(disk.clone(), identity).unwrap();
    store.write(&batch(1)).unwrap();
    let (writes, queue) = mpsc::channel();
    let (mailbox, mut inbox) = Mailbox::new();
    let path = PathBuf::from("/nowhere/raft.log");
    let last_write = Arc::default();
    let next = VecDeque::new();
    let durations = duration_histogram();
    let writer =
        Writer { store, path, identity: identity(), queue, next, mailbox, last_write, durations };
    writes.send(Write::Batch(PersistToken(2), Box::new(batch(2)))).unwrap();
    drop(writes);
    disk.fail_after(nth);
    let end = writer.run(&DiskWait::default());
    let (_, found) = RaftStore::create_or_open(disk, identity).unwrap();
    (end, events(&mut inbox), found.entries.len())
}

#[test]
fn a_failed_write_or_sync_of_the_log_ends_the_process_and_acknowledges_nothing() {
    let mut syncs = 0;
    for nth in 0.. {
        let (end, told, entries) = write_once(nth);
        match end {
            Err(Ended::Storage(error)) => {
                syncs += u32::from(matches!(error, StorageError::Sync { .. }));
                assert!(told.is_empty(), "change {nth}: {told:?} after {error}");
            }
            Ok(()) => {
                assert!(matches!(told[..], [Event::Written(PersistToken(2))]), "{told:?}");
                assert_eq!(entries, 2, "an acknowledged entry is in the log");
                break;
            }
            Err(end) => panic!("change {nth}: {end:?}"),
        }
    }
    assert!(syncs > 0, "no sync failed");
}

#[test]
fn a_failed_write_or_sync_of_the_state_ends_the_process() {
    let mut syncs = 0;
    for nth in 0.. {
        let disk = Disk::new();
        let (store, _) = StateStore::create_or_open(disk.clone(), &identity()).unwrap();
        let (saves, queue) = mpsc::channel();
        let (mailbox, mut inbox) = Mailbox::new();
        let path = PathBuf::from("/nowhere/state.redb");
        let open_snapshots = OpenSnapshots::default();
        let saver = Saver { store, path, identity: identity(), queue, open_snapshots, mailbox };
        saves.send(Work::Save(StateMachine::new(Epoch(1)).take_unsaved())).unwrap();
        drop(saves);
        disk.fail_after(nth);
        let end = saver.run();
        let told = events(&mut inbox);
        match end {
            Err(Ended::Storage(error)) => {
                syncs += u32::from(matches!(error, StorageError::Sync { .. }));
                assert!(told.is_empty(), "change {nth}: {told:?} after {error}");
            }
            Ok(()) => {
                assert!(matches!(told[..], [Event::Saved]), "{told:?}");
                break;
            }
            Err(end) => panic!("change {nth}: {end:?}"),
        }
    }
    assert!(syncs > 0, "no sync failed");
}
