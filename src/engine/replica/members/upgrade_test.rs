//! Tests when the members begin to write in a new format.

use std::collections::BTreeMap;

use quorumd_base::{LeaseId, NodeId, Span, limits};

use crate::replica::tests::cluster::{Cluster, lease, put};
use crate::replica::{Event, Options, Ticket};
use crate::state::{Bind, Operation, Outcome, Txn, TxnOperation};
use crate::wire::{HelloAnswer, HelloRefusal};

const TIMEOUT: Span = Span::from_secs(5);

fn formats(cluster: &Cluster) -> BTreeMap<NodeId, u32> {
    let format = |replica: &crate::replica::Replica| {
        replica.shared_view().read().expect("no test panics while it reads").machine.format()
    };
    cluster.replicas.iter().map(|(&node, replica)| (node, format(replica))).collect()
}

#[test]
fn the_format_rises_when_the_last_member_can_read_the_next_one() {
    let mut cluster = Cluster::with(3, &Options { format: 2, ..Options::default() });
    let leader = cluster.elect();
    let known_peers = cluster.replicas[&leader].shared_known_peers();
    let others: Vec<NodeId> = cluster.replicas.keys().copied().filter(|&it| it != leader).collect();
    let mut claims = Vec::new();
    for other in &others {
        let known_peers = cluster.replicas[other].shared_known_peers();
        claims.push(known_peers.lock().expect("no test panics with it").claim());
    }
    // One member has not connected to this leader yet. Then it is still the old version.
    let old = crate::wire::Claim { format: 1, ..claims[1].clone() };
    for (claim, format) in [(&claims[0], 1), (&old, 1), (&claims[1], 2)] {
        known_peers.lock().expect("no test panics with it").mark_claim(claim);
        let ticket = cluster.submit(others[0], put("k", "1"), TIMEOUT);
        cluster.advance(Span::from_secs(1));
        assert!(matches!(cluster.answer(others[0], ticket), Some(Ok(_))));
        assert!(formats(&cluster).values().all(|&it| it == format), "{:?}", formats(&cluster));
    }
    // From now on, a node of the old version is refused.
    let hello = crate::replica::tests::cluster::hello(&format!("n{}", others[1]), old);
    let response = known_peers.lock().expect("no test panics with it").answer_hello(&hello);
    assert_eq!(response, HelloAnswer::Refused(HelloRefusal::Format));
}

fn run(cluster: &mut Cluster, node: NodeId, operation: Operation) -> Option<Outcome> {
    let ticket = cluster.submit(node, operation, TIMEOUT);
    cluster.settle();
    cluster.answer(node, ticket).expect("the request is answered").clone().ok()
}

fn raise(cluster: &mut Cluster, leader: NodeId) {
    let term = cluster.replicas[&leader].raft().term();
    run(cluster, leader, Operation::RaiseFormat { term, format: 2 });
}

#[test]
fn what_exceeds_format_1_waits_for_the_upgrade() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    let long = "v".repeat(limits::VALUE_BYTES_MAX + 1);
    let or_else =
        vec![TxnOperation::Put { key: "k".into(), value: long.clone().into(), lease: None }];
    let operations = [
        put("k", &long),
        put("__k", ""),
        Operation::Txn(Txn { or_else, ..Txn::default() }),
        Operation::GrantLease(lease(limits::STORED_TTL_MAX, Bind::None)),
        Operation::GrantChosenLease { id: LeaseId(7), lease: lease(TIMEOUT, Bind::None) },
    ];
    for is_upgraded in [false, true] {
        let applied = operations.clone().map(|it| run(&mut cluster, leader, it).is_some());
        assert_eq!(applied, [is_upgraded; 5]);
        raise(&mut cluster, leader);
    }
}

#[test]
fn the_leader_is_asked_for_the_time_of_a_lease_from_format_2_on() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    let node = cluster.node_other_than(leader);
    let grant = Operation::GrantLease(lease(Span::from_secs(60), Bind::None));
    let Some(Outcome::Granted { lease, .. }) = run(&mut cluster, node, grant) else {
        panic!("no lease")
    };
    let mut tickets = (1_000..).map(Ticket);
    // Each question takes five seconds.
    let mut ask = |cluster: &mut Cluster, node| {
        let (ticket, deadline) = (tickets.next().unwrap(), cluster.now + TIMEOUT);
        cluster.event(node, Event::LeaseTime { ticket, lease, deadline });
        cluster.settle();
        cluster.advance(TIMEOUT);
        match cluster.answer(node, ticket) {
            Some(Ok(Outcome::TimeLeft(left))) => left.as_millis() / 1_000,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!([node, node].map(|node| ask(&mut cluster, node)), [60, 60]);
    raise(&mut cluster, leader);
    assert_eq!([node, leader].map(|node| ask(&mut cluster, node)), [50, 45]);
    cluster.keepalive(leader, lease, TIMEOUT);
    cluster.settle();
    assert_eq!(ask(&mut cluster, node), 60);
    cluster.isolate(leader);
    assert!(ask(&mut cluster, node) >= 50, "the next leader answers");
}

/// A node that did not stop would misread the entries after this one.
#[test]
fn a_node_that_cannot_read_the_format_stops() {
    let mut cluster = Cluster::with(3, &Options { format: 1, ..Options::default() });
    let leader = cluster.elect();
    let term = cluster.replicas[&leader].raft().term();
    cluster.submit(leader, Operation::RaiseFormat { term, format: 2 }, TIMEOUT);
    cluster.expects_fatal = true;
    cluster.settle();
    assert!(cluster.fatal[&leader].contains("install the version of the other members"));
}
