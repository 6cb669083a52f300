//! Tests the stream of a queue entry through a socket: the checks before it, and its messages.

use quorumd_base::{Revision, Span};
use quorumd_client::messages::HexId;
use quorumd_engine::state::{Bind, NewLease, Operation, Outcome};
use serde_json::{Value, json};

use super::socket_test::{Messages, Server};
use crate::api::Options;
use crate::host::{AccessRuleOptions, AccessRules, Caller};

const STREAM: &[(&str, &str)] = &[("accept", "application/x-ndjson")];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_needs_a_lease_that_exists_and_belongs_to_its_caller() {
    let server = Server::start(Options::default()).await;
    let code = async |lease| {
        let body = json!({"lease": HexId(lease)}).to_string();
        server.ask("POST", "/v1/locks/a", STREAM, body).await.json()["code"].clone()
    };
    assert_eq!(code(0xdead).await, "lease_not_found", "for an administrator");

    let (own, ttl, info) = (Caller::with_token().uid, Span::from_secs(60), String::new());
    let lease = NewLease { ttl, bind: Bind::None, pid: None, uid: own + 1, info, process: None };
    let granted = server.host.node().submit(Operation::GrantLease(lease), None, ttl).await;
    let Ok(Outcome::Granted { lease, .. }) = granted else { panic!("{granted:?}") };
    server.host.set_access(AccessRules::only(vec![AccessRuleOptions {
        uids: vec![(own, own)],
        lock: vec!["a".to_owned()],
        ..AccessRuleOptions::default()
    }]));
    assert_eq!(code(0xdead).await, "lease_not_found");
    assert_eq!(code(lease.get()).await, "forbidden");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_is_repeated_and_each_message_is_one_line() {
    let server = Server::start(Options::default()).await;
    let mut holder = server.stream("POST", "/v1/locks/a", json!({"info": "a\u{2028}b"})).await;
    assert_eq!(holder.message().await["state"], "held");
    let mut lock = server.stream("POST", "/v1/locks/a", json!({})).await;
    let mut barrier = server.stream("POST", "/v1/barriers/a", json!({"count": 2})).await;
    for (stream, part) in [(&mut lock, r"a\u2028b"), (&mut barrier, r#""present":1"#)] {
        let first = stream.line().await.unwrap();
        assert!(first.contains("waiting") && first.contains(part), "{first}");
        assert_eq!(stream.line().await, Some(first));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiter_from_before_a_rise_is_announced_only_with_its_new_token() {
    let server = Server::start(Options::default()).await;
    let path = "/v1/elections/e";
    let mut bodies = Vec::new();
    for _ in 0..2 {
        let lease = server.ask("POST", "/v1/leases", &[], r#"{"ttl": "1h"}"#).await.json();
        let body = json!({"lease": lease["lease"]}).to_string();
        server.ask("POST", &format!("{path}?detach=true"), &[], body.clone()).await;
        bodies.push(body);
    }
    let watch = async || server.stream("GET", "/v1/elections/e?watch=true", Value::Null).await;
    let mut early = watch().await;
    let old = early.message().await["leader"]["token"].as_u64().unwrap();

    let rise = Operation::Rise { revision: Revision(old + 1_000) };
    server.host.node().submit(rise, None, Span::from_secs(60)).await.unwrap();
    let mut between = watch().await;
    assert_eq!(between.message().await["leader"]["token"], old, "a holder keeps its token");

    server.ask("DELETE", &format!("{path}?token={old}"), &[], "").await;
    let mut late = watch().await;
    let next = async |stream: &mut Messages| loop {
        let mut message = stream.message().await;
        if message["type"] == "leader" {
            break message["leader"].take();
        }
    };
    assert_eq!(next(&mut late).await, Value::Null);

    let held = server.ask("POST", path, &[], bodies.remove(1)).await.json();
    assert!(held["token"].as_u64() > Some(old + 1_000), "{held}");
    for stream in [&mut early, &mut between] {
        assert_eq!(next(stream).await, Value::Null);
    }
    for stream in [&mut early, &mut between, &mut late] {
        assert_eq!(next(stream).await["token"], held["token"]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiter_is_told_of_ten_holders_and_how_many_there_are() {
    let server = Server::start(Options::default()).await;
    let acquire = async |query: &str, body: Value| {
        server.ask("POST", &format!("/v1/locks/a{query}"), &[], body.to_string()).await.json()
    };
    let mut tokens = Vec::new();
    for _ in 0..12 {
        tokens.push(acquire("?for=5m", json!({"slots": 12})).await["token"].clone());
    }

    let mut waiter = server.stream("POST", "/v1/locks/a", json!({"slots": 12})).await;
    for told in [
        waiter.message().await,
        acquire("", json!({"slots": 12, "wait": "0s"})).await,
        acquire("", json!({"slots": 12, "wait": "50ms"})).await,
        acquire("?for=5m", json!({"slots": 12})).await,
    ] {
        let named = told["holders"].as_array().unwrap().iter().map(|it| it["token"].clone());
        assert_eq!(Vec::from_iter(named), tokens[..10], "{told}");
        assert_eq!(told["holder_count"], 12, "{told}");
    }
    assert_eq!(server.get("/v1/locks/a").await.json()["holders"].as_array().unwrap().len(), 12);
}

/// The lease is so long that only the release can wake the stream before the test gives up.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_former_waiter_learns_that_its_entry_was_released() {
    let server = Server::start(Options::default()).await;
    let mut first = server.stream("POST", "/v1/locks/a", json!({})).await;
    assert_eq!(first.message().await["state"], "held");
    let lease = server.ask("POST", "/v1/leases", &[], r#"{"ttl": "1h"}"#).await.json();
    let mut second = server.stream("POST", "/v1/locks/a", json!({"lease": lease["lease"]})).await;
    assert_eq!(second.message().await["state"], "waiting");

    drop(first);
    let held = second.message().await;
    assert_eq!(held["state"], "held");
    server.ask("DELETE", &format!("/v1/locks/a?token={}", held["token"]), &[], "").await;
    assert_eq!(second.message().await["state"], "lost");
}
