//! What elections and restarts do to more leases than a vote can name.

use quorumd_base::{Instant, LeaseId, NodeId, Span, limits};

use crate::replica::tests::cluster::{Cluster, lease, put};
use crate::state::{Bind, Operation};
use crate::wire::{MembersAction, PeerMessage};

const TTL: Span = Span::from_secs(30);
const SECOND: Span = Span::from_secs(1);
const MOMENT: Span = Span::from_millis(110);
const LEASES: usize = limits::LEASE_AGES_MAX + 100;

/// Returns a cluster with many leases that are ten seconds old, its leader, and their end.
fn crowded() -> (Cluster, NodeId, Instant) {
    let (mut cluster, leader) = Cluster::with_leader();

    for _ in 0..LEASES {
        cluster.submit(leader, Operation::GrantLease(lease(TTL, Bind::None)), TTL);
    }
    cluster.advance(MOMENT.divided_by(2));
    assert_eq!(alive(&cluster).len(), LEASES);
    let end = cluster.now + TTL;
    cluster.advance(SECOND.times(10));

    // A lease that no vote names counts from the leader's last activity.
    cluster.submit(leader, put("k", "v"), TTL);
    cluster.settle();
    (cluster, leader, end)
}

fn alive(cluster: &Cluster) -> Vec<LeaseId> {
    let view = cluster.replicas[&cluster.leader().expect("there is a leader")].view();
    view.machine.leases().filter(|it| it.bind == Bind::None).map(|it| it.id).collect()
}

/// Returns the leases that outlive `end`, before which none must expire.
fn survivors(cluster: &mut Cluster, end: Instant) -> Vec<LeaseId> {
    cluster.advance(end.since(cluster.now).less(MOMENT));
    assert_eq!(alive(cluster).len(), LEASES, "leases have ended early");
    cluster.advance(SECOND);
    alive(cluster)
}

#[test]
#[ignore = "slow"]
fn all_leases_end_in_time_after_a_restart_of_a_voter_and_the_death_of_the_leader() {
    let (mut cluster, leader, end) = crowded();
    let next = cluster.node_other_than(leader);
    cluster.order(leader, MembersAction::Transfer { to: Some(next) }, TTL);

    // The restarted voter requests the ages while the new leader still lacks them.
    cluster.lose = |it| matches!(it, PeerMessage::AgesPage(page) if page.request.context == 0);
    cluster.settle();
    cluster.restart(leader);
    cluster.advance(SECOND);
    assert_eq!(cluster.leader(), Some(next));
    cluster.lose = |_| false;
    cluster.advance(SECOND.times(5));

    cluster.isolate(next);
    assert_ne!(cluster.elect(), next);
    assert_eq!(survivors(&mut cluster, end).len(), 0);
}

#[test]
#[ignore = "slow"]
fn a_page_undoes_no_renewal_by_the_old_leader_or_the_new_one() {
    let (mut cluster, leader, end) = crowded();
    let renewed = alive(&cluster).split_off(LEASES - 2);
    cluster.cut.insert((leader, cluster.node_other_than(leader)));
    cluster.keepalive(leader, renewed[0], TTL);
    cluster.settle();

    // The election needs no page.
    cluster.lose = |it| matches!(it, PeerMessage::AgesPage(_));
    cluster.isolate(leader);
    let next = cluster.elect();
    cluster.keepalive(next, renewed[1], TTL);
    cluster.settle();
    cluster.lose = |_| false;
    assert_eq!(survivors(&mut cluster, end), renewed);
}
