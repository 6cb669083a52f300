//! Tests what a node reports about itself: its status, its health checks and its metrics.

use std::collections::BTreeSet;
use std::time::Instant;

use quorumd::base::limits::PROGRESS_INTERVAL;
use serde_json::Value;

use crate::support::harness::{Cluster, wait_until};
use crate::support::http::{Stream, get, post, put};

fn names(value: &Value) -> BTreeSet<&str> {
    value.as_object().unwrap().keys().map(String::as_str).collect()
}

#[test]
fn status_contains_all_documented_fields() {
    let cluster = Cluster::start();
    let written = put(cluster.socket(0), "/v1/kv/a", "1").expect(201).json();
    cluster.until_states_agree();
    for (number, node) in cluster.nodes.iter().enumerate() {
        // Two followers can be ready before they are connected to each other.
        let (status, leader) = wait_until("all peers are connected, and agree on a leader", || {
            let term = node.term();
            let leader = cluster.leader();
            let status = node.status().filter(|it| it["term"] == term && it["ready"] == true)?;
            let is_connected = status["links"].as_array()?.iter().all(|it| it["connected"] == true);
            is_connected.then_some((status, leader))
        });
        let promised = [
            "node",
            "cluster",
            "version",
            "role",
            "leader",
            "term",
            "commit_index",
            "applied_index",
            "revision",
            "compact_revision",
            "members",
            "health",
            "storage",
        ];
        for name in promised {
            assert!(names(&status).contains(name), "{name} is missing: {status:#}");
        }
        assert_eq!(status["node"], node.name.as_str());
        assert_eq!(
            (&status["cluster"], &status["revision"]),
            (&"blue".into(), &written["revision"])
        );
        assert_eq!(status["leader"], cluster.nodes[leader].name.as_str());
        assert_eq!(status["role"], if number == leader { "leader" } else { "follower" });
        assert_eq!(status["health"], Value::Array(Vec::new()), "a healthy node has no notes");
        assert_eq!(status["storage"]["data_dir"], node.data.to_str().unwrap());
        let members = node.get("/v1/members").expect(200).json();
        assert_eq!(members["joint"], false);
        let members = members["members"].as_array().unwrap();
        let listed: Vec<&Value> = members.iter().map(|member| &member["name"]).collect();
        assert_eq!(listed, ["n1", "n2", "n3"]);
        assert!(members.iter().all(|member| member["role"] == "voter"));
        assert_eq!(members[number]["address"], node.port.address.to_string());
    }
}

#[test]
fn status_includes_every_write_that_the_daemon_has_acknowledged() {
    let cluster = Cluster::start();
    for round in 0..30 {
        let socket = cluster.socket(round % 3);
        let written = put(socket, &format!("/v1/kv/{round}"), "1").expect(201).json();
        let status = get(socket, "/v1/status").expect(200).json();
        assert!(status["revision"].as_u64().unwrap() >= written["revision"].as_u64().unwrap());
        assert!(status["commit_index"].as_u64() >= status["applied_index"].as_u64());
    }
}

/// The other nodes report a killed node as unreachable, and report nothing else.
#[test]
fn killed_node_is_reported_by_the_others() {
    let mut cluster = Cluster::start();
    let [gone, left] = cluster.others(cluster.leader());
    cluster.nodes[gone].kill();
    let name = cluster.nodes[gone].name.clone();
    crate::support::harness::wait_until("another node reports the killed node", || {
        let status = cluster.nodes[left].status()?;
        let [note] = status["health"].as_array()?.as_slice() else { return None };
        let names_the_node = note["detail"].as_str()?.starts_with(&name);
        (note["code"] == "peer_unreachable" && names_the_node).then_some(())
    });
    assert_eq!(cluster.nodes[left].get("/readyz").status, 200);
    cluster.restart_node(gone);
    crate::support::harness::wait_until("the node reports no problem any more", || {
        let status = cluster.nodes[left].status()?;
        status["health"].as_array()?.is_empty().then_some(())
    });
}

#[test]
fn health_checks_and_metrics_contain_no_secrets() {
    let cluster = Cluster::start();
    let socket = cluster.socket(0);
    put(socket, "/v1/kv/secret-key", "secret-value").expect(201);
    post(socket, "/v1/leases", r#"{"info":"secret-info"}"#).expect(201);
    assert_eq!(get(socket, "/healthz").expect(200).text(), "ok\n");
    assert_eq!(get(socket, "/readyz").expect(200).text(), "ready\n");
    let metrics = get(socket, "/metrics").expect(200);
    let media_type = metrics.header("content-type").unwrap();
    assert!(media_type.contains("openmetrics") || media_type.contains("text/plain"));
    let text = metrics.text();
    for line in text.lines().filter(|line| !line.starts_with('#')) {
        let (name, value) = line.rsplit_once(' ').unwrap_or_else(|| panic!("{line:?}"));
        assert!(name.starts_with("quorumd_"), "{line:?}");
        assert!(value.parse::<f64>().is_ok(), "{line:?}");
    }
    assert!(text.lines().count() > 10, "{text}");
    for (place, said) in [("metrics", text), ("log", cluster.nodes[0].log())] {
        assert!(!said.contains("secret"), "the {place} contains a key, a value or an info: {said}");
    }
}

#[test]
#[ignore = "slow"]
fn the_progress_of_a_quiet_watch_includes_the_changes_of_other_keys() {
    let cluster = Cluster::start();
    let socket = cluster.socket(0);
    let (watch, revision) = wait_until("a write precedes the first progress of a watch", || {
        let begun = Instant::now();
        let watch = Stream::open(socket, "GET /v1/watch?key=quiet", &[], b"");
        watch.until("type", "synced");
        let revision = put(socket, "/v1/kv/other", "1").json()["revision"].as_u64();
        (begun.elapsed() < PROGRESS_INTERVAL.as_duration()).then_some((watch, revision.unwrap()))
    });

    let (_, progress) = watch.until("type", "progress");
    assert!(progress["revision"].as_u64() >= Some(revision), "{progress} is before {revision}");
}
