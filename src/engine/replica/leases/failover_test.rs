//! What happens to leases when the leader dies or a daemon restarts, and when a witness leads.

use std::collections::BTreeSet;

use quorumd_base::{Instant, LeaseId, NodeId, Rng, Span, limits};
use quorumd_testkit::caught_by;

use crate::raft::{Body, Message};
use crate::replica::tests::cluster::{Cluster, blank_log, put};
use crate::replica::{Event, Options, Recovery, Replica};
use crate::state::{Bind, Operation};
use crate::wire::{KeepaliveAnswer, LeaseAge, MembersAction, PeerMessage};

const TTL: Span = Span::from_secs(3);
const MOMENT: Span = Span::from_millis(110);
const WITNESS: NodeId = NodeId(1);

/// Returns three voters, of which one is a witness, and their leader.
fn elected() -> (Cluster, NodeId) {
    let mut options = Options::default();
    let mut cluster = Cluster::with(3, &options);
    options.raft.is_witness = true;
    let recovery = Recovery { log: blank_log(WITNESS, 3), machine: None };
    let witness = Replica::recover(recovery, options, Rng::new(1), cluster.now).unwrap();
    cluster.replicas.insert(WITNESS, witness);
    let leader = cluster.elect();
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
    let (mut cluster, leader) = elected();
    let lease = cluster.grant(leader, TTL, Bind::None);
    cluster.isolate(leader);
    assert_ends_after(&mut cluster, lease, TTL);
}

#[test]
fn lease_ends_although_a_diverged_leader_has_named_a_later_generation() {
    let (mut cluster, leader) = elected();
    let lease = cluster.grant(leader, TTL, Bind::None);

    let ages = vec![LeaseAge { lease, generation: 2, age: Span::ZERO, parent: None }];
    let wrong = KeepaliveAnswer { context: 0, gone: Vec::new(), unapplied: Vec::new(), ages };
    cluster.replicas.get_mut(&third(leader)).unwrap().receive_leader_ages(&wrong, cluster.now);
    cluster.isolate(leader);
    assert_ends_after(&mut cluster, lease, TTL);
}

caught_by!(
    DisplacedLeaseStays,
    lease_ends_although_a_diverged_leader_has_named_a_later_generation()
);

#[test]
fn leader_that_hears_nobody_is_replaced_as_fast_as_a_dead_one() {
    let (mut cluster, leader) = elected();
    let lease = cluster.grant(leader, TTL, Bind::None);
    cluster.cut = BTreeSet::from([(WITNESS, leader), (third(leader), leader)]);
    let election = Span::from_secs(1);
    cluster.advance(election);
    assert_eq!(cluster.leader(), Some(third(leader)));
    assert_ends_after(&mut cluster, lease, TTL.less(election));
}

#[test]
fn renewal_counts_that_only_a_voter_of_the_new_leader_has_seen() {
    let (mut cluster, leader) = elected();
    let lease = cluster.grant(leader, TTL, Bind::None);
    cluster.cut.insert((leader, third(leader)));
    cluster.advance(Span::from_secs(2));
    cluster.keepalive(leader, lease, TTL);
    cluster.settle();
    cluster.isolate(leader);
    assert_ends_after(&mut cluster, lease, TTL);
}

/// The time that every lease gets after an election cannot stand in for this renewal.
#[test]
fn missed_renewal_of_an_old_lease_counts_too() {
    let (mut cluster, leader) = elected();
    let ttl = TTL.times(10);
    let lease = cluster.grant(leader, ttl, Bind::None);
    cluster.advance(ttl.less(TTL));
    cluster.cut.insert((leader, third(leader)));
    cluster.keepalive(leader, lease, TTL);
    cluster.settle();
    cluster.isolate(leader);
    assert_ends_after(&mut cluster, lease, ttl);
}

caught_by!(AgesInVotesIgnored, missed_renewal_of_an_old_lease_counts_too());

#[test]
fn holders_can_renew_after_a_long_time_without_a_leader() {
    let (mut cluster, leader) = elected();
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
    let (mut cluster, leader) = elected();
    let long = cluster.grant(leader, limits::RESTART_TTL, Bind::None);
    cluster.advance(Span::from_secs(7));
    let (own, other) =
        (cluster.grant(leader, TTL, Bind::None), cluster.grant(WITNESS, TTL, Bind::None));
    let announcement = cluster.announcement(leader).unwrap();
    cluster.submit(leader, announcement, TTL);
    cluster.settle();
    assert_eq!(cluster.lease_deadline(leader, own).unwrap().valid_for, Span::from_millis(9_375));
    cluster.isolate(leader);
    assert_ends_after(&mut cluster, other, TTL);
    assert_eq!(cluster.replicas[&WITNESS].view().machine.restarts_before(long).count(), 0);
    assert_ends_after(&mut cluster, own, limits::RESTART_TTL.less(TTL + MOMENT));
}

#[test]
fn next_leader_does_not_prolong_an_announced_restart() {
    let (mut cluster, leader) = elected();
    let lease = cluster.grant(leader, TTL, Bind::None);
    let announcement = cluster.announcement(leader).unwrap();
    cluster.submit(leader, announcement, TTL);
    cluster.advance(TTL);
    cluster.submit(leader, put("k", "v"), TTL);
    cluster.settle();
    cluster.event(leader, Event::TransferLeadership);
    assert_ends_after(&mut cluster, lease, limits::RESTART_TTL.less(TTL));
}

#[test]
fn expiry_that_was_decided_before_the_announcement_is_void() {
    let (mut cluster, leader) = elected();
    let lease = cluster.grant(leader, TTL, Bind::None);
    let announcement = cluster.announcement(leader).unwrap();
    cluster.submit(leader, announcement, TTL);
    let term = cluster.replicas[&leader].raft().term();
    cluster.submit(leader, Operation::ExpireLeases { term, leases: vec![(lease, 1)] }, TTL);
    assert_ends_after(&mut cluster, lease, limits::RESTART_TTL);
}

#[test]
fn witness_is_neither_elected_nor_chosen_while_another_voter_can_lead() {
    let (mut cluster, mut leader) = elected();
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
    let (mut cluster, leader) = elected();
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
    let (mut cluster, first) = Cluster::with_leader();
    let lease = cluster.grant(first, Span::from_secs(30), Bind::None);
    cluster.advance(Span::from_secs(29));
    let next = NodeId(if first == NodeId(3) { 2 } else { 3 });
    let third = NodeId(6 - first.get() - next.get());
    let uninformed = cluster.replicas.get_mut(&third).expect("it is a member");
    uninformed.leases.times.may_have_missed(cluster.now);
    cluster.lose = |message| matches!(message, PeerMessage::KeepaliveAnswer(_));
    cluster.advance(MOMENT);
    cluster.order(first, MembersAction::Transfer { to: Some(next) }, TTL);
    cluster.advance(Span::from_secs(1));
    assert_eq!(cluster.leader(), Some(next));
    assert!(cluster.replicas[&next].view().machine.lease(lease).is_none());
}

/// Grants a lease that nobody renews, and waits until 7 of its 30 seconds are left. Returns the
/// lease and the time at which it must expire.
fn aged_lease(cluster: &mut Cluster, leader: NodeId) -> (LeaseId, Instant) {
    let ttl = Span::from_secs(30);
    let lease = cluster.grant(leader, ttl, Bind::None);
    let end = cluster.now + ttl;
    cluster.advance(Span::from_secs(23));
    (lease, end)
}

#[track_caller]
fn assert_leader_expires_at(cluster: &mut Cluster, lease: LeaseId, end: Instant) {
    let leader = cluster.leader().expect("a leader was elected");
    cluster.advance(end.since(cluster.now).less(MOMENT));
    assert!(cluster.replicas[&leader].view().machine.lease(lease).is_some(), "it ended early");
    cluster.advance(MOMENT.times(2));
    assert!(cluster.replicas[&leader].view().machine.lease(lease).is_none(), "it has not ended");
}

/// Restarts the leader so that no other node can win the next election: it has the longest log, and
/// the others are partitioned from each other.
fn restart_as_only_candidate(cluster: &mut Cluster, leader: NodeId) {
    cluster.isolate(leader);
    cluster.submit(leader, put("last", "v"), TTL);
    cluster.settle();
    cluster.restart(leader);
    cluster.cut = BTreeSet::from([(WITNESS, third(leader)), (third(leader), WITNESS)]);
}

/// The new process has never seen a leader, but that does not mean that there was an outage.
#[test]
fn leader_that_restarts_and_is_elected_again_delays_no_lease() {
    let (mut cluster, leader) = elected();
    let (lease, end) = aged_lease(&mut cluster, leader);

    restart_as_only_candidate(&mut cluster, leader);
    assert_eq!(cluster.elect(), leader);
    assert_leader_expires_at(&mut cluster, lease, end);
}

caught_by!(RestartAssumesOutage, leader_that_restarts_and_is_elected_again_delays_no_lease());

/// A restarted leader knows no ages itself, so it needs those of both other voters.
#[test]
fn voter_that_receives_only_heartbeats_reports_its_ages() {
    let (mut cluster, leader) = elected();
    let (lease, end) = aged_lease(&mut cluster, leader);

    restart_as_only_candidate(&mut cluster, leader);
    cluster.isolate(WITNESS);
    assert_eq!(cluster.elect(), leader);

    // Like a voter that needs a snapshot, the witness gets no appends.
    cluster.lose = |message| match message {
        PeerMessage::Raft(Message { to, body: Body::AppendRequest { .. }, .. }) => *to == WITNESS,
        _ => false,
    };
    cluster.heal();
    assert_leader_expires_at(&mut cluster, lease, end);
}

caught_by!(AgesOnlyWithAck, voter_that_receives_only_heartbeats_reports_its_ages());

/// A vote that does not name a lease stands for the last moment with a leader. After a transfer,
/// that is the moment of the election.
#[test]
fn voter_that_lacks_a_grant_delays_no_lease_after_a_transfer() {
    let (mut cluster, leader) = elected();
    cluster.isolate(WITNESS);
    let (lease, end) = aged_lease(&mut cluster, leader);
    cluster.submit(leader, put("last", "v"), TTL);
    cluster.settle();

    cluster.heal();
    cluster.order(leader, MembersAction::Transfer { to: Some(third(leader)) }, TTL);
    assert_eq!(cluster.elect(), third(leader));
    assert_leader_expires_at(&mut cluster, lease, end);
}

caught_by!(TransferRestartsLease, voter_that_lacks_a_grant_delays_no_lease_after_a_transfer());

#[test]
fn restarted_voter_learns_the_ages_while_it_lags_and_keeps_them() {
    let (mut cluster, leader) = elected();
    let voter = third(leader);
    let granted_at = cluster.now;
    let (lease, end) = aged_lease(&mut cluster, leader);

    cluster.restart(voter);
    cluster.event(voter, Event::Disk { full: true });
    cluster.submit(leader, put("k", "v"), TTL);
    cluster.advance(Span::from_secs(1));
    assert!(!cluster.replicas[&voter].caught_up);
    assert_eq!(cluster.replicas[&voter].leases.times.renewed(lease), granted_at);

    // The voter catches up, and the leader dies before it can report the ages again.
    cluster.lose = |message| matches!(message, PeerMessage::KeepaliveAnswer(_));
    cluster.event(voter, Event::Disk { full: false });
    cluster.advance(Span::from_secs(2));
    assert!(cluster.replicas[&voter].caught_up);
    cluster.isolate(leader);
    assert_eq!(cluster.elect(), voter);
    assert_leader_expires_at(&mut cluster, lease, end);
}

caught_by!(CatchUpRestartsLeases, restarted_voter_learns_the_ages_while_it_lags_and_keeps_them());
caught_by!(LaggingVoterLacksAges, restarted_voter_learns_the_ages_while_it_lags_and_keeps_them());

/// A new leader confirms no keepalive before its first commit, which may have to wait for a
/// snapshot.
#[test]
fn renewal_that_is_confirmed_too_late_does_not_prolong_a_lost_lease() {
    let (mut cluster, leader) = elected();
    let hosts = [third(leader), WITNESS];
    let short = hosts.map(|host| cluster.grant(host, TTL, Bind::Process));
    let long = hosts.map(|host| cluster.grant(host, TTL.times(2), Bind::Process));

    cluster.lose = |message| {
        matches!(message, PeerMessage::Raft(Message { body: Body::AppendRequest { .. }, .. }))
    };
    cluster.isolate(leader);
    cluster.advance(TTL);
    assert_eq!(cluster.leader(), Some(third(leader)));

    cluster.lose = |_| false;
    cluster.advance(TTL.divided_by(2));
    assert_eq!(short.map(|lease| lives(&cluster, lease)), [false; 2]);
    cluster.advance(TTL.times(2));
    assert_eq!(long.map(|lease| lives(&cluster, lease)), [true; 2]);
}

caught_by!(
    UnusableRenewalCounts,
    renewal_that_is_confirmed_too_late_does_not_prolong_a_lost_lease()
);

/// A node revokes a lost lease whose renewal is confirmed too late. The holder may still rely on
/// the deadline that the earlier boot has reported.
#[test]
fn lease_that_the_next_boot_loses_outlasts_the_announced_restart() {
    let (mut cluster, leader) = elected();
    let host = third(leader);
    let lease = cluster.grant(host, TTL, Bind::Process);
    cluster.submit(host, Operation::BindLease { lease, process: "holder".into() }, TTL);
    let announcement = cluster.announcement(host).unwrap();
    cluster.submit(host, announcement, TTL);
    cluster.settle();

    cluster.restart(host);
    cluster.submit(host, Operation::AdoptLeases { leases: vec![lease] }, TTL);
    let adopting = MOMENT;
    cluster.advance(adopting);

    cluster.lose = |message| {
        matches!(message, PeerMessage::Raft(Message { body: Body::AppendRequest { .. }, .. }))
    };
    cluster.isolate(leader);
    cluster.advance(TTL);
    cluster.lose = |_| false;
    assert_ends_after(&mut cluster, lease, limits::RESTART_TTL.less(adopting + TTL));
}

caught_by!(
    LostLeaseIgnoresRestart,
    lease_that_the_next_boot_loses_outlasts_the_announced_restart()
);
