//! What happens to the leases of a follower whose disk takes no entries.

use quorumd_base::{LeaseId, NodeId, Span};
use quorumd_testkit::caught_by;

use super::tests::cluster::{Cluster, lock, put};
use super::{DeadlineState, Event, RequestError, UnavailableReason};
use crate::state::{Bind, Operation, Outcome};

const TTL: Span = Span::from_secs(3);

fn has_deadline(cluster: &Cluster, node: NodeId, lease: LeaseId) -> bool {
    cluster
        .lease_deadline(node, lease)
        .is_some_and(|lease_deadline| lease_deadline.state != DeadlineState::Lost)
}

/// Requests a lock through `node`, and returns the lease of the queue entry.
fn enqueue(cluster: &mut Cluster, node: NodeId, ttl: Span) -> LeaseId {
    let ticket = cluster.submit(node, lock("l", ttl), ttl);
    cluster.settle();
    match cluster.answer(node, ticket) {
        Some(Ok(Outcome::Acquired { lease, .. })) => *lease,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_follower_renews_the_leases_that_its_missing_entries_do_not_affect() {
    let (mut cluster, leader) = Cluster::with_leader();
    let full = cluster.node_other_than(leader);
    let [kept, revoked] = [(); 2].map(|()| cluster.grant(full, TTL, Bind::Connection));
    cluster.event(full, Event::Disk { full: true });
    cluster.submit(leader, put("k", "v"), TTL);
    cluster.submit(leader, Operation::RevokeLeases { leases: vec![revoked], by: Some(0) }, TTL);
    cluster.advance(TTL);
    assert!(!has_deadline(&cluster, full, revoked));
    cluster.advance(TTL.times(3));
    assert!(has_deadline(&cluster, full, kept));
}

#[test]
fn a_waiter_that_cannot_learn_of_its_turn_expires() {
    let (mut cluster, leader) = Cluster::with_leader();
    let full = cluster.node_other_than(leader);
    let [first, blind, last] = [leader, full, leader].map(|node| enqueue(&mut cluster, node, TTL));
    cluster.event(full, Event::Disk { full: true });
    cluster.event(leader, Event::EndLeases(vec![first]));
    cluster.advance(TTL + TTL.divided_by(5));
    let exists = |lease| cluster.replicas[&leader].view().machine.lease(lease).is_some();
    assert!(!exists(blind) && exists(last));
}

#[test]
fn a_leader_whose_disk_hangs_transfers_leadership_and_is_not_ready() {
    let (mut cluster, leader) = Cluster::with_leader();
    cluster.slow.insert(leader, Span::from_secs(3_600));
    cluster.submit(leader, put("k", "v"), TTL);
    cluster.advance(Span::from_secs(4));
    assert_eq!(cluster.leader(), Some(leader));
    cluster.advance(Span::from_secs(2));
    assert!(cluster.leader().is_some_and(|next| next != leader));
    let status = cluster.replicas[&leader].status();
    let hangs = RequestError::Unavailable(UnavailableReason::OwnDiskHangs);
    assert_eq!((status.ready, status.why_behind()), (false, Some(hangs)));
}

#[test]
fn a_write_that_waits_behind_a_slow_one_does_not_hang() {
    let (mut cluster, leader) = Cluster::with_leader();
    // The second write begins when the first has ended, and both take 4 s.
    for ends_after in [4, 8] {
        cluster.slow.insert(leader, Span::from_secs(ends_after));
        cluster.submit(leader, put("k", "v"), TTL);
        cluster.settle();
    }
    cluster.advance(Span::from_secs(7));
    assert!(!cluster.replicas[&leader].status().disk_hangs);
    assert_eq!(cluster.leader(), Some(leader));
}

caught_by!(QueuedWriteHangs, a_write_that_waits_behind_a_slow_one_does_not_hang());

/// Nobody else could take their locks, so that stopping the holders would gain nothing.
#[test]
fn holders_go_on_while_full_disks_let_nothing_commit() {
    let (mut cluster, leader) = Cluster::with_leader();
    let full = cluster.node_other_than(leader);
    let bound = cluster.grant(full, TTL, Bind::Connection);
    for follower in (1..=3).map(NodeId).filter(|&node| node != leader) {
        cluster.event(follower, Event::Disk { full: true });
    }
    cluster.submit(leader, put("k", "v"), TTL);
    cluster.advance(TTL.times(3));
    assert!(has_deadline(&cluster, full, bound));
}

/// The leader repeats a large append only after the time that a slow link needs for it.
#[test]
fn a_follower_catches_up_as_soon_as_it_has_space() {
    let large = "x".repeat(1_000_000);
    for (writes, full_for) in [(1, 0), (3, 0), (3, 10)] {
        let mut cluster = Cluster::new(3);
        let leader = cluster.elect();
        let full = cluster.node_other_than(leader);
        cluster.event(full, Event::Disk { full: true });
        for number in 1..=writes {
            cluster.submit(leader, put(&number.to_string(), &large), TTL);
            cluster.settle();
        }
        cluster.advance(Span::from_secs(full_for));
        cluster.event(full, Event::Disk { full: false });
        cluster.advance(Span::from_millis(100));
        let has_all = cluster.value(full, &writes.to_string()).is_some();
        assert!(has_all, "{writes} writes, full for {full_for} s");
    }
}

/// Otherwise nobody would work until the lease has expired.
#[test]
fn a_holder_on_a_full_follower_can_let_go() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    let full = cluster.node_other_than(leader);
    let lease = cluster.grant(full, TTL.times(10), Bind::None);
    cluster.event(full, Event::Disk { full: true });
    let revoke = Operation::RevokeLeases { leases: vec![lease], by: Some(0) };
    let ticket = cluster.submit(full, revoke, TTL);
    cluster.settle();
    assert!(cluster.replicas[&leader].view().machine.lease(lease).is_none());
    cluster.advance(TTL);
    assert_eq!(cluster.answer(full, ticket), Some(&Err(RequestError::OutcomeUnknown)));
}

/// The successor does not know yet that its disk hangs, and a transfer blocks all entries.
#[test]
fn a_leader_below_its_reserve_ends_leases_although_its_transfer_fails() {
    let (mut cluster, leader) = Cluster::with_leader();
    let hanging = cluster.node_other_than(leader);
    let lease = cluster.grant(leader, Span::from_secs(1), Bind::None);
    cluster.slow.insert(hanging, Span::from_secs(3_600));
    cluster.submit(leader, put("k", "v"), TTL);
    cluster.settle();
    for low in (1..=3).map(NodeId).filter(|&node| node != hanging) {
        cluster.event(low, Event::DiskLow { low: true });
    }
    cluster.advance(Span::from_secs(2));
    assert!(cluster.replicas[&leader].view().machine.lease(lease).is_none());
}

#[test]
fn a_renewal_that_the_host_cannot_use_does_not_prolong_a_lost_lease() {
    let ttl = Span::from_secs(10);
    let (mut cluster, leader) = Cluster::with_leader();
    let full = cluster.node_other_than(leader);
    let [holder, waiter] = [leader, full].map(|node| enqueue(&mut cluster, node, ttl));

    // The waiter acquires the lock by an entry that its host cannot store.
    cluster.event(full, Event::Disk { full: true });
    cluster.isolate(full);
    cluster.event(leader, Event::EndLeases(vec![holder]));
    cluster.advance(Span::from_secs(6));

    // The leader counts from the next keepalive, but the host must wait for that entry.
    cluster.heal();
    cluster.advance(Span::from_secs(3));
    assert!(cluster.replicas[&leader].view().machine.lease(waiter).is_some());

    cluster.advance(Span::from_secs(1));
    assert!(!has_deadline(&cluster, full, waiter));
    assert!(cluster.replicas[&leader].view().machine.lease(waiter).is_none());
}

caught_by!(
    UnusableRenewalCounts,
    a_renewal_that_the_host_cannot_use_does_not_prolong_a_lost_lease()
);
