//! What scripts do with `curl`.

use std::process::Command;

use rustix::process::Signal;
use serde_json::{Value, json};

use super::{Server, on_both};
use crate::support::harness::{has, test_directory};
use crate::support::started::{Dev, signal_process, until};

/// Scripts cut values out of the text with `grep` and `sed`.
#[test]
fn fields_come_in_the_order_of_etcd() {
    on_both(|server| {
        server.ok("kv/put", json!({"key": "a", "value": "v"}));
        let names = |path: &str, body: &str| {
            let url = format!("{}/v3/{path}", server.url);
            let output = Command::new("curl").args(["-sS", "-d", body, &url]).output().unwrap();
            let text = String::from_utf8(output.stdout).unwrap();
            let name = |(end, _)| text[..end].rsplit('"').next().unwrap();
            text.match_indices("\":").map(name).collect::<Vec<_>>().join(" ")
        };
        let header = "header cluster_id member_id revision raft_term";
        assert_eq!(
            names("kv/range", r#"{"key":"YQ=="}"#),
            format!("{header} kvs key create_revision mod_revision version value count")
        );
        assert_eq!(names("lease/keepalive", r#"{"ID":7}"#), format!("result {header} ID"));
        assert_eq!(
            names("kv/txn", r#"{"success":[{"request_put":{"key":"YQ=="}}]}"#),
            format!("{header} succeeded responses response_put header revision")
        );
        assert_eq!(names("kv/deleterange", r#"{"key":"YQ=="}"#), format!("{header} deleted"));
        let error = names("election/resign", "{}");
        let version = server.ok("maintenance/status", json!({}))["version"].take();
        let is_older = version.as_str().unwrap().starts_with("3.4.");
        assert_eq!(error, if is_older { "error message code" } else { "error code message" });
    });
}

#[test]
fn the_key_of_a_lock_guards_transactions_until_it_is_unlocked() {
    on_both(|server| {
        let key = server.ok("lock/lock", json!({"name": "YSBiL2M="}))["key"].take();
        let guarded = json!({
            "compare": [{"key": key, "target": "VERSION", "result": "GREATER", "version": 0}],
            "success": [{"request_put": {"key": "a"}}],
        });
        assert_eq!(server.ok("kv/range", json!({"key": key}))["count"], "1");
        assert_eq!(server.ok("kv/txn", guarded.clone())["succeeded"], true);
        server.ok("lock/unlock", json!({"key": key}));
        assert_eq!(server.ok("kv/txn", guarded)["succeeded"], Value::Null);
    });
}

/// A watch from the revision of a range must see what the same transaction writes after it.
#[test]
fn each_operation_of_a_transaction_names_the_revision_that_it_has_seen() {
    on_both(|server| {
        let revision = |answer: &Value| answer["header"]["revision"].clone();
        let before = revision(&server.ok("kv/put", json!({"key": "a"})));
        let (range, put) =
            (json!({"request_range": {"key": "a"}}), json!({"request_put": {"key": "a"}}));
        let answer = server.ok("kv/txn", json!({"success": [range, put, range]}));
        let seen = [0, 2].map(|at| revision(&answer["responses"][at]["response_range"]));
        assert_eq!(seen, [before, revision(&answer)]);
    });
}

/// Each level of a transaction has its own limit, which the sum of all levels may exceed.
#[test]
fn a_transaction_takes_many_nested_ones() {
    on_both(|server| {
        let create = |number| {
            let key = format!("k{number}");
            json!({"request_txn": {
                "compare": [{"key": key, "target": "CREATE", "create_revision": 0}],
                "success": [{"request_put": {"key": key}}],
                "failure": [{"request_range": {"key": key}}],
            }})
        };
        let txn = |count| json!({"success": Vec::from_iter((0..count).map(create))});
        server.ok("kv/txn", txn(127));
        assert_eq!(server.ok("kv/range", json!({"key": "k", "range_end": "l"}))["count"], "127");
        assert!(server.call("kv/txn", &txn(128).to_string()).contains("too many operations"));
    });
}

/// A liveness probe must not restart a daemon because of an alarm, or because others are down.
#[test]
#[ignore = "slow"]
fn a_probe_chooses_what_counts_for_its_health() {
    if !has(&["curl"]) {
        return;
    }
    let directory = test_directory();
    let dev = Dev::start(&directory.path().join("c"), &[]);
    let mut server = Server::new(dev.etcd(0));
    let passes = |target: &str| {
        let url = format!("{}/{target}", dev.etcd(0));
        Command::new("curl").args(["-sf", &url]).output().unwrap().status.success()
    };
    server.ok("maintenance/alarm", json!({"action": "ACTIVATE", "alarm": "NOSPACE"}));
    until("the probe passes", || passes("health?exclude=CORRUPT&exclude=NOSPACE"));
    assert!(!passes("health?exclude=CORRUPT") && !passes("health?serializable=true"));

    [1, 2].into_iter().for_each(|node| signal_process(dev.pid(node), Signal::KILL));
    until("the node has no leader", || !passes("health?exclude=NOSPACE"));
    assert!(passes("health?exclude=NOSPACE&serializable=true"));
    assert!(!passes("readyz") && passes("readyz?exclude=linearizable_read"));
}
