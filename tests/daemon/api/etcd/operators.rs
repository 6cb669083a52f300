//! What operators do with `etcdctl`.

use std::process::Command;

use rustix::process::Signal;
use serde_json::{Value, json};

use super::sizes::fill;
use super::{Server, on_both, start_etcd};
use crate::support::harness::{has, program, test_directory};
use crate::support::started::{Dev, ask_until, signal_process, until};

/// Returns what `etcdctl` prints, or its complaints if it fails.
pub fn etcdctl(endpoint: &str, arguments: &[&str]) -> Result<String, String> {
    let output = Command::new("etcdctl").args(["--endpoints", endpoint]).args(arguments).output();
    let (output, text) = (output.unwrap(), |bytes| String::from_utf8(bytes).unwrap());
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

#[test]
fn leases_are_listed_by_their_ends() {
    on_both(|server| {
        for (id, ttl) in [("1", 900), ("3", 600), ("2", 600)] {
            server.ok("lease/grant", json!({"ID": id.repeat(7), "TTL": ttl}));
        }
        let expected = json!([{"ID": "3333333"}, {"ID": "$lease"}, {"ID": "1111111"}]);
        assert_eq!(server.ok("lease/leases", json!({}))["leases"], expected);
    });
}

#[test]
fn an_alarm_stops_growth_until_it_is_disarmed() {
    on_both(|server| {
        let alarms = json!([{"memberID": "7", "alarm": "NOSPACE"}]);
        let order = |action| json!({"action": action, "memberID": "7", "alarm": "NOSPACE"});
        server.ok("kv/put", json!({"key": "a"}));
        assert_eq!(server.ok("maintenance/alarm", order("ACTIVATE"))["alarms"], alarms);
        assert_eq!(server.ok("maintenance/alarm", json!({}))["alarms"], alarms);
        for (path, body) in [("kv/put", r#"{"key":"a"}"#), ("lease/grant", r#"{"TTL":9}"#)] {
            assert!(server.call(path, body).contains("database space exceeded"), "{path}");
        }
        assert_eq!(server.ok("kv/deleterange", json!({"key": "a"}))["deleted"], "1");
        assert_eq!(server.ok("maintenance/alarm", order("DEACTIVATE"))["alarms"], alarms);
        assert_eq!(server.ok("maintenance/alarm", json!({}))["alarms"], Value::Null);
        server.ok("kv/put", json!({"key": "a"}));
    });
}

#[test]
fn the_status_shows_an_alarm_until_it_is_disarmed() {
    if !has(&["curl"]) {
        return;
    }
    let directory = test_directory();
    let dev = Dev::start(&directory.path().join("c"), &["--voters", "1"]);
    let status_after = |action| {
        let order = json!({"action": action, "memberID": "7", "alarm": "CORRUPT"});
        Server::new(dev.etcd(0)).ok("maintenance/alarm", order);
        ask_until(&dev.socket(0), "GET", "/v1/status", "").body
    };
    let note = r#"{"code":"etcd_alarm","detail":"the alarm CORRUPT was raised"}"#;
    let status = status_after("ACTIVATE");
    assert!(status.contains(note), "{status}");
    assert!(!status_after("DEACTIVATE").contains("etcd_alarm"));
}

#[test]
fn only_etcd_restores_the_keys_of_leases() {
    if !has(&["curl", "etcd", "etcdctl"]) {
        return;
    }
    let directory = test_directory();
    let path = |name: &str| directory.path().join(name).to_str().unwrap().to_owned();
    let dev = Dev::start(&directory.path().join("c"), &["--voters", "1"]);
    let (mut ours, file) = (Server::new(dev.etcd(0)), path("snapshot"));
    let run = |arguments: &[&str]| etcdctl(&dev.etcd(0), arguments).unwrap();
    let leases = [("7777777", "a"), ("5555555", "b")];
    for (id, key) in leases {
        ours.ok("lease/grant", json!({"ID": id, "TTL": 600}));
        ours.ok("kv/put", json!({"key": key, "lease": id}));
    }
    run(&["snapshot", "save", &file]);
    run(&["snapshot", "status", &file]);
    run(&["snapshot", "restore", &file, "--data-dir", &path("etcd")]);
    let (_process, mut etcd) = start_etcd(directory.path()).unwrap();
    for (id, key) in leases {
        let lease = etcd.ok("lease/timetolive", json!({"ID": id, "keys": true}));
        assert_eq!(json!([lease["grantedTTL"], lease["keys"]]), json!(["600", [key]]));
        etcd.ok("lease/revoke", json!({"ID": id}));
    }
    let everything = ["get", "--prefix", ""];
    assert_eq!(etcdctl(&etcd.url, &everything).unwrap(), "", "a key would stay for ever");

    run(&["del", "--prefix", ""]);
    let mut restore = Command::new(program("quorumctl"));
    restore.arg("--socket").arg(dev.socket(0)).args(["backup", "restore", "--yes", &file]);
    assert!(restore.output().unwrap().status.success());
    assert_eq!(run(&everything), "");
}

#[test]
#[ignore = "slow"]
fn both_etcd_and_quorumd_restore_a_snapshot() {
    if !has(&["curl", "etcdctl"]) {
        return;
    }
    let directory = test_directory();
    let path = |name: &str| directory.path().join(name).to_str().unwrap().to_owned();
    let dev = Dev::start(&directory.path().join("c"), &["--voters", "1"]);
    let (mut ours, file) = (Server::new(dev.etcd(0)), path("snapshot"));
    let run = |arguments: &[&str]| etcdctl(&dev.etcd(0), arguments).unwrap();
    let saved = || {
        run(&["snapshot", "save", &file]);
        let status = run(&["snapshot", "status", "-w", "json", &file]);
        let status: Value = serde_json::from_str(&status).unwrap();
        json!([status["revision"], status["totalKey"]])
    };
    assert_eq!(saved(), json!([0, 1]), "etcd counts a key of its own");
    fill(&mut ours, 3, "0");
    // With a leaf for each of these keys, the tree gets three levels.
    for round in 0..4 {
        let key = |number| format!("leaf/{round}/{number}");
        let put =
            |number| json!({"request_put": {"key": key(number), "value": "v".repeat(33_000)}});
        ours.ok("kv/txn", json!({"success": (0..26).map(put).collect::<Value>()}));
    }
    // Together these two would not fit in one entry of a restore.
    ours.ok("kv/put", json!({"key": "__first", "value": "v".repeat(200 * 1_024)}));
    ours.ok("kv/put", json!({"key": "__large", "value": "v".repeat(1_535 * 1_024)}));
    assert_eq!(saved(), json!([10, 407]));
    let everything = ["get", "--prefix", ""];
    let before = run(&everything);

    run(&["snapshot", "restore", &file, "--data-dir", &path("etcd")]);
    if let Some((_process, mut etcd)) = start_etcd(directory.path()) {
        assert!(etcdctl(&etcd.url, &everything).unwrap() == before, "etcd has other keys");
        assert_eq!(etcd.ok("kv/put", json!({"key": "next"}))["header"]["revision"], "11");
    }
    assert_eq!(run(&["del", "--prefix", ""]), "406\n");
    run(&["put", "__later", "1"]);
    let mut restore = Command::new(program("quorumctl"));
    restore.arg("--socket").arg(dev.socket(0)).args(["backup", "restore", "--yes", &file]);
    let output = restore.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert!(run(&everything) == before, "quorumd has other keys");
}

#[test]
fn every_host_knows_the_time_of_a_lease_and_notices_a_dead_member() {
    if !has(&["curl", "etcdctl"]) {
        return;
    }
    let directory = test_directory();
    let dev = Dev::start(&directory.path().join("c"), &[]);
    let run = |node, arguments: &[&str]| etcdctl(&dev.etcd(node), arguments);
    let granted = run(0, &["lease", "grant", "600"]).unwrap();
    let lease = granted.split(' ').nth(1).unwrap();
    let left = |node| {
        let answer = run(node, &["lease", "timetolive", "-w", "json", lease]).unwrap();
        serde_json::from_str::<Value>(&answer).unwrap()["ttl"].as_i64().unwrap()
    };
    until("time has passed on all hosts", || (0..3).all(|node| (1..598).contains(&left(node))));
    run(1, &["lease", "keep-alive", "--once", lease]).unwrap();
    let (first, renewing) = (left(0), left(1));
    assert!(first >= renewing, "the first host has missed the keepalive: {first} < {renewing}");

    let health = || run(0, &["endpoint", "health", "--cluster", "--command-timeout", "1s"]);
    until("all members are healthy", || health().is_ok());
    signal_process(dev.pid(2), Signal::KILL);
    let is_dead = |line: &&str| line.starts_with("https://") && line.contains("is unhealthy");
    until("one member is reported", || {
        health().is_err_and(|said| said.lines().filter(is_dead).count() == 1)
    });

    signal_process(dev.pid(1), Signal::KILL);
    until("even a local read fails if it requires a leader", || {
        let mut curl = Command::new("curl");
        curl.args([
            "-H",
            "Grpc-Metadata-hasleader: true",
            "-d",
            r#"{"key":"YQ==","serializable":true}"#,
        ]);
        let output = curl.arg(format!("{}/v3/kv/range", dev.etcd(0))).output().unwrap();
        String::from_utf8_lossy(&output.stdout).contains("no leader")
    });
}
