//! Tests snapshots for a member that lags behind the start of the log: what its readers, watchers,
//! holders and callers see, and each way in which a transfer can fail.

use bytes::Bytes;
use quorumd_base::{Index, NodeId, Revision, Rng, Span};
use quorumd_testkit::caught_by;

use crate::raft::{Body, Entry, Message, ProgressState};
use crate::replica::tests::cluster::{Cluster, lease, lock, put};
use crate::replica::{
    Event, Options, RequestError, SnapshotDone, SnapshotJob, SnapshotPhase, SnapshotStatus,
};
use crate::state::{Bind, IdempotencyKey, Operation, Outcome};
use crate::watch::{Cursor, Delivery, Filter, Unread, WatchRequest};
use crate::wire::{PeerMessage, SnapshotChunk, SnapshotMessage, SnapshotRefusal};

const TIMEOUT: Span = Span::from_secs(60);
const SECOND: Span = Span::from_secs(1);

fn options() -> Options {
    Options {
        log_retained_entries: 20,
        cut_entries_min: 4,
        save_after_entries: 10,
        save_interval: SECOND,
        ..Options::default()
    }
}

/// Returns a cluster of three, its leader, and a follower that is partitioned from the others.
fn with_one_cut_off() -> (Cluster, NodeId, NodeId) {
    let mut cluster = Cluster::with(3, &options());
    let leader = cluster.elect();
    let behind = cluster.node_other_than(leader);
    write(&mut cluster, leader, 0..5);
    cluster.advance(SECOND);
    cluster.isolate(behind);
    (cluster, leader, behind)
}

fn write(cluster: &mut Cluster, node: NodeId, numbers: std::ops::Range<u64>) {
    for number in numbers {
        let key = format!("k{}", number % 7);
        let ticket = cluster.submit(node, put(&key, &number.to_string()), TIMEOUT);
        cluster.settle();
        assert!(matches!(cluster.answer(node, ticket), Some(Ok(_))), "write {number}");
    }
}

/// Writes more entries than the log retains, so that the partitioned follower needs a snapshot.
fn write_past(cluster: &mut Cluster, leader: NodeId) {
    for first in [100, 200, 300] {
        write(cluster, leader, first..first + 40);
        cluster.advance(SECOND + SECOND);
    }
}

fn snapshots(cluster: &Cluster, node: NodeId) -> Vec<SnapshotStatus> {
    cluster.replicas[&node].status().snapshots
}

fn same_state(cluster: &Cluster) {
    let of = |node: NodeId| {
        let view = cluster.replicas[&node].shared_view();
        let view = view.read().expect("no test panics while it reads");
        (view.machine.applied_index(), view.machine.digest(), view.history.newest())
    };
    let nodes: Vec<NodeId> = cluster.replicas.keys().copied().collect();
    for node in &nodes {
        assert_eq!(of(*node), of(nodes[0]), "n{node}");
    }
}

fn installs(cluster: &Cluster, node: NodeId) -> bool {
    cluster.installed.contains_key(&node)
}

#[test]
fn a_member_behind_the_cut_log_catches_up_by_a_snapshot() {
    let (mut cluster, leader, behind) = with_one_cut_off();
    write_past(&mut cluster, leader);
    let status = cluster.replicas[&leader].raft().status();
    assert!(status.first_index > Index(60), "the log is cut behind it: {}", status.first_index);
    cluster.heal();
    cluster.advance(Span::from_secs(5));
    assert!(installs(&cluster, behind));
    same_state(&cluster);
    // Afterwards the member is an ordinary follower.
    write(&mut cluster, behind, 400..410);
    cluster.advance(SECOND);
    same_state(&cluster);
    let status = cluster.replicas[&leader].raft().status();
    assert_eq!(status.progress[&behind].state, ProgressState::Replicate);
    assert!(snapshots(&cluster, leader).is_empty() && snapshots(&cluster, behind).is_empty());
    // Its own saves continue from the installed state.
    write_past(&mut cluster, leader);
    assert!(cluster.replicas[&behind].status().saved > Index(200));
}

#[test]
fn a_full_member_that_needs_a_snapshot_holds_up_neither_the_log_nor_a_lock() {
    let (mut cluster, leader, behind) = with_one_cut_off();
    write_past(&mut cluster, leader);
    cluster.event(behind, Event::Disk { full: true });
    cluster.heal();
    cluster.advance(Span::from_millis(500));
    assert!(cluster.replicas[&behind].status().falls_behind);
    for _ in 0..3 {
        write_past(&mut cluster, leader);
    }
    let status = cluster.replicas[&leader].raft().status();
    let held = status.last_index.since(status.first_index);
    assert!(held < 120, "the leader holds {held} of 360 entries");
    assert!(snapshots(&cluster, leader).iter().any(|snapshot| snapshot.refusal.is_some()));
}

#[test]
fn log_that_is_kept_for_a_member_is_bounded() {
    let (mut cluster, leader, _) = with_one_cut_off();
    write_past(&mut cluster, leader);
    for node in cluster.replicas.keys() {
        let status = cluster.replicas[node].raft().status();
        let held = status.last_index.since(status.first_index.previous());
        // The retained entries, the unsaved ones, the minimum of a cut, and one burst of
        // `write_past`.
        assert!(held <= 20 + 10 + 4 + 40, "n{node} holds {held} entries");
    }
}

/// A few large writes do not reach the minimum number of entries of a cut.
#[test]
fn log_of_few_large_entries_is_cut() {
    let mut cluster = Cluster::with(3, &Options { save_interval: SECOND, ..Options::default() });
    let leader = cluster.elect();
    for key in 0..4 {
        cluster.submit(leader, put(&key.to_string(), &"v".repeat(500_000)), TIMEOUT);
    }
    cluster.advance(SECOND + SECOND);
    for (node, replica) in &cluster.replicas {
        assert_eq!(replica.raft().log_bytes(), 0, "n{node} holds entries");
    }
}

#[test]
fn watchers_continue_from_the_installed_history() {
    let (mut cluster, leader, behind) = with_one_cut_off();
    let watch = |cluster: &Cluster, after: u64| {
        let view = cluster.replicas[&behind].shared_view();
        let view = view.read().expect("no test panics while it reads");
        let request = WatchRequest {
            filter: Filter::Prefix(Bytes::from_static(b"k")),
            from: None,
            initial: false,
            previous: false,
            resume_after: Some(Revision(after)),
            epoch: None,
        };
        Cursor::open(request, &view.history, &view.machine).expect("the revision is in the history")
    };
    let mut cursor = watch(&cluster, 1);
    let read = |cluster: &Cluster, cursor: &mut Cursor| {
        let view = cluster.replicas[&behind].shared_view();
        let view = view.read().expect("no test panics while it reads");
        let mut seen = Vec::new();
        loop {
            match cursor.next(Unread::From(Revision(0)), &view.history, &view.machine, 1 << 20) {
                Delivery::Idle => return seen,
                Delivery::Changes { events, .. } => seen.push(events.revision.get()),
                Delivery::Synced { .. } => {}
                other => panic!("{other:?}"),
            }
        }
    };
    let mut seen = read(&cluster, &mut cursor);
    write_past(&mut cluster, leader);
    cluster.heal();
    cluster.advance(Span::from_secs(5));
    assert!(installs(&cluster, behind));
    seen.extend(read(&cluster, &mut cursor));
    write(&mut cluster, leader, 400..405);
    seen.extend(read(&cluster, &mut cursor));
    let newest = cluster.installed[&behind].get() + 5;
    assert_eq!(seen, (2..=newest).collect::<Vec<_>>(), "each revision once, in order");
}

#[test]
fn requests_in_the_skipped_range_are_answered_at_once() {
    let (mut cluster, leader, behind) = with_one_cut_off();
    cluster.cut.remove(&(behind, leader));
    // The requests reach the leader and its log, but their node receives no entry and no response.
    let key = IdempotencyKey::new(0, "named");
    let plain = cluster.submit(behind, put("a", "1"), TIMEOUT);
    let named = cluster.submit_as(behind, put("b", "1"), Some(key), TIMEOUT);
    let granted = Operation::GrantLease(lease(TIMEOUT, Bind::Connection));
    let granted = cluster.submit(behind, granted, TIMEOUT);
    cluster.settle();
    cluster.isolate(behind);
    write_past(&mut cluster, leader);
    assert_eq!(cluster.answer(behind, plain), None);
    let leases = |cluster: &Cluster| {
        let view = cluster.replicas[&leader].shared_view();
        let view = view.read().expect("no test panics while it reads");
        view.machine.leases().filter(|lease| lease.bind == Bind::Connection).count()
    };
    assert_eq!(leases(&cluster), 1);
    cluster.heal();
    cluster.advance(Span::from_secs(5));
    assert!(installs(&cluster, behind));
    assert_eq!(cluster.answer(behind, plain), Some(&Err(RequestError::OutcomeUnknown)));
    let named = cluster.answer(behind, named);
    assert!(matches!(named, Some(Ok(Outcome::Put { version: 1, .. }))), "{named:?}");
    assert_eq!(cluster.answer(behind, granted), Some(&Err(RequestError::OutcomeUnknown)));
    assert_eq!(leases(&cluster), 0, "the unknown lease is revoked");
    let view = cluster.replicas[&behind].shared_view();
    let view = view.read().expect("no test panics while it reads");
    let record = view.machine.get(b"a", None).expect("the present is readable");
    assert_eq!(record.expect("the key exists").version, 1, "it was applied once");
    assert_eq!(cluster.replicas[&behind].status().pending, 0);
}

#[test]
fn promises_about_leases_that_ended_meanwhile_end() {
    let (mut cluster, leader, behind) = with_one_cut_off();
    cluster.heal();
    let ticket = cluster.submit(behind, lock("l", Span::from_secs(4)), TIMEOUT);
    cluster.advance(SECOND);
    let lease = match cluster.answer(behind, ticket) {
        Some(Ok(Outcome::Acquired { lease, .. })) => *lease,
        other => panic!("{other:?}"),
    };
    assert!(cluster.lease_deadline(behind, lease).is_some());
    cluster.isolate(behind);
    write_past(&mut cluster, leader);
    cluster.advance(Span::from_secs(6));
    cluster.heal();
    cluster.advance(Span::from_secs(5));
    assert!(installs(&cluster, behind));
    assert_eq!(cluster.lease_deadline(behind, lease), None, "the promise ends with the lease");
    let again = cluster.submit(behind, lock("l", Span::from_secs(4)), TIMEOUT);
    cluster.advance(SECOND);
    let again = cluster.answer(behind, again);
    assert!(matches!(again, Some(Ok(Outcome::Acquired { ahead: 0, .. }))), "{again:?}");
}

#[test]
fn reads_that_wait_are_served_from_the_installed_state() {
    let (mut cluster, leader, behind) = with_one_cut_off();
    write_past(&mut cluster, leader);
    let linearizable = cluster.read(behind, TIMEOUT);
    cluster.heal();
    cluster.advance(Span::from_secs(5));
    assert!(installs(&cluster, behind));
    assert!(matches!(cluster.answer(behind, linearizable), Some(Ok(_))));
}

/// Lost chunks, offers and responses only delay the transfer.
#[test]
fn a_transfer_goes_on_after_losses() {
    use std::sync::atomic::{AtomicU64, Ordering};
    static SEEN: AtomicU64 = AtomicU64::new(0);
    let (mut cluster, leader, behind) = with_one_cut_off();
    for number in 0..6 {
        let value = "v".repeat(200_000);
        let ticket = cluster.submit(leader, put(&format!("big{number}"), &value), TIMEOUT);
        cluster.settle();
        assert!(matches!(cluster.answer(leader, ticket), Some(Ok(_))));
    }
    write_past(&mut cluster, leader);
    cluster.lose = |message| {
        // Random losses: if exactly every third message were lost, it could always be the same
        // kind.
        matches!(message, PeerMessage::Snapshot(_))
            && Rng::new(SEEN.fetch_add(1, Ordering::Relaxed)).chance(1, 3)
    };
    cluster.heal();
    cluster.advance(Span::from_secs(60));
    assert!(installs(&cluster, behind), "{:?}", snapshots(&cluster, leader));
    assert!(SEEN.load(Ordering::Relaxed) > 10);
    same_state(&cluster);
}

#[test]
fn damaged_chunk_is_rejected_and_reported_on_both_sides() {
    let (mut cluster, leader, behind) = with_one_cut_off();
    write_past(&mut cluster, leader);
    cluster.hold_jobs = true;
    cluster.heal();
    // Each chunk is reported with a damaged row.
    for _ in 0..20 {
        cluster.advance(Span::from_millis(200));
        while let Some((node, job)) = cluster.held_jobs.pop_front() {
            let (store, open_snapshots) = cluster.stores.get_mut(&node).expect("each node has one");
            let mut done = open_snapshots.perform(store, &job).expect("the disk is sound");
            if let Some(SnapshotDone::Read { chunk: Some(chunk), .. }) = &mut done {
                chunk.rows[0].value = Bytes::from_static(b"spoilt");
            }
            if let Some(done) = done {
                cluster.event(node, Event::Snapshot(done));
            }
        }
    }
    assert!(!installs(&cluster, behind));
    let refused = |cluster: &Cluster, node| {
        snapshots(cluster, node).iter().any(|it| it.refusal == Some(SnapshotRefusal::Checksum))
    };
    assert!(refused(&cluster, leader) && refused(&cluster, behind));
    cluster.release_jobs();
    cluster.advance(Span::from_secs(10));
    assert!(installs(&cluster, behind), "the leader sends the snapshot again");
    same_state(&cluster);
}

#[test]
fn a_state_other_than_the_announced_one_is_refused() {
    let (mut cluster, leader, behind) = with_one_cut_off();
    write_past(&mut cluster, leader);
    cluster.hold_jobs = true;
    cluster.heal();
    let mut refused = false;
    for _ in 0..20 {
        cluster.advance(Span::from_millis(200));
        while let Some((node, mut job)) = cluster.held_jobs.pop_front() {
            if let SnapshotJob::Install { offer, .. } = &mut job {
                offer.digest ^= 1;
            }
            let (store, open_snapshots) = cluster.stores.get_mut(&node).expect("each node has one");
            let done = open_snapshots.perform(store, &job).expect("the disk is sound");
            refused |= matches!(
                done,
                Some(SnapshotDone::Installed { result: Err(SnapshotRefusal::Digest), .. })
            );
            if let Some(done) = done {
                cluster.event(node, Event::Snapshot(done));
            }
        }
    }
    assert!(refused && !installs(&cluster, behind));
    assert_eq!(cluster.replicas[&behind].status().snapshots[0].phase, SnapshotPhase::Failed);
}

#[test]
fn a_leader_that_is_deposed_in_the_middle_is_replaced_by_the_next() {
    let (mut cluster, leader, behind) = with_one_cut_off();
    write_past(&mut cluster, leader);
    cluster.hold_jobs = true;
    cluster.heal();
    cluster.advance(Span::from_millis(500));
    assert!(!cluster.held_jobs.is_empty(), "the leader has started a snapshot");
    cluster.isolate(leader);
    cluster.advance(Span::from_secs(4));
    assert!(snapshots(&cluster, leader).is_empty(), "only a leader sends snapshots");
    cluster.release_jobs();
    cluster.advance(Span::from_secs(5));
    let next = cluster.leader().expect("a majority is up and elects a leader");
    assert!(next != leader && installs(&cluster, behind));
    cluster.heal();
    cluster.advance(Span::from_secs(3));
    same_state(&cluster);
}

/// While a snapshot is installed, the member appends nothing, so that its log cannot grow past the
/// snapshot. Nor does it save its own state, which the snapshot replaces.
#[test]
fn nothing_is_appended_or_saved_while_a_state_is_installed() {
    let (mut cluster, leader, behind) = with_one_cut_off();
    write_past(&mut cluster, leader);
    cluster.heal();
    for _ in 0..200 {
        cluster.hold_jobs = true;
        cluster.advance(Span::from_millis(20));
        let is_install = |job: &SnapshotJob| matches!(job, SnapshotJob::Install { .. });
        if cluster.held_jobs.iter().any(|(node, job)| *node == behind && is_install(job)) {
            break;
        }
        cluster.release_jobs();
    }
    assert!(!cluster.held_jobs.is_empty(), "the install waits");
    let before = cluster.replicas[&behind].raft().status();
    write_past(&mut cluster, leader);
    let after = cluster.replicas[&behind].raft().status();
    assert_eq!(before.last_index, after.last_index);
    assert_eq!(snapshots(&cluster, behind)[0].phase, SnapshotPhase::Installing);
    // A chunk that arrives again does not end the install, not even if the disk is nearly full.
    let again = cluster.held_jobs.iter().find_map(|(_, job)| match job {
        SnapshotJob::Install { offer } => Some(SnapshotChunk::new(offer.id, 0, false, Vec::new())),
        _ => None,
    });
    let message = PeerMessage::Snapshot(SnapshotMessage::Chunk(again.expect("the install waits")));
    cluster.event(behind, Event::DiskLow { low: true });
    cluster.event(behind, Event::PeerMessage { from: leader, message });
    cluster.settle();
    cluster.event(behind, Event::DiskLow { low: false });
    assert_eq!(snapshots(&cluster, behind)[0].phase, SnapshotPhase::Installing);
    cluster.release_jobs();
    cluster.advance(Span::from_secs(8));
    assert!(installs(&cluster, behind));
    same_state(&cluster);
}

#[test]
fn low_disk_takes_a_snapshot_only_when_the_majority_needs_it() {
    let (mut cluster, leader, behind) = with_one_cut_off();
    write_past(&mut cluster, leader);
    cluster.event(behind, Event::DiskLow { low: true });
    cluster.heal();
    for number in 0..8 {
        write(&mut cluster, leader, number..number + 1);
        cluster.advance(SECOND);
    }
    assert!(!installs(&cluster, behind));
    let third = cluster.replicas.keys().find(|&&it| it != leader && it != behind);
    cluster.isolate(*third.expect("there are three"));
    let ticket = cluster.submit(leader, put("k", "needs both"), TIMEOUT);
    cluster.advance(Span::from_secs(8));
    assert!(matches!(cluster.answer(leader, ticket), Some(Ok(_))));
}

caught_by!(ReserveRefusesSnapshot, low_disk_takes_a_snapshot_only_when_the_majority_needs_it());

/// Copies the new entries of a node's log.
fn collect(cluster: &Cluster, node: NodeId, log: &mut Vec<Entry>) {
    let raft = cluster.replicas[&node].raft();
    let mut next = log.last().map_or(raft.first_index(), |entry| entry.index.next());
    while let Some(entry) = raft.entry(next) {
        log.push(entry.clone());
        next = next.next();
    }
}

/// Returns a cluster whose partitioned follower needs a snapshot, and the entries that it lacks.
fn with_missing_entries() -> (Cluster, NodeId, NodeId, Vec<Entry>) {
    let (mut cluster, leader, behind) = with_one_cut_off();
    let mut log = Vec::new();
    for first in (100..250).step_by(5) {
        collect(&cluster, leader, &mut log);
        write(&mut cluster, leader, first..first + 5);
        cluster.advance(Span::from_millis(200));
    }
    collect(&cluster, leader, &mut log);
    log.retain(|entry| entry.index > cluster.replicas[&behind].raft().last_index());
    (cluster, leader, behind, log)
}

/// Delivers committed entries, as an append that was long delayed.
fn deliver_late(cluster: &mut Cluster, from: NodeId, to: NodeId, entries: Vec<Entry>) {
    let raft = cluster.replicas[&to].raft();
    let (term, prev_index) = (raft.term(), raft.last_index());
    let prev_term = raft.term_at(prev_index).expect("the last entry has a term");
    let commit = entries[entries.len() - 1].index;
    let body = Body::AppendRequest { prev_index, prev_term, entries, commit };
    let message = PeerMessage::Raft(Message { from, to, term, body });
    cluster.event(to, Event::PeerMessage { from, message });
    cluster.settle();
}

/// The acknowledgement makes the core forget a transfer that goes on. If the log were then cut past
/// the snapshot, the member would need a second one.
#[test]
fn a_late_acknowledgement_keeps_the_log_after_a_snapshot() {
    let (mut cluster, leader, behind, mut missing) = with_missing_entries();
    let first_index = |cluster: &Cluster| cluster.replicas[&leader].raft().first_index();
    let waits_for_snapshot = |cluster: &Cluster| {
        let progress = cluster.replicas[&leader].raft().progress(behind);
        progress.expect("it is a member").state == ProgressState::Snapshot
    };
    cluster.hold_jobs = true;
    cluster.heal();
    cluster.advance(SECOND);
    assert!(waits_for_snapshot(&cluster) && !cluster.held_jobs.is_empty());

    // The member reaches the start of the log, and falls behind again while the snapshot opens.
    cluster.cut.insert((leader, behind));
    missing.retain(|entry| entry.index < first_index(&cluster));
    deliver_late(&mut cluster, leader, behind, missing);
    cluster.isolate(behind);
    cluster.advance(SECOND.times(3));
    write_past(&mut cluster, leader);
    let snapshot = cluster.replicas[&leader].status().saved;
    cluster.release_jobs();
    assert!(!waits_for_snapshot(&cluster), "the core has forgotten the transfer");
    assert_eq!(snapshots(&cluster, leader).len(), 1, "the transfer goes on");

    cluster.hold_jobs = true;
    cluster.heal();
    cluster.advance(SECOND);
    assert!(waits_for_snapshot(&cluster));
    write_past(&mut cluster, leader);
    assert!(first_index(&cluster) <= snapshot.next(), "the log is cut past {snapshot}");

    cluster.release_jobs();
    cluster.advance(Span::from_secs(5));
    assert!(installs(&cluster, behind));
    same_state(&cluster);
}

/// The leader starts a snapshot for a member that lags, but then the member receives the missing
/// entries after all. Found by the simulator: the older snapshot replaced the newer state, the
/// process ended, and in the worst case it never started again.
#[test]
fn snapshot_older_than_the_log_is_discarded() {
    let (mut cluster, leader, behind, missing) = with_missing_entries();
    cluster.hold_jobs = true;
    cluster.heal();
    let is_reading = |cluster: &Cluster| {
        cluster.held_jobs.iter().any(|(_, job)| matches!(job, SnapshotJob::Read { .. }))
    };
    for _ in 0..100 {
        cluster.advance(Span::from_millis(20));
        if is_reading(&cluster) {
            break;
        }
        cluster.release_jobs();
        cluster.hold_jobs = true;
    }
    assert!(is_reading(&cluster), "the member has accepted the offer");
    deliver_late(&mut cluster, leader, behind, missing);
    cluster.release_jobs();
    cluster.advance(Span::from_secs(5));
    assert!(!installs(&cluster, behind), "the member's own state is newer");
    assert!(snapshots(&cluster, leader).is_empty(), "the leader has ended the snapshot");
    same_state(&cluster);
}

caught_by!(OutdatedSnapshotInstalled, snapshot_older_than_the_log_is_discarded());

/// An installed state is durable before the log on disk begins after it. In between, the node's
/// hello still claims the end of its old log. Found by the simulator: the node acknowledged the
/// leader's next message in that moment. Then a new link took the healthy node for rolled back, and
/// its process ended.
#[test]
fn a_member_that_has_just_installed_a_state_is_not_taken_for_rolled_back() {
    let (mut cluster, leader, behind) = with_one_cut_off();
    write_past(&mut cluster, leader);
    cluster.slow.insert(behind, Span::from_millis(300));
    cluster.heal();
    for step in 0..500 {
        cluster.advance(Span::from_millis(10));
        assert!(cluster.may_connect(leader, behind), "rejected after {step} steps");
    }
    assert!(installs(&cluster, behind));
    same_state(&cluster);
}

caught_by!(
    AckBeforeLogBegins,
    a_member_that_has_just_installed_a_state_is_not_taken_for_rolled_back()
);

/// A new leader does not know yet how far a member is. A new connection must not make it send
/// everything from the beginning.
#[test]
fn member_that_lacks_a_few_entries_needs_no_snapshot_from_a_new_leader() {
    let mut cluster = Cluster::with(3, &options());
    let leader = cluster.elect();
    write_past(&mut cluster, leader);
    let behind = cluster.node_other_than(leader);
    cluster.isolate(behind);
    cluster.event(leader, Event::TransferLeadership);
    cluster.advance(SECOND);
    let next = cluster.leader().expect("the other node leads");
    assert!(next != leader && cluster.replicas[&next].raft().first_index() > Index(100));
    write(&mut cluster, next, 0..3);
    cluster.advance(SECOND + SECOND);
    cluster.heal();
    cluster.event(next, Event::PeerUp { peer: behind });
    cluster.advance(SECOND + SECOND);
    assert!(!installs(&cluster, behind), "the log still has the missing entries");
    same_state(&cluster);
}

#[test]
fn rows_of_an_abandoned_snapshot_are_discarded() {
    let (mut cluster, leader, behind) = with_one_cut_off();
    write_past(&mut cluster, leader);
    cluster.heal();
    for _ in 0..100 {
        cluster.hold_jobs = true;
        cluster.advance(Span::from_millis(20));
        if !snapshots(&cluster, behind).is_empty() {
            break;
        }
        cluster.release_jobs();
    }
    assert!(!snapshots(&cluster, behind).is_empty(), "the member has accepted the offer");
    cluster.isolate(behind);
    cluster.advance(Span::from_secs(70));
    let mut jobs = cluster.held_jobs.iter().filter(|(node, _)| *node == behind);
    assert!(jobs.any(|(_, job)| matches!(job, SnapshotJob::Discard)));
}

#[test]
fn two_members_at_a_time_are_served_and_the_others_wait() {
    let mut cluster = Cluster::with(7, &options());
    let leader = cluster.elect();
    let others: Vec<NodeId> =
        cluster.replicas.keys().copied().filter(|&node| node != leader).take(3).collect();
    write(&mut cluster, leader, 0..5);
    for node in &others {
        cluster.isolate(*node);
    }
    write_past(&mut cluster, leader);
    cluster.hold_jobs = true;
    cluster.heal();
    cluster.advance(SECOND);
    let phases: Vec<SnapshotPhase> =
        snapshots(&cluster, leader).iter().map(|it| it.phase).collect();
    let waiting = phases.iter().filter(|phase| **phase == SnapshotPhase::Waiting).count();
    assert_eq!((phases.len(), waiting), (3, 1), "{phases:?}");
    cluster.release_jobs();
    cluster.advance(Span::from_secs(10));
    assert!(others.iter().all(|node| installs(&cluster, *node)));
    same_state(&cluster);
}

#[test]
fn silent_members_do_not_hold_up_the_others() {
    let mut cluster = Cluster::with(7, &options());
    let leader = cluster.elect();
    write(&mut cluster, leader, 0..5);
    let others: Vec<NodeId> =
        cluster.replicas.keys().copied().filter(|&node| node != leader).take(3).collect();
    others.iter().for_each(|node| cluster.isolate(*node));
    write_past(&mut cluster, leader);
    cluster.hold_jobs = true;
    cluster.heal();
    cluster.advance(SECOND);
    let waits = |it: &SnapshotStatus| it.phase == SnapshotPhase::Waiting;
    let waiting = snapshots(&cluster, leader).into_iter().find(waits).expect("one waits").member;
    others.iter().filter(|node| **node != waiting).for_each(|node| cluster.isolate(*node));
    cluster.release_jobs();
    cluster.advance(Span::from_secs(10));
    assert!(installs(&cluster, waiting));
}

caught_by!(SilentMemberBlocksSnapshots, silent_members_do_not_hold_up_the_others());

#[test]
fn bytes_are_paced() {
    let slow = Options { snapshot_bytes_per_second: 100_000, ..options() };
    let mut cluster = Cluster::with(3, &slow);
    let leader = cluster.elect();
    let behind = cluster.node_other_than(leader);
    cluster.isolate(behind);
    for number in 0..5 {
        let ticket =
            cluster.submit(leader, put(&format!("b{number}"), &"v".repeat(200_000)), TIMEOUT);
        cluster.settle();
        assert!(matches!(cluster.answer(leader, ticket), Some(Ok(_))));
    }
    write_past(&mut cluster, leader);
    cluster.heal();
    cluster.advance(Span::from_secs(5));
    assert!(!installs(&cluster, behind), "a megabyte takes ten seconds");
    let status = snapshots(&cluster, leader)[0];
    assert!(status.rows_done > 0 && status.rows_done < status.rows, "{status:?}");
    cluster.advance(Span::from_secs(10));
    assert!(installs(&cluster, behind));
}

#[test]
fn an_answer_of_another_snapshot_changes_nothing() {
    let (mut cluster, leader, behind) = with_one_cut_off();
    write_past(&mut cluster, leader);
    cluster.hold_jobs = true;
    cluster.heal();
    cluster.advance(SECOND);
    let before = snapshots(&cluster, leader);
    for message in [
        SnapshotMessage::Progress { id: 1, next: 9, done: true },
        SnapshotMessage::Refused { id: 1, reason: SnapshotRefusal::DiskFull },
    ] {
        let message = PeerMessage::Snapshot(message);
        cluster.event(leader, Event::PeerMessage { from: behind, message });
    }
    cluster.settle();
    assert_eq!(snapshots(&cluster, leader), before);
}

/// Otherwise a crash would leave a state whose last entry has another term in the log, and the node
/// would refuse to start.
#[test]
fn state_is_not_saved_before_a_replacing_entry_is_durable() {
    let mut cluster = Cluster::with(3, &Options { save_after_entries: 1, ..Options::default() });
    let deposed = cluster.elect();
    let common = cluster.replicas[&deposed].raft().last_index();

    // These entries become durable, but the next leader replaces them.
    cluster.isolate(deposed);
    for _ in 0..10 {
        cluster.submit(deposed, put("k", "replaced"), SECOND);
    }
    assert_ne!(cluster.elect(), deposed);

    cluster.slow.insert(deposed, SECOND.times(3));
    cluster.heal();
    cluster.advance(SECOND.times(2));
    assert!(cluster.replicas[&deposed].view().machine.applied_index() > common);
    assert_eq!(cluster.replicas[&deposed].status().saved, common);

    cluster.advance(SECOND.times(4));
    assert!(cluster.replicas[&deposed].status().saved > common);
}

caught_by!(SaveTrustsReplacedEntry, state_is_not_saved_before_a_replacing_entry_is_durable());
