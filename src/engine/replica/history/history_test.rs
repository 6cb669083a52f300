//! Tests clusters whose voters go back to snapshots of their disks.

use quorumd_base::{Boot, Epoch, Index, NodeId, Revision, Rng, Span, WallMillis};
use quorumd_testkit::caught_by;

use super::epoch::NewEpoch;
use crate::raft::HardState;
use crate::replica::tests::cluster::{Cluster, blank_log, hello, lock, put};
use crate::replica::{Event, Options, Recovery, Replica, RequestError, UnavailableReason};
use crate::state::{EpochStart, Operation, Outcome, QueueKind, QueueName};
use crate::storage::RecoveredLog;
use crate::wire::{DigestReport, FORMAT, Genesis, HelloAnswer, PeerMessage};

const SECOND: Span = Span::from_secs(1);
const HOUR: u64 = 3_600_000;
/// The time of the snapshots, in 2027.
const THEN: u64 = 1_800_000_000_000;
const LOST: RequestError = RequestError::Unavailable(UnavailableReason::HistoryLost);
const ALL: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

/// The disk of a node that has never saved its state.
#[derive(Clone)]
struct Disk {
    boot: Boot,
    hard_state: HardState,
    entries: Vec<crate::raft::Entry>,
}

fn start(cluster: &mut Cluster, node: NodeId, disk: Disk, options: Options) {
    start_in(FORMAT, cluster, node, disk, options);
}

/// Starts a node of a cluster that was bootstrapped in this format.
fn start_in(format: u32, cluster: &mut Cluster, node: NodeId, disk: Disk, options: Options) {
    let mut log = blank_log(node, 3);
    let (epoch, revision, format) = (Some(Epoch(5)), Some(Revision(100)), Some(format));
    log.genesis = log.genesis.map(|genesis| Genesis { epoch, revision, format, ..genesis });
    let Disk { boot, hard_state, entries } = disk;
    let log = RecoveredLog { boot: Boot(boot.get() + 1), hard_state, entries, ..log };
    let recovery = Recovery { log, machine: None };
    let replica = Replica::recover(recovery, options, Rng::new(node.get()), cluster.now);
    cluster.replicas.insert(node, replica.unwrap());
}

fn declared() -> Options {
    Options {
        has_voter_list: true,
        last_contact: Some(WallMillis(THEN)),
        // The stores of the harness do not go back.
        save_interval: Span::from_secs(100_000),
        ..Options::default()
    }
}

fn new_cluster() -> Cluster {
    let mut cluster = Cluster::new(3);
    cluster.set_clocks([THEN; 3]);
    let empty = Disk { boot: Boot(0), hard_state: HardState::default(), entries: Vec::new() };
    ALL.into_iter().for_each(|node| start(&mut cluster, node, empty.clone(), declared()));
    cluster.connect_all();
    cluster.elect();
    cluster.write(NodeId(1), "k", "old");
    cluster
}

impl Cluster {
    fn set_clocks(&mut self, clocks: [u64; 3]) {
        let passed = self.now.as_micros() / 1_000;
        self.clocks_at_start = ALL.into_iter().zip(clocks.map(|it| it - passed)).collect();
    }

    fn disk(&self, node: NodeId) -> Disk {
        let replica = &self.replicas[&node];
        let raft = replica.raft();
        let entry = |index| raft.entry(Index(index)).unwrap().clone();
        Disk {
            boot: replica.boot,
            hard_state: HardState {
                term: raft.term(),
                vote: raft.status().vote,
                commit: raft.commit(),
            },
            entries: (1..=raft.last_index().get()).map(entry).collect(),
        }
    }

    fn restore(&mut self, disks: &[Disk]) {
        for (node, disk) in ALL.into_iter().zip(disks) {
            start(self, node, disk.clone(), declared());
        }
    }

    /// Shows `to` the hello of `from`.
    fn greet(&mut self, from: NodeId, to: NodeId) {
        let wall = self.clocks(from).wall;
        self.replicas[&from].known_peers().set_time(wall);
        let hello = hello(&format!("n{from}"), self.replicas[&from].known_peers().profile());
        let mut known_peers = self.replicas[&to].known_peers();
        if matches!(known_peers.answer_hello(&hello), HelloAnswer::Accepted { .. }) {
            known_peers.mark_profile(&hello.profile);
        }
        drop(known_peers);
        self.event(to, Event::PeerUp { peer: from });
    }

    fn connect_all(&mut self) {
        let running = ALL.into_iter().filter(|node| !self.paused.contains(node));
        let running: Vec<NodeId> = running.collect();
        for &from in &running {
            running.iter().filter(|to| **to != from).for_each(|&to| self.greet(from, to));
        }
    }

    fn write(&mut self, node: NodeId, key: &str, value: &str) {
        let ticket = self.submit(node, put(key, value), Span::from_secs(5));
        self.advance(Span::from_secs(5));
        assert!(matches!(self.answer(node, ticket), Some(Ok(_))));
    }

    /// Requests a lock before there is a leader, and returns its token.
    fn token(&mut self, name: &str) -> u64 {
        let ticket = self.submit(NodeId(1), lock(name, Span::from_secs(60)), Span::from_secs(9));
        self.advance(Span::from_secs(9));
        match self.answer(NodeId(1), ticket) {
            Some(Ok(Outcome::Acquired { token, .. })) => token.get(),
            other => panic!("{other:?}"),
        }
    }

    fn epoch(&self) -> Epoch {
        self.replicas[&NodeId(1)].view().machine.epoch()
    }

    /// Restarts the first two voters, while the third has no links.
    fn restore_majority(&mut self, disks: &[Disk]) {
        self.paused.insert(NodeId(3));
        self.restore(&disks[..2]);
        self.connect_all();
        self.advance(Span::from_secs(5));
    }

    #[track_caller]
    fn assert_third_voter_has_left(&mut self) {
        let third = NodeId(3);
        let read = self.read(third, SECOND);
        let write = self.submit(third, put("k", "late"), SECOND);
        self.advance(SECOND);
        assert_eq!(self.answer(third, read), Some(&Err(LOST)));
        assert_eq!(self.answer(third, write), Some(&Err(LOST)));
        assert!(!self.replicas[&third].status().ready);
        assert_eq!(self.value(third, "k").unwrap(), "lost");
        self.write(NodeId(1), "others", "go on");
    }
}

/// Returns a cluster, and the snapshots from before its last writes.
fn after_snapshots() -> (Cluster, [Disk; 3]) {
    let mut cluster = new_cluster();
    let disks = ALL.map(|node| cluster.disk(node));
    (0..5).for_each(|_| cluster.write(NodeId(1), "k", "lost"));
    (cluster, disks)
}

#[test]
fn a_member_with_lost_entries_is_told_and_its_tokens_are_left_behind() {
    let (mut cluster, disks) = after_snapshots();
    let before = cluster.token("a");
    let kept = cluster.disk(NodeId(3)).entries;

    cluster.restore_majority(&disks);
    cluster.paused.clear();
    cluster.connect_all();
    assert!(cluster.token("b") > before);
    cluster.assert_third_voter_has_left();
    assert_eq!(cluster.disk(NodeId(3)).entries, kept);

    let leader = cluster.leader_among(&[1, 2]).unwrap();
    assert_eq!(cluster.replicas[&leader].status().peers_with_lost_entries, [NodeId(3)]);
    let epoch = cluster.epoch();
    cluster.connect_all();
    cluster.advance(SECOND);
    assert_eq!(cluster.epoch(), epoch, "one jump is enough");
}

#[test]
fn two_histories_with_the_same_terms_are_told_apart() {
    let mut cluster = new_cluster();
    let disks = ALL.map(|node| cluster.disk(node));
    cluster.restore_majority(&disks);
    cluster.paused.clear();
    cluster.write(NodeId(1), "k", "lost");
    let lost = cluster.replicas[&NodeId(3)].known_peers().profile().position.unwrap();

    cluster.restore_majority(&disks);
    (0..5).for_each(|_| cluster.write(NodeId(1), "k", "new"));
    assert_eq!(cluster.replicas[&NodeId(1)].raft().term_at(lost.index), Some(lost.term));
    cluster.paused.clear();
    cluster.connect_all();
    cluster.assert_third_voter_has_left();
}

#[test]
fn without_a_hello_an_append_or_a_read_index_shows_the_loss() {
    for loses_appends in [false, true] {
        let (mut cluster, disks) = after_snapshots();
        cluster.restore_majority(&disks);
        if loses_appends {
            cluster.lose = |message| message.is_bulky();
        }
        cluster.paused.clear();
        cluster.advance(Span::from_secs(3));
        assert_eq!(cluster.replicas[&NodeId(3)].status().lost_entry.is_some(), !loses_appends);

        let read = cluster.read(NodeId(3), SECOND);
        cluster.advance(SECOND);
        assert_eq!(cluster.answer(NodeId(3), read), Some(&Err(LOST)));
    }
}

#[test]
fn tokens_rise_with_the_slowest_clock_after_all_voters_were_long_absent() {
    let (mut cluster, disks) = after_snapshots();
    cluster.set_clocks([THEN + 900 * HOUR, THEN + HOUR, THEN + 2 * HOUR]);
    cluster.restore(&disks);
    cluster.connect_all();

    let micros_since_2026 = (THEN + HOUR - 1_767_225_600_000) * 1_000;
    assert_eq!(cluster.token("a") / 1_000_000, micros_since_2026 / 1_000_000);
    assert_eq!(cluster.value(NodeId(2), "k").unwrap(), "old");

    // The next leader has caught up before its election.
    let epoch = cluster.epoch();
    cluster.event(cluster.leader().unwrap(), Event::TransferLeadership);
    cluster.write(NodeId(1), "k", "new");
    assert_eq!(cluster.epoch(), epoch);
}

#[test]
fn short_outages_single_clocks_and_clusters_from_init_keep_the_numbers() {
    let (soon, late) = (THEN + HOUR / 6, THEN + HOUR);
    for (clocks, has_voter_list) in [
        ([soon; 3], true),
        ([late, soon, soon], true),
        ([soon, late, soon], true),
        ([soon, soon, late], true),
        ([late; 3], false),
    ] {
        let mut cluster = new_cluster();
        let epoch = cluster.epoch();
        cluster.set_clocks(clocks);
        for node in ALL {
            let disk = cluster.disk(node);
            start(&mut cluster, node, disk, Options { has_voter_list, ..declared() });
        }
        cluster.connect_all();
        assert!(cluster.token("a") < 200);
        assert_eq!(cluster.epoch(), epoch, "{clocks:?}");
    }
}

/// Restores all voters an hour later, and delivers so many messages after the election.
fn elected_after_restore(delivered: usize) -> (Cluster, NodeId) {
    let (mut cluster, disks) = after_snapshots();
    cluster.set_clocks([THEN + HOUR; 3]);
    cluster.restore(&disks);
    cluster.connect_all();
    while cluster.leader().is_none() {
        cluster.advance_a_little();
        cluster.deliver_some(1);
    }
    cluster.deliver_some(delivered);

    let leader = cluster.leader().unwrap();
    (cluster, leader)
}

#[test]
#[ignore = "slow"]
fn tokens_rise_whenever_the_first_leader_after_a_restore_dies() {
    for delivered in 0..40 {
        let (mut cluster, leader) = elected_after_restore(delivered);
        cluster.paused.insert(leader);
        let other = cluster.node_other_than(leader);
        cluster.write(other, "k", "new");
        let revision = cluster.replicas[&other].view().machine.revision();
        assert!(revision > Revision(1_000_000), "after {delivered} messages");
    }
}

#[test]
fn a_reservation_of_the_administration_does_not_prevent_the_jump() {
    let mut cluster = new_cluster();
    cluster.write(NodeId(1), "_access/admin", r#"{"nodes": ["deploy"], "admin": true}"#);
    let disks = ALL.map(|node| cluster.disk(node));
    cluster.set_clocks([THEN + HOUR; 3]);
    cluster.restore(&disks);
    cluster.connect_all();
    assert!(cluster.token("a") > 1_000_000);
}

#[test]
#[ignore = "slow"]
fn a_deposed_leader_causes_no_later_jump() {
    for delivered in 0..30 {
        let (mut cluster, leader) = elected_after_restore(delivered);
        cluster.isolate(leader);
        let other = cluster.node_other_than(leader);
        cluster.write(other, "k", "new");
        let epoch = cluster.replicas[&other].view().machine.epoch();

        cluster.heal();
        cluster.write(leader, "k", "newer");
        assert_eq!(cluster.epoch(), epoch, "after {delivered} messages");
    }
}

#[test]
fn one_voter_with_a_list_makes_the_cluster_declared() {
    for listed in ALL {
        let (mut cluster, disks) = after_snapshots();
        cluster.set_clocks([THEN + HOUR; 3]);
        for (node, disk) in ALL.into_iter().zip(disks) {
            start(
                &mut cluster,
                node,
                disk,
                Options { has_voter_list: node == listed, ..declared() },
            );
        }
        cluster.connect_all();
        assert!(cluster.token("a") > 1_000_000);
    }
}

#[test]
#[ignore = "slow"]
fn a_member_that_connects_during_a_jump_has_its_numbers_exceeded_too() {
    let far_ahead = Revision(1 << 50);
    for delivered in 0..30 {
        let (mut cluster, leader) = elected_after_restore(delivered);
        let mut profile = cluster.replicas[&leader].known_peers().profile();
        profile.node = NodeId(9);
        let position = profile.position.as_mut().unwrap();
        (position.index, position.revision) = (Index(1_000), far_ahead);
        cluster.replicas[&leader].known_peers().mark_profile(&profile);
        cluster.event(leader, Event::PeerUp { peer: profile.node });
        assert!(cluster.token("a") > far_ahead.get(), "after {delivered} messages");
    }
}

#[test]
fn a_voter_of_later_terms_does_not_depose_the_restored_majority() {
    let (mut cluster, disks) = after_snapshots();
    for _ in 0..3 {
        let now = ALL.map(|node| cluster.disk(node));
        cluster.restore_majority(&now);
        cluster.paused.clear();
        cluster.write(NodeId(1), "k", "lost");
    }
    let before = cluster.token("a");

    cluster.restore_majority(&disks);
    let term = cluster.replicas[&NodeId(1)].raft().term();
    assert!(cluster.replicas[&NodeId(3)].raft().term() > term);
    cluster.paused.clear();
    cluster.connect_all();
    assert!(cluster.token("b") > before);
    cluster.assert_third_voter_has_left();
    assert_eq!(cluster.replicas[&NodeId(1)].raft().term(), term);
}

#[test]
fn a_deposed_leader_takes_no_entry_of_its_successor_for_lost() {
    let mut cluster = new_cluster();
    let old = cluster.leader().unwrap();
    cluster.paused.insert(old);
    cluster.write(cluster.node_other_than(old), "k", "new");

    cluster.paused.clear();
    cluster.connect_all();
    cluster.write(old, "k", "newer");
    assert!(cluster.replicas.values().all(|replica| replica.status().ready));
}

/// Lets copies of the first two voters stop the third one. Then the originals are back.
fn after_copies(in_between: impl FnOnce(&mut Cluster)) -> Cluster {
    let (mut cluster, disks) = after_snapshots();
    let originals = [1, 2].map(|node| cluster.replicas.remove_entry(&NodeId(node)).unwrap());
    cluster.restore_majority(&disks);
    cluster.paused.clear();
    cluster.connect_all();
    cluster.assert_third_voter_has_left();

    cluster.replicas.extend(originals);
    in_between(&mut cluster);
    cluster.connect_all();
    cluster.advance(Span::from_secs(9));
    cluster
}

#[test]
fn a_member_that_copies_have_stopped_accepts_the_originals_and_returns() {
    let mut cluster = after_copies(|cluster| {
        let original = hello("n1", cluster.replicas[&NodeId(1)].known_peers().profile());
        let response = cluster.replicas[&NodeId(3)].known_peers().answer_hello(&original);
        assert!(matches!(response, HelloAnswer::Accepted { .. }), "{response:?}");
    });
    assert!(cluster.replicas[&NodeId(3)].status().ready);
    cluster.write(NodeId(3), "k", "back");
    assert_eq!(cluster.value(NodeId(3), "others"), None);
}

#[test]
fn a_stopped_member_still_refuses_a_voter_that_went_back() {
    after_copies(|cluster| {
        let mut older = hello("n1", cluster.replicas[&NodeId(1)].known_peers().profile());
        older.profile.boot = Boot(0);
        let mut known_peers = cluster.replicas[&NodeId(3)].known_peers();
        known_peers.mark_profile(&older.profile);
        let refused = HelloAnswer::Refused(crate::wire::HelloRefusal::RolledBack);
        assert_eq!(known_peers.answer_hello(&older), refused);
    });
}

#[test]
fn a_compacted_log_brings_no_stopped_member_back() {
    let mut cluster = after_copies(|cluster| {
        cluster.paused.insert(NodeId(3));
        cluster.advance(Span::from_secs(5));
        cluster.write(NodeId(1), "k", "new");
        for node in [NodeId(1), NodeId(2)] {
            let raft = &mut cluster.replicas.get_mut(&node).unwrap().raft;
            raft.compact(raft.commit());
        }
        cluster.paused.clear();
    });
    cluster.assert_third_voter_has_left();
}

/// The options of a voter from `init`, which has last had a leader at the time of the snapshots.
fn following_clock() -> Options {
    Options { follows_clock: true, has_voter_list: false, ..declared() }
}

fn revision_at(wall: u64) -> u64 {
    (wall - 1_767_225_600_000) * 1_000
}

impl Cluster {
    fn restart_with(&mut self, nodes: &[NodeId], options: &Options) {
        for &node in nodes {
            let disk = self.disk(node);
            start(self, node, disk, options.clone());
        }
        self.connect_all();
    }
}

#[test]
fn one_wrong_clock_neither_prevents_nor_lengthens_a_rise() {
    let soon = THEN + HOUR / 12;
    for clocks in [[soon; 3], [soon, HOUR, soon], [THEN + 900 * HOUR, soon, soon]] {
        let mut cluster = new_cluster();
        let epoch = cluster.epoch();
        cluster.set_clocks(clocks);
        cluster.restart_with(&ALL, &following_clock());
        let token = cluster.token("a");
        assert!((revision_at(soon)..revision_at(soon + 9_000)).contains(&token), "{clocks:?}");
        assert_eq!(cluster.epoch(), epoch);
    }
}

#[test]
fn only_the_restart_of_a_quorum_raises_the_numbers() {
    for (nodes, rises) in [(&ALL[..1], false), (&ALL[1..2], false), (&ALL[..], true)] {
        let mut cluster = new_cluster();
        cluster.restart_with(nodes, &following_clock());
        assert_eq!(cluster.token("a") > revision_at(THEN), rises, "{nodes:?}");
    }
}

#[test]
fn a_jump_for_a_later_snapshot_also_reaches_the_clock() {
    let (mut cluster, disks) = after_snapshots();
    let later = cluster.disk(NodeId(3));
    let soon = THEN + HOUR / 12;
    cluster.set_clocks([soon; 3]);
    for (node, disk) in ALL.into_iter().zip([disks[0].clone(), disks[1].clone(), later]) {
        start(&mut cluster, node, disk, following_clock());
    }
    cluster.connect_all();
    cluster.paused.insert(NodeId(3));
    let epoch = cluster.epoch();
    assert!(cluster.token("a") > revision_at(soon));
    assert!(cluster.epoch() > epoch);
}

#[test]
fn in_format_8_nothing_rises_and_only_a_declared_cluster_jumps() {
    let mut cluster = Cluster::new(3);
    cluster.set_clocks([THEN + HOUR; 3]);
    let empty = Disk { boot: Boot(0), hard_state: HardState::default(), entries: Vec::new() };
    for (node, format) in ALL.into_iter().zip([9, 9, 8]) {
        start_in(8, &mut cluster, node, empty.clone(), Options { format, ..following_clock() });
    }
    cluster.connect_all();
    let leader = cluster.elect();
    assert!(cluster.token("a") < 200);

    // The snapshots may be from before the upgrade, so the leader makes up for the rise.
    assert_ne!(leader, NodeId(3));
    let disk = cluster.disk(NodeId(3));
    start_in(8, &mut cluster, NodeId(3), disk, following_clock());
    cluster.connect_all();
    cluster.advance(Span::from_secs(5));
    assert!(cluster.token("b") > revision_at(THEN + HOUR));
}

const SOON: u64 = THEN + HOUR / 12;

/// Returns a cluster that has settled after its first rise, and whose clocks show a later time.
fn settled() -> Cluster {
    let mut cluster = new_cluster();
    cluster.restart_with(&ALL, &following_clock());
    cluster.write(NodeId(1), "k", "old");
    cluster.set_clocks([SOON; 3]);
    cluster
}

impl Cluster {
    fn rises(&self, node: NodeId) -> usize {
        self.replicas[&node].view().machine.rises().count()
    }

    /// Lets each voter lead once.
    fn lead_in_turns(&mut self) {
        for next in ALL {
            let leader = self.leader().unwrap();
            let now = self.now;
            if leader != next {
                self.replicas.get_mut(&leader).unwrap().raft.transfer(now, next).unwrap();
            }
            self.write(leader, "k", "newer");
            assert_eq!(self.leader(), Some(next));
        }
    }

    fn assert_has_risen(&mut self, node: NodeId) {
        self.write(node, "k", "new");
        let revision = self.replicas[&node].view().machine.revision().get();
        assert!((revision_at(SOON)..revision_at(SOON + 60_000)).contains(&revision), "{revision}");
    }
}

/// A leader that took another jump for its own rise would give the write a lost revision.
#[test]
fn the_rise_of_a_leader_precedes_all_other_commands() {
    let mut cluster = settled();
    // With slow disks, the new leader takes a while to apply its first entry, and so to decide.
    cluster.slow.extend(ALL.map(|node| (node, Span::from_millis(20))));
    cluster.restart_with(&ALL, &following_clock());
    let leader = (0..2_000).find_map(|_| {
        cluster.advance(Span::from_millis(5));
        cluster.leader()
    });
    let leader = leader.expect("ten seconds are enough to elect");

    let start = EpochStart::draw(WallMillis(THEN), 1);
    cluster.submit(leader, Operation::Jump { start, has_lost_writes: false }, SECOND.times(5));
    let write = cluster.submit(leader, put("k", "new"), SECOND.times(5));
    cluster.settle();
    let replica = &cluster.replicas[&leader];
    assert_eq!(replica.new_epoch, NewEpoch::Undecided);
    assert!(replica.admission.accepted().len() >= 2, "both are accepted before the rise");

    cluster.advance(SECOND.times(5));
    match cluster.answer(leader, write) {
        Some(Ok(Outcome::Put { revision, .. })) => assert!(revision.get() > revision_at(SOON)),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_rolling_restart_causes_no_rise() {
    let mut cluster = settled();
    cluster.set_clocks([SOON, SOON - 3_000, SOON]);
    let before = (cluster.rises(NodeId(1)), cluster.epoch());
    for node in ALL.into_iter().cycle().take(7) {
        // The leader is one of them, and is replaced while it is away.
        cluster.paused.insert(node);
        cluster.advance(Span::from_secs(5));
        cluster.paused.clear();
        cluster.restart_with(&[node], &following_clock());
        cluster.advance(SECOND);
        assert!(cluster.replicas[&node].status().ready);
    }
    cluster.write(NodeId(1), "k", "new");
    assert_eq!((cluster.rises(NodeId(1)), cluster.epoch()), before);
}

#[test]
fn the_vote_of_a_voter_that_has_just_started_causes_a_rise() {
    for running in ALL {
        let mut cluster = settled();
        let [restored, absent] = [1, 2].map(|step| NodeId((running.get() + step - 1) % 3 + 1));
        cluster.paused.extend([restored, absent]);
        cluster.advance(Span::from_secs(5));
        cluster.paused.remove(&restored);
        cluster.restart_with(&[restored], &following_clock());
        cluster.assert_has_risen(running);
    }
}

#[test]
fn a_leader_that_has_missed_its_successor_rises_without_an_election() {
    let mut cluster = settled();
    let leader = cluster.leader().unwrap();
    let term = cluster.replicas[&leader].raft().term();
    let restored = cluster.node_other_than(leader);
    cluster.paused.extend(ALL.into_iter().filter(|node| ![leader, restored].contains(node)));
    cluster.restart_with(&[restored], &following_clock());
    cluster.assert_has_risen(leader);
    assert_eq!(cluster.replicas[&leader].raft().term(), term);
}

#[test]
fn a_rise_that_has_followed_a_slow_clock_is_repeated_when_the_third_voter_connects() {
    for slow in [0, 1] {
        for changes_leader in [false, true] {
            let mut cluster = settled();
            let mut clocks = [SOON; 3];
            clocks[slow] = THEN - HOUR;
            cluster.set_clocks(clocks);
            cluster.paused.insert(NodeId(3));
            cluster.restart_with(&ALL, &following_clock());
            assert!(cluster.token("a") < revision_at(SOON), "nobody waits for the third voter");
            let epoch = cluster.epoch();

            if changes_leader {
                cluster.event(cluster.leader_among(&[1, 2]).unwrap(), Event::TransferLeadership);
                cluster.advance(SECOND);
            }
            cluster.paused.clear();
            cluster.connect_all();
            cluster.assert_has_risen(NodeId(1));
            assert!(cluster.epoch() > epoch, "a watch may have seen that token in both histories");
        }
    }
}

#[test]
fn a_clock_that_has_been_corrected_since_its_hello_does_not_count() {
    for wrong in [THEN - HOUR, SOON + HOUR] {
        let mut cluster = settled();
        cluster.set_clocks([SOON, wrong, SOON]);
        cluster.paused.insert(NodeId(2));
        cluster.advance(Span::from_secs(5));
        cluster.paused.clear();
        cluster.restart_with(&[NodeId(2)], &following_clock());
        cluster.write(NodeId(2), "k", "old");

        cluster.set_clocks([wrong, SOON, SOON]);
        cluster.paused.insert(NodeId(2));
        cluster.restart_with(&ALL[..2], &following_clock());
        cluster.write(NodeId(3), "k", "old");
        cluster.paused.clear();
        cluster.connect_all();
        cluster.assert_has_risen(NodeId(3));
    }
}

#[test]
fn digests_of_lost_entries_do_not_stop_a_voter_that_has_kept_running() {
    let mut cluster = settled();
    let running = cluster.leader().unwrap();
    let others = Vec::from_iter(ALL.into_iter().filter(|node| *node != running));
    let index = cluster.replicas[&running].raft().last_index().next();
    for (&from, later) in others.iter().flat_map(|from| (0..4).map(move |later| (from, later))) {
        let report = DigestReport { index: Index(index.get() + later), digest: 7 };
        cluster.event(running, Event::PeerMessage { from, message: PeerMessage::Digest(report) });
    }

    cluster.paused.insert(others[1]);
    cluster.restart_with(&others[..1], &following_clock());
    cluster.advance(Span::from_secs(5));
    let agreed = cluster.replicas[&running].status().digests_agreed;
    assert!((index.get()..index.get() + 4).contains(&agreed.get()), "{agreed} after {index}");
    assert!(!cluster.replicas[&running].stopped);
}

#[test]
fn a_short_rise_is_repaired_once_whoever_leads_later() {
    let mut cluster = settled();
    cluster.set_clocks([SOON, SOON - 3_000, SOON]);
    cluster.paused.insert(NodeId(3));
    cluster.restart_with(&ALL, &following_clock());
    cluster.write(NodeId(1), "k", "new");
    let leader = cluster.leader_among(&[1, 2]).unwrap();
    let first = cluster.epoch();

    cluster.paused.clear();
    cluster.greet(NodeId(3), leader);
    cluster.greet(leader, NodeId(3));
    cluster.advance(SECOND);
    let repaired = cluster.epoch();
    let revision = cluster.replicas[&leader].view().machine.revision().get();
    assert!(repaired > first && revision <= revision_at(cluster.clocks(NodeId(1)).wall.0));
    cluster.advance(Span::from_secs(2));

    cluster.connect_all();
    cluster.lead_in_turns();
    assert_eq!(cluster.epoch(), repaired);
}

caught_by!(JumpOutrunsClock, a_short_rise_is_repaired_once_whoever_leads_later());

/// Returns a cluster whose first two voters have risen with a slow clock, and the epoch then.
fn after_short_rise() -> (Cluster, Epoch) {
    let mut cluster = settled();
    cluster.set_clocks([SOON - 60_000, SOON, SOON]);
    cluster.paused.insert(NodeId(3));
    cluster.restart_with(&ALL, &following_clock());
    cluster.write(NodeId(1), "k", "new");
    let epoch = cluster.epoch();
    (cluster, epoch)
}

#[test]
fn a_correct_rise_does_not_hide_an_earlier_short_one() {
    let (mut cluster, epoch) = after_short_rise();
    cluster.set_clocks([cluster.clocks(NodeId(2)).wall.0; 3]);
    cluster.restart_with(&[NodeId(1)], &following_clock());
    cluster.assert_has_risen(NodeId(2));
    assert_eq!(cluster.epoch(), epoch);

    cluster.paused.clear();
    cluster.connect_all();
    cluster.lead_in_turns();
    assert!(cluster.epoch() > epoch);
}

#[test]
fn a_voter_with_a_slow_clock_that_applies_a_correct_rise_late_causes_no_jump() {
    let mut cluster = settled();
    cluster.set_clocks([SOON, SOON, SOON - 60_000]);
    cluster.paused.insert(NodeId(3));
    cluster.restart_with(&ALL, &following_clock());
    cluster.assert_has_risen(NodeId(1));
    let (epoch, leader) = (cluster.epoch(), cluster.leader_among(&[1, 2]).unwrap());

    cluster.paused.clear();
    cluster.greet(NodeId(3), leader);
    cluster.greet(leader, NodeId(3));
    cluster.advance(SECOND);
    cluster.connect_all();
    cluster.lead_in_turns();
    assert_eq!(cluster.epoch(), epoch);
}

#[test]
fn a_late_voter_causes_no_second_rise_if_the_first_was_right() {
    for clocks in [[SOON; 3], [SOON, SOON + HOUR, SOON], [SOON, SOON, SOON + HOUR], [SOON, SOON, 0]]
    {
        let mut cluster = settled();
        cluster.set_clocks(clocks.map(|it| it.max(HOUR)));
        cluster.paused.insert(NodeId(3));
        cluster.restart_with(&ALL, &following_clock());
        cluster.assert_has_risen(NodeId(1));
        let rises = cluster.rises(NodeId(1));

        cluster.paused.clear();
        cluster.connect_all();
        cluster.write(NodeId(3), "k", "later");
        assert_eq!(cluster.rises(NodeId(1)), rises, "{clocks:?}");
    }
}

#[test]
fn a_waiter_that_does_not_fetch_its_new_token_loses_its_entry() {
    let mut cluster = new_cluster();
    let [holder, waiter, next] = [(); 3].map(|()| {
        let ticket = cluster.submit(NodeId(1), lock("l", Span::from_secs(600)), SECOND);
        cluster.advance(SECOND);
        match cluster.answer(NodeId(1), ticket) {
            Some(&Ok(Outcome::Acquired { token, .. })) => token,
            other => panic!("{other:?}"),
        }
    });
    let queue = QueueName { kind: QueueKind::Lock, name: "l".into() };
    let release = Operation::Release { queue: queue.clone(), token: holder, by: None };
    for operation in [Operation::Rise { revision: Revision(1_000) }, release] {
        cluster.submit(NodeId(1), operation, SECOND);
        cluster.advance(SECOND);
    }

    let late = |cluster: &Cluster| {
        let view = cluster.replicas[&NodeId(1)].view();
        [waiter, next].map(|token| view.machine.is_late_holder(token))
    };
    cluster.advance(Span::from_secs(8));
    assert_eq!(late(&cluster), [true, false]);
    cluster.advance(Span::from_secs(4));
    assert_eq!(late(&cluster), [false, true], "the next waiter has its own time");
    assert!(cluster.replicas[&NodeId(1)].view().machine.place(&queue, waiter).is_none());
}
