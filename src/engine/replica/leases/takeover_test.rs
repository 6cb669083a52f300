//! Tests that a lease which was taken over lasts until its holder's deadline, and hardly longer.

use quorumd_base::{LeaseId, NodeId, Span};
use quorumd_testkit::caught_by;

use super::TAKEN_OVER;
use crate::replica::DeadlineState;
use crate::replica::tests::cluster::{Cluster, lease};
use crate::state::{Bind, Condition, NewLease, Operation, Outcome};

const TTL: Span = Span::from_secs(12);
const TICK: Span = Span::from_millis(100);

/// Returns a lease with a key.
fn used_lease(cluster: &mut Cluster, node: NodeId, bind: Bind) -> LeaseId {
    let process = (bind == Bind::Process).then(|| "holder".to_owned());
    let grant = Operation::GrantLease(NewLease { process, ..lease(TTL, bind) });
    let ticket = cluster.submit(node, grant, TTL);
    cluster.settle();
    let Some(&Ok(Outcome::Granted { lease, .. })) = cluster.answer(node, ticket) else {
        panic!("no lease was granted");
    };

    let (key, condition) = (format!("key of {lease}").into(), Condition::None);
    let put = Operation::Put { key, value: "".into(), lease: Some(lease), condition };
    cluster.submit(node, put, TTL);
    cluster.settle();
    lease
}

fn take_over(cluster: &mut Cluster, node: NodeId, lease: LeaseId) {
    let takeover = Operation::TakeOverLeases { leases: vec![lease], by: 0, spares_queues: false };
    cluster.submit(node, takeover, TTL);
    cluster.settle();
}

fn exists(cluster: &Cluster, node: NodeId, lease: LeaseId) -> bool {
    cluster.replicas[&node].view().machine.lease(lease).is_some()
}

/// Lets a holder on `node` send keepalives until its lease has ended, which must happen after its
/// last deadline, and within `limit`.
fn assert_runs_out(cluster: &mut Cluster, node: NodeId, lease: LeaseId, limit: Span) {
    let began = cluster.now;
    let mut deadline = began;
    while exists(cluster, node, lease) {
        assert!(cluster.now.since(began) <= limit, "the lease is still renewed");
        if let Some(lease_deadline) = cluster.lease_deadline(node, lease) {
            deadline = deadline.max(cluster.now + lease_deadline.valid_for);
        }
        let ticket = cluster.keepalive(node, lease, TTL);
        cluster.advance(TICK);
        assert_eq!(cluster.answer(node, ticket), Some(&Err(TAKEN_OVER)));
    }
    assert!(cluster.now >= deadline, "the lease has ended before {deadline}");
}

#[test]
fn a_lease_runs_out_while_the_other_leases_of_its_host_are_renewed() {
    for bind in [Bind::Connection, Bind::None, Bind::Process] {
        let (mut cluster, leader) = Cluster::with_leader();
        let node = cluster.node_other_than(leader);
        let lease = used_lease(&mut cluster, node, bind);
        let sibling = used_lease(&mut cluster, node, Bind::Connection);

        take_over(&mut cluster, leader, lease);
        assert_eq!(cluster.lease_deadline(node, lease).unwrap().state, DeadlineState::Active);
        assert_runs_out(&mut cluster, node, lease, TTL + TICK);
        assert_eq!(cluster.lease_deadline(node, sibling).unwrap().state, DeadlineState::Active);
    }
}

caught_by!(
    TakenOverLeaseRenewed,
    a_lease_runs_out_while_the_other_leases_of_its_host_are_renewed()
);

#[test]
fn a_new_leader_continues_the_count() {
    let (mut cluster, leader) = Cluster::with_leader();
    let node = cluster.node_other_than(leader);
    let lease = used_lease(&mut cluster, node, Bind::Connection);
    take_over(&mut cluster, leader, lease);
    let began = cluster.now;

    cluster.advance(Span::from_secs(2));
    cluster.isolate(leader);
    assert_ne!(cluster.elect(), leader);
    let left = TTL.less(cluster.now.since(began));
    assert_runs_out(&mut cluster, node, lease, left + TICK);
}

#[test]
fn a_restarted_daemon_does_not_adopt_the_lease() {
    let (mut cluster, leader) = Cluster::with_leader();
    let node = cluster.node_other_than(leader);
    let lease = used_lease(&mut cluster, node, Bind::Process);
    take_over(&mut cluster, leader, lease);

    cluster.advance(Span::from_secs(4));
    cluster.restart(node);
    cluster.advance(Span::from_secs(2));
    cluster.submit(node, Operation::AdoptLeases { leases: vec![lease] }, TTL);
    cluster.advance(Span::from_secs(5));
    assert!(exists(&cluster, node, lease), "its holder still relies on the lease");
    assert_runs_out(&mut cluster, node, lease, Span::from_secs(1) + TICK);
}

#[test]
fn a_repeated_adoption_sets_no_later_deadline() {
    let (mut cluster, leader) = Cluster::with_leader();
    let node = cluster.node_other_than(leader);
    let lease = used_lease(&mut cluster, node, Bind::Process);
    take_over(&mut cluster, leader, lease);

    // A daemon repeats an adoption that it has only seen in a snapshot.
    cluster.advance(Span::from_secs(4));
    cluster.submit(node, Operation::AdoptLeases { leases: vec![lease] }, TTL);
    cluster.settle();
    assert_runs_out(&mut cluster, node, lease, Span::from_secs(8) + TICK);
}

#[test]
fn a_host_that_has_missed_the_takeover_reports_no_renewal() {
    let (mut cluster, leader) = Cluster::with_leader();
    let node = cluster.node_other_than(leader);
    let lease = used_lease(&mut cluster, node, Bind::None);

    cluster.cut.insert((leader, node));
    take_over(&mut cluster, leader, lease);
    let ticket = cluster.keepalive(node, lease, TTL);
    cluster.settle();
    cluster.heal();
    cluster.advance(TTL.divided_by(2));
    assert_eq!(cluster.answer(node, ticket), Some(&Err(TAKEN_OVER)));
    assert_runs_out(&mut cluster, node, lease, TTL);
}
