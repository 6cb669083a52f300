//! A replica whose state differs from that of a majority stops, and the others continue.
//!
//! A node diverges here as it would after a fault of its disk or memory. It starts from a saved
//! state in which one entry had another effect, with counters and a digest that match that state.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use quorumd_base::{Boot, Epoch, Index, NodeId, RequestId, Rng, Sequence, Span, Term, WallMillis};

use super::tests::cluster::{Cluster, blank_log, put};
use super::{Event, Options, Recovery, Replica};
use crate::raft::{Body, Entry, HardState, Membership, Payload, Role};
use crate::state::{Command, StateMachine};
use crate::storage::RecoveredLog;
use crate::wire::{DigestReport, FORMAT, PeerMessage, encode_command, stamp_command};

const EVERY: u64 = 16;
const TIMEOUT: Span = Span::from_secs(5);

fn command(index: u64, value: &str) -> Command {
    let sequence = Sequence(index);
    Command {
        request: RequestId { node: NodeId(99), boot: Boot(1), sequence },
        floor: Sequence(1),
        idempotency: None,
        agent: None,
        fence: None,
        uid: None,
        operation: put(&format!("old{index}"), value),
    }
}

/// Returns a log with four committed writes of an earlier term.
fn old_log(node: NodeId, size: u64, learners: &[u64]) -> RecoveredLog {
    let mut log = blank_log(node, size);
    let genesis = log.genesis.as_mut().expect("the log belongs to a cluster");
    let learners: BTreeSet<NodeId> = learners.iter().copied().map(NodeId).collect();
    let members = genesis.membership.members().clone();
    let voters = members.keys().copied().filter(|node| !learners.contains(node)).collect();
    genesis.membership = Membership::new(voters, BTreeSet::new(), learners, members)
        .expect("every member votes or learns");
    let entry = |index| {
        let bytes = stamp_command(WallMillis(1), &encode_command(&command(index, "right")));
        Entry { term: Term(1), index: Index(index), payload: Payload::Command(bytes) }
    };
    log.entries = (1..=4).map(entry).collect();
    log.hard_state = HardState { term: Term(1), vote: None, commit: Index(4) };
    log
}

/// Returns the state after the old entries. The third entry has written `third`.
fn machine(third: &str) -> StateMachine {
    let mut machine = StateMachine::new(Epoch(1)).at_least_in_format(FORMAT);
    for index in 1..=4 {
        let value = if index == 3 { third } else { "right" };
        machine.apply(Index(index), Term(1), WallMillis(1), &command(index, value));
    }
    machine
}

/// Starts a cluster in which the nodes `diverged` have diverged, each in its own way. Returns it
/// and its leader, whose first comparison was lost.
fn elected(size: u64, learners: &[u64], diverged: &[u64]) -> (Cluster, NodeId) {
    let options = Options { digest_every: EVERY, ..Options::default() };
    let mut cluster = cluster_with(&options, size, learners, diverged);
    cluster.lose = |message| matches!(message, PeerMessage::Digest(_));
    let leader = cluster.elect();
    cluster.lose = |_| false;
    (cluster, leader)
}

fn cluster_with(options: &Options, size: u64, learners: &[u64], diverged: &[u64]) -> Cluster {
    let mut cluster = Cluster::with(size, options);
    for node in (1..=size).map(NodeId) {
        let log = old_log(node, size, learners);
        let is_diverged = diverged.contains(&node.get());
        let third = if is_diverged { format!("wrong{node}") } else { "right".to_owned() };
        let recovery = Recovery { log, machine: Some(machine(&third)) };
        let rng = Rng::new(node.get());
        let replica = Replica::recover(recovery, options.clone(), rng, cluster.now);
        cluster.replicas.insert(node, replica.expect("the log fits the state"));
    }
    cluster
}

/// Writes until the members have compared their states again.
fn write_until_compared(cluster: &mut Cluster, at: NodeId) {
    for number in 0..EVERY {
        cluster.submit(at, put(&format!("k{number}"), "v"), TIMEOUT);
        cluster.settle();
    }
    cluster.advance(Span::from_millis(200));
}

fn stopped(cluster: &Cluster) -> Vec<u64> {
    cluster.diverged.keys().map(|node| node.get()).collect()
}

/// The learner or voter that has diverged stops, and the other nodes continue.
#[test]
fn diverged_member_stops() {
    for learners in [&[][..], &[4]] {
        let (mut cluster, leader) = elected(4, learners, &[4]);
        let (bad, good) = (NodeId(4), cluster.node_other_than(leader));
        assert_eq!(cluster.value(bad, "old3"), Some(Bytes::from_static(b"wrong4")));
        assert!(stopped(&cluster).is_empty(), "nothing was compared yet");
        write_until_compared(&mut cluster, good);

        assert_eq!(stopped(&cluster), [4]);
        let found = cluster.diverged[&bad];
        let right = cluster.replicas[&good].status();
        assert!(right.digests_agreed == found.index && found.own != found.expected);
        let write = cluster.submit(good, put("y", "v"), TIMEOUT);
        cluster.advance(Span::from_secs(2));
        assert!(matches!(cluster.answer(good, write), Some(Ok(_))));
        write_until_compared(&mut cluster, good);
        assert_eq!(stopped(&cluster), [4], "the others agree");
    }
}

/// Returns a cluster of three whose leader has diverged, that leader, and another node.
fn diverged_leader() -> (Cluster, NodeId, NodeId) {
    for diverged in 1..=3 {
        let (cluster, leader) = elected(3, &[], &[diverged]);
        if leader == NodeId(diverged) {
            let other = cluster.node_other_than(leader);
            return (cluster, leader, other);
        }
    }
    panic!("the diverged node was never elected");
}

/// The leader itself has diverged. It transfers leadership before it stops, so that the others need
/// only one election and no timeout.
#[test]
fn diverged_leader_transfers_leadership() {
    let (mut cluster, leader, other) = diverged_leader();
    let term = cluster.replicas[&leader].raft().term();
    write_until_compared(&mut cluster, other);
    assert_eq!(stopped(&cluster), [leader.get()]);
    let next = cluster.leader().expect("another node leads");
    assert!(next != leader, "the leader stopped before another node was elected");
    assert_eq!(cluster.replicas[&next].raft().term(), term.next(), "one election is enough");
    assert_eq!(cluster.replicas[&leader].raft().role(), Role::Follower);
    let write = cluster.submit(other, put("x", "v"), TIMEOUT);
    cluster.settle();
    assert!(matches!(cluster.answer(other, write), Some(Ok(_))));
}

/// The other voters cannot take over, because their messages do not arrive. The diverged leader
/// stops after an election timeout.
#[test]
fn diverged_leader_stops_without_a_successor() {
    let (mut cluster, leader, other) = diverged_leader();
    cluster.lose = |message| match message {
        PeerMessage::Raft(message) => matches!(message.body, Body::TimeoutNow),
        _ => false,
    };
    write_until_compared(&mut cluster, other);
    assert!(stopped(&cluster).is_empty(), "it waits for a successor");
    cluster.advance(Span::from_secs(2));
    assert_eq!(stopped(&cluster), [leader.get()]);
}

/// Nobody can tell which state is right, if two voters differ, or all of three.
#[test]
fn nobody_stops_without_a_quorum() {
    for (size, diverged) in [(2, &[2][..]), (3, &[2, 3])] {
        let (mut cluster, leader) = elected(size, &[], diverged);
        write_until_compared(&mut cluster, leader);
        write_until_compared(&mut cluster, leader);
        assert!(stopped(&cluster).is_empty(), "{size} voters");
        assert_eq!(cluster.replicas[&leader].status().digests_agreed, Index(0));
    }
}

/// Only two of three voters are up, and their digests differ. The third one decides later.
#[test]
fn diverged_member_stops_when_a_quorum_is_back() {
    let (mut cluster, leader) = elected(3, &[], &[3]);
    let other = if leader == NodeId(3) { NodeId(1) } else { NodeId(3) };
    let away = [1, 2, 3].map(NodeId).into_iter().find(|&node| node != leader && node != other);
    cluster.isolate(away.expect("there are three"));
    write_until_compared(&mut cluster, leader);
    assert!(stopped(&cluster).is_empty());
    cluster.heal();
    cluster.advance(Span::from_secs(3));
    write_until_compared(&mut cluster, leader);
    assert_eq!(stopped(&cluster), [3]);
}

#[test]
fn irrelevant_digests_are_ignored() {
    let (mut cluster, leader) = elected(3, &[], &[]);
    write_until_compared(&mut cluster, leader);
    let one = cluster.node_other_than(leader);
    let two = NodeId(6 - leader.get() - one.get());
    let agreed = cluster.replicas[&one].status().digests_agreed;
    assert!(agreed > Index(0));
    // Digests from one voter or from nodes that are not members, and about entries at which this
    // node has no digest or has agreed.
    for (from, index) in [
        (two, agreed),
        (two, Index(agreed.get() + EVERY)),
        (two, agreed.next()),
        (two, Index(1_000 * EVERY)),
        (leader, Index(1_000 * EVERY)),
        (NodeId(77), Index(agreed.get() + EVERY)),
        (NodeId(78), Index(agreed.get() + EVERY)),
    ] {
        let message = PeerMessage::Digest(DigestReport { index, digest: 1 });
        cluster.event(one, Event::PeerMessage { from, message });
        cluster.settle();
        assert!(stopped(&cluster).is_empty(), "{from} about {index}");
    }
    write_until_compared(&mut cluster, leader);
    assert!(stopped(&cluster).is_empty());
}

/// Starts a cluster that soon cuts its log. No digest has arrived yet, and none does until the test
/// sets `lose`. Returns the cluster and its leader.
fn uncompared(size: u64, learners: &[u64], diverged: &[u64]) -> (Cluster, NodeId) {
    let options = Options {
        log_retained_entries: 12,
        cut_entries_min: 1,
        save_after_entries: 4,
        ..Options::default()
    };
    let mut cluster = cluster_with(&options, size, learners, diverged);
    cluster.checks_senders = true;
    cluster.lose = |message| matches!(message, PeerMessage::Digest(_));
    let leader = cluster.elect();
    (cluster, leader)
}

/// Like [`uncompared`], and the leader is the one node that has diverged.
fn uncompared_leader(size: u64, learners: &[u64]) -> (Cluster, NodeId) {
    let (_, leader) = uncompared(size, learners, &[]);
    let (cluster, elected) = uncompared(size, learners, &[leader.get()]);
    assert_eq!(elected, leader, "the election does not depend on the state");
    (cluster, leader)
}

/// Makes a member miss more entries than the log keeps. Then all messages arrive again.
fn leave_behind(cluster: &mut Cluster, leader: NodeId, member: NodeId) {
    cluster.isolate(member);
    write_until_compared(cluster, leader);
    cluster.advance(Span::from_secs(2));
    write_until_compared(cluster, leader);
    cluster.heal();
    cluster.lose = |_| false;
}

fn is_right(cluster: &Cluster, node: NodeId) -> bool {
    cluster.value(node, "old3").as_deref() == Some(b"right")
}

#[test]
fn diverged_member_of_a_quiet_cluster_stops_within_seconds_of_a_write() {
    for learners in [&[][..], &[4]] {
        let (mut cluster, leader) = uncompared(4, learners, &[4]);
        cluster.lose = |_| false;
        cluster.submit(leader, put("k", "v"), TIMEOUT);
        cluster.advance(Span::from_secs(3));
        assert_eq!(stopped(&cluster), [4]);
    }
}

#[test]
fn idle_cluster_repeats_a_lost_comparison() {
    let (mut cluster, leader) = uncompared_leader(3, &[]);
    cluster.lose = |_| false;
    cluster.advance(Span::from_secs(12));
    assert_eq!(stopped(&cluster), [leader.get()]);
}

#[test]
fn idle_comparisons_write_nothing_and_send_little() {
    static SENT: AtomicU64 = AtomicU64::new(0);
    let (mut cluster, leader) = uncompared(5, &[4, 5], &[]);
    cluster.advance(TIMEOUT);
    cluster.lose = |message| {
        SENT.fetch_add(matches!(message, PeerMessage::Digest(_)).into(), Ordering::Relaxed);
        false
    };
    let writes = |cluster: &Cluster| cluster.replicas[&leader].writes.count;
    let before = writes(&cluster);
    cluster.advance(Span::from_secs(60));
    assert_eq!(SENT.swap(0, Ordering::Relaxed), 6 * 3 * 4, "six times from 3 voters to 4 others");
    assert_eq!(writes(&cluster), before);
}

#[test]
fn diverged_leader_passes_its_state_to_no_learner() {
    let (mut cluster, leader) = uncompared_leader(4, &[4]);
    leave_behind(&mut cluster, leader, NodeId(4));
    cluster.advance(Span::from_secs(10));
    assert!(cluster.installed.contains_key(&NodeId(4)));
    assert!(is_right(&cluster, NodeId(4)));
}

/// A copy of the leader's state would outvote the only voter that is right.
#[test]
fn disputed_snapshot_waits_until_the_operator_stops_a_node() {
    let (mut cluster, leader) = uncompared_leader(3, &[]);
    let behind = cluster.node_other_than(leader);
    leave_behind(&mut cluster, leader, behind);
    cluster.advance(Span::from_secs(30));
    assert!(cluster.installed.is_empty() && stopped(&cluster).is_empty());
    let write = cluster.submit(leader, put("k", "v"), TIMEOUT);
    cluster.settle();
    assert!(matches!(cluster.answer(leader, write), Some(Ok(_))), "the cluster still works");
    cluster.paused.insert(leader);
    cluster.advance(Span::from_secs(15));
    assert!(cluster.installed.contains_key(&behind) && is_right(&cluster, behind));
}

#[test]
fn voter_gets_an_unconfirmed_snapshot_if_the_third_voter_is_dead_or_cannot_write() {
    for is_dead in [true, false] {
        let (mut cluster, leader) = uncompared(3, &[], &[]);
        let behind = cluster.node_other_than(leader);
        let third = NodeId(6 - leader.get() - behind.get());
        leave_behind(&mut cluster, leader, behind);
        if is_dead {
            cluster.paused.insert(third);
        } else {
            cluster.event(third, Event::Disk { full: true });
            cluster.lose = |message| matches!(message, PeerMessage::Digest(_));
        }
        let write = cluster.submit(leader, put("k", "v"), TIMEOUT);
        cluster.advance(Span::from_secs(3));
        assert!(matches!(cluster.answer(leader, write), Some(Ok(_))));
    }
}

#[test]
fn voter_gets_no_unconfirmed_snapshot_while_the_cluster_commits_without_it() {
    let (mut cluster, leader) = uncompared_leader(3, &[]);
    let behind = cluster.node_other_than(leader);
    leave_behind(&mut cluster, leader, behind);
    cluster.lose = |message| matches!(message, PeerMessage::Digest(_));
    for _ in 0..20 {
        cluster.submit(leader, put("k", "v"), TIMEOUT);
        cluster.advance(Span::from_millis(500));
    }
    assert!(cluster.installed.is_empty());
}

#[test]
fn single_voter_confirms_its_own_snapshot() {
    let (mut cluster, leader) = uncompared(2, &[2], &[]);
    leave_behind(&mut cluster, leader, NodeId(2));
    cluster.advance(Span::from_secs(1));
    assert!(cluster.installed.contains_key(&NodeId(2)));
}
