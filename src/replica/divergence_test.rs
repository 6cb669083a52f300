//! A replica whose state differs from that of a majority stops, and the others continue.
//!
//! A node diverges here as it would after a fault of its disk or memory. It starts from a saved
//! state in which one entry had another effect, with counters and a digest that match that state.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::base::{Boot, Epoch, Index, NodeId, RequestId, Rng, Sequence, Span, Term, WallMillis};
use crate::raft::{Body, Entry, HardState, Membership, Payload, Role};
use crate::replica::cluster_test::{Cluster, blank_log, put};
use crate::replica::{Event, Options, Recovery, Replica};
use crate::state::{Command, StateMachine};
use crate::storage::RecoveredLog;
use crate::wire::{DigestReport, PeerMessage, encode_command, stamp_command};

const EVERY: u64 = 16;
const TIMEOUT: Span = Span::from_secs(5);

fn command(index: u64, value: &str) -> Command {
    let sequence = Sequence(index);
    Command {
        request: RequestId { node: NodeId(99), boot: Boot(1), sequence },
        floor: Sequence(1),
        idempotency: None,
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
    let mut machine = StateMachine::new(Epoch(1));
    for index in 1..=4 {
        let value = if index == 3 { third } else { "right" };
        machine.apply(Index(index), Term(1), WallMillis(1), &command(index, value));
    }
    machine
}

/// Starts a cluster in which the nodes `diverged` have diverged, each in its own way.
fn cluster(size: u64, learners: &[u64], diverged: &[u64]) -> Cluster {
    let options = Options { digest_every: EVERY, ..Options::default() };
    let mut cluster = Cluster::with(size, &options);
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
        let mut cluster = cluster(4, learners, &[4]);
        let leader = cluster.elect();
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
        let mut cluster = cluster(3, &[], &[diverged]);
        let leader = cluster.elect();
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
        let mut cluster = cluster(size, &[], diverged);
        let leader = cluster.elect();
        write_until_compared(&mut cluster, leader);
        write_until_compared(&mut cluster, leader);
        assert!(stopped(&cluster).is_empty(), "{size} voters");
        assert_eq!(cluster.replicas[&leader].status().digests_agreed, Index(0));
    }
}

/// Only two of three voters are up, and their digests differ. The third one decides later.
#[test]
fn diverged_member_stops_when_a_quorum_is_back() {
    let mut cluster = cluster(3, &[], &[3]);
    let leader = cluster.elect();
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
    let mut cluster = cluster(3, &[], &[]);
    let leader = cluster.elect();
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
        (leader, agreed.next()),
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
