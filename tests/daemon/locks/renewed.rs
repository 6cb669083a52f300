//! Tests locks whose request creates a lease that the caller renews, and `pid` on such requests.
//!
//! Unless a test is about the TTL, its leases last an hour, so none of them expires in time.

mod agents;

use std::fs;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::Value;
use tempfile::TempDir;

use crate::support::harness::{Cluster, Options, Process, has, test_directory, wait_until};
use crate::support::http::{STREAM, Stream, ask, get, post, put, try_ask};

const HOUR: &str = r#"{"bind":"none","ttl":"1h"}"#;

/// A shell that names itself in each request. Its streams stay open after it was killed.
struct Worker {
    process: Process,
    responses: TempDir,
    requests: usize,
}

impl Worker {
    fn start(socket: &Path) -> Self {
        let script = r#"while read -r file path body; do
            curl -sNi --unix-socket "$0" -H 'accept: application/x-ndjson' -d "$body" \
                "http://q$path?pid=$$" >"$file" &
        done"#;
        let responses = test_directory();
        let mut command = Command::new("sh");
        command.args(["-c", script]).arg(socket).current_dir(responses.path());
        Self { process: Process::spawn(command.stdin(Stdio::piped())), responses, requests: 0 }
    }

    /// Sends a request, and returns its first message with this state.
    fn enter(&mut self, path: &str, body: &str, state: &str) -> Value {
        self.requests += 1;
        writeln!(self.process.0.stdin.as_mut().unwrap(), "{} {path} {body}", self.requests)
            .unwrap();
        self.until(state)
    }

    /// Returns the first message with this state in the last response.
    fn until(&self, state: &str) -> Value {
        wait_until(&format!("the worker's stream says {state}"), || {
            let file = self.responses.path().join(self.requests.to_string());
            let response = fs::read_to_string(file).ok()?;
            let mut messages = response.lines().flat_map(serde_json::from_str::<Value>);
            let message = messages.find(|message| message["state"] == state)?;
            assert!(response.contains("quorumd-watches-pid: true"), "{response}");
            Some(message)
        })
    }
}

fn one_node() -> Cluster {
    Cluster::with(&Options { size: Some(1), ..Options::default() })
}

/// Requests the lock `x`, and returns the stream with its first message, which has this state.
#[track_caller]
fn enter(socket: &Path, body: &str, state: &str) -> (Stream, Value) {
    let stream = Stream::open(socket, "POST /v1/locks/x", STREAM, body.as_bytes());
    assert_eq!(stream.status, 200);
    let first = stream.next();
    assert_eq!(first["state"], state, "{first}");
    (stream, first)
}

fn lease_path(message: &Value) -> String {
    format!("/v1/leases/{}", message["lease"].as_str().unwrap())
}

/// Returns the body of a request under the lease in a message.
fn under(message: &Value) -> String {
    format!(r#"{{"lease":{}}}"#, message["lease"])
}

fn revoke(socket: &Path, message: &Value) {
    ask(socket, &format!("DELETE {}", lease_path(message)), &[], b"").expect(200);
}

/// Returns the leases of the holders and waiters of a lock, in their order.
fn queue(socket: &Path, name: &str) -> Vec<Value> {
    let lock = get(socket, &format!("/v1/locks/{name}")).expect(200).json();
    let entries = ["holders", "waiters"].iter().flat_map(|role| lock[role].as_array().unwrap());
    entries.map(|entry| entry["lease"].clone()).collect()
}

fn leases<const N: usize>(messages: [&Value; N]) -> Vec<Value> {
    messages.map(|message| message["lease"].clone()).into()
}

#[track_caller]
fn until_ended(socket: &Path, message: &Value) {
    wait_until(&format!("the lease of {message} has ended"), || {
        let read = try_ask(socket, &format!("GET {}", lease_path(message)), &[], b"").ok()?;
        (read.status == 404).then_some(())
    });
}

/// Returns when the sidecar has acted on all exits and disconnects so far, because it has acted on
/// a later exit.
fn until_exits_are_handled(socket: &Path) {
    let held = Worker::start(socket).enter("/v1/locks/later", HOUR, "held");
    until_ended(socket, &held);
}

#[test]
fn a_lock_takes_two_writes_and_neither_a_renewal_nor_a_hand_over_adds_one() {
    const ROUNDS: u64 = 20;
    let cluster = one_node();
    let socket = cluster.socket(0);
    let index = || cluster.nodes[0].admin_get("/v1/status").json()["applied_index"].as_u64();
    let (_, mut holder) = enter(socket, HOUR, "held");

    let before = index().unwrap();
    for _ in 0..ROUNDS {
        let (stream, waiter) = enter(socket, HOUR, "waiting");
        for caller in [&holder, &waiter] {
            post(socket, &format!("{}/keepalive", lease_path(caller)), "").expect(200);
        }
        revoke(socket, &holder);
        holder = stream.until("state", "held").1;
    }

    // The daemon may write a few entries of its own meanwhile.
    assert_eq!((index().unwrap() - before) / ROUNDS, 2);
}

#[test]
fn a_waiter_keeps_its_place_when_its_stream_breaks_and_its_sidecar_restarts() {
    if !has(&["curl"]) {
        return;
    }
    let mut cluster = Cluster::start();
    let (_, holder) = enter(cluster.socket(1), HOUR, "held");
    let (_, first) = enter(cluster.socket(0), HOUR, "waiting");
    let (_, second) = enter(cluster.socket(1), HOUR, "waiting");
    let order = leases([&holder, &first, &second]);

    enter(cluster.socket(0), &under(&first), "waiting");
    until_exits_are_handled(cluster.socket(0));
    assert_eq!(queue(cluster.socket(0), "x"), order);

    let _open = enter(cluster.socket(0), &under(&first), "waiting");
    cluster.nodes[0].kill();
    cluster.restart_node(0);
    until_exits_are_handled(cluster.socket(0));
    assert_eq!(queue(cluster.socket(0), "x"), order);

    let (stream, _) = enter(cluster.socket(0), &under(&first), "waiting");
    revoke(cluster.socket(0), &holder);
    assert_eq!(stream.until("state", "held").1["token"], first["token"]);
}

#[test]
fn a_waiter_for_another_lock_under_such_a_lease_leaves_with_its_request() {
    let cluster = one_node();
    let socket = cluster.socket(0);
    post(socket, "/v1/locks/y?for=1h", "").expect(200);
    let (_, held) = enter(socket, HOUR, "held");

    let further = Stream::open(socket, "POST /v1/locks/y", STREAM, under(&held).as_bytes());
    further.until("state", "waiting");
    drop(further);
    wait_until("the waiter has left", || (queue(socket, "y").len() == 1).then_some(()));
    assert_eq!(queue(socket, "x"), leases([&held]));
}

#[test]
fn a_retry_through_any_host_finds_the_entry_of_a_lost_response() {
    let cluster = Cluster::start();
    let headers = [STREAM[0], ("Idempotency-Key", "k")];
    let line = "POST /v1/locks/x";
    let first = |node| Stream::open(cluster.socket(node), line, &headers, HOUR.as_bytes()).next();

    let (lost, retried) = (first(0), first(1));
    assert!(retried["state"] == "held" && retried["valid_for_ms"].as_u64() > Some(0), "{retried}");
    assert_eq!((&retried["lease"], &retried["token"]), (&lost["lease"], &lost["token"]));
    assert_eq!(queue(cluster.socket(0), "x").len(), 1);

    revoke(cluster.socket(0), &lost);
    assert_eq!(ask(cluster.socket(2), line, &headers, HOUR.as_bytes()).code(), "lease_not_found");
}

#[test]
fn the_waiters_of_a_paused_caller_expire_together_although_their_streams_are_open() {
    let cluster = one_node();
    let socket = cluster.socket(0);
    let (_, holder) = enter(socket, HOUR, "held");
    let paused = [(); 20].map(|()| enter(socket, r#"{"bind":"none","ttl":"3s"}"#, "waiting"));
    let (_, last) = enter(socket, HOUR, "waiting");

    // None of them has to become the holder first.
    paused.iter().for_each(|(_, waiter)| until_ended(socket, waiter));
    assert_eq!(queue(socket, "x"), leases([&holder, &last]));
}

#[test]
fn a_wait_that_times_out_leaves_no_lease() {
    let cluster = one_node();
    let socket = cluster.socket(0);
    enter(socket, HOUR, "held");
    let count = || get(socket, "/v1/leases").json()["leases"].as_array().unwrap().len();
    let before = count();

    let body = |wait| format!(r#"{{"bind":"none","ttl":"1h","wait":"{wait}"}}"#);
    let line = "POST /v1/locks/x?pid=self";
    assert_eq!(ask(socket, line, STREAM, body("0s").as_bytes()).code(), "lock_held");
    Stream::open(socket, line, STREAM, body("50ms").as_bytes()).until("code", "lock_held");
    assert_eq!(count(), before);
}

#[test]
fn a_holder_learns_of_a_release_and_of_a_takeover_by_others() {
    let cluster = one_node();
    let socket = cluster.socket(0);
    let renew = |held: &Value| post(socket, &format!("{}/keepalive", lease_path(held)), "");

    let (stream, held) = enter(socket, HOUR, "held");
    ask(socket, &format!("DELETE /v1/locks/x?token={}", held["token"]), &[], b"").expect(200);
    stream.until("state", "lost");
    assert_eq!(renew(&held).code(), "lease_not_found");
    let repeated = ask(socket, "POST /v1/locks/x", STREAM, under(&held).as_bytes());
    assert_eq!(repeated.code(), "lease_not_found");

    let (stream, held) = enter(socket, HOUR, "held");
    post(socket, &format!("/v1/takeover?lock=x&token={}", held["token"]), "").expect(200);
    assert_eq!(stream.until("state", "at_risk").1["taken_over"], true);
    renew(&held).expect(503);
}

/// Libraries queue again after the end of a lease, but not after an operator has removed them.
#[test]
fn a_waiter_learns_whether_its_entry_was_removed_or_its_lease_has_ended() {
    let cluster = Cluster::start();
    enter(cluster.socket(0), HOUR, "held");
    for (request, field, reason) in [
        ("DELETE /v1/locks/x?token=", "token", "the place was released"),
        ("POST /v1/takeover?lock=x&token=", "token", "the place was released"),
        ("DELETE /v1/leases/", "lease", "the lease has ended"),
    ] {
        let (stream, waiter) = enter(cluster.socket(0), HOUR, "waiting");
        let line = format!("{request}{}", waiter[field].to_string().trim_matches('"'));
        ask(cluster.socket(1), &line, &[], b"").expect(200);
        assert_eq!(stream.until("state", "lost").1["reason"], reason, "{line}");
    }
}

#[test]
fn an_exit_ends_the_locks_waits_and_leaderships_of_that_process_only() {
    if !has(&["curl"]) {
        return;
    }
    let cluster = one_node();
    let socket = cluster.socket(0);
    let [mut holder, mut waiter, mut next] = [(); 3].map(|()| Worker::start(socket));
    let held = holder.enter("/v1/locks/x", HOUR, "held");
    let leading = holder.enter("/v1/elections/x", HOUR, "leader");
    let waiting = waiter.enter("/v1/locks/x", HOUR, "waiting");
    let following = next.enter("/v1/locks/x", HOUR, "waiting");
    assert_eq!(get(socket, &lease_path(&held)).json()["pid"], holder.process.0.id());

    drop(waiter);
    until_ended(socket, &waiting);
    assert_eq!(queue(socket, "x"), leases([&held, &following]));

    drop(holder);
    next.until("held");
    until_ended(socket, &held);
    until_ended(socket, &leading);
    assert_eq!(get(socket, "/v1/locks/x").json()["history"][0]["end"], "exited");
}

#[test]
fn an_exit_ends_nothing_else_under_the_callers_own_lease() {
    if !has(&["curl"]) {
        return;
    }
    let cluster = one_node();
    let socket = cluster.socket(0);
    let lease = post(socket, "/v1/leases", r#"{"ttl":"1h"}"#).expect(201).json();
    put(socket, &format!("/v1/kv/k?lease={}", lease["lease"].as_str().unwrap()), "").expect(201);
    let mut worker = Worker::start(socket);
    worker.enter("/v1/locks/x", &under(&lease), "held");

    // Another process holds `y` under the same lease, after a release that the worker's agent
    // has not seen.
    let former = worker.enter("/v1/locks/y", &under(&lease), "held");
    let release = format!("DELETE /v1/locks/y?token={}", former["token"]);
    ask(&cluster.nodes[0].admin_socket(), &release, &[], b"").expect(200);
    post(socket, "/v1/locks/y", &under(&lease)).expect(200);

    drop(worker);
    wait_until("the lock is free", || queue(socket, "x").is_empty().then_some(()));
    until_exits_are_handled(socket);
    assert_eq!(queue(socket, "y"), leases([&lease]));
    get(socket, "/v1/kv/k").expect(200);
}

#[test]
fn a_restarted_sidecar_watches_again_after_a_repeated_request() {
    if !has(&["curl"]) {
        return;
    }
    let mut cluster = one_node();
    let mut worker = Worker::start(cluster.socket(0));
    let held = worker.enter("/v1/locks/x", HOUR, "held");
    cluster.nodes[0].kill();
    cluster.restart_node(0);

    assert_eq!(worker.enter("/v1/locks/x", &under(&held), "held")["token"], held["token"]);
    drop(worker);
    until_ended(cluster.socket(0), &held);
}

#[test]
fn an_exit_ends_the_lock_of_a_waiter_that_got_a_new_token() {
    if !has(&["curl"]) {
        return;
    }
    let cluster = one_node();
    let (node, socket) = (&cluster.nodes[0], cluster.socket(0));
    let (_, holder) = enter(socket, HOUR, "held");
    let mut worker = Worker::start(socket);
    worker.enter("/v1/locks/x", HOUR, "waiting");

    let backup = node.admin_get("/v1/backup").body;
    let restored = ask(&node.admin_socket(), "PUT /v1/backup", &[], &backup).expect(200).json();
    revoke(socket, &holder);
    let held = worker.until("held");
    assert!(held["token"].as_u64() > restored["revision"].as_u64(), "{held}");

    drop(worker);
    until_ended(socket, &held);
}

#[test]
fn the_exit_of_a_process_that_is_not_the_callers_ends_nothing() {
    if !has(&["curl"]) {
        return;
    }
    let cluster = one_node();
    let socket = cluster.socket(0);
    let stranger = Process::spawn(Command::new("sleep").arg("600"));
    let line = format!("POST /v1/locks/x?pid={}", stranger.0.id());
    let stream = Stream::open(socket, &line, STREAM, HOUR.as_bytes());
    let held = stream.next();

    let refused = ask(socket, &line, STREAM, br#"{"bind":"none","wait":"1ms"}"#).expect(200);
    assert_eq!(refused.header("quorumd-watches-pid"), Some("false"));
    assert!(refused.header("quorumd-pid-ignored").is_some());

    drop(stranger);
    until_exits_are_handled(socket);
    assert_eq!(queue(socket, "x"), leases([&held]));
}

#[test]
fn invalid_requests_are_refused_and_leave_nothing() {
    let cluster = one_node();
    let socket = cluster.socket(0);
    let own = under(&post(socket, "/v1/leases", r#"{"ttl":"1h"}"#).expect(201).json());
    for (target, headers, body) in [
        ("locks/x", &[][..], HOUR),
        ("locks/x?pid=self", &[], &own),
        ("locks/x?pid=self&detach=true", STREAM, &own),
        ("locks/x?detach=true", STREAM, HOUR),
        ("locks/x?pid=me", STREAM, HOUR),
        ("locks/x?pid=self", STREAM, "{}"),
        ("locks/x?pid=self", STREAM, r#"{"bind":"process"}"#),
        ("locks/x", STREAM, r#"{"bind":"none","pid":1}"#),
        ("locks/x", STREAM, r#"{"bind":"none","ttl":"1ms"}"#),
        ("barriers/x", STREAM, r#"{"bind":"none","count":1}"#),
        ("barriers/x?pid=self", STREAM, r#"{"count":1}"#),
    ] {
        let response = ask(socket, &format!("POST /v1/{target}"), headers, body.as_bytes());
        assert_eq!(response.code(), "invalid_request", "{target} {body}");
    }
    assert!(queue(socket, "x").is_empty());
}

#[test]
fn a_time_in_the_wrong_parameter_gets_the_right_request_as_its_hint() {
    let cluster = one_node();
    for (target, hint) in [
        ("/v1/locks/x?ttl=5s", "POST /v1/locks/NAME?for=5s"),
        ("/v1/elections/x?for=5s", "POST /v1/lead/NAME?for=5s&id=RANDOM"),
        ("/v1/elections/x?ttl=5s", "POST /v1/lead/NAME?for=5s&id=RANDOM"),
        ("/v1/leases?ttl=5s", "in the body of POST /v1/leases"),
    ] {
        let response = post(cluster.socket(0), target, "").expect(400).text();
        assert!(response.contains(hint), "{target}: {response}");
    }
}
