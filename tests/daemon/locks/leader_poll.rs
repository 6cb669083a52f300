//! Tests the long poll for the leader of an election.

use std::io::BufReader;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::support::harness::{Cluster, Node, Options};
use crate::support::http::{self, Answer, ask, post, read_answer};

fn single_node() -> Cluster {
    Cluster::with(&Options { size: Some(1), ..Options::default() })
}

/// Sends the request that follows `last`, and returns its response after `meanwhile`.
fn poll_for(node: &Node, last: &Value, timeout: &str, meanwhile: impl FnOnce()) -> Answer {
    let position = format!("wait_after={}&epoch={}", last["revision"], last["epoch"]);
    // Generated clients send the default of `watch`.
    let line = format!("GET /v1/elections/e?{position}&timeout={timeout}&watch=false");
    let connection = http::send(&node.socket, &http::request(&line, &[], b"")).unwrap();
    meanwhile();
    read_answer(&mut BufReader::new(connection), false).unwrap()
}

fn poll(node: &Node, last: &Value, meanwhile: impl FnOnce()) -> Value {
    poll_for(node, last, "10m", meanwhile).expect(200).json()
}

fn first(node: &Node) -> Value {
    poll(node, &json!({"revision": 0, "epoch": 0}), || {})
}

fn step(node: &Node, id: &str, value: &str, status: u16) {
    post(&node.socket, &format!("/v1/lead/e?for=1h&id={id}&value={value}"), "").expect(status);
}

fn leave(node: &Node, id: &str) {
    ask(&node.socket, &format!("DELETE /v1/lead/e?id={id}"), &[], b"").expect(200);
}

/// Changes everything but the leader `a` and its value `a1`.
fn change_standbys(node: &Node) {
    step(node, "c", "c1", 409);
    step(node, "c", "c2", 409);
    leave(node, "c");
    step(node, "a", "a1", 200);
    post(&node.socket, "/v1/lead/e/other?for=1h&id=a", "").expect(200);
}

#[test]
fn it_returns_for_each_leader_and_value_but_for_no_standby() {
    let cluster = single_node();
    let node = &cluster.nodes[0];
    let empty = first(node);
    let elected = poll(node, &empty, || step(node, "a", "a1", 200));
    let changed = poll(node, &elected, || {
        change_standbys(node);
        step(node, "b", "b1", 409);
        step(node, "a", "a2", 200);
    });
    assert_eq!((&changed["candidates"], changed.get("history")), (&serde_json::json!([]), None));
    let promoted = poll(node, &changed, || leave(node, "a"));
    // The new leader's entry is older than this position.
    let late = poll(node, &changed, || {});
    let ended = poll(node, &promoted, || leave(node, "b"));
    let ended_earlier = poll(node, &promoted, || {});

    let seen = [empty, elected, changed, promoted, late, ended, ended_earlier];
    let values = seen.map(|election| election["leader"]["value"].clone());
    assert_eq!(json!(values), json!([null, "a1", "a2", "b1", "b1", null, null]));
}

#[test]
fn earlier_changes_of_standbys_leave_it_waiting_even_after_a_restart() {
    let mut cluster = single_node();
    step(&cluster.nodes[0], "a", "a1", 200);
    let last = first(&cluster.nodes[0]);
    change_standbys(&cluster.nodes[0]);
    cluster.nodes[0].stop();
    cluster.restart_node(0);

    let sent = Instant::now();
    let same = poll_for(&cluster.nodes[0], &last, "1s", || {}).expect(200).json();
    assert!(sent.elapsed() >= Duration::from_secs(1));
    assert_eq!(same["leader"]["token"], last["leader"]["token"]);
    assert!(same["revision"].as_u64() > last["revision"].as_u64());
}

#[test]
fn it_returns_after_a_compaction_a_restore_and_in_a_new_cluster() {
    let cluster = single_node();
    let node = &cluster.nodes[0];
    let old = first(node);
    let compaction = json!({"revision": node.put("k", "v").json()["revision"]}).to_string();
    post(&node.admin_socket(), "/v1/compact", &compaction).expect(200);
    let compacted = poll(node, &old, || {});

    let backup = node.admin_get("/v1/backup").body;
    let restored =
        poll(node, &compacted, || drop(ask(&node.admin_socket(), "PUT /v1/backup", &[], &backup)));
    assert_ne!(restored["epoch"], old["epoch"]);

    let rebuilt = single_node();
    for last in [&old, &restored] {
        assert_ne!(poll(&rebuilt.nodes[0], last, || {})["epoch"], last["epoch"]);
    }
    for query in ["wait_after=0&watch=true", "wait_after=x", "epoch=0"] {
        node.get(&format!("/v1/elections/e?{query}")).expect(400);
    }
}

#[test]
fn it_outlasts_a_raft_election_but_not_the_loss_of_the_majority() {
    let mut cluster = Cluster::start();
    let leader = cluster.leader();
    let positions = cluster.others(leader);
    let [leader, own, other] =
        cluster.nodes.get_disjoint_mut([leader, positions[0], positions[1]]).unwrap();
    let elected = poll(own, &first(own), || {
        leader.stop();
        step(other, "a", "a1", 200);
    });
    assert_eq!(elected["leader"]["value"], "a1");
    poll_for(own, &elected, "10m", || other.signal(Signal::STOP)).expect(503);
}
