//! Tests the limits of a user with real programs: the etcd port, `doctor` and `lease revoke`.

use serde_json::Value;

use crate::api::access::{Caller, can_send_as_other_users, open_cluster};
use crate::ctl::cli::{expect_failure, expect_success, run};
use crate::support::harness::{Cluster, Options, Port, Process, quorumctl, wait_until};
use crate::support::http::{Stream, get, put};

#[test]
fn the_limits_of_a_rule_apply_on_the_etcd_port() {
    if !can_send_as_other_users() {
        return;
    }
    let port = Port::reserve();
    let rules = "access: {team: {uid: 4100, write: t*, lock: t*, max_leases: 1, max_bytes: 1KiB}}";
    let _cluster = open_cluster(&format!("etcd: {{listen: \"{}\"}}\n{rules}\n", port.address));

    // The keys are t/a and t/b.
    for (method, body, expected) in [
        ("lease/grant", r#"{"TTL":3600}"#, "header"),
        ("lease/grant", r#"{"TTL":3600}"#, "too many requests"),
        ("lock/lock", r#"{"name":"dC9h"}"#, "too many requests"),
        ("kv/put", r#"{"key":"dC9h"}"#, "header"),
        ("kv/put", r#"{"key":"dC9i"}"#, "space exceeded"),
        ("kv/txn", r#"{"success":[{"request_put":{"key":"dC9i"}}]}"#, "space exceeded"),
        ("kv/deleterange", r#"{"key":"dC9h"}"#, "header"),
        ("kv/put", r#"{"key":"dC9i"}"#, "header"),
    ] {
        let url = format!("http://{}/v3/{method}", port.address);
        let (_, out, _) = run(Caller::new(4_100, &[]).command("curl").args([&url, "-sd", body]));
        assert!(out.contains(expected), "{method} {body}: {out}");
    }
}

#[test]
fn doctor_names_the_largest_consumer_on_any_host() {
    let more = "quota: {store_bytes: 1MiB}\nlimits: {connections: 64}\n".to_owned();
    let cluster = Cluster::with(&Options { more, ..Options::default() });
    put(cluster.socket(0), "/v1/kv/large", &"x".repeat(960_000)).expect(201);
    let watch = |_| Stream::open(cluster.socket(1), "GET /v1/watch?key=a", &[], b"");
    let _watches: Vec<Stream> = (0..30).map(watch).collect();

    let uid = rustix::process::geteuid().as_raw();
    for limit in [
        format!("store bytes are used; the largest consumer is user {uid}"),
        "n2: 30 of 32 streams are used".to_owned(),
        format!("run (on n2): ps -f -u {uid}"),
    ] {
        wait_until(&format!("doctor reports {limit}"), || {
            let (_, out, _) = run(quorumctl(cluster.socket(0)).arg("doctor"));
            out.contains(&limit).then_some(())
        });
    }
}

#[test]
fn a_supervisor_keeps_its_lock_when_the_leases_of_its_user_are_revoked() {
    let cluster = Cluster::with(&Options { size: Some(1), ..Options::default() });
    let socket = cluster.socket(0);
    let arguments = ["lock", "work", "--ttl", "1m", "--", "sleep", "600"];
    let _supervisor = Process::spawn(quorumctl(socket).args(arguments));
    let token = || get(socket, "/v1/locks/work").json()["holders"][0]["token"].clone();
    let before = wait_until("the lock is held", || Some(token()).filter(Value::is_number));
    let leaked = expect_success(socket, &["lease", "grant", "--ttl", "1h"]);

    let uid = rustix::process::geteuid().as_raw().to_string();
    assert_eq!(expect_success(socket, &["lease", "revoke", "--user", &uid]), "revoked 1, kept 1\n");
    expect_failure(socket, &["lease", "get", leaked.trim()], 3);
    assert_eq!(token(), before);
}

#[test]
fn access_check_points_from_a_numeric_name_to_uid() {
    let cluster = Cluster::with(&Options { size: Some(1), ..Options::default() });
    let arguments = ["access", "check", "admin", "--user", "5001"];
    let (_, _, error) = run(quorumctl(cluster.socket(0)).args(arguments));
    assert!(error.contains("--uid 5001"), "{error}");
}
