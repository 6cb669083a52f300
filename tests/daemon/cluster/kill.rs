//! Tests a node that is stopped or killed, and starts again. `tests/faults/` kills nodes at random.

use crate::support::harness::Cluster;
use crate::support::workload::Load;

/// A leader that is stopped with SIGTERM under load exits with status 0, and no write is lost.
#[test]
fn leader_that_is_stopped_under_load_exits_cleanly() {
    let mut cluster = Cluster::start();
    let load = Load::start(cluster.sockets(), 1);
    load.until_more(50);
    let leader = cluster.leader();
    let status = cluster.nodes[leader].stop();
    assert_eq!(status.code(), Some(0), "{}", cluster.nodes[leader].log());
    load.until_more_by(&cluster.others(leader), 10);
    cluster.restart_node(leader);
    let results = load.end();
    cluster.until_states_agree();
    results.verify(cluster.socket(leader));
}

/// A node that was down while others wrote is ready only after it has caught up.
#[test]
#[ignore = "slow"]
fn restarted_node_is_ready_only_after_it_has_caught_up() {
    let mut cluster = Cluster::start();
    let away = cluster.others(cluster.leader())[0];
    cluster.nodes[away].kill();
    let [writer, _] = cluster.others(away);
    let mut last = 0;
    for number in 0..200 {
        let answer = cluster.nodes[writer].put(&format!("k{number}"), "v").expect(201);
        last = answer.number("quorumd-revision");
    }
    cluster.restart_node(away);
    // Local reads of a ready node include everything that was committed when the node started.
    let listed = cluster.nodes[away].get("/v1/kv?prefix=k&count_only=true&consistency=local");
    assert_eq!(listed.json()["count"], 200);
    let equal = cluster.until_states_agree();
    assert!(equal["revision"].as_u64() >= Some(last), "{equal:#}");
}
