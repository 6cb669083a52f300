//! A leader transfers leadership when it stops or when its disk is nearly full. No request fails.

use quorumd_base::{NodeId, Span};
use quorumd_testkit::caught_by;

use super::tests::cluster::{Cluster, put};
use super::{Event, Ticket};
use crate::raft::Role;

const TIMEOUT: Span = Span::from_secs(5);

fn three() -> [NodeId; 3] {
    [1, 2, 3].map(NodeId)
}

fn others(leader: NodeId) -> Vec<NodeId> {
    three().into_iter().filter(|&node| node != leader).collect()
}

/// Submits one write on every node, without waiting for the outcomes.
fn write_everywhere(cluster: &mut Cluster, key: &str) -> Vec<(NodeId, Ticket)> {
    let write = |node| (node, cluster.submit(node, put(key, "v"), TIMEOUT));
    three().into_iter().map(write).collect()
}

fn assert_written(cluster: &Cluster, writes: &[(NodeId, Ticket)]) {
    for &(node, ticket) in writes {
        let response = cluster.answer(node, ticket);
        assert!(matches!(response, Some(Ok(_))), "{node}: {response:?}");
    }
}

fn disk_low(cluster: &mut Cluster, node: NodeId, low: bool) {
    cluster.event(node, Event::DiskLow { low });
}

#[test]
fn stopping_leader_transfers_leadership_without_failed_requests() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    let term = cluster.replicas[&leader].raft().term();
    let before = write_everywhere(&mut cluster, "before");
    cluster.event(leader, Event::TransferLeadership);
    let during = write_everywhere(&mut cluster, "during");
    let begun = cluster.now;
    cluster.settle();
    let next = cluster.leader().expect("another node leads at the same instant");
    assert!(next != leader, "the old leader still leads");
    assert_eq!(cluster.replicas[&next].raft().term(), term.next());
    // Requests that were refused with "not the leader" are sent again within this time.
    cluster.advance(Span::from_millis(50));
    assert_written(&cluster, &before);
    assert_written(&cluster, &during);
    eprintln!("all answered within {:?}", cluster.now.since(begun));
    // The first leader must not lead again: when one other node is left, that one is elected.
    let third = others(leader).into_iter().find(|&node| node != next).expect("there are three");
    cluster.isolate(next);
    cluster.advance(Span::from_secs(8));
    assert_eq!(cluster.replicas[&third].raft().role(), Role::Leader);
}

/// The successor cannot be reached, so the transfer times out.
#[test]
fn requests_wait_during_a_leadership_transfer() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    cluster.cut.insert((leader, others(leader)[0]));
    cluster.event(leader, Event::TransferLeadership);
    cluster.settle();
    let writes = write_everywhere(&mut cluster, "during");
    cluster.advance(Span::from_millis(100));
    assert!(cluster.replicas[&leader].raft().transferring().is_some());
    for (node, ticket) in &writes {
        assert_eq!(cluster.answer(*node, *ticket), None, "{node}");
    }
    cluster.heal();
    cluster.advance(Span::from_secs(3));
    assert_written(&cluster, &writes);
}

#[test]
fn leader_with_a_full_disk_transfers_leadership_to_a_voter_with_space() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    let [one, two] = others(leader)[..] else { panic!("there are three") };
    let term = |cluster: &Cluster| cluster.replicas[&leader].raft().term();
    let before = term(&cluster);
    // No other voter has more space, so the leader stays, and refuses writes as before.
    disk_low(&mut cluster, one, true);
    disk_low(&mut cluster, two, true);
    cluster.settle();
    disk_low(&mut cluster, leader, true);
    cluster.advance(Span::from_secs(20));
    assert_eq!((cluster.leader(), term(&cluster)), (Some(leader), before));
    // One of the others has space again.
    disk_low(&mut cluster, two, false);
    cluster.advance(Span::from_secs(7));
    assert_eq!(cluster.leader(), Some(two));
    let writes = write_everywhere(&mut cluster, "x");
    cluster.advance(Span::from_secs(2));
    assert_written(&cluster, &writes);
    // The disk of the second leader fills up too. Nobody has space, so leadership does not move.
    disk_low(&mut cluster, two, true);
    cluster.advance(Span::from_secs(20));
    assert_eq!((cluster.leader(), term(&cluster)), (Some(two), before.next()));
}

/// A voter with a full disk is elected, and the other disks are full, too. It must not transfer
/// leadership before it has heard from them.
#[test]
fn new_leader_waits_for_disk_reports() {
    let mut cluster = Cluster::new(3);
    for node in three() {
        disk_low(&mut cluster, node, true);
    }
    let leader = cluster.elect();
    let term = cluster.replicas[&leader].raft().term();
    cluster.advance(Span::from_secs(20));
    assert_eq!(cluster.leader(), Some(leader));
    assert_eq!(cluster.replicas[&leader].raft().term(), term);
}

/// A leader below its disk reserve can still expire leases, but one that cannot write does not.
#[test]
fn leader_that_cannot_write_yields_to_a_voter_with_a_low_disk() {
    let (mut cluster, leader) = Cluster::with_leader();
    for follower in others(leader) {
        disk_low(&mut cluster, follower, true);
    }
    cluster.settle();

    cluster.event(leader, Event::Disk { full: true });
    cluster.advance(TIMEOUT);
    assert!(cluster.leader().is_some_and(|next| next != leader));
}

caught_by!(FullLeaderStays, leader_that_cannot_write_yields_to_a_voter_with_a_low_disk());
