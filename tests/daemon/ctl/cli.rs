//! Tests `quorumctl` as scripts use it: its output, its exit statuses, and how long commands run
//! under locks and elections.

use std::fs;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::Value;

use crate::setup::join::messages::on_terminal;
use crate::support::harness::{
    Cluster, LONG_TTL, Options, Process, quorumctl, signal, test_directory,
};
use crate::support::harness::{ctl, has, wait_for, wait_until};
use crate::support::http::{LONG_LEASE, STREAM, Stream, get, post, put};

/// Runs a command until it ends. Returns its exit status, its output and its errors.
pub fn run(command: &mut Command) -> (Option<i32>, String, String) {
    let Output { status, stdout, stderr } = command.output().unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    (status.code(), text(stdout), text(stderr))
}

/// Runs `quorumctl`, which must succeed, and returns its output.
#[track_caller]
pub fn expect_success(socket: &Path, arguments: &[&str]) -> String {
    let (code, out, err) = ctl(socket, arguments);
    assert_eq!(code, Some(0), "{arguments:?}: {out}{err}");
    out
}

/// Runs `quorumctl`, which must fail with this status and print an error. Returns the error.
#[track_caller]
pub fn expect_failure(socket: &Path, arguments: &[&str], status: i32) -> String {
    let (code, out, err) = ctl(socket, arguments);
    assert_eq!(code, Some(status), "{arguments:?}: {out}{err}");
    assert!(!err.is_empty(), "{arguments:?} prints no error");
    err
}

#[test]
fn key_lease_and_member_commands_return_documented_statuses() {
    let cluster = Cluster::start();
    let (one, two) = (cluster.socket(0), cluster.socket(1));
    expect_success(one, &["put", "app/color", "blue"]);
    assert_eq!(expect_success(two, &["get", "app/color"]).trim_end(), "blue");
    let record: Value =
        serde_json::from_str(&expect_success(two, &["--output", "json", "get", "app/color"]))
            .unwrap();
    assert_eq!((&record["value"], &record["version"]), (&"blue".into(), &1.into()));
    let revision = record["mod_revision"].to_string();
    expect_success(one, &["put", "app/color", "green", "--if-revision", &revision]);
    expect_failure(one, &["put", "app/color", "red", "--if-revision", &revision], 4);
    expect_failure(one, &["put", "app/color", "red", "--if-absent"], 4);
    assert_eq!(expect_success(two, &["list", "app/"]), "app/color\tgreen\n");
    assert!(expect_success(one, &["delete", "app/color"]).contains("deleted 1"));
    expect_failure(two, &["get", "app/color"], 3);
    expect_failure(one, &["get"], 2);
    expect_failure(one, &["delete", "--prefix", ""], 2);

    let lease = expect_success(one, &["lease", "grant", "--ttl", "30s"]);
    let lease = lease.trim_end();
    expect_success(two, &["put", "present", "yes", "--lease", lease]);
    assert!(expect_success(one, &["lease", "get", lease]).contains("present"));
    expect_success(two, &["lease", "keepalive", lease, "--once"]);
    expect_success(one, &["lease", "revoke", lease, "--now"]);
    expect_failure(two, &["lease", "revoke", lease], 3);
    expect_failure(two, &["get", "present"], 3);

    let file = cluster.directory.path().join("txn");
    let once = r#"{"if":[{"key":"t","field":"version","op":"==","value":0}],
        "then":[{"put":{"key":"t","value":"1"}}]}"#;
    fs::write(&file, once).unwrap();
    let file = file.to_str().unwrap();
    expect_success(one, &["txn", file]);
    assert_eq!(ctl(one, &["txn", file]).0, Some(4), "the condition no longer holds");
    let status = expect_success(two, &["status"]);
    assert!(status.contains("health: ok") && status.contains("n2"), "{status}");
    let members = expect_success(two, &["members"]);
    assert!(["n1", "n2", "n3"].iter().all(|name| members.contains(name)), "{members}");
    let nobody = cluster.directory.path().join("nobody");
    expect_failure(&nobody, &["get", "a"], 5);
    expect_failure(&nobody, &["put", "a", "b"], 5);
}

#[test]
fn watch_prints_each_change_once_across_a_daemon_restart() {
    let mut cluster = Cluster::start();
    let node = cluster.others(cluster.leader())[0];
    let other = cluster.others(node)[1];
    let out = cluster.directory.path().join("out");
    let mut command = quorumctl(cluster.socket(node));
    command.args(["watch", "--prefix", "w/", "--initial"]).stdout(fs::File::create(&out).unwrap());
    cluster.nodes[other].put("w/a", "1").expect(201);
    let _watch = Process::spawn(command.stderr(Stdio::null()));
    let printed = |wanted: &[&str]| {
        wait_until("the changes are printed", || {
            let text = fs::read_to_string(&out).unwrap();
            let lines: Vec<String> = text
                .lines()
                .map(|line| line.split('\t').skip(1).collect::<Vec<_>>().join(" "))
                .collect();
            (lines == wanted).then_some(())
        });
    };
    printed(&["is w/a 1"]);
    cluster.nodes[other].put("w/a", "2").expect(200);
    printed(&["is w/a 1", "put w/a 2"]);
    cluster.nodes[node].kill();
    cluster.nodes[other].put("w/a", "3").expect(200);
    cluster.nodes[other].put("w/b", "4").expect(201);
    cluster.restart_node(node);
    // The watch resumes after the last revision that it received. No change is missing or repeated.
    printed(&["is w/a 1", "put w/a 2", "put w/a 3", "put w/b 4"]);
}

#[test]
fn lock_runs_a_command_and_returns_its_status() {
    let cluster = Cluster::start();
    let (one, two) = (cluster.socket(0), cluster.socket(1));
    let script = "echo $QUORUMD_NAME $QUORUMD_TOKEN; exit 7";
    let (code, out, err) = ctl(one, &["lock", "l", "--", "sh", "-c", script]);
    assert_eq!(code, Some(7), "{err}");
    let (name, token) = out.trim_end().split_once(' ').unwrap();
    assert!(name == "l" && token.parse::<u64>().is_ok(), "{out}");
    assert_eq!(ctl(one, &["lock", "l", "--", "sh", "-c", "kill -9 $$"]).0, Some(128 + 9));
    assert_eq!(ctl(one, &["lock", "l", "--", "/nonexistent"]).0, Some(127));
    assert_eq!(ctl(one, &["lock", "l", "--", "/etc/passwd"]).0, Some(126));
    let view = get(two, "/v1/locks/l").json();
    assert_eq!(view["holders"], Value::Array(Vec::new()), "the lock was released each time");

    let holder = Stream::open(one, "POST /v1/locks/l", &[], LONG_LEASE);
    holder.until("state", "held");
    expect_failure(two, &["lock", "l", "--wait", "0s", "--", "true"], 4);
    let mark = cluster.directory.path().join("ran");
    let touch = mark.to_str().unwrap();
    let mut waiter = Process::spawn(
        quorumctl(two)
            .args(["lock", "l", "--ttl", LONG_TTL, "--", "touch", touch])
            .stderr(Stdio::null()),
    );
    wait_until("the second caller waits", || {
        let view = get(one, "/v1/locks/l").json();
        (view["waiters"].as_array()?.len() == 1).then_some(())
    });
    assert!(!mark.exists(), "the command ran while another caller held the lock");
    drop(holder);
    assert_eq!(waiter.until_ended().code(), Some(0));
    assert!(mark.exists());
}

/// The node of the holder is partitioned from the other nodes.
#[test]
#[ignore = "slow"]
fn command_on_an_isolated_node_stops_before_the_next_holder() {
    check_command_stops_before_the_next_holder(|cluster, away| {
        cluster.network.as_ref().unwrap().isolate(away);
    });
}

/// The daemon of the holder is stopped with SIGTERM, and not started again.
#[test]
#[ignore = "slow"]
fn command_of_a_stopped_daemon_stops_before_the_next_holder() {
    check_command_stops_before_the_next_holder(|cluster, away| {
        assert_eq!(cluster.nodes[away].stop().code(), Some(0));
    });
}

/// Runs a command under a lock, calls `leave` to disconnect its node, and checks that the command
/// has ended when the next caller holds the lock. The command is a shell with a child that ignores
/// SIGTERM.
#[track_caller]
fn check_command_stops_before_the_next_holder(leave: impl FnOnce(&mut Cluster, usize)) {
    let mut cluster = Cluster::with(&Options { proxied: true, ..Options::default() });
    let away = cluster.others(cluster.leader())[0];
    let next = cluster.others(away)[0];
    let directory = test_directory();
    let pids = directory.path().join("pids");
    let script = format!(
        "echo $$ >{0}.new; sh -c 'trap \"\" TERM; echo $$ >>{0}.new; mv {0}.new {0}; \
         while :; do sleep 1; done' & wait",
        pids.display()
    );
    let mut holder = Process::spawn(
        quorumctl(cluster.socket(away))
            .args(["lock", "l", "--ttl", "3s", "--", "sh", "-c", &script])
            .stderr(Stdio::null()),
    );
    let pids: Vec<u32> = wait_until("the command runs", || {
        let text = fs::read_to_string(&pids).ok()?;
        Some(text.lines().map(|pid| pid.parse().unwrap()).collect())
    });
    assert_eq!(pids.len(), 2);
    let waiter = Stream::open(cluster.socket(next), "POST /v1/locks/l", STREAM, LONG_LEASE);
    waiter.until("state", "waiting");
    leave(&mut cluster, away);
    waiter.until("state", "held");
    for pid in pids {
        assert!(
            !crate::support::started::runs(pid),
            "the command still runs when another caller holds the lock"
        );
    }
    assert_eq!(holder.until_ended().code(), Some(7));
}

/// A package upgrade restarts the daemon. The commands keep running with the same tokens, also
/// after the time for which the old daemon had promised them their leases.
#[test]
#[ignore = "slow"]
fn commands_keep_running_when_the_daemon_restarts() {
    const TTL: Duration = Duration::from_secs(15);
    let mut cluster = Cluster::start();
    let node = cluster.leader();
    let next = cluster.others(node)[0];
    let directory = test_directory();
    let holders = [("lock", "/v1/locks/x"), ("elect", "/v1/elections/x")].map(|(verb, path)| {
        let file = directory.path().join(verb);
        let script = format!(
            "trap 'exit 3' TERM; echo $QUORUMD_TOKEN >{0}.new; mv {0}.new {0}; \
             while :; do sleep 0.1; done",
            file.display()
        );
        let ttl = format!("{}s", TTL.as_secs());
        let mut command = quorumctl(cluster.socket(node));
        command.args([verb, "x", "--ttl", &ttl, "--", "sh", "-c", &script]);
        let holder = Process::spawn(&mut command);
        let token: u64 =
            wait_until("the command runs", || fs::read_to_string(&file).ok()?.trim().parse().ok());
        let waiter = Stream::open(cluster.socket(next), &format!("POST {path}"), STREAM, b"{}");
        waiter.until("state", "waiting");
        (holder, token, path, waiter)
    });
    assert_eq!(cluster.nodes[node].stop().code(), Some(0));
    cluster.restart_node(node);
    wait_for(TTL, "the promises of the old daemon expire");
    for (mut holder, token, path, waiter) in holders {
        assert!(holder.0.try_wait().unwrap().is_none(), "{path}: the command was stopped");
        let view = get(cluster.socket(next), path).json();
        let held = view["leader"]["token"].as_u64().or(view["holders"][0]["token"].as_u64());
        assert_eq!(held, Some(token), "{view}");
        let asked = Instant::now();
        signal(holder.0.id(), Signal::TERM);
        let state = if path.contains("locks") { "held" } else { "leader" };
        let (at, message) = waiter.until("state", state);
        assert!(at > asked && message["token"].as_u64() > Some(token), "{path}: {message}");
        assert_eq!(holder.until_ended().code(), Some(3));
    }
}

/// If `quorumctl` is killed, its guard process kills the command. The lock becomes free long before
/// its lease expires.
#[test]
fn killed_quorumctl_releases_its_lock_at_once() {
    let cluster = Cluster::start();
    let command = ["lock", "l", "--ttl", "60s", "--", "sleep", "600"];
    let holder = Process::spawn(quorumctl(cluster.socket(0)).args(command));
    wait_until("the command holds the lock", || {
        get(cluster.socket(1), "/v1/locks/l").json()["holders"][0].is_object().then_some(())
    });
    let waiter = Stream::open(cluster.socket(1), "POST /v1/locks/l", STREAM, LONG_LEASE);
    waiter.until("state", "waiting");
    let killed = Instant::now();
    drop(holder);
    let (at, _) = waiter.until("state", "held");
    assert!(at - killed < Duration::from_secs(10), "{:?}", at - killed);
}

#[test]
fn an_election_has_one_leader_and_observers() {
    let cluster = Cluster::start();
    let (one, two, three) = (cluster.socket(0), cluster.socket(1), cluster.socket(2));
    let mut first = Process::spawn(
        quorumctl(one)
            .args(["elect", "e", "--ttl", LONG_TTL, "--value", "one", "--", "sleep", "infinity"])
            .stderr(Stdio::null()),
    );
    let leads = || get(three, "/v1/elections/e").json()["leader"]["value"].clone();
    wait_until("the first candidate leads", || (leads() == "one").then_some(()));
    let script = "echo leading $QUORUMD_TOKEN";
    let second = quorumctl(two)
        .args(["elect", "e", "--ttl", LONG_TTL, "--value", "two", "--", "sh", "-c", script])
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    wait_until("the second candidate waits", || {
        let view = get(three, "/v1/elections/e").json();
        (view["candidates"].as_array()?.len() == 1).then_some(())
    });
    assert!(expect_success(three, &["elect", "e", "--list"]).contains("one"));
    signal(first.0.id(), Signal::TERM);
    assert_eq!(first.until_ended().code(), Some(143));
    let output = second.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(0));
    assert!(String::from_utf8_lossy(&output.stdout).starts_with("leading "), "{output:?}");
    put(one, "/v1/kv/after", "x").expect(201);
}

#[test]
fn a_forced_takeover_asks_first_on_a_terminal_only() {
    if !has(&["script"]) {
        return;
    }
    let cluster = Cluster::with(&Options { size: Some(1), ..Options::default() });
    let (node, socket) = (&cluster.nodes[0], cluster.socket(0));
    for (target, command) in [
        ("/v1/locks/job", "lock job --release TOKEN --now"),
        ("/v1/elections/job", "elect job --resign TOKEN --now"),
        ("/v1/locks/job", "lease revoke LEASE --now"),
    ] {
        let acquire = || {
            let lease = expect_success(socket, &["lease", "grant", "--ttl", "1h"]);
            let body = format!(r#"{{"lease": "{}", "wait": "0s"}}"#, lease.trim());
            let token = post(socket, target, &body).expect(200).json()["token"].to_string();
            command.replace("TOKEN", &token).replace("LEASE", lease.trim())
        };
        let is_held = || {
            let view = get(socket, target).expect(200).json();
            view["leader"].is_object() || view["holders"][0].is_object()
        };
        let line = format!("quorumctl {}", acquire());
        for keys in ["n\n", "\n", "\x04", "y\n"] {
            let (succeeded, shown) = on_terminal(node, &line, "Continue? [y/N]", keys);
            assert!(shown.contains("two holders at once"), "{shown}");
            assert_eq!((succeeded, is_held()), (keys == "y\n", keys != "y\n"), "{shown}");
        }

        let line = format!("quorumctl {} --yes", acquire());
        let (succeeded, shown) = on_terminal(node, &line, "revision", "");
        assert!(succeeded && shown.starts_with("revision") && !is_held(), "{shown}");

        let (code, out, err) = run(quorumctl(socket).args(acquire().split(' ')));
        assert!(code == Some(0) && out.starts_with("revision") && !is_held(), "{out}{err}");
        assert_eq!(err, "", "a script gets no warning");
    }
}

#[test]
fn first_guesses_get_a_hint_on_a_terminal_only() {
    if !has(&["script"]) {
        return;
    }
    let cluster = Cluster::with(&Options { size: Some(1), ..Options::default() });
    let node = &cluster.nodes[0];
    put(&node.socket, "/v1/kv/app/", "blue");
    let line = "quorumctl watch app/ --initial";
    let hint = r#"--prefix "app/""#;
    let (_, shown) = on_terminal(node, line, "blue", "\x03");
    assert!(shown.contains(hint), "{shown}");

    let errors = node.home.join("errors");
    on_terminal(node, &format!("{line} 2>'{}'", errors.display()), "blue", "\x03");
    assert!(!fs::read_to_string(errors).unwrap().contains(hint));
}
