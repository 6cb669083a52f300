//! Tests the lock of one request, and that no release frees another lock.

use std::io::BufReader;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use quorumd::base::limits::TIMED_WAITER_TTL_MIN;
use quorumd::client::{Client, Code, TimedLockOptions};
use serde_json::{Value, json};

use crate::support::harness::{Cluster, Node, Options, quorumctl, wait_until};
use crate::support::http::{self, Answer, ask, post, read_answer};
use crate::support::sidecar::differs;

const PATH: &str = "/v1/locks/order";

fn single_node() -> Cluster {
    Cluster::with(&Options { size: Some(1), ..Options::default() })
}

fn lock(node: &Node, query: &str) -> Answer {
    post(&node.socket, &format!("{PATH}?{query}"), "")
}

#[track_caller]
fn token(answer: Answer) -> u64 {
    assert!(answer.header("content-length").is_some(), "simple clients read no chunks: {answer:?}");
    answer.expect(200).json()["token"].as_u64().unwrap()
}

fn release(node: &Node, token: u64) {
    ask(&node.socket, &format!("DELETE {PATH}?token={token}"), &[], b"").expect(200);
}

fn until_waiters(node: &Node, count: usize) {
    wait_until("the waiters are in the queue", || {
        (node.get(PATH).json()["waiters"].as_array()?.len() == count).then_some(())
    });
}

/// Begins a request that becomes this waiter of the queue.
fn waiter(node: &Node, position: usize) -> BufReader<UnixStream> {
    let request = http::request(&format!("POST {PATH}?for=1h&wait=5m"), &[], b"");
    let connection = http::send(&node.socket, &request).unwrap();
    until_waiters(node, position);
    BufReader::new(connection)
}

#[test]
fn a_lock_outlasts_its_daemon_and_its_waiters_are_served_in_order() {
    let mut cluster = Cluster::start();
    let first = token(lock(&cluster.nodes[0], "for=1h"));
    cluster.nodes[0].kill();
    cluster.restart_node(0);
    let [n1, n2, n3] = &cluster.nodes[..] else { panic!("three nodes") };
    for query in ["for=1s", "for=1s&wait=50ms"] {
        assert_eq!(lock(n2, query).expect(409).json()["holders"][0]["token"], first);
    }
    assert_eq!(n2.get(PATH).json()["waiters"], json!([]));
    assert_eq!(token(lock(n3, &format!("for=1s&token={first}"))), first);

    let (gone, second, third) = (waiter(n1, 1), waiter(n2, 2), waiter(n3, 3));
    drop(gone);
    until_waiters(n1, 2);
    let mut holder = first;
    for mut next in [second, third] {
        release(n1, holder);
        let granted = read_answer(&mut next, false).unwrap();
        assert!(granted.json()["until_ms"].as_u64() > Some(3_600_000), "{granted:?}");
        let before = std::mem::replace(&mut holder, token(granted));
        assert!(holder > before);
    }

    assert_eq!(lock(n1, &format!("for=1s&token={first}")).expect(404).code(), "lock_not_held");
    assert_eq!(n1.admin_get("/v1/services").json()["services"], json!([]));
}

#[test]
fn a_short_lock_that_was_handed_over_ends_before_the_lease_of_its_waiter_would() {
    let cluster = single_node();
    let node = &cluster.nodes[0];
    let first = token(lock(node, "for=1h"));
    let sent = Instant::now();
    let request = http::request(&format!("POST {PATH}?for=500ms&wait=5m"), &[], b"");
    let mut next = BufReader::new(http::send(&node.socket, &request).unwrap());
    until_waiters(node, 1);

    release(node, first);
    let until_ms = read_answer(&mut next, false).unwrap().json()["until_ms"].as_u64().unwrap();
    token(lock(node, "for=1h&wait=5m"));
    let held = Duration::from_millis(until_ms)..TIMED_WAITER_TTL_MIN.as_duration();
    assert!(held.contains(&sent.elapsed()), "{:?}", sent.elapsed());
}

#[test]
fn a_forgotten_lock_ends_after_its_time_even_on_a_drained_host() {
    let cluster = single_node();
    let node = &cluster.nodes[0];
    assert!(
        quorumctl(&node.admin_socket()).args(["drain", "n1"]).output().unwrap().status.success()
    );

    let sent = Instant::now();
    let until_ms = lock(node, "for=2s").expect(200).json()["until_ms"].as_u64().unwrap();
    let lease = post(&node.socket, "/v1/leases", r#"{"ttl": "1h"}"#).json()["lease"].take();
    post(&node.socket, PATH, &json!({"lease": lease}).to_string()).expect(200);
    assert!(until_ms >= 2_000 && sent.elapsed() > Duration::from_millis(until_ms));
}

#[test]
fn a_waiter_that_an_operator_removes_does_not_queue_again() {
    let cluster = single_node();
    let node = &cluster.nodes[0];
    let holder = token(lock(node, "for=1h"));
    let removed = [waiter(node, 1), waiter(node, 2)];
    let waiters = node.get(PATH).json()["waiters"].take();

    let revoke = format!("DELETE /v1/leases/{}", waiters[0]["lease"].as_str().unwrap());
    ask(&node.socket, &revoke, &[], b"").expect(200);
    release(node, waiters[1]["token"].as_u64().unwrap());
    release(node, holder);
    for mut waiter in removed {
        assert_eq!(read_answer(&mut waiter, false).unwrap().expect(404).code(), "lock_not_held");
    }
}

#[test]
fn a_retry_finds_its_entry_or_nothing() {
    let cluster = Cluster::start();
    let retry = |host| {
        ask(cluster.socket(host), &format!("POST {PATH}?for=1m"), &[("Idempotency-Key", "a")], b"")
    };
    let first = token(retry(0));
    assert_eq!([token(retry(0)), token(retry(1))], [first; 2]);
    release(&cluster.nodes[2], first);
    assert_eq!(retry(0).expect(404).code(), "lock_not_held");
}

#[test]
fn the_retry_of_a_waiter_that_was_never_granted_is_a_new_attempt() {
    let cluster = single_node();
    let node = &cluster.nodes[0];
    let first = token(lock(node, "for=1h"));
    let (line, key) = (format!("POST {PATH}?for=1m&wait=5m"), [("Idempotency-Key", "a")]);
    let attempt = http::send(&node.socket, &http::request(&line, &key, b"")).unwrap();
    until_waiters(node, 1);
    drop(attempt);
    until_waiters(node, 0);

    release(node, first);
    release(node, token(ask(&node.socket, &line, &key, b"")));
    ask(&node.socket, &line, &key, b"").expect(404);
}

#[test]
fn slots_and_modes_work_and_invalid_requests_name_their_error() {
    let cluster = single_node();
    let request = |rest: &str, body| post(cluster.socket(0), &format!("{PATH}{rest}"), body);
    let (two, shared) = (r#"{"slots": 2}"#, r#"{"mode": "shared"}"#);
    assert_eq!([two, two, two].map(|body| request("-a?for=1m", body).status), [200, 200, 409]);
    assert_eq!([shared, shared, ""].map(|body| request("-b?for=1m", body).status), [200, 200, 409]);

    for (query, body, named) in [
        ("?for=13h", "", "12h"),
        ("?for=1s&wait=6m", "", "5m"),
        ("?for=1s&slots=2", "", "body"),
        ("?for=1s", r#"{"wait": "1s"}"#, "query"),
        ("?wait=1s", "", "for=5s"),
        ("?for=1s&pid=self", "", "curl"),
    ] {
        let problem = request(query, body).expect(400).text();
        assert!(problem.contains(named), "{query}: {problem}");
    }
    assert!(post(cluster.socket(0), "/v1/lock/x", "").expect(404).text().contains("/v1/locks/"));
    let advice = quorumctl(cluster.socket(0)).arg("lead").output().unwrap().stderr;
    assert!(String::from_utf8_lossy(&advice).contains("quorumctl elect"));
}

#[tokio::test]
async fn the_rust_client_takes_extends_and_releases_it() {
    let cluster = single_node();
    let client = Client::new(cluster.socket(0));
    let (minute, options) = (Duration::from_secs(60), TimedLockOptions::default());
    let mut lock = client.lock_for("a/b", minute, &options).await.unwrap();
    let refusal = client.lock_for("a/b", minute, &options).await.unwrap_err();
    assert_eq!(refusal.code(), Some(Code::LockHeld));

    lock.extend(10 * minute).await.unwrap();
    lock.extend(minute).await.unwrap();
    assert!(lock.remaining() > 5 * minute);
    let released = lock.release().await.unwrap();
    assert!(client.lock_for("a/b", minute, &options).await.unwrap().token() > released.token);
}

#[tokio::test]
async fn the_rust_client_reports_an_overrun() {
    let cluster = single_node();
    let client = Client::new(cluster.socket(0));
    let minute = Duration::from_secs(60);
    let options = TimedLockOptions { wait: minute, ..TimedLockOptions::default() };
    let first = client.lock_for("a", Duration::from_millis(100), &options).await.unwrap();
    let second = client.lock_for("a", minute, &options).await.unwrap();

    assert!(matches!(first.release().await, Err(quorumd::client::Error::Overrun)));
    second.release().await.unwrap();
}

#[tokio::test]
async fn the_rust_client_reports_a_takeover_as_an_overrun() {
    let cluster = single_node();
    let client = Client::new(cluster.socket(0));
    let hour = Duration::from_secs(3_600);
    let lock = client.lock_for("order", hour, &TimedLockOptions::default()).await.unwrap();

    release(&cluster.nodes[0], lock.token());
    assert!(matches!(lock.release().await, Err(quorumd::client::Error::Overrun)));
}

#[test]
fn a_lease_with_two_locks_ends_only_with_the_last_one() {
    if differs("bound leases") {
        return;
    }
    let cluster = single_node();
    let node = &cluster.nodes[0];
    let path = |lock: &Value| format!("/v1/locks/{}", lock["name"].as_str().unwrap());
    for order in [[0, 1], [1, 0]] {
        let outer = post(&node.socket, "/v1/locks/outer", r#"{"bind": "process"}"#).json();
        let lease = format!("/v1/leases/{}", outer["lease"].as_str().unwrap());
        let body = json!({"lease": outer["lease"]}).to_string();
        let locks = [outer, post(&node.socket, "/v1/locks/inner", &body).json()];

        for lock in order.map(|at| &locks[at]) {
            assert_eq!(node.get(&path(lock)).json()["holders"][0]["token"], lock["token"]);
            let release = format!("DELETE {}?token={}", path(lock), lock["token"]);
            ask(&node.socket, &release, &[], b"").expect(200);
        }
        node.get(&lease).expect(404);
    }
}
