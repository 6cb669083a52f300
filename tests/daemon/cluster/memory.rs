//! Tests that a daemon takes little memory, and returns that of deleted keys without a restart.

use std::fs;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::json;

use super::snapshot;
use crate::support::harness::{Cluster, Node, Options, wait_within};
use crate::support::http::{ask, post};

const KEYS: usize = 12_000;
const VALUE_BYTES: usize = 8_000;
const KEYS_PER_TXN: usize = 96;
/// One of this many keys remains, so that every page of the heap has a remaining value.
const KEPT_EVERY: usize = 8;
/// The time after which the manual promises the memory back.
const RETURNED_WITHIN: Duration = Duration::from_secs(90);

/// Returns the resident memory of a daemon without its program, in bytes.
fn heap_bytes(node: &Node) -> usize {
    let status = fs::read_to_string(format!("/proc/{}/status", node.pid())).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
    line.trim_end_matches("kB").trim().parse::<usize>().unwrap() * 1024
}

fn has_saved_all_entries(node: &Node) -> bool {
    node.metric("quorumd_raft_saved_index") == node.metric("quorumd_raft_applied_index")
}

fn key(number: usize) -> String {
    let prefix = if number.is_multiple_of(KEPT_EVERY) { "kept" } else { "gone" };
    format!("{prefix}/{number}")
}

fn value(number: usize) -> String {
    format!("{number:08}").repeat(VALUE_BYTES / 8)
}

fn write_keys(node: &Node) {
    for first in (0..KEYS).step_by(KEYS_PER_TXN) {
        let put = |number| json!({"put": {"key": key(number), "value": value(number)}});
        let puts: Vec<_> = (first..first + KEYS_PER_TXN).map(put).collect();
        post(&node.socket, "/v1/txn?timeout=25s", &json!({"then": puts}).to_string()).expect(200);
    }
}

fn delete_and_forget_most_keys(node: &Node) {
    for resource in ["kv", "log"] {
        let line = format!("DELETE /v1/{resource}?prefix=gone/&timeout=25s");
        ask(&node.socket, &line, &[], b"").expect(200);
    }
}

fn assert_memory_returns(node: &Node, idle_bytes: usize) {
    let limit = idle_bytes + KEYS * VALUE_BYTES * 2 / 3;
    wait_within(RETURNED_WITHIN, "the heap is well below the size of all values", || {
        (heap_bytes(node) < limit).then_some(())
    });
    for number in (0..KEYS).step_by(KEPT_EVERY) {
        let found = node.get(&format!("/v1/kv/{}", key(number))).expect(200);
        assert!(found.text() == value(number), "{} has changed", key(number));
    }
}

#[test]
#[ignore = "long: at the limits of size"]
fn long_memory_returns_after_a_deletion_of_scattered_keys() {
    let cluster = Cluster::with(&Options { size: Some(1), ..Options::default() });
    let node = &cluster.nodes[0];
    let idle_bytes = heap_bytes(node);
    write_keys(node);
    delete_and_forget_most_keys(node);
    assert_memory_returns(node, idle_bytes);
}

#[test]
#[ignore = "long: at the limits of size"]
fn long_memory_returns_on_a_member_that_learns_of_the_deletion_from_a_snapshot() {
    let cluster = snapshot::cluster("32MiB");
    let idle_bytes = heap_bytes(&cluster.nodes[0]);
    write_keys(&cluster.nodes[0]);
    cluster.until_states_agree();
    let leader = cluster.leader();
    let lagging = &cluster.nodes[cluster.others(leader)[0]];
    lagging.signal(Signal::STOP);
    // These writes fill the connection, which would otherwise buffer the deletion.
    snapshot::write_values(&cluster, leader, 0..300, &"v".repeat(30_000));
    let leader = &cluster.nodes[leader];
    delete_and_forget_most_keys(leader);
    // An entry after the snapshot would cause a save, which repacks the keys too.
    wait_within(RETURNED_WITHIN, "the leader has saved the deletion", || {
        has_saved_all_entries(leader).then_some(())
    });
    let earlier = lagging.log();
    lagging.signal(Signal::CONT);
    cluster.until_states_agree();
    lagging.until_logged_after(&earlier, "a state from the leader was installed");
    assert_memory_returns(lagging, idle_bytes);
}

#[test]
#[ignore = "long: at the limits of size"]
fn long_keys_are_repacked_after_a_deletion_that_is_replayed_at_startup() {
    let mut cluster = Cluster::with(&Options { size: Some(1), ..Options::default() });
    let node = &mut cluster.nodes[0];
    // The last value exceeds the 32 MiB after which the state is saved.
    for number in 0..34 {
        node.put(&key(number), &"v".repeat(1_000_000)).expect(201);
    }
    wait_within(RETURNED_WITHIN, "the keys are saved", || {
        has_saved_all_entries(node).then_some(())
    });
    delete_and_forget_most_keys(node);
    assert!(node.stop().success());
    let earlier = node.log();
    cluster.restart_node(0);
    wait_within(RETURNED_WITHIN, "the keys are repacked", || {
        cluster.nodes[0].log().strip_prefix(&earlier)?.find("repacked the remaining keys")
    });
}

/// Where huge pages are always on, they would double the memory of an idle daemon.
#[test]
fn a_daemon_turns_transparent_huge_pages_off() {
    let cluster = Cluster::with(&Options { size: Some(1), ..Options::default() });
    let status = fs::read_to_string(format!("/proc/{}/status", cluster.nodes[0].pid())).unwrap();
    assert!(status.contains("THP_enabled:\t0"), "{status}");
}
