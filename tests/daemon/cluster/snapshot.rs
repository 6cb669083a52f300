//! Tests members that lack entries that the log no longer contains. They get a snapshot of the
//! whole state, even if the sender or the receiver is killed meanwhile. Their watchers miss no
//! change.

use std::fs;

use crate::support::harness::{Cluster, Options, wait_until};
use crate::support::http::{Stream, get};

/// Starts a cluster that keeps only thirty entries of its log.
pub fn cluster(rate: &str) -> Cluster {
    let mut cluster = Cluster::prepare(&Options::default());
    for node in &cluster.nodes {
        let text = fs::read_to_string(&node.config).unwrap();
        let short =
            format!("heartbeat_interval: \"60ms\", retained_entries: 30, snapshot_rate: {rate}}}");
        let changed = text.replace("heartbeat_interval: \"60ms\"}", &short);
        assert_ne!(text, changed, "the configuration has another form");
        fs::write(&node.config, changed).unwrap();
    }
    for node in 0..3 {
        cluster.run(node);
    }
    cluster.nodes.iter_mut().for_each(crate::support::harness::Node::until_ready);
    cluster
}

/// Writes once for each number, to fifty keys.
pub fn write_values(cluster: &Cluster, node: usize, numbers: std::ops::Range<u32>, value: &str) {
    for number in numbers {
        let answer = cluster.nodes[node].put(&format!("w/{}", number % 50), value);
        assert!(matches!(answer.status, 200 | 201), "{}", answer.text());
    }
}

/// Writes at least fifty values, and waits until no running member's log has the first of them. A
/// member cuts its log only when it has saved its state, which a slow disk delays.
pub fn write_past_log(cluster: &Cluster, node: usize, numbers: std::ops::Range<u32>, value: &str) {
    let before = applied(cluster, node);
    write_values(cluster, node, numbers, value);
    for member in cluster.nodes.iter().filter(|member| member.status().is_some()) {
        let is_saved = || member.metric("quorumd_raft_saved_index") > before + 10;
        wait_until("the state is saved", || is_saved().then_some(()));
    }
}

fn applied(cluster: &Cluster, node: usize) -> u64 {
    let status = cluster.nodes[node].status();
    status.and_then(|status| status["applied_index"].as_u64()).unwrap_or(0)
}

/// Reads changes up to the revision `until`, and returns their revisions.
fn revisions(stream: &Stream, until: u64) -> Vec<u64> {
    let mut seen = Vec::new();
    while seen.last().is_none_or(|last| *last < until) {
        let message = stream.next();
        if message["type"] == "changes" {
            seen.push(message["revision"].as_u64().unwrap());
        }
    }
    seen
}

#[test]
fn member_behind_the_log_gets_a_snapshot_and_its_watchers_miss_nothing() {
    let mut cluster = cluster("32MiB");
    let leader = cluster.leader();
    let victim = cluster.others(leader)[0];
    write_values(&cluster, leader, 0..10, "before");
    let seen = get(&cluster.nodes[victim].socket, "/v1/kv?prefix=w").expect(200);
    let seen = seen.number("quorumd-revision");
    cluster.nodes[victim].kill();
    write_past_log(&cluster, leader, 10..300, "meanwhile");
    let before = applied(&cluster, leader);
    cluster.restart_node(victim);
    wait_until("the member has caught up", || (applied(&cluster, victim) >= before).then_some(()));
    cluster.nodes[victim].until_logged("a state from the leader was installed");
    let header = seen.to_string();
    let watch = Stream::open(
        &cluster.nodes[victim].socket,
        "GET /v1/watch?prefix=w/",
        &[("Last-Event-ID", &header)],
        b"",
    );
    write_values(&cluster, leader, 300..310, "after");
    let newest = get(&cluster.nodes[leader].socket, "/v1/kv?prefix=w").expect(200);
    let newest = newest.number("quorumd-revision");
    let delivered = revisions(&watch, newest);
    assert_eq!(
        delivered,
        (seen + 1..=newest).collect::<Vec<_>>(),
        "every change must arrive once, in order"
    );
    cluster.until_states_agree();
}

#[test]
#[ignore = "slow"]
fn snapshot_is_installed_although_receiver_and_sender_are_killed() {
    // The snapshot has some ten megabytes and is sent at two megabytes per second. So there is time
    // to kill both nodes during the transfer.
    let mut cluster = cluster("2MiB");
    let leader = cluster.leader();
    let victim = cluster.others(leader)[0];
    cluster.nodes[victim].kill();
    let big = "v".repeat(200_000);
    write_values(&cluster, leader, 0..50, &big);
    write_past_log(&cluster, leader, 50..200, "small");
    let until_snapshot_begins = |cluster: &Cluster, node: usize| {
        wait_until("the node receives a snapshot", || {
            let status = cluster.nodes[node].status()?;
            let snapshots = status["snapshots"].as_array()?;
            let arrives = |it: &&serde_json::Value| {
                it["outgoing"] == false && it["rows_done"].as_u64() > Some(0)
            };
            snapshots.iter().find(arrives).map(drop)
        });
    };
    cluster.run(victim);
    until_snapshot_begins(&cluster, victim);
    cluster.nodes[victim].kill();
    cluster.run(victim);
    until_snapshot_begins(&cluster, victim);
    let sender = cluster.agreed_leader(&cluster.others(victim));
    cluster.nodes[sender].kill();
    cluster.nodes[victim].until_ready();
    cluster.nodes[victim].until_logged("a state from the leader was installed");
    cluster.restart_node(sender);
    cluster.until_states_agree();
}
