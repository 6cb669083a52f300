//! Tests the stream of a queue entry through a socket: the checks before it, and its messages.

use quorumd_base::Span;
use quorumd_client::messages::HexId;
use quorumd_engine::state::{Bind, NewLease, Operation, Outcome};
use serde_json::json;

use super::socket_test::Server;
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
