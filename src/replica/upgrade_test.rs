//! Tests when the members begin to write in a new format.

use std::collections::BTreeMap;

use crate::base::{NodeId, Span};
use crate::replica::Options;
use crate::replica::cluster_test::{Cluster, put};
use crate::state::Operation;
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
    let hello = crate::replica::cluster_test::hello(&format!("n{}", others[1]), old);
    let answer = known_peers.lock().expect("no test panics with it").answer_hello(&hello);
    assert_eq!(answer, HelloAnswer::Refused(HelloRefusal::Format));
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
