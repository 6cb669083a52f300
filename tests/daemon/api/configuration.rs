//! Tests how a program follows a prefix: with a long poll, or with a stream that it resumes.

use std::io::BufReader;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use quorumd::base::limits::PROGRESS_INTERVAL;
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::support::harness::{Cluster, Node, Options, wait_until};
use crate::support::http::{self, Answer, Stream, ask, read_answer};
use crate::support::sidecar::differs;

fn single_node() -> Cluster {
    Cluster::with(&Options { size: Some(1), ..Options::default() })
}

fn target(last: &Value, timeout: &str) -> String {
    let (revision, epoch) = (&last["revision"], &last["epoch"]);
    format!("/v1/kv?prefix=app/&wait_after={revision}&epoch={epoch}&timeout={timeout}")
}

/// Sends the request that follows `last`, and returns its response after `meanwhile`.
fn poll(node: &Node, last: &Value, meanwhile: impl FnOnce()) -> Value {
    let request = http::request(&format!("GET {}", target(last, "10m")), &[], b"");
    let connection = http::send(&node.socket, &request).unwrap();
    meanwhile();
    read_answer(&mut BufReader::new(connection), false).unwrap().expect(200).json()
}

fn first(node: &Node) -> Value {
    poll(node, &json!({"revision": 0, "epoch": 0}), || {})
}

fn values(list: &Value) -> Vec<&str> {
    list["keys"].as_array().unwrap().iter().map(|key| key["value"].as_str().unwrap()).collect()
}

#[test]
fn a_long_poll_follows_changes_compaction_a_restore_and_a_new_cluster() {
    let cluster = single_node();
    let node = &cluster.nodes[0];
    let empty = first(node);
    let one = poll(node, &empty, || {
        (0..20).for_each(|_| drop(node.put("other", "x")));
        node.put("app/a", "1");
    });
    assert_eq!((values(&empty), values(&one)), (vec![], vec!["1"]));
    assert_eq!(values(&node.get(&target(&one, "1s")).expect(200).json()), ["1"]);

    let backup = node.admin_get("/v1/backup").expect(200).body;
    let deleted = poll(node, &one, || drop(ask(&node.socket, "DELETE /v1/kv/app/a", &[], b"")));
    assert!(values(&deleted).is_empty());
    let compaction = json!({"revision": deleted["revision"]}).to_string();
    http::post(&node.admin_socket(), "/v1/compact", &compaction).expect(200);
    assert!(values(&poll(node, &one, || {})).is_empty());

    let restored =
        poll(node, &deleted, || drop(ask(&node.admin_socket(), "PUT /v1/backup", &[], &backup)));
    assert_eq!(values(&restored), ["1"]);

    // Its revisions have passed the position, and nothing below the prefix has changed since.
    let rebuilt = single_node();
    let node = &rebuilt.nodes[0];
    node.put("app/a", "new");
    (0..30).for_each(|_| drop(node.put("other", "x")));
    for last in [&one, &restored] {
        assert_eq!(values(&poll(node, last, || {})), ["new"]);
    }
}

#[test]
fn long_polls_share_a_response_only_if_it_is_theirs_and_new_enough() {
    let cluster = single_node();
    let node = &cluster.nodes[0];
    let empty = first(node);
    let waiting = ["", "&keys_only=true", "", "&keys_only=true"].map(|more| {
        let request = http::request(&format!("GET {}{more}", target(&empty, "10m")), &[], b"");
        BufReader::new(http::send(&node.socket, &request).unwrap())
    });

    node.put("app/a", "1");
    let seen = waiting.map(|mut connection| {
        let list = read_answer(&mut connection, false).unwrap().expect(200).json();
        (list["count"].clone(), list["keys"][0]["value"].clone())
    });
    let (whole, only_keys) = ((json!(1), json!("1")), (json!(1), Value::Null));
    assert_eq!(seen, [whole.clone(), only_keys.clone(), whole, only_keys]);

    // The same change wakes this poll, but a later one was acknowledged before it began.
    node.put("app/a", "2");
    assert_eq!(values(&poll(node, &empty, || {})), ["2"]);
}

/// Starts polls of the prefix and of the key `app/a`.
fn start_polls(node: &Node, last: &Value, timeout: &str) -> [UnixStream; 2] {
    let of_key = format!("/v1/kv/app/a?wait_after={}&timeout={timeout}", last["revision"]);
    [target(last, timeout), of_key].map(|target| {
        http::send(&node.socket, &http::request(&format!("GET {target}"), &[], b"")).unwrap()
    })
}

fn responses(polls: [UnixStream; 2]) -> [Answer; 2] {
    polls.map(|poll| read_answer(&mut BufReader::new(poll), false).unwrap())
}

#[test]
fn long_polls_outlast_an_election_but_not_the_loss_of_the_majority() {
    let mut cluster = Cluster::start();
    let leader = cluster.leader();
    let [own, other] = cluster.others(leader);
    cluster.nodes[own].put("app/a", "old");
    let polls = start_polls(&cluster.nodes[own], &first(&cluster.nodes[own]), "10m");
    cluster.nodes[leader].stop();
    let node = &cluster.nodes[own];
    node.put("app/a", "new");
    for response in responses(polls) {
        assert!(response.expect(200).text().contains("new"));
    }

    let last = first(node);
    let earlier = start_polls(node, &last, "10m");
    first(node);
    cluster.nodes[other].signal(Signal::STOP);
    let later = start_polls(node, &last, "10m");
    let local = start_polls(node, &last, "4s&consistency=local");
    let statuses = [earlier, later, local].map(|polls| responses(polls).map(|it| it.status));
    let of_local = if differs("local reads") { [400, 400] } else { [200, 304] };
    assert_eq!(statuses, [[503, 503], [503, 503], of_local]);
}

/// The timeout passes before the daemon can notice that it has no leader.
#[test]
#[ignore = "slow"]
fn a_long_poll_confirms_nothing_if_the_majority_is_lost_just_before_its_timeout() {
    let cluster = Cluster::start();
    let node = &cluster.nodes[0];
    node.put("app/a", "old");
    let last = first(node);
    let timeout = Instant::now() + Duration::from_secs(1);
    let polls = start_polls(node, &last, "1s");
    first(node);
    cluster.nodes[1..].iter().for_each(|other| other.signal(Signal::STOP));

    let was_lost_in_time = Instant::now() < timeout;
    for response in responses(polls) {
        assert!(response.status >= 503 || !was_lost_in_time, "{}", response.status);
    }
}

#[test]
fn a_long_poll_never_returns_a_part_of_the_keys() {
    let cluster = single_node();
    let node = &cluster.nodes[0];
    for part in ["limit=1", "start_after=app/a", "revision=1", "count_only=true"] {
        node.get(&format!("/v1/kv?prefix=app/&wait_after=0&{part}")).expect(400);
    }

    for key in 0..6 {
        node.put(&format!("app/{key}"), &"x".repeat(1_000_000)).expect(201);
    }
    assert_eq!(node.get("/v1/kv?prefix=app/&wait_after=0").expect(413).code(), "too_large");
}

#[test]
fn a_stream_resumes_without_a_snapshot_only_in_its_own_cluster() {
    let cluster = single_node();
    let node = &cluster.nodes[0];
    node.put("app/a", "1");
    let Value::Object(seen) = first(node) else { panic!("a list is an object") };
    node.put("app/a", "2");

    let resume = |query: &str, last: &str| {
        let line = format!("GET /v1/watch?prefix=app/&initial=true{query}");
        let stream = Stream::open(&node.socket, &line, &[("Last-Event-ID", last)], b"");
        [stream.next()["type"].clone(), stream.next()["type"].clone()]
    };
    let last = seen["revision"].to_string();
    assert_eq!(resume(&format!("&epoch={}", seen["epoch"]), &last), ["synced", "changes"]);
    assert_eq!(resume("", &last), ["resync", "snapshot"]);
    assert_eq!(resume("", "999999999999999"), ["resync", "snapshot"]);

    let future = [("Last-Event-ID", "999999999999999")];
    let without_snapshot = Stream::open(&node.socket, "GET /v1/watch?prefix=app/", &future, b"");
    assert_eq!(without_snapshot.next()["code"], "compacted");

    let head = ask(&node.socket, "HEAD /v1/watch?prefix=", &[], b"");
    assert_eq!(head.header("x-accel-buffering"), Some("no"));
    assert!(node.get("/v1/watch/app/").expect(404).text().contains("?prefix="));
}

/// The position must arrive before the connection breaks, which may happen without notice.
#[test]
fn a_quiet_stream_can_resume_after_a_compaction() {
    let cluster = single_node();
    let node = &cluster.nodes[0];
    let (revision, progress) = wait_until("a compaction precedes the regular progress", || {
        let begun = Instant::now();
        let stream = Stream::open(&node.socket, "GET /v1/watch?prefix=quiet/", &[], b"");
        stream.until("type", "synced");
        let revision = node.put("busy", "1").number("quorumd-revision");
        let body = json!({ "revision": revision }).to_string();
        http::post(&node.admin_socket(), "/v1/compact", &body).expect(200);
        let (arrived, progress) = stream.until("type", "progress");
        (arrived - begun < PROGRESS_INTERVAL.as_duration()).then_some((revision, progress))
    });
    assert_eq!(progress["revision"], revision);
    let line = format!("GET /v1/watch?prefix=quiet/&from={}", revision + 1);
    assert_eq!(Stream::open(&node.socket, &line, &[], b"").next()["type"], "synced");
}
