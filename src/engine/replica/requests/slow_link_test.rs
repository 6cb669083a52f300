//! Tests requests whose responses take longer than the interval after which they are sent again.

use quorumd_base::{Instant, LeaseId, NodeId, Priority, Span};

use crate::replica::tests::cluster::{Cluster, lease, put};
use crate::replica::{Event, Submitter, Ticket};
use crate::state::{Bind, Operation, Outcome};

const ROUND_TRIP: Span = Span::from_millis(1_500);
const TIMEOUT: Span = Span::from_secs(20);
const TTL: Span = Span::from_secs(60);
const TICKET: Ticket = Ticket(1_000);

/// Returns a cluster, one of its followers, and a lease of that follower.
fn follower_with_lease() -> (Cluster, NodeId, LeaseId) {
    let (mut cluster, leader) = Cluster::with_leader();
    let node = cluster.node_other_than(leader);
    let ticket = cluster.submit(node, Operation::GrantLease(lease(TTL, Bind::None)), TIMEOUT);
    cluster.advance(Span::from_secs(1));
    let Some(&Ok(Outcome::Granted { lease, .. })) = cluster.answer(node, ticket) else {
        panic!("no lease was granted");
    };
    (cluster, node, lease)
}

/// Checks that the first response completes a request, and that a lost request is sent again.
#[track_caller]
fn survives_delay_and_loss(request: fn(LeaseId, Instant) -> Event) {
    let (mut cluster, node, lease) = follower_with_lease();
    cluster.latency.insert(node, ROUND_TRIP);
    // At first the node seems silent, so the leader probes its log.
    cluster.advance(ROUND_TRIP.times(3));
    cluster.event(node, request(lease, cluster.now + TIMEOUT));
    cluster.advance(ROUND_TRIP);
    let response = cluster.answer(node, TICKET);
    assert!(matches!(response, Some(Ok(_))), "after one round trip: {response:?}");
    // The cluster panics if the response to a repetition reaches the caller too.
    cluster.advance(TIMEOUT);

    let (mut cluster, node, lease) = follower_with_lease();
    cluster.isolate(node);
    cluster.event(node, request(lease, cluster.now + TIMEOUT));
    cluster.settle();
    cluster.heal();
    cluster.advance(ROUND_TRIP);
    let response = cluster.answer(node, TICKET);
    assert!(matches!(response, Some(Ok(_))), "after a loss: {response:?}");
}

#[test]
fn read() {
    survives_delay_and_loss(|_, deadline| Event::Read { ticket: TICKET, deadline });
}

#[test]
fn keepalive() {
    survives_delay_and_loss(|lease, deadline| Event::Keepalive { ticket: TICKET, lease, deadline });
}

#[test]
fn lease_time() {
    survives_delay_and_loss(|lease, deadline| Event::LeaseTime { ticket: TICKET, lease, deadline });
}

#[test]
fn write() {
    survives_delay_and_loss(|_, deadline| Event::Submit {
        ticket: TICKET,
        operation: put("k", "v"),
        submitter: Submitter::default(),
        priority: Priority::Application,
        deadline,
    });
}
