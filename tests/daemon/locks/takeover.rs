//! Tests that `--release`, `--resign` and `lease revoke` wait for a holder that still works.

use std::fs::{self, File};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use quorumd::client::{AcquireOptions, Client};
use serde_json::{Value, json};

use super::watched_pid::caller;
use crate::support::harness::{
    Cluster, Node, Options, Process, expect_ctl, has, quorumctl, released_quorumctl, wait_until,
};
use crate::support::http::{Answer, Stream, ask, post};
use crate::support::started::runs;

/// The time of a grant or a lease that a test lets run out.
const SHORT: Duration = Duration::from_secs(5);

fn single_node() -> Cluster {
    Cluster::with(&Options { size: Some(1), ..Options::default() })
}

/// Starts a takeover, and returns once the command has said how long it waits.
fn begin(node: &Node, line: &str) -> Process {
    let notes = node.home.join(line.replace(' ', "_"));
    let mut command = quorumctl(&node.socket);
    command.args(line.split(' ')).stdout(Stdio::null()).stderr(File::create(&notes).unwrap());
    let mut process = Process::spawn(&mut command);
    wait_until("the command waits", || {
        let status = process.0.try_wait().unwrap();
        let said = fs::read_to_string(&notes).unwrap();
        let waits = said.contains("waiting up to");
        assert!(waits || status.is_none(), "{line} has not waited: {status:?} {said}");
        waits.then_some(())
    });
    process
}

fn grant_lease(node: &Node, ttl: &str) -> String {
    let granted = post(&node.socket, "/v1/leases", &json!({ "ttl": ttl }).to_string());
    granted.expect(201).json()["lease"].as_str().unwrap().to_owned()
}

fn last_end(node: &Node, path: &str) -> Value {
    node.get(path).json()["history"][0]["end"].take()
}

/// Sends a holder's request, and returns the deadline that its response grants in `field`.
fn deadline(node: &Node, target: &str, field: &str) -> (Instant, Value) {
    let sent = Instant::now();
    let granted = post(&node.socket, target, "").expect(200).json();
    (sent + granted[field].as_u64().map_or(SHORT, Duration::from_millis), granted)
}

#[track_caller]
fn assert_ends_after(mut takeover: Process, deadline: Instant) {
    assert!(takeover.until_ended().success());
    assert!(Instant::now() >= deadline, "the holder has {:?} left", deadline - Instant::now());
}

#[track_caller]
fn assert_taken_over(refusal: Answer, status: u16) {
    let detail = refusal.expect(status).json()["detail"].to_string();
    assert!(detail.contains("an operator has taken"), "{detail}");
}

#[test]
fn a_timed_lock_and_a_step_last_until_their_deadlines() {
    let cluster = single_node();
    let node = &cluster.nodes[0];

    let (until, lock) = deadline(node, "/v1/locks/x?for=5s", "until_ms");
    let takeover = begin(node, &format!("lock x --release {}", lock["token"]));
    assert_ends_after(takeover, until);
    assert_eq!(last_end(node, "/v1/locks/x"), "revoked");

    let (until, step) = deadline(node, "/v1/lead/x?for=5s&id=a", "");
    let takeover = begin(node, &format!("elect x --resign {}", step["token"]));
    post(&node.socket, "/v1/lead/x?for=5s&id=a", "");
    assert_ends_after(takeover, until);
    assert_eq!(last_end(node, "/v1/elections/x"), "revoked");
}

#[test]
fn a_holder_gets_no_more_time_and_its_own_release_ends_the_wait() {
    let mut cluster = Cluster::start();
    let node = &cluster.nodes[0];
    let lock = deadline(node, "/v1/locks/x?for=1h", "until_ms").1["token"].take();
    let step = deadline(node, "/v1/lead/x?for=1h&id=a", "").1["token"].take();
    let lease = grant_lease(node, "1h");
    node.put(&format!("leader?lease={lease}"), "n1").expect(201);

    let lines = [
        format!("lock x --release {lock}"),
        format!("elect x --resign {step}"),
        format!("lease revoke {lease}"),
    ];
    let takeovers = lines.map(|line| begin(node, &line));
    cluster.nodes[0].kill();
    cluster.restart_node(0);

    let socket = cluster.socket(0);
    let decided = |target: &str| {
        wait_until("the sidecar serves again", || {
            let response = post(socket, target, "");
            (response.status < 500 || response.text().contains("operator")).then_some(response)
        })
    };
    assert_taken_over(decided(&format!("/v1/locks/x?for=1h&token={lock}")), 409);
    assert_taken_over(decided("/v1/lead/x?for=1h&id=a"), 409);
    assert_taken_over(decided(&format!("/v1/leases/{lease}/keepalive")), 503);
    post(cluster.socket(1), "/v1/locks/x?for=1s", "").expect(409);
    post(cluster.socket(1), "/v1/lead/x?for=1s&id=b", "").expect(409);
    cluster.nodes[1].get("/v1/kv/leader").expect(200);

    let releases =
        [format!("locks/x?token={lock}"), "lead/x?id=a".to_owned(), format!("leases/{lease}")];
    for (mut takeover, release) in takeovers.into_iter().zip(releases) {
        assert_eq!(takeover.0.try_wait().unwrap(), None, "{release} is still held");
        ask(socket, &format!("DELETE /v1/{release}"), &[], b"").expect(200);
        assert!(takeover.until_ended().success());
    }
}

#[test]
fn the_exit_of_a_watched_process_ends_the_wait() {
    if !has(&["curl"]) {
        return;
    }
    let cluster = single_node();
    let node = &cluster.nodes[0];
    for (path, command) in [("locks/x?", "lock x --release"), ("lead/x?id=a&", "elect x --resign")]
    {
        let (holder, granted) = caller(node, &format!("/v1/{path}for=1h&pid=$$"));
        assert_eq!(granted["watches_pid"], true, "{granted}");

        let mut takeover = begin(node, &format!("{command} {}", granted["token"]));
        drop(holder);
        assert!(takeover.until_ended().success());
    }
}

#[test]
fn the_library_keeps_its_lock_until_its_deadline_and_its_other_locks_for_longer() {
    let cluster = single_node();
    let node = &cluster.nodes[0];
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let client = Client::new(&node.socket);
    let options = AcquireOptions { ttl: Some(SHORT), ..AcquireOptions::default() };
    let [taken, other] =
        ["taken", "other"].map(|name| runtime.block_on(client.lock(name, &options)).unwrap());

    let mut takeover = begin(node, &format!("lock taken --release {}", taken.token()));
    assert!(takeover.until_ended().success());
    assert_eq!(taken.valid_until().remaining(), Duration::ZERO);
    assert_eq!(Some(runtime.block_on(taken.lost()).reason()), taken.takeover());
    assert_eq!(node.get("/v1/locks/other").json()["holders"][0]["token"], other.token());
}

#[test]
fn a_holder_is_told_at_once_who_has_taken_over_and_keeps_its_time() {
    let cluster = single_node();
    let node = &cluster.nodes[0];
    let lease = grant_lease(node, "1h");
    let (body, accept) = (json!({"lease": lease}).to_string(), ("Accept", "application/x-ndjson"));
    let lock = Stream::open(&node.socket, "POST /v1/locks/x", &[accept], body.as_bytes());
    let token = lock.until("state", "held").1["token"].take();
    let events = Stream::open(&node.socket, &format!("GET /v1/leases/{lease}/events"), &[], b"");
    events.until("state", "active");

    let _takeover = begin(node, &format!("lock x --release {token}"));
    let uid = node.get(&format!("/v1/leases/{lease}")).json()["uid"].take();
    let who = format!("an operator has taken this lease over (user {uid} on ");
    let [of_lock, of_lease] = [lock, events].map(|stream| stream.until("state", "at_risk").1);
    assert_eq!(of_lock["taken_over"], true, "{of_lock}");
    for message in [of_lock, of_lease] {
        assert!(message["reason"].to_string().contains(&who), "{message}");
        assert!(message["valid_for_ms"].as_u64() > Some(3_000_000), "{message}");
    }
    let refusal = post(&node.socket, &format!("/v1/leases/{lease}/keepalive"), "").expect(503);
    assert!(refusal.text().contains(&who), "{}", refusal.text());
}

#[test]
fn a_supervisor_says_who_has_taken_over() {
    let cluster = single_node();
    let node = &cluster.nodes[0];
    let (notes, runs) = (node.home.join("notes"), node.home.join("runs"));
    let mut supervisor = quorumctl(&node.socket);
    supervisor.args(["lock", "x", "--ttl", "1h", "--", "sh", "-c", r#": >"$0"; exec sleep 600"#]);
    supervisor.arg(&runs).stderr(File::create(&notes).unwrap());
    let _supervisor = Process::spawn(&mut supervisor);
    wait_until("the work runs", || runs.exists().then_some(()));

    let token = node.get("/v1/locks/x").json()["holders"][0]["token"].take();
    let _takeover = begin(node, &format!("lock x --release {token}"));
    wait_until("the supervisor names the operator", || {
        fs::read_to_string(&notes)
            .unwrap()
            .contains("has taken this lease over (user ")
            .then_some(())
    });
}

#[test]
fn two_versions_of_a_supervisor_end_their_work_before_the_lock_passes_on() {
    let cluster = single_node();
    let node = &cluster.nodes[0];
    let pid_file = node.home.join("pid");
    let work = r#"trap "" TERM; echo $$ >"$0"; exec sleep 600"#;
    let mut supervisor = Command::new(released_quorumctl());
    supervisor.env("QUORUMD_SOCKET", &node.socket).stderr(Stdio::null());
    supervisor.args(["lock", "job", "--ttl", "5s", "--", "sh", "-c", work]).arg(&pid_file);
    let mut supervisor = Process::spawn(&mut supervisor);
    let pid =
        wait_until("the work runs", || fs::read_to_string(&pid_file).ok()?.trim().parse().ok());

    let token = node.get("/v1/locks/job").json()["holders"][0]["token"].take();
    let mut takeover = begin(node, &format!("lock job --release {token}"));
    post(&node.socket, "/v1/locks/job?for=1s&wait=1m", "").expect(200);
    assert!(!runs(pid), "the work has outlasted its lock");
    assert!(takeover.until_ended().success());
    assert_eq!(supervisor.until_ended().code(), Some(7));
}

#[test]
fn the_leases_of_a_user_run_out_if_they_have_keys() {
    let cluster = single_node();
    let node = &cluster.nodes[0];
    let [unused, locking] = [(); 2].map(|()| grant_lease(node, "1h"));
    post(&node.socket, "/v1/locks/x", &json!({"lease": locking}).to_string()).expect(200);
    let leader = grant_lease(node, "10s");
    node.put(&format!("leader?lease={leader}"), "n1").expect(201);
    let (until, _) = deadline(node, &format!("/v1/leases/{leader}/keepalive"), "valid_for_ms");

    let uid = node.get(&format!("/v1/leases/{unused}")).json()["uid"].take();
    let said = expect_ctl(&node.admin_socket(), 0, &format!("lease revoke --user {uid}"));
    assert!(said.contains("revoked 2, kept 1") && Instant::now() >= until, "{said}");
    node.get("/v1/kv/leader").expect(404);
    post(&node.socket, &format!("/v1/leases/{locking}/keepalive"), "").expect(200);
}

#[test]
fn a_waiter_leaves_at_once_and_so_does_a_holder_with_now() {
    let cluster = single_node();
    let node = &cluster.nodes[0];
    let holder = deadline(node, "/v1/locks/x?for=1h", "until_ms").1["token"].take();
    let lease = grant_lease(node, "1h");
    let (body, accept) = (json!({"lease": lease}).to_string(), ("Accept", "application/x-ndjson"));
    let stream = Stream::open(&node.socket, "POST /v1/locks/x", &[accept], body.as_bytes());
    let waiter = stream.next()["token"].take();

    let said = expect_ctl(&node.socket, 0, &format!("lock x --release {waiter}"));
    assert!(said.starts_with("revision") && !said.contains("waiting"), "{said}");
    post(&node.socket, &format!("/v1/leases/{lease}/keepalive"), "").expect(200);

    let mut takeover = begin(node, &format!("lock x --release {holder}"));
    expect_ctl(&node.socket, 0, &format!("lock x --release {holder} --now"));
    post(&node.socket, "/v1/locks/x?for=1s", "").expect(200);
    assert!(takeover.until_ended().success());
    expect_ctl(&node.socket, 3, &format!("lock x --release {holder}"));
}

#[test]
fn a_request_names_exactly_one_target() {
    let cluster = single_node();
    for query in ["", "lock=x", "lock=&token=1", "lease=1&token=1", "lock=x&token=1&lease=1"] {
        post(cluster.socket(0), &format!("/v1/takeover?{query}"), "").expect(400);
    }
}
