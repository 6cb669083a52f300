//! Tests that two callers which share an `Idempotency-Key` do not share a lock or a lease.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{ChildStdout, Command, Stdio};

use serde_json::{Value, json};

use crate::support::harness::{Cluster, Node, Options, Process, has, wait_until};
use crate::support::http::{Stream, ask, post};
use crate::support::sidecar::differs;

const KEY: &[(&str, &str)] = &[("Idempotency-Key", "order-17")];
const LOCK: &str = "/v1/locks/order";

/// A shell whose children send its requests, all with the same key.
struct Worker {
    process: Process,
    responses: BufReader<ChildStdout>,
}

impl Worker {
    fn start() -> Self {
        let script = r#"while read -r socket target body; do
            curl -s --unix-socket "$socket" -H "Idempotency-Key: order-17" -d "$body" \
                "http://q$target"
        done"#;
        let mut command = Command::new("sh");
        command.args(["-c", script]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = Process::spawn(&mut command);
        Self { responses: BufReader::new(process.0.stdout.take().unwrap()), process }
    }

    /// `PID` stands for the id of the shell.
    fn begin(&mut self, socket: &Path, request: &str) {
        let request = request.replace("PID", &self.process.0.id().to_string());
        writeln!(self.process.0.stdin.as_mut().unwrap(), "{} {request}", socket.display()).unwrap();
    }

    fn response(&mut self) -> Value {
        let mut line = String::new();
        self.responses.read_line(&mut line).unwrap();
        serde_json::from_str(&line).unwrap()
    }

    fn post(&mut self, socket: &Path, request: &str) -> Value {
        self.begin(socket, request);
        self.response()
    }
}

fn one_node() -> Cluster {
    Cluster::with(&Options { size: Some(1), ..Options::default() })
}

#[track_caller]
fn token(response: &Value) -> u64 {
    response["token"].as_u64().unwrap_or_else(|| panic!("nothing was granted: {response}"))
}

fn release(node: &Node, token: u64) {
    ask(&node.socket, &format!("DELETE {LOCK}?token={token}"), &[], b"").expect(200);
}

fn until_waiters(node: &Node, count: usize) {
    wait_until("the waiters are in the queue", || {
        (node.get(LOCK).json()["waiters"].as_array()?.len() == count).then_some(())
    });
}

#[test]
fn only_the_named_process_finds_its_timed_lock_through_any_host() {
    if !has(&["curl"]) {
        return;
    }
    let cluster = Cluster::start();
    let request = format!("{LOCK}?for=1h&pid=PID");
    let [mut first, mut second] = [(); 2].map(|()| Worker::start());
    let held = token(&first.post(cluster.socket(0), &request));

    // After the retry through another host, the lease names no process.
    for retry_through in [0, 1] {
        assert_eq!(token(&first.post(cluster.socket(retry_through), &request)), held);
        for host in [0, 1] {
            let refusal = second.post(cluster.socket(host), &request);
            assert_eq!(refusal["holders"][0]["token"], held, "{refusal}");
        }
    }
    ask(cluster.socket(2), &format!("POST {LOCK}?for=1h"), KEY, b"").expect(409);

    release(&cluster.nodes[2], held);
    assert_eq!(first.post(cluster.socket(0), &request)["code"], "lock_not_held");
    assert!(token(&second.post(cluster.socket(0), &request)) > held);
}

#[test]
fn two_waiters_get_the_timed_lock_in_turn() {
    if !has(&["curl"]) {
        return;
    }
    let cluster = one_node();
    let node = &cluster.nodes[0];
    let holder = token(&post(&node.socket, &format!("{LOCK}?for=1h"), "").json());
    let [mut first, mut second] = [1, 2].map(|position| {
        let mut worker = Worker::start();
        worker.begin(&node.socket, &format!("{LOCK}?for=1h&wait=1m&pid=PID"));
        until_waiters(node, position);
        worker
    });

    release(node, holder);
    let earlier = token(&first.response());
    until_waiters(node, 1);
    drop(first);
    assert!(token(&second.response()) > earlier);
}

#[test]
fn callers_with_the_same_unwatched_pid_differ_and_a_script_without_one_may_retry() {
    if !has(&["curl"]) {
        return;
    }
    let cluster = one_node();
    let socket = cluster.socket(0);
    let request = format!("{LOCK}?for=1h&pid=0");
    let retry = || ask(socket, &format!("POST {request}"), KEY, b"").json();
    let held = retry();
    assert_eq!(held["watches_pid"], false);
    assert_eq!(token(&retry()), token(&held));
    assert_eq!(Worker::start().post(socket, &request)["code"], "lock_held");

    let mut script = Worker::start();
    let [first, second] = [(); 2].map(|()| token(&script.post(socket, "/v1/locks/b?for=1h")));
    assert_eq!(first, second);
}

#[test]
fn each_process_gets_a_lease_of_its_own() {
    if !has(&["curl"]) {
        return;
    }
    let cluster = one_node();
    let socket = cluster.socket(0);
    let assert_own = |request: &str| {
        let [mut first, mut second] = [(); 2].map(|()| Worker::start());
        let lease = first.post(socket, request)["lease"].take();
        let other = second.post(socket, request);
        assert!(other["lease"].is_string() && other["lease"] != lease, "{request}: {other}");
        assert_eq!(first.post(socket, request)["lease"], lease, "{request}");
    };

    assert_own(r#"/v1/leases?pid=PID {"ttl":"1h"}"#);
    if !differs("bound leases") {
        assert_own(r#"/v1/leases {"bind":"process","pid":PID}"#);
        assert_own(r#"/v1/locks/order {"bind":"process","pid":PID,"slots":2}"#);
    }
}

#[test]
fn a_second_connection_does_not_get_what_is_bound_to_the_first() {
    if differs("bound leases") {
        return;
    }
    let cluster = one_node();
    let socket = cluster.socket(0);
    for line in ["POST /v1/locks/order", "POST /v1/elections/order"] {
        let (key, body) = ([("Idempotency-Key", &line[5..])], json!({"wait": "0s"}).to_string());
        let holder = Stream::open(socket, line, &key, body.as_bytes());
        token(&holder.next());
        assert_eq!(Stream::open(socket, line, &key, body.as_bytes()).status, 409, "{line}");
    }

    let grant = || Stream::open(socket, "POST /v1/leases", KEY, br#"{"bind":"connection"}"#);
    let [first, second] = [grant(), grant()];
    assert_ne!(first.next()["lease"], second.next()["lease"]);
}
