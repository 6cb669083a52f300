//! Tests what the join of one host costs the other learners: when they get its entries, and how
//! large these are.

use std::ops::RangeInclusive;

use quorumd_base::{NodeId, Span};

use crate::raft::Member;
use crate::replica::tests::cluster::{Cluster, lease, put};
use crate::replica::{Event, Ticket};
use crate::state::{Bind, Operation, Txn, TxnOperation};
use crate::wire::{MembersAction, WantedMembers, encode_frame};

const TIMEOUT: Span = Span::from_secs(5);
/// Longer than the pause between two rounds, and shorter than the delay of routine entries.
const MOMENT: Span = Span::from_millis(40);
const ONE: NodeId = NodeId(4);
const OTHER: NodeId = NodeId(5);

/// Returns a cluster with the learners 4 to 100, of which `ONE` and `OTHER` run, and its leader.
fn started() -> (Cluster, NodeId) {
    let mut cluster = Cluster::new(3);
    cluster.checks_senders = true;
    let leader = cluster.elect();
    cluster.advance(Span::from_secs(2));

    set_learners(&mut cluster, leader, 4..=100);
    for learner in [ONE, OTHER] {
        assert!(cluster.join(learner, &format!("n{learner}"), leader));
    }
    cluster.advance(Span::from_secs(2));
    // After an entry, the learners have no reason to request a read index for two seconds.
    cluster.submit(leader, put("k", "v"), TIMEOUT);
    cluster.advance(MOMENT);
    (cluster, leader)
}

fn set_learners(cluster: &mut Cluster, leader: NodeId, learners: RangeInclusive<u64>) {
    let member =
        |node| (NodeId(node), Member { name: format!("n{node}"), address: format!("n{node}:1") });
    let wanted = WantedMembers {
        base: cluster.replicas[&leader].members_index(),
        voters: (1..=3).map(member).collect(),
        learners: learners.map(member).collect(),
        ..WantedMembers::default()
    };
    cluster.order(leader, MembersAction::Change(wanted), TIMEOUT);
    cluster.advance(MOMENT);
}

fn write_record(cluster: &mut Cluster, at: NodeId, key: &'static str) {
    let then = vec![TxnOperation::Put { key: key.into(), value: "{}".into(), lease: None }];
    let ticket = cluster.submit(at, Operation::Txn(Txn { then, ..Txn::default() }), TIMEOUT);
    cluster.advance(MOMENT);
    assert!(matches!(cluster.answer(at, ticket), Some(Ok(_))), "{key}");
}

/// Returns whether `ONE` and `OTHER` have all entries of the leader.
fn are_current(cluster: &Cluster, leader: NodeId) -> [bool; 2] {
    let commit = |node| cluster.replicas[&node].raft().commit();
    [ONE, OTHER].map(|learner| commit(learner) == commit(leader))
}

#[test]
fn the_entries_of_a_join_reach_the_other_learners_together() {
    let (mut cluster, leader) = started();
    let before = cluster.replicas[&ONE].raft().last_index();
    write_record(&mut cluster, leader, "_joins/n101");
    set_learners(&mut cluster, leader, 4..=101);
    write_record(&mut cluster, leader, "_ephemeral/65");
    assert_eq!(cluster.replicas[&leader].raft().commit(), before.plus(3));
    assert_eq!(cluster.replicas[&ONE].raft().last_index(), before);

    cluster.advance(Span::from_millis(200));
    assert_eq!(are_current(&cluster, leader), [true, true]);
}

#[test]
fn other_entries_do_not_wait() {
    let (mut cluster, leader) = started();
    for key in ["app/config", "_paused/web", "_ca/rotation"] {
        write_record(&mut cluster, leader, "_joins/n101");
        write_record(&mut cluster, leader, key);
        assert_eq!(are_current(&cluster, leader), [true, true], "{key}");
    }

    // Any host may send the keepalives of this lease.
    cluster.submit(leader, Operation::GrantLease(lease(TIMEOUT, Bind::None)), TIMEOUT);
    cluster.advance(MOMENT);
    assert_eq!(are_current(&cluster, leader), [true, true]);
}

#[test]
fn a_learner_whose_caller_waits_gets_routine_entries_at_once() {
    let requests: [fn(&mut Cluster, NodeId) -> Ticket; 3] = [
        |cluster, _| cluster.read(ONE, TIMEOUT),
        |cluster, _| {
            cluster.submit(ONE, Operation::GrantLease(lease(TIMEOUT, Bind::Connection)), TIMEOUT)
        },
        |cluster, leader| {
            let revision = cluster.replicas[&leader].view().machine.revision();
            let (ticket, deadline) = (Ticket(1_000), cluster.now + TIMEOUT);
            cluster.event(ONE, Event::WaitRevision { ticket, revision, deadline });
            ticket
        },
    ];
    for (number, request) in requests.into_iter().enumerate() {
        let (mut cluster, leader) = started();
        // The leader accepts the first request of a node only if that knows the current members.
        set_learners(&mut cluster, leader, 4..=101);
        write_record(&mut cluster, leader, "_joins/n101");

        let ticket = request(&mut cluster, leader);
        cluster.advance(MOMENT);
        assert!(matches!(cluster.answer(ONE, ticket), Some(Ok(_))), "request {number}");
        assert_eq!(are_current(&cluster, leader), [true, false], "request {number}");
    }
}

#[test]
fn a_learner_gets_only_the_difference_between_two_configurations() {
    let (mut cluster, leader) = started();
    cluster.lose = |message| {
        message.raft().is_some_and(|it| it.to == ONE) && encode_frame(message).len() > 200
    };
    set_learners(&mut cluster, leader, 4..=101);
    set_learners(&mut cluster, leader, 4..=99);
    cluster.advance(Span::from_secs(1));

    let members = |node| cluster.replicas[&node].raft().membership();
    assert_eq!(members(OTHER), members(leader));
    assert_eq!(members(ONE), members(leader), "its link loses large messages");
}

/// The log of a new member begins with the configuration of its genesis, which is a later one.
#[test]
fn a_learner_that_has_another_previous_configuration_gets_the_whole_entry() {
    let mut cluster = Cluster::new(3);
    cluster.checks_senders = true;
    let leader = cluster.elect();
    // The first append, which is a probe, ends before the first configuration.
    for _ in 0..3 {
        cluster.submit(leader, put("k", &"v".repeat(700_000)), TIMEOUT);
        cluster.advance(Span::from_secs(1));
    }
    set_learners(&mut cluster, leader, 4..=4);
    let first = cluster.replicas[&leader].raft().membership_index();
    set_learners(&mut cluster, leader, 4..=5);

    assert!(cluster.join(ONE, "n4", leader));
    cluster.advance(Span::from_secs(3));
    let raft = |node| cluster.replicas[&node].raft();
    assert!(raft(leader).entry(first).is_some());
    assert_eq!(raft(ONE).entry(first), raft(leader).entry(first));
    assert_eq!(raft(ONE).commit(), raft(leader).commit());
}
