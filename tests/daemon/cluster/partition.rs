//! Tests a node that is partitioned from the others: it notices this, and responds as documented.

use serde_json::Value;

use crate::support::harness::{Cluster, Options, wait_until};
use crate::support::http::{Stream, ask};

fn proxied() -> Cluster {
    Cluster::with(&Options { proxied: true, ..Options::default() })
}

fn has_note(status: &Value, code: &str) -> bool {
    status["health"].as_array().unwrap().iter().any(|note| note["code"] == code)
}

/// Isolates a node. It must refuse requests that need the other nodes, and serve local reads. It
/// must report in its status and to watchers that there is no leader. After the network is healed,
/// the node must catch up, and its watcher must have missed nothing.
fn check_isolated_node(cluster: &Cluster, minority: usize) {
    let network = cluster.network.as_ref().unwrap();
    let node = &cluster.nodes[minority];
    let others = cluster.others(minority);
    let majority = &cluster.nodes[others[0]];
    let name = format!("p{minority}");
    majority.put(&format!("{name}/0"), "before").expect(201);
    let target = format!("GET /v1/watch?prefix={name}/&initial=true");
    let watch = Stream::open(&node.socket, &target, &[], b"");
    watch.until("type", "synced");

    network.isolate(minority);
    watch.until("type", "leader");
    let status = wait_until("the status says that there is no leader", || {
        node.status().filter(|status| status["leader"].is_null())
    });
    assert!(has_note(&status, "no_leader"), "{status:#}");
    assert_eq!(node.get("/readyz").expect(503).code(), "no_leader");
    node.get("/healthz").expect(200);
    let read = node.get(&format!("/v1/kv/{name}/0?timeout=300ms"));
    let promised = [(503, "no_leader".to_owned()), (504, "timeout".to_owned())];
    assert!(promised.contains(&(read.status, read.code())), "{}", read.text());
    let mut refused = Vec::new();
    for number in 0..5 {
        let key = format!("{name}/minority{number}");
        let write = ask(&node.socket, &format!("PUT /v1/kv/{key}?timeout=300ms"), &[], b"x");
        match (write.status, write.json()["applied"].as_str().unwrap()) {
            (503, "no") => refused.push(key),
            (504, "maybe") => {}
            other => panic!("{other:?}: {}", write.text()),
        }
    }
    let local = node.get(&format!("/v1/kv/{name}/0?consistency=local")).expect(200);
    assert_eq!(local.text(), "before");
    cluster.agreed_leader(&others);
    for number in 1..=20 {
        majority.put(&format!("{name}/{number}"), "meanwhile").expect(201);
    }

    network.heal();
    node.until_readable();
    let healed = wait_until("the watcher has received messages", || {
        let seen: Vec<Value> = watch.drain();
        (!seen.is_empty()).then_some(seen)
    });
    let revision = majority.put(&format!("{name}/last"), "after").expect(201);
    let (_, last) = watch_until_key(&watch, healed, &format!("{name}/last"));
    assert_eq!(last.len(), 21, "the watcher must receive every change once, in order: {last:#?}");
    for key in refused {
        node.get(&format!("/v1/kv/{key}")).expect(404);
    }
    let read = node.get(&format!("/v1/kv/{name}/last"));
    assert_eq!(read.number("quorumd-mod-revision"), revision.number("quorumd-revision"));
    cluster.until_states_agree();
}

/// Reads the watch until the key `last` changes. Returns the keys that the majority has changed, in
/// order. The first value is true if the last message about a leader reported that there is one.
fn watch_until_key(watch: &Stream, first: Vec<Value>, last: &str) -> (bool, Vec<String>) {
    let (mut back, mut keys, mut newest) = (false, Vec::new(), 0);
    let mut waiting = first.into_iter();
    loop {
        let message = waiting.next().unwrap_or_else(|| watch.next());
        if message["type"] == "leader" {
            back = message["present"] == true;
        }
        if message["type"] != "changes" {
            continue;
        }
        let revision = message["revision"].as_u64().unwrap();
        assert!(revision > newest, "revisions must increase: {message}");
        newest = revision;
        for event in message["events"].as_array().unwrap() {
            let key = event["key"].as_str().unwrap().to_owned();
            // A write through the minority may have been applied if the response was 504.
            if !key.contains("minority") {
                keys.push(key.clone());
            }
            if key == last {
                return (back, keys);
            }
        }
    }
}

/// Isolates a follower, then the leader.
#[test]
fn isolated_node_answers_as_documented_and_catches_up() {
    let cluster = proxied();
    let leader = cluster.leader();
    check_isolated_node(&cluster, cluster.others(leader)[0]);
    check_isolated_node(&cluster, cluster.leader());
}

/// The revision can never arrive, and the silence until then is all that the reader would see.
#[test]
fn watch_from_a_future_revision_ends_when_it_requires_a_leader_and_has_none() {
    let cluster = proxied();
    let follower = cluster.others(cluster.leader())[0];
    cluster.nodes[follower].until_readable();
    let target = "GET /v1/watch?key=k&from=999999999999999&require_leader=true";
    let watch = Stream::open(cluster.socket(follower), target, &[], b"");

    cluster.network.as_ref().unwrap().isolate(follower);

    let message = watch.next();
    assert_eq!((&message["type"], &message["code"]), (&"error".into(), &"no_leader".into()));
    assert!(watch.line().is_none(), "the error is the last message");
}

/// A follower receives nothing from the leader, but the leader still receives its messages. The
/// follower must not become leader or disturb the others. After the cut is healed, it serves again.
#[test]
#[ignore = "slow"]
fn follower_that_receives_nothing_causes_no_election() {
    let cluster = proxied();
    let network = cluster.network.as_ref().unwrap();
    let leader = cluster.leader();
    let [deaf, other] = cluster.others(leader);
    network.cut(leader, deaf);
    let term = cluster.nodes[leader].status().unwrap()["term"].clone();
    wait_until("the follower reports that there is no leader", || {
        cluster.nodes[deaf].status().filter(|status| status["leader"].is_null())
    });
    for number in 0..50 {
        cluster.nodes[other].put(&format!("k{number}"), "v").expect(201);
    }
    let status = cluster.nodes[leader].status().unwrap();
    assert_eq!((&status["role"], &status["term"]), (&"leader".into(), &term), "no election");
    network.heal();
    cluster.nodes[deaf].until_readable();
    cluster.until_states_agree();
}
