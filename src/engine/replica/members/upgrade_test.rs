//! Tests when the members begin to write in a new format, and how they leave an old one.

use std::collections::BTreeMap;

use quorumd_base::{Index, NodeId, Span};
use quorumd_testkit::caught_by;

use crate::raft::{Body, Payload};
use crate::replica::tests::cluster::{Cluster, hello, lease, put};
use crate::replica::{Event, Options, Ticket};
use crate::state::{Bind, Operation, Outcome};
use crate::wire::{FORMAT, FORMAT_MIN, HelloAnswer, HelloRefusal, Profile, decode_stamped};

const TIMEOUT: Span = Span::from_secs(5);

fn formats(cluster: &Cluster) -> BTreeMap<NodeId, u32> {
    let format = |replica: &crate::replica::Replica| {
        replica.shared_view().read().expect("no test panics while it reads").machine.format()
    };
    cluster.replicas.iter().map(|(&node, replica)| (node, format(replica))).collect()
}

#[test]
fn the_format_rises_when_the_last_member_can_read_the_next_one() {
    let mut cluster = Cluster::begun_in(FORMAT_MIN, 3, &Options::default());
    let leader = cluster.elect();
    let known_peers = cluster.replicas[&leader].shared_known_peers();
    let others: Vec<NodeId> = cluster.replicas.keys().copied().filter(|&it| it != leader).collect();
    let mut profiles = Vec::new();
    for other in &others {
        let known_peers = cluster.replicas[other].shared_known_peers();
        profiles.push(known_peers.lock().expect("no test panics with it").profile());
    }
    // One member has not connected to this leader yet. Then it is still the old version.
    let old = Profile { format: FORMAT_MIN, ..profiles[1].clone() };
    for (profile, format) in
        [(&profiles[0], FORMAT_MIN), (&old, FORMAT_MIN), (&profiles[1], FORMAT)]
    {
        known_peers.lock().expect("no test panics with it").mark_profile(profile);
        let ticket = cluster.submit(others[0], put("k", "1"), TIMEOUT);
        cluster.advance(Span::from_secs(1));
        assert!(matches!(cluster.answer(others[0], ticket), Some(Ok(_))));
        assert!(formats(&cluster).values().all(|&it| it == format), "{:?}", formats(&cluster));
    }
    // From now on, a node of the old version is refused.
    let hello = hello(&format!("n{}", others[1]), old);
    let response = known_peers.lock().expect("no test panics with it").answer_hello(&hello);
    assert_eq!(response, HelloAnswer::Refused(HelloRefusal::Format));
}

fn run(cluster: &mut Cluster, node: NodeId, operation: Operation) -> Option<Outcome> {
    let ticket = cluster.submit(node, operation, TIMEOUT);
    cluster.settle();
    cluster.answer(node, ticket).expect("the request is answered").clone().ok()
}

#[test]
fn the_leader_is_asked_for_the_time_of_a_lease() {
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
    assert_eq!([node, leader].map(|node| ask(&mut cluster, node)), [60, 55]);
    cluster.keepalive(leader, lease, TIMEOUT);
    cluster.settle();
    assert_eq!(ask(&mut cluster, node), 60);
    cluster.isolate(leader);
    assert!(ask(&mut cluster, node) >= 50, "the next leader answers");
}

/// A node that did not stop would misread the entries after this one.
#[test]
fn a_node_that_cannot_read_the_format_stops() {
    let mut cluster = Cluster::with(3, &Options { format: FORMAT_MIN, ..Options::default() });
    let leader = cluster.elect();
    let term = cluster.replicas[&leader].raft().term();
    cluster.submit(leader, Operation::RaiseFormat { term, format: FORMAT }, TIMEOUT);
    cluster.expects_fatal = true;
    cluster.settle();
    assert!(cluster.fatal[&leader].contains("install the version of the other members"));
}

const OLD: u32 = 3;
const DEAD: NodeId = NodeId(3);

/// Returns the commands in the log of a node.
fn operations(cluster: &Cluster, node: NodeId) -> Vec<Operation> {
    let raft = cluster.replicas[&node].raft();
    let entries = (1..=raft.last_index().get()).filter_map(|index| raft.entry(Index(index)));
    let commands = entries.filter_map(|entry| match &entry.payload {
        Payload::Command(bytes) => Some(decode_stamped(bytes).unwrap().1.operation),
        _ => None,
    });
    commands.collect()
}

#[test]
fn a_quorum_leaves_an_old_format_before_it_serves() {
    let mut cluster = Cluster::begun_in(OLD, 3, &Options::default());
    cluster.isolate(DEAD);
    let nodes = [NodeId(1), NodeId(2)];
    let writes = nodes.map(|node| (node, cluster.submit(node, put("k", "v"), TIMEOUT)));
    let leader = cluster.elect();

    for (node, ticket) in writes {
        assert!(matches!(cluster.answer(node, ticket), Some(Ok(_))));
    }
    let term = cluster.replicas[&leader].raft().term();
    let first = Operation::RaiseFormat { term, format: FORMAT_MIN };
    assert_eq!(operations(&cluster, leader)[0], first);
    assert_eq!(Vec::from_iter(formats(&cluster).into_values()), [FORMAT_MIN, FORMAT_MIN, OLD]);
}

caught_by!(OldFormatServes, a_quorum_leaves_an_old_format_before_it_serves());

#[test]
fn a_member_that_returns_with_an_old_format_serves_once_it_has_caught_up() {
    let mut cluster = Cluster::begun_in(OLD, 3, &Options::default());
    cluster.checks_senders = true;
    cluster.isolate(DEAD);
    let leader = cluster.elect();
    run(&mut cluster, leader, put("early", "v"));

    let tickets = [cluster.submit(DEAD, put("late", "v"), TIMEOUT), cluster.read(DEAD, TIMEOUT)];
    cluster.heal();
    cluster.advance(Span::from_secs(3));
    assert!(tickets.iter().all(|&it| matches!(cluster.answer(DEAD, it), Some(Ok(_)))));
    assert!(cluster.value(DEAD, "early").is_some() && cluster.replicas[&DEAD].status().ready);
    assert!(formats(&cluster).values().all(|&it| it == FORMAT), "{:?}", formats(&cluster));
}

#[test]
fn nothing_is_served_until_the_raise_is_committed_and_the_next_leader_repeats_it() {
    let mut cluster = Cluster::begun_in(OLD, 3, &Options::default());
    cluster.lose = |message| {
        let Some(Body::AppendRequest { entries, .. }) = message.raft().map(|it| &it.body) else {
            return false;
        };
        entries.iter().any(|entry| matches!(entry.payload, Payload::Command(_)))
    };
    let leader = cluster.elect();
    let reads = [1, 2, 3].map(NodeId).map(|node| (node, cluster.read(node, TIMEOUT)));
    cluster.advance(TIMEOUT);
    for (node, ticket) in reads {
        assert!(matches!(cluster.answer(node, ticket), Some(Err(_))), "{node} has read");
        assert!(!cluster.replicas[&node].status().ready);
    }

    cluster.isolate(leader);
    cluster.lose = |_| false;
    let next = cluster.elect();
    assert!(run(&mut cluster, next, put("k", "v")).is_some());
    assert_eq!(formats(&cluster)[&next], FORMAT_MIN);
}

#[test]
fn a_peer_that_reads_only_old_formats_is_refused_although_the_state_has_one() {
    let cluster = Cluster::begun_in(OLD, 3, &Options::default());
    let known_peers = |node| cluster.replicas[&NodeId(node)].shared_known_peers();
    let profile = known_peers(2).lock().unwrap().profile();
    let respond = |format| {
        let hello = hello("n2", Profile { format, ..profile.clone() });
        known_peers(1).lock().unwrap().answer_hello(&hello)
    };
    assert_eq!(respond(FORMAT_MIN - 1), HelloAnswer::Refused(HelloRefusal::Format));
    assert!(matches!(respond(FORMAT_MIN), HelloAnswer::Accepted { .. }));
}
