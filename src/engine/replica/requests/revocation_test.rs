//! Tests what a node does when the leader forbids it to end a lease.

use quorumd_base::Span;

use crate::replica::Event;
use crate::replica::tests::cluster::Cluster;
use crate::state::Bind;
use crate::wire::{ForwardRefusal, PeerMessage};

const TTL: Span = Span::from_secs(10);

#[test]
fn a_node_ends_its_own_lease_although_a_leader_has_forbidden_that() {
    let (mut cluster, leader) = Cluster::with_leader();
    let node = cluster.node_other_than(leader);
    let lease = cluster.grant(node, TTL, Bind::Connection);
    let exists = |it: &Cluster| it.replicas[&leader].view().machine.lease(lease).is_some();

    // The first attempt gets the response of a leader whose state is wrong.
    let sequence = cluster.replicas[&node].requests.next_id().sequence;
    cluster.cut.insert((node, leader));
    cluster.event(node, Event::EndLeases(vec![lease]));
    cluster.settle();
    let requests = vec![(sequence, 1)];
    let message = PeerMessage::ForwardRefused { requests, reason: ForwardRefusal::Forbidden };
    cluster.event(node, Event::PeerMessage { from: leader, message });
    cluster.settle();
    assert!(exists(&cluster));

    cluster.cut.remove(&(node, leader));
    cluster.advance(TTL);
    assert!(!exists(&cluster), "the lease has outlived its connection");
}

#[test]
fn a_node_gives_up_ending_the_lease_of_another_node() {
    let (mut cluster, leader) = Cluster::with_leader();
    let node = cluster.node_other_than(leader);
    let lease = cluster.grant(leader, TTL, Bind::Connection);

    cluster.event(node, Event::EndLeases(vec![lease]));
    cluster.settle();

    assert_eq!(cluster.replicas[&node].requests.own(), 0);
    assert!(cluster.replicas[&leader].view().machine.lease(lease).is_some());
}
