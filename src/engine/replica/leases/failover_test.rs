//! What happens to leases when the leader dies or a daemon restarts, and when a witness leads.

use std::collections::BTreeSet;

use crate::base::{LeaseId, NodeId, Rng, Span, limits};
use crate::engine::replica::tests::cluster::{Cluster, blank_log, put};
use crate::engine::replica::{Event, Options, Recovery, Replica};
use crate::engine::state::{Bind, Operation};

const TTL: Span = Span::from_secs(3);
const MOMENT: Span = Span::from_millis(110);
const WITNESS: NodeId = NodeId(1);

/// Returns three voters, of which one is a witness, and their leader.
fn elected(format: u32) -> (Cluster, NodeId) {
    let mut options = Options { format, ..Options::default() };
    let mut cluster = Cluster::with(3, &options);
    options.raft.is_witness = true;
    let recovery = Recovery { log: blank_log(WITNESS, 3), machine: None };
    let witness = Replica::recover(recovery, options, Rng::new(1), cluster.now).unwrap();
    cluster.replicas.insert(WITNESS, witness);
    let leader = cluster.elect();
    let term = cluster.replicas[&leader].raft().term();
    cluster.submit(leader, Operation::RaiseFormat { term, format }, TTL);
    cluster.settle();
    assert_eq!(cluster.replicas[&leader].status().format, format);
    assert_ne!(leader, WITNESS);
    (cluster, leader)
}

fn third(leader: NodeId) -> NodeId {
    NodeId(5 - leader.get())
}

fn lives(cluster: &Cluster, lease: LeaseId) -> bool {
    cluster.replicas[&WITNESS].view().machine.lease(lease).is_some()
}

#[track_caller]
fn assert_ends_after(cluster: &mut Cluster, lease: LeaseId, span: Span) {
    cluster.advance(span.less(MOMENT));
    assert!(lives(cluster, lease), "the lease has ended early");
    cluster.advance(MOMENT.times(2));
    assert!(!lives(cluster, lease), "the lease has not ended");
}

#[test]
fn lease_ends_in_time_if_the_leader_dies_with_its_holder() {
    let (mut cluster, leader) = elected(2);
    let lease = cluster.grant(leader, TTL, Bind::None);
    cluster.isolate(leader);
    assert_ends_after(&mut cluster, lease, TTL);
}

#[test]
fn leader_that_hears_nobody_is_replaced_as_fast_as_a_dead_one() {
    let (mut cluster, leader) = elected(2);
    let lease = cluster.grant(leader, TTL, Bind::None);
    cluster.cut = BTreeSet::from([(WITNESS, leader), (third(leader), leader)]);
    let election = Span::from_secs(1);
    cluster.advance(election);
    assert_eq!(cluster.leader(), Some(third(leader)));
    assert_ends_after(&mut cluster, lease, TTL.less(election));
}

#[test]
fn votes_of_format_1_give_leases_their_full_time() {
    let (mut cluster, leader) = elected(1);
    let lease = cluster.grant(leader, TTL, Bind::None);
    assert!(cluster.replicas[&leader].view().restart_notice(leader, cluster.now).is_none());
    cluster.isolate(leader);
    cluster.advance(TTL + Options::default().raft.election_timeout.less(MOMENT));
    assert!(lives(&cluster, lease));
}

#[test]
fn renewal_counts_that_only_a_voter_of_the_new_leader_has_seen() {
    let (mut cluster, leader) = elected(2);
    let lease = cluster.grant(leader, TTL, Bind::None);
    cluster.cut.insert((leader, third(leader)));
    cluster.advance(Span::from_secs(2));
    cluster.keepalive(leader, lease, TTL);
    cluster.settle();
    cluster.isolate(leader);
    assert_ends_after(&mut cluster, lease, TTL);
}

#[test]
fn holders_can_renew_after_a_long_time_without_a_leader() {
    let (mut cluster, leader) = elected(2);
    let lease = cluster.grant(leader, TTL.times(10), Bind::None);
    cluster.isolate(leader);
    cluster.isolate(WITNESS);
    cluster.advance(Span::from_secs(100));
    cluster.heal();
    cluster.advance(Span::from_secs(10));
    assert!(lives(&cluster, lease));
    cluster.advance(Span::from_secs(2));
    assert!(!lives(&cluster, lease));
}

#[test]
fn announced_restart_prolongs_only_the_short_leases_of_its_node() {
    let (mut cluster, leader) = elected(2);
    let long = cluster.grant(leader, limits::RESTART_TTL, Bind::None);
    cluster.advance(Span::from_secs(7));
    let (own, other) =
        (cluster.grant(leader, TTL, Bind::None), cluster.grant(WITNESS, TTL, Bind::None));
    let notice = cluster.replicas[&leader].view().restart_notice(leader, cluster.now).unwrap();
    cluster.submit(leader, notice.operation, TTL);
    cluster.settle();
    assert_eq!(cluster.promise(leader, own).unwrap().valid_for, Span::from_millis(9_375));
    cluster.isolate(leader);
    assert_ends_after(&mut cluster, other, TTL);
    assert_eq!(cluster.replicas[&WITNESS].view().machine.restarts_before(long).count(), 0);
    assert_ends_after(&mut cluster, own, limits::RESTART_TTL.less(TTL + MOMENT));
}

#[test]
fn next_leader_does_not_prolong_an_announced_restart() {
    let (mut cluster, leader) = elected(2);
    let lease = cluster.grant(leader, TTL, Bind::None);
    let notice = cluster.replicas[&leader].view().restart_notice(leader, cluster.now).unwrap();
    cluster.submit(leader, notice.operation, TTL);
    cluster.advance(TTL);
    cluster.submit(leader, put("k", "v"), TTL);
    cluster.settle();
    cluster.event(leader, Event::TransferLeadership);
    assert_ends_after(&mut cluster, lease, limits::RESTART_TTL.less(TTL));
}

#[test]
fn expiry_that_was_decided_before_the_announcement_is_void() {
    let (mut cluster, leader) = elected(2);
    let lease = cluster.grant(leader, TTL, Bind::None);
    let notice = cluster.replicas[&leader].view().restart_notice(leader, cluster.now).unwrap();
    cluster.submit(leader, notice.operation, TTL);
    let term = cluster.replicas[&leader].raft().term();
    cluster.submit(leader, Operation::ExpireLeases { term, leases: vec![(lease, 1)] }, TTL);
    assert_ends_after(&mut cluster, lease, limits::RESTART_TTL);
}

#[test]
fn witness_is_neither_elected_nor_chosen_while_another_voter_can_lead() {
    let (mut cluster, mut leader) = elected(2);
    let term = cluster.replicas[&leader].raft().term().get();
    for round in 1..=10 {
        match round {
            10 => cluster.event(leader, Event::TransferLeadership),
            _ => cluster.isolate(leader),
        }
        cluster.advance(TTL);
        cluster.heal();
        leader = third(leader);
        assert_eq!(cluster.elect(), leader);
        assert_eq!(cluster.replicas[&leader].raft().term().get(), term + round);
    }
}

#[test]
fn witness_with_the_last_entry_leads_for_a_moment_and_delays_no_lease() {
    let (mut cluster, leader) = elected(2);
    let lease = cluster.grant(leader, TTL, Bind::None);
    cluster.cut = BTreeSet::from([(leader, third(leader))]);
    cluster.submit(leader, put("last", "v"), TTL);
    cluster.settle();
    cluster.isolate(leader);
    let election = Span::from_secs(1);
    cluster.advance(election);
    assert_eq!(cluster.leader(), Some(WITNESS));
    assert_ends_after(&mut cluster, lease, TTL.less(election));
    cluster.advance(election);
    assert_eq!(cluster.leader(), Some(third(leader)));
    assert!(cluster.value(third(leader), "last").is_some());
}

#[test]
fn leader_is_elected_although_each_write_takes_longer_than_the_election_timeout() {
    let mut cluster = Cluster::new(3);
    cluster.slow = (1..=3).map(|node| (NodeId(node), Span::from_millis(800))).collect();
    cluster.advance(Span::from_secs(20));
    assert!(cluster.leader().is_some());
}

/// Its vote would say that every lease may have been renewed until its start.
#[test]
fn the_vote_of_a_node_that_knows_no_ages_restarts_no_count() {
    let (mut cluster, first) = Cluster::upgraded();
    let lease = cluster.grant(first, Span::from_secs(30), Bind::None);
    cluster.advance(Span::from_secs(29));
    let next = NodeId(if first == NodeId(3) { 2 } else { 3 });
    let third = NodeId(6 - first.get() - next.get());
    let uninformed = cluster.replicas.get_mut(&third).expect("it is a member");
    uninformed.leases.times.may_have_missed(cluster.now);
    cluster.lose =
        |message| matches!(message, crate::engine::wire::PeerMessage::KeepaliveAnswer(_));
    cluster.advance(MOMENT);
    cluster.order(first, crate::engine::wire::MembersAction::Transfer { to: Some(next) }, TTL);
    cluster.advance(Span::from_secs(1));
    assert_eq!(cluster.leader(), Some(next));
    assert!(cluster.replicas[&next].view().machine.lease(lease).is_none());
}
