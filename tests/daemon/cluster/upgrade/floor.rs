//! Tests that no member serves in a format below 8, and that a quorum suffices to raise the format.
//!
//! Besides the released clusters of `stored.rs`, there are two kinds of archives:
//!
//! - In `format_N_cut`, `n3` stopped early. The others then granted a lock, wrote a large value and
//!   many small ones, and cut their logs.
//! - In `format_3_conflict`, `n3` led, and appended writes while the others were down. These then
//!   elected a leader without `n3`, and committed other writes at the same indexes.

use std::time::SystemTime;

use quorumd::base::{Boot, Index};
use quorumd::engine::raft::{Entry, Payload};
use quorumd::engine::state::{Operation, StateMachine};
use quorumd::engine::storage::{RaftStore, RecoveredLog, StateStore};
use quorumd::engine::wire::{Affiliation, decode_stamped};
use tokio::runtime::Runtime;

use super::archive::{check_responses, in_own_network, unpack_cluster, until_upgraded};
use crate::setup::join::hosts::until_problem;
use crate::setup::peer_port::UnauthorizedPeer;
use crate::support::harness::{Cluster, Node, Options, expect_ctl, wait_until};
use crate::support::http::{ask, post};

/// The oldest format in which members serve.
const FLOOR: u32 = 8;

/// Reads the log of a stopped node.
fn stored_log(node: &Node) -> RecoveredLog {
    RaftStore::open_copy(&node.data.join("raft.log")).unwrap().1
}

fn operation(entry: &Entry) -> Option<Operation> {
    let Payload::Command(bytes) = &entry.payload else { return None };
    Some(decode_stamped(bytes).unwrap().1.operation)
}

/// Starts `n1` and one other voter, and lets the remaining voter return after they have served.
fn upgrade_without(cluster: &mut Cluster, late: usize) {
    let quorum = cluster.others(late);
    // The late voter may have campaigned in the term in which the others will elect a leader.
    let terms = quorum.map(|node| stored_log(&cluster.nodes[node]).hard_state.term);
    let old_term = terms[0].max(terms[1]);
    quorum.into_iter().for_each(|node| cluster.run(node));

    for node in quorum.map(|node| &cluster.nodes[node]) {
        let status = wait_until("the node is ready", || {
            node.status().filter(|status| status["ready"] == true)
        });
        assert_eq!(status["format"], FLOOR);
        node.put("floor", "8").expect(201);
        ask(&node.socket, "DELETE /v1/kv/floor", &[], b"").expect(200);
    }
    for node in quorum {
        assert_eq!(cluster.nodes[node].status().unwrap()["format"], FLOOR, "a member is missing");
    }

    cluster.run(late);
    cluster.nodes.iter_mut().for_each(until_upgraded);
    check_responses(cluster);
    cluster.until_states_agree();

    // A status shows only moments, but the log proves that nothing was written before the raise.
    cluster.nodes[0].stop();
    let log = stored_log(&cluster.nodes[0]);
    let first = log.entries.iter().filter(|entry| entry.term > old_term).find_map(operation);
    assert!(matches!(first, Some(Operation::RaiseFormat { format: FLOOR, .. })), "{first:?}");
    cluster.restart_node(0);
}

fn upgrade_released(format: u32) {
    if in_own_network() {
        upgrade_without(&mut unpack_cluster(&format!("format_{format}_cluster")), 2);
    }
}

#[test]
fn a_quorum_raises_format_1() {
    upgrade_released(1);
}

#[test]
#[ignore = "slow"]
fn a_quorum_raises_format_2() {
    upgrade_released(2);
}

#[test]
#[ignore = "slow"]
fn a_quorum_raises_format_3() {
    upgrade_released(3);
}

#[test]
#[ignore = "slow"]
fn a_quorum_raises_format_4() {
    upgrade_released(4);
}

#[test]
#[ignore = "slow"]
fn a_quorum_raises_format_5() {
    upgrade_released(5);
}

#[test]
#[ignore = "slow"]
fn a_quorum_raises_format_6() {
    upgrade_released(6);
}

#[test]
#[ignore = "slow"]
fn a_quorum_raises_format_7() {
    upgrade_released(7);
}

/// If `late` is not `n3`, the raise cannot commit before `n3` has installed a snapshot, which is
/// therefore in the old format.
fn upgrade_cut(format: u32, late: usize) {
    if !in_own_network() {
        return;
    }
    let mut cluster = unpack_cluster(&format!("format_{format}_cut"));
    let last_of_n3 = stored_log(&cluster.nodes[2]).entries.last().unwrap().index;
    for node in &cluster.nodes[..2] {
        let log = stored_log(node);
        assert!(log.cut.index > last_of_n3, "{} still has the entries that n3 lacks", node.name);
        let (_, rows) =
            StateStore::open_copy(&node.data.join("state.redb"), &log.identity).unwrap();
        assert_eq!(StateMachine::restore(rows).unwrap().format(), format);
    }

    upgrade_without(&mut cluster, late);
    cluster.nodes[2].until_logged("a state from the leader was installed");
    let big = cluster.nodes[2].get("/v1/kv/big?consistency=local").expect(200);
    assert!(big.text() == "x".repeat(300_000));

    // Format 1 does not store the index of the members, which a change must name.
    let indexes =
        [0, 1, 2].map(|node| cluster.nodes[node].get("/v1/members").json()["index"].take());
    assert!(indexes.iter().all(|index| index.is_u64() && *index == indexes[0]), "{indexes:?}");
    let [follower, other] = cluster.others(cluster.leader());
    let remove = format!("members remove {}", cluster.nodes[other].name);
    expect_ctl(cluster.socket(follower), 0, &remove);
}

#[test]
#[ignore = "slow"]
fn a_member_completes_the_quorum_with_a_snapshot_of_format_1() {
    upgrade_cut(1, 1);
}

#[test]
#[ignore = "slow"]
fn a_member_completes_the_quorum_with_a_snapshot_of_format_2() {
    upgrade_cut(2, 1);
}

#[test]
fn a_member_completes_the_quorum_with_a_snapshot_of_format_3() {
    upgrade_cut(3, 1);
}

#[test]
#[ignore = "slow"]
fn a_member_of_format_1_returns_behind_the_log() {
    upgrade_cut(1, 2);
}

#[test]
#[ignore = "slow"]
fn a_member_of_format_3_returns_behind_the_log() {
    upgrade_cut(3, 2);
}

fn upgrade_conflict(late: usize) {
    if !in_own_network() {
        return;
    }
    let mut cluster = unpack_cluster("format_3_conflict");
    let [winner, loser] = [0, 2].map(|node| stored_log(&cluster.nodes[node]).entries);
    let is_conflicting_write = |(kept, lost): (&Entry, &Entry)| {
        let is_write = matches!(operation(lost), Some(Operation::Put { .. }));
        is_write && kept.index == lost.index && kept.term > lost.term
    };
    assert!(winner.iter().zip(&loser).any(is_conflicting_write));

    upgrade_without(&mut cluster, late);
    let keys = cluster.nodes[2].get("/v1/kv?prefix=w/&consistency=local").expect(200).text();
    assert!(keys.contains("committed") && !keys.contains("uncommitted"), "{keys}");
}

#[test]
#[ignore = "slow"]
fn a_member_with_a_conflicting_tail_of_format_3_completes_the_quorum() {
    upgrade_conflict(1);
}

#[test]
fn a_member_with_a_conflicting_tail_of_format_3_returns() {
    upgrade_conflict(2);
}

/// Starts one of three voters, and waits until it misses the others.
fn start_alone(format: u32) -> Cluster {
    let mut cluster = unpack_cluster(&format!("format_{format}_cluster"));
    cluster.run(0);
    until_problem(&cluster.nodes[0], "peer_unreachable", "");
    cluster
}

const LOCAL_READS: [&str; 3] = [
    "/v1/kv/h/mark?consistency=local",
    "/v1/kv?prefix=h/&consistency=local",
    "/v1/leases?consistency=local",
];

fn check_serves_nothing_alone(format: u32) {
    if !in_own_network() {
        return;
    }
    let cluster = start_alone(format);
    let node = &cluster.nodes[0];
    for target in LOCAL_READS.into_iter().chain(["/readyz", "/v1/kv/h/mark?timeout=100ms"]) {
        node.get(target).expect(503);
    }
    let refusal = node.put("k?timeout=100ms", "v").expect(503).text();
    assert!(refusal.contains(&format!("old format {format}")), "{refusal}");
    until_problem(node, "not_ready", "old format");
    let status = node.status().unwrap();
    assert_eq!((&status["ready"], &status["format"]), (&false.into(), &format.into()));

    node.get("/v1/backup").expect(503);
    node.get("/v1/cluster?timeout=100ms").expect(200);
    post(&node.socket, "/v1/reload", "").expect(200);
}

#[test]
#[ignore = "slow"]
fn a_lone_member_of_format_1_serves_nothing() {
    check_serves_nothing_alone(1);
}

#[test]
fn a_lone_member_of_format_7_serves_nothing() {
    check_serves_nothing_alone(7);
}

#[test]
#[ignore = "slow"]
fn a_lone_member_of_format_8_serves_local_reads() {
    if !in_own_network() {
        return;
    }
    let cluster = start_alone(8);
    for target in LOCAL_READS {
        cluster.nodes[0].get(target).expect(200);
    }
}

/// The member's own state has format 7, so only the floor is a reason to refuse the peer.
#[test]
fn a_peer_that_reads_only_format_7_is_refused_as_too_old() {
    if !in_own_network() {
        return;
    }
    let cluster = start_alone(7);
    let (authority, log) = (&cluster.authority, stored_log(&cluster.nodes[1]));
    let members = log.first_membership().unwrap().members();
    let address = &members.values().find(|member| member.name == "n1").unwrap().address;
    let last = log.entries.last().unwrap();

    let roots = authority.certificate_pem();
    let mut peer = UnauthorizedPeer::new(authority, roots, "n2", SystemTime::now());
    "dev".clone_into(&mut peer.hello.cluster_name);
    peer.hello.profile.node = log.identity.node;
    peer.hello.profile.boot = Boot(1_000);
    peer.hello.profile.state = Affiliation::Member {
        cluster: log.genesis.as_ref().unwrap().cluster,
        term: log.hard_state.term,
        last_term: last.term,
        last_index: last.index,
        membership: Index(0),
    };
    let runtime = Runtime::new().unwrap();
    let mut is_accepted = |format| {
        peer.hello.profile.format = format;
        runtime.block_on(peer.is_accepted(address.parse().unwrap()))
    };

    assert!(!is_accepted(FLOOR - 1));
    cluster.nodes[0].until_logged("too old");
    assert!(is_accepted(FLOOR));
}

#[test]
fn a_program_cannot_be_limited_to_a_format_below_8() {
    let mut cluster = Cluster::prepare(&Options { size: Some(1), ..Options::default() });
    cluster.nodes[0].format = FLOOR - 1;
    cluster.restart_node(0);
    assert_eq!(cluster.nodes[0].status().unwrap()["format"], FLOOR);
    cluster.nodes[0].put("k", "v").expect(201);
}

#[test]
fn a_takeover_in_format_8_needs_now() {
    let mut cluster = Cluster::prepare(&Options { size: Some(1), ..Options::default() });
    cluster.nodes[0].format = 8;
    cluster.restart_node(0);
    let lock = post(cluster.socket(0), "/v1/locks/l?for=1h", "").expect(200).json();
    let refusal = expect_ctl(cluster.socket(0), 4, &format!("lock l --release {}", lock["token"]));
    assert!(refusal.contains("--now"), "{refusal}");
}
