//! Tests what the holder of a lock can rely on: it learns that it has lost the lock before another
//! caller holds it. If a holder dies, its lock soon becomes free.

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::ctl::cli::expect_success;
use crate::support::harness::{Cluster, Options, Process, has, quorumctl, wait_for, wait_until};
use crate::support::http::{LONG_LEASE, STREAM, Stream, get, post};

const LOCK: &str = "POST /v1/locks/l";

/// The node of the holder is partitioned: first a follower, then the leader. This process reads the
/// streams of both callers, so one clock shows which message arrived first.
#[test]
fn isolated_holder_gets_lost_before_the_next_gets_held() {
    let cluster = Cluster::with(&Options { proxied: true, ..Options::default() });
    let network = cluster.network.as_ref().unwrap();
    let leader = cluster.leader();
    for away in [cluster.others(leader)[0], leader] {
        let next = cluster.others(away)[0];
        let body = br#"{"ttl":"2s"}"#;
        let holder = Stream::open(cluster.socket(away), LOCK, &[], body);
        let (_, held) = holder.until("state", "held");
        let waiter = Stream::open(cluster.socket(next), LOCK, STREAM, body);
        waiter.until("state", "waiting");
        network.isolate(away);
        let cut = Instant::now();
        let (lost_at, _) = holder.until("state", "lost");
        let (held_at, next_held) = waiter.until("state", "held");
        assert!(
            lost_at < held_at,
            "another caller held the lock {:?} before `lost` arrived",
            lost_at - held_at
        );
        eprintln!("after the cut: lost after {:?}, held after {:?}", lost_at - cut, held_at - cut);
        assert!(holder.line().is_none(), "`lost` is the last message");
        assert!(next_held["token"].as_u64() > held["token"].as_u64(), "a later token is greater");
        network.heal();
        drop(waiter);
        cluster.nodes[away].until_readable();
        wait_until("the lock is free", || {
            let view = get(cluster.socket(away), "/v1/locks/l").json();
            view["holders"].as_array()?.is_empty().then_some(())
        });
    }
    cluster.until_states_agree();
}

/// A lock that is bound to a connection becomes free when the process that holds it is killed.
#[test]
fn lock_is_released_when_its_holder_is_killed() {
    if !has(&["curl"]) {
        return;
    }
    let cluster = Cluster::start();
    for node in 0..3 {
        let mut holder = Process::spawn(
            Command::new("curl")
                .args(["--silent", "--no-buffer", "--unix-socket"])
                .arg(cluster.socket(node))
                .args(["-d", "{}", "http://localhost/v1/locks/l"])
                .stdout(Stdio::null()),
        );
        let view = wait_until("curl holds", || {
            let view = get(cluster.socket(node), "/v1/locks/l").json();
            (view["holders"][0]["pid"] == holder.0.id()).then_some(view)
        });
        let waiter = Stream::open(cluster.socket((node + 1) % 3), LOCK, STREAM, LONG_LEASE);
        let (_, waiting) = waiter.until("state", "waiting");
        assert_eq!(waiting["holders"][0]["token"], view["holders"][0]["token"]);
        let killed = Instant::now();
        holder.0.kill().unwrap();
        let (at, held) = waiter.until("state", "held");
        eprintln!("held {:?} after the holder was killed", at - killed);
        assert!(held["token"].as_u64() > view["holders"][0]["token"].as_u64());
    }
}

/// If a node is killed, the locks of its callers become free when their leases expire, and not
/// before.
#[test]
fn lock_of_a_killed_node_is_kept_until_its_lease_expires() {
    let mut cluster = Cluster::start();
    let away = cluster.others(cluster.leader())[0];
    let next = cluster.others(away)[0];
    let holder = Stream::open(cluster.socket(away), LOCK, &[], br#"{"ttl":"2s"}"#);
    let (granted_at, held) = holder.until("state", "held");
    let waiter = Stream::open(cluster.socket(next), LOCK, STREAM, LONG_LEASE);
    waiter.until("state", "waiting");
    cluster.nodes[away].kill();
    let (at, _) = waiter.until("state", "held");
    let promised = held["valid_for_ms"].as_u64().unwrap();
    let waited = u64::try_from((at - granted_at).as_millis()).unwrap();
    assert!(waited >= promised, "promised {promised} ms, held by another caller after {waited} ms");
    cluster.restart_node(away);
    cluster.until_states_agree();
}

/// A daemon that is stopped with SIGTERM sends `lost` to callers whose locks are bound to
/// connections. Then it waits until they close their connections. Only after that can another
/// caller hold the lock.
#[test]
fn stopping_daemon_waits_until_holders_close_their_connections() {
    let mut cluster = Cluster::start();
    let leader = cluster.leader();
    for away in [cluster.others(leader)[0], leader] {
        let next = cluster.others(away)[0];
        let holder = Stream::open(cluster.socket(away), LOCK, &[], br#"{"ttl":"20s"}"#);
        holder.until("state", "held");
        let waiter = Stream::open(cluster.socket(next), LOCK, STREAM, LONG_LEASE);
        waiter.until("state", "waiting");
        cluster.nodes[away].signal(Signal::TERM);
        let (_, lost) = holder.until("state", "lost");
        assert_eq!(lost["reason"], "shutting_down");
        wait_for(Duration::from_millis(200), "the holder finishes its work");
        let done = Instant::now();
        drop(holder);
        assert_eq!(cluster.nodes[away].until_ended().code(), Some(0));
        let (at, _) = waiter.until("state", "held");
        assert!(
            at > done,
            "another caller held the lock {:?} before the holder was done",
            done - at
        );
        let log = cluster.nodes[away].log();
        assert!(
            !log.contains("with open requests"),
            "the daemon waited for its whole grace period: {log}"
        );
        drop(waiter);
        cluster.restart_node(away);
    }
}

/// A caller can follow a lock under its own lease as a stream, also on several connections. Closing
/// these connections does not release the lock.
#[test]
fn closing_a_stream_does_not_release_a_lock_under_an_existing_lease() {
    let cluster = Cluster::start();
    let lease = post(cluster.socket(0), "/v1/leases", r#"{"ttl":"60s"}"#).expect(201).json();
    let body = format!(r#"{{"lease":{}}}"#, lease["lease"]);
    let named = [("accept", "application/x-ndjson")];
    // The second connection goes to a node that has not promised the caller anything about its
    // lease.
    let tokens = [0, 1].map(|node| {
        let stream = Stream::open(cluster.socket(node), LOCK, &named, body.as_bytes());
        let (_, held) = stream.until("state", "held");
        assert!(held["valid_for_ms"].as_u64() > Some(50_000), "{held}");
        held["token"].as_u64().unwrap()
    });
    assert_eq!(tokens[0], tokens[1], "both streams report the same place");
    let waiter = Stream::open(cluster.socket(2), LOCK, &named, LONG_LEASE);
    waiter.until("state", "waiting");
    let release = format!("DELETE /v1/leases/{}", lease["lease"].as_str().unwrap());
    crate::support::http::try_ask(cluster.socket(0), &release, &[], b"").unwrap().expect(200);
    waiter.until("state", "held");
}

/// The socket is closed while the daemon waits, so commands could not renew their leases.
#[test]
#[ignore = "slow"]
fn holder_that_keeps_its_connection_does_not_stop_commands_at_a_restart() {
    let mut cluster = Cluster::start();
    let config = cluster.nodes[0].home.join("quorumd.yaml");
    let text = std::fs::read_to_string(&config).unwrap();
    std::fs::write(&config, text.replace("shutdown_grace: 5s", "")).unwrap();
    expect_success(cluster.socket(0), &["reload"]);
    let holder = Stream::open(cluster.socket(0), LOCK, &[], b"{}");
    let (held_at, held) = holder.until("state", "held");
    let waiter = Stream::open(cluster.socket(1), LOCK, STREAM, b"{}");
    let mut command = quorumctl(cluster.socket(0));
    command.args(["lock", "command", "--", "cat"]).stdin(Stdio::piped());
    let mut command = Process::spawn(&mut command);
    let holders = || expect_success(cluster.socket(1), &["lock", "command", "--list"]);
    wait_until("the command runs", || holders().contains("held").then_some(()));

    cluster.nodes[0].signal(Signal::TERM);
    assert_eq!(cluster.nodes[0].until_ended().code(), Some(0));
    cluster.restart_node(0);
    let (moved_at, _) = waiter.until("state", "held");
    assert!(moved_at > held_at + Duration::from_millis(held["valid_for_ms"].as_u64().unwrap()));
    drop(command.0.stdin.take());
    assert_eq!(command.until_ended().code(), Some(0), "the command was stopped");
}
