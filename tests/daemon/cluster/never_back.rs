//! Tests that numbers and reads never go back, and that nothing is lost: after a recovery, in a new
//! cluster, after restarts, and beside heavy writers.

use serde_json::Value;

use crate::support::harness::{Cluster, Node, Options, quorumd, wait_until};
use crate::support::http::{Stream, ask, try_ask};

fn single(more: &str) -> Cluster {
    Cluster::with(&Options { size: Some(1), more: more.to_owned(), ..Options::default() })
}

/// Takes a lock, and returns its lease, its token and the epoch.
fn numbers(node: &Node) -> (Value, u64, u64) {
    let held =
        Stream::open(&node.socket, "POST /v1/locks/stock", &[], b"{}").until("state", "held").1;
    let epoch = node.get("/v1/locks/stock").number("quorumd-epoch");
    (held["lease"].clone(), held["token"].as_u64().unwrap(), epoch)
}

#[track_caller]
fn assert_fresh(before: &(Value, u64, u64), after: &(Value, u64, u64)) {
    let is_fresh = after.0 != before.0 && after.1 > before.1 && after.2 > before.2;
    assert!(is_fresh, "{after:?} follows {before:?}");
}

#[test]
fn recovery_from_a_node_that_lags_repeats_nothing() {
    let mut cluster = Cluster::start();
    let kept = cluster.nodes[2].put("color", "blue").expect(201).number("quorumd-revision");
    cluster.nodes[2].stop();
    let before = numbers(&cluster.nodes[0]);
    let lost = cluster.nodes[0].put("color", "red").expect(200).number("quorumd-revision");
    cluster.nodes.iter_mut().for_each(Node::kill);
    let mut recover = quorumd();
    recover
        .args(["recover", "--force-new-cluster", "--yes", "--config"])
        .arg(&cluster.nodes[2].config);
    assert!(recover.output().unwrap().status.success());
    cluster.restart_node(2);

    let node = &cluster.nodes[2];
    assert_fresh(&before, &numbers(node));
    let answer = node.get(&format!("/v1/kv/color?wait_after={lost}")).expect(200);
    assert_eq!(answer.text(), "blue", "who has seen the lost value learns the present one");
    for seen in [kept, answer.number("quorumd-revision")] {
        node.get(&format!("/v1/kv/color?wait_after={seen}&timeout=10ms&consistency=local"))
            .expect(304);
    }
    assert_eq!(node.get(&format!("/v1/watch?key=color&from={}", lost + 1)).code(), "compacted");
}

#[test]
fn backup_in_a_new_cluster_continues_above_the_old_one() {
    let (new, old) = (single(""), single(""));
    let (new, old) = (&new.nodes[0], &old.nodes[0]);
    let (first, second) = (numbers(new), numbers(old));
    assert!(first.0 != second.0 && first.2 != second.2, "{first:?} and {second:?}");
    let restore = |into: &Node| {
        ask(&into.socket, "PUT /v1/backup", &[], &old.get("/v1/backup").body).expect(200);
    };
    restore(old);
    restore(old);
    let before = numbers(old);
    new.put("color", "blue").expect(201);
    new.get(&format!("/v1/kv/color?wait_after={}", before.1)).expect(200);
    restore(new);
    assert_fresh(&before, &numbers(new));
    let watch = format!("/v1/watch?prefix=&from={}&epoch={}", before.1, before.2);
    assert_eq!(new.get(&watch).code(), "compacted");
}

#[test]
fn retried_restore_keeps_what_was_written_since() {
    let cluster = single("");
    let node = &cluster.nodes[0];
    let file = node.get("/v1/backup").body;
    let restore = || {
        ask(&node.socket, "PUT /v1/backup", &[("Idempotency-Key", "a")], &file).expect(200).json()
    };
    let first = restore();
    node.put("since", "1").expect(201);
    assert_eq!(restore(), first);
    node.get("/v1/kv/since").expect(200);
}

#[test]
fn first_local_read_after_a_clean_stop_has_the_last_value() {
    let mut cluster = Cluster::start();
    cluster.nodes[0].put("color", "blue").expect(201);
    cluster.nodes[0].put("color", "red").expect(200);
    cluster.until_states_agree();
    // The followers go first, so that no election writes anything.
    let leader = cluster.leader();
    let [first, second] = cluster.others(leader);
    for node in [first, second, leader] {
        cluster.nodes[node].stop();
    }
    cluster.run(first);
    let read = wait_until("the node serves", || {
        let line = "GET /v1/kv/color?consistency=local";
        try_ask(cluster.socket(first), line, &[], b"").ok().filter(|answer| answer.status != 503)
    });
    assert_eq!(read.text(), "red");
}

#[test]
fn watch_of_a_quiet_key_outlasts_the_history() {
    let cluster = single("history: {revisions: 10}\n");
    let node = &cluster.nodes[0];
    let watch = Stream::open(&node.socket, "GET /v1/watch?key=quiet", &[], b"");
    watch.until("type", "synced");
    for value in ["1", "2"] {
        for _ in 0..30 {
            node.put("busy", "x");
        }
        node.put("quiet", value);
        assert_eq!(watch.until("type", "changes").1["events"][0]["value"], value);
    }
}
