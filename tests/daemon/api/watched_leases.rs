//! Tests `pid` on leases that callers renew, and the Rust client's `register`.
//!
//! Unless a test is about the TTL, its leases last an hour, so only an exit can end them in time.

mod agents;

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{ChildStdout, Command, Stdio};
use std::time::Duration;

use quorumd::client::Client;
use rustix::process::Signal;
use serde_json::Value;
use tokio::runtime::Runtime;

use crate::support::harness::{Cluster, Options, Process, has, signal, wait_until};
use crate::support::http::{ask, get, post, put, try_ask};

const HOUR: &str = r#"{"ttl":"1h"}"#;

/// A shell that names itself in each request. Dropping it kills the shell.
struct Worker {
    process: Process,
    responses: BufReader<ChildStdout>,
}

impl Worker {
    fn start(socket: &Path) -> Self {
        // All grants of one worker have one idempotency key, so a second one is a retry.
        let script = r#"while read -r path body; do
            curl -s --unix-socket "$0" -H "idempotency-key: $$" -d "$body" "http://q$path?pid=$$"
        done"#;
        let mut command = Command::new("sh");
        command.args(["-c", script]).arg(socket).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = Process::spawn(&mut command);
        Self { responses: BufReader::new(process.0.stdout.take().unwrap()), process }
    }

    /// Returns a worker that has registered a key, and its lease.
    fn register(socket: &Path, key: &str) -> (Self, String) {
        let mut worker = Self::start(socket);
        let granted = worker.post("/v1/leases", HOUR);
        assert_eq!(granted["watches_pid"], true, "{granted}");
        let lease = granted["lease"].as_str().unwrap().to_owned();
        put(socket, &format!("/v1/kv/{key}?lease={lease}"), "").expect(201);
        (worker, lease)
    }

    fn post(&mut self, path: &str, body: &str) -> Value {
        writeln!(self.process.0.stdin.as_mut().unwrap(), "{path} {body}").unwrap();
        let mut line = String::new();
        self.responses.read_line(&mut line).unwrap();
        serde_json::from_str(&line).unwrap()
    }

    fn renew(&mut self, lease: &str) -> Value {
        self.post(&format!("/v1/leases/{lease}/keepalive"), "")
    }
}

/// Waits until a read of the key has this status.
#[track_caller]
pub fn until_key(socket: &Path, key: &str, status: u16) {
    wait_until(&format!("the key {key} has the status {status}"), || {
        let read = try_ask(socket, &format!("GET /v1/kv/{key}"), &[], b"").ok()?;
        (read.status == status).then_some(())
    });
}

/// Returns when the sidecar has acted on all exits so far, because it has acted on a later one.
fn until_exits_are_handled(socket: &Path) {
    drop(Worker::register(socket, "shop/later"));
    until_key(socket, "shop/later", 404);
}

fn one_node() -> Cluster {
    Cluster::with(&Options { size: Some(1), ..Options::default() })
}

#[test]
fn an_exit_ends_the_lease_of_that_process_only() {
    if !has(&["curl"]) {
        return;
    }
    let cluster = one_node();
    let socket = cluster.socket(0);
    let (worker, lease) = Worker::register(socket, "killed");
    let _other = Worker::register(socket, "alive");
    assert_eq!(get(socket, &format!("/v1/leases/{lease}")).json()["pid"], worker.process.0.id());

    // A keepalive without `pid` leaves the watch alone.
    let renewed = post(socket, &format!("/v1/leases/{lease}/keepalive"), "").expect(200).json();
    assert_eq!(renewed.get("watches_pid"), None);
    drop(worker);
    until_key(socket, "killed", 404);
    get(socket, "/v1/kv/alive").expect(200);
}

#[test]
fn a_keepalive_hands_the_lease_to_another_process() {
    if !has(&["curl"]) {
        return;
    }
    let cluster = one_node();
    let socket = cluster.socket(0);
    let (first, lease) = Worker::register(socket, "k");
    let mut second = Worker::start(socket);
    assert_eq!(second.renew(&lease)["watches_pid"], true);

    drop(first);
    until_exits_are_handled(socket);
    get(socket, "/v1/kv/k").expect(200);
    drop(second);
    until_key(socket, "k", 404);
}

#[test]
fn an_exit_ends_no_lock_under_the_lease() {
    if !has(&["curl"]) {
        return;
    }
    let cluster = Cluster::start();
    let socket = cluster.socket(0);
    let (mut worker, lease) = Worker::register(socket, "k");
    post(cluster.socket(1), "/v1/locks/x", &format!(r#"{{"lease":"{lease}"}}"#)).expect(200);
    get(socket, "/v1/locks/x").expect(200);
    let renewed = worker.renew(&lease);
    assert_eq!(renewed["watches_pid"], false, "{renewed}");
    assert!(renewed["pid_ignored"].as_str().unwrap().contains("lock"), "{renewed}");

    drop(worker);
    until_exits_are_handled(socket);
    post(socket, "/v1/locks/x?for=1s", "").expect(409);
    get(socket, "/v1/kv/k").expect(200);
}

#[test]
fn a_pid_that_cannot_be_watched_is_ignored_and_an_invalid_one_refused() {
    if !has(&["curl"]) {
        return;
    }
    let cluster = one_node();
    let socket = cluster.socket(0);
    let stranger = Process::spawn(Command::new("sleep").arg("600"));
    let leases = [u64::from(stranger.0.id()), 0, u64::MAX].map(|pid| {
        let granted = post(socket, &format!("/v1/leases?pid={pid}"), HOUR).expect(201).json();
        assert!(granted["watches_pid"] == false && granted["pid_ignored"].is_string(), "{granted}");
        format!("/v1/leases/{}", granted["lease"].as_str().unwrap())
    });

    drop(stranger);
    until_exits_are_handled(socket);
    for lease in &leases {
        get(socket, lease).expect(200);
    }

    for pid in ["me", "", "-1"] {
        post(socket, &format!("/v1/leases?pid={pid}"), HOUR).expect(400);
        post(socket, &format!("{}/keepalive?pid={pid}", leases[0]), "").expect(400);
    }
    post(socket, "/v1/leases?pid=self", r#"{"bind":"process"}"#).expect(400);
}

#[test]
fn a_restarted_sidecar_watches_again_after_a_keepalive_or_a_repeated_grant() {
    if !has(&["curl"]) {
        return;
    }
    let mut cluster = one_node();
    let (mut renewing, renewed) = Worker::register(cluster.socket(0), "renewed");
    let (mut repeating, repeated) = Worker::register(cluster.socket(0), "repeated");
    cluster.nodes[0].kill();
    cluster.restart_node(0);
    let socket = cluster.socket(0);
    until_key(socket, "renewed", 200);

    assert_eq!(renewing.renew(&renewed)["watches_pid"], true);
    assert_eq!(repeating.post("/v1/leases", HOUR)["lease"], repeated);
    drop((renewing, repeating));
    until_key(socket, "renewed", 404);
    until_key(socket, "repeated", 404);
}

#[test]
#[ignore = "slow"]
fn an_exit_during_an_outage_ends_the_lease_afterwards() {
    if !has(&["curl"]) {
        return;
    }
    let mut cluster = Cluster::start();
    let (worker, _) = Worker::register(cluster.socket(0), "k");
    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    drop(worker);

    // The first attempt of the revocation began earlier, and has no more time than this request.
    assert!(ask(cluster.socket(0), "PUT /v1/kv/other?timeout=6s", &[], b"").status >= 500);
    cluster.restart_node(1);
    until_key(cluster.socket(0), "k", 404);
}

const CHILD_TTL: &str = "QUORUMD_TEST_REGISTER_FOR";

/// Starts the calling test again, in a process that registers `k` with a TTL of so many seconds.
fn registered_child(socket: &Path, ttl: u64) -> Process {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--include-ignored", "--exact", std::thread::current().name().unwrap()]);
    command.env(CHILD_TTL, ttl.to_string()).env("QUORUMD_SOCKET", socket);
    let child = Process::spawn(command.stdin(Stdio::piped()).stdout(Stdio::null()));
    until_key(socket, "k", 200);
    child
}

#[test]
#[ignore = "slow"]
fn a_rust_registration_ends_with_an_exit_or_a_pause_and_returns_after_the_pause() {
    if let Ok(ttl) = std::env::var(CHILD_TTL) {
        let (runtime, client) = (Runtime::new().unwrap(), Client::from_env());
        let ttl = Duration::from_secs(ttl.parse().unwrap());
        let _registration = runtime.block_on(client.register("k", "v", ttl)).unwrap();
        std::io::stdin().read_line(&mut String::new()).unwrap();
        return;
    }
    let cluster = one_node();
    let socket = cluster.socket(0);
    drop(registered_child(socket, 3_600));
    until_key(socket, "k", 404);

    let child = registered_child(socket, 5);
    signal(child.0.id(), Signal::STOP);
    until_key(socket, "k", 404);
    signal(child.0.id(), Signal::CONT);
    until_key(socket, "k", 200);
}

#[test]
fn a_rust_registration_restores_its_key_and_deletes_only_its_own_value() {
    let cluster = one_node();
    let socket = cluster.socket(0);
    let (runtime, client) = (Runtime::new().unwrap(), Client::new(socket));
    let register = |value: &'static str, ttl| {
        runtime.block_on(client.register("k", value, Duration::from_secs(ttl)))
    };

    let first = register("first", 10).unwrap();
    ask(socket, "DELETE /v1/kv/k", &[], b"").expect(200);
    until_key(socket, "k", 200);

    let second = register("second", 3_600).unwrap();
    runtime.block_on(first.close()).unwrap();
    assert_eq!(get(socket, "/v1/kv/k").text(), "second");
    runtime.block_on(second.close()).unwrap();
    get(socket, "/v1/kv/k").expect(404);

    drop(register("dropped", 3_600).unwrap());
    until_key(socket, "k", 404);
    assert!(register("no TTL", 0).is_err());
}
