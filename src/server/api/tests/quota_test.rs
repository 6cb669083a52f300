//! Tests the limits of access rules, their warnings, and revoking the leases of a user.

use std::sync::Arc;

use quorumd_base::{Priority, RESERVE_HEADER, Span};
use quorumd_engine::state::{Condition, Operation};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::socket_test::{Server, refused};
use crate::api::Options;
use crate::api::rights::permit::Requester;
use crate::host::{AccessOptions, AccessRuleOptions, AccessRules, Caller, Counted, Room, Subject};

/// The bytes of a key such as `t/a` with a value of one byte.
const KEY_BYTES: u64 = 516;

/// Limits the user of this test to two leases and two small keys under `t/`.
fn limit(server: &Server) {
    let uid = Caller::with_token().uid;
    let list = |patterns: &[&str]| patterns.iter().map(|&it| it.to_owned()).collect();
    let unlimited = AccessRuleOptions {
        uids: vec![(uid, uid)],
        write: list(&["*"]),
        lock: list(&["*"]),
        campaign: list(&["*"]),
        ..AccessRuleOptions::default()
    };
    let team = AccessRuleOptions {
        name: "team".to_owned(),
        write: list(&["t/a", "t/*", "t/b*", "one", "quorumd-once/*"]),
        max_leases: Some(2),
        max_bytes: Some(2 * KEY_BYTES),
        ..unlimited.clone()
    };
    server.host.set_access(AccessRules::only(vec![unlimited, team]));
}

async fn expect(server: &Server, line: &str, body: &str, status: u16) -> Value {
    let (method, path) = line.split_once(' ').unwrap();
    let reply = server.ask(method, path, &[], body.to_owned()).await;
    assert_eq!(reply.status, status, "{line} {body}: {}", reply.json());
    reply.json()
}

async fn grant(server: &Server) -> String {
    let granted = expect(server, "POST /v1/leases", r#"{"ttl":"1h"}"#, 201).await;
    granted["lease"].as_str().unwrap().to_owned()
}

async fn expect_warning(server: &Server, detail: &str) {
    let health = server.get("/v1/status").await.json()["health"].to_string();
    assert!(health.contains(detail), "{health}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_cannot_grow_beyond_the_limit_but_can_always_shrink() {
    let server = Server::start(Options::default()).await;
    for key in ["t/a", "t/b", "t/c"] {
        server.put(key, "123").await;
    }
    limit(&server);
    expect_warning(&server, "access.team.max_bytes: 1554 of 1032 bytes are used").await;
    expect_warning(&server, "(keys t/*, one, quorumd-once/*)").await;
    assert_eq!(expect(&server, "PUT /v1/kv/t/d", "", 507).await["title"], "Quota exceeded");
    let campaign = json!({"lease": grant(&server).await, "value": "x"}).to_string();
    expect(&server, "POST /v1/elections/a", &campaign, 200).await;

    let put = |key| json!({"put": {"key": key, "value": "1"}});
    let delete = json!({"delete": {"prefix": "t/c"}});
    let in_else = json!({"else": [put("t/d")]}).to_string();
    let deletes_twice = json!({"then": [delete, delete, put("t/d"), put("t/e")]}).to_string();
    let renames = json!({"then": [delete, put("t/d")]}).to_string();
    for (line, body, status) in [
        ("PUT /v1/kv/t/d", "", 507),
        ("PUT /v1/kv/one", "", 507),
        ("PUT /v1/kv/other", "", 201),
        ("PUT /v1/kv/t/a", "1234", 507),
        ("PUT /v1/kv/t/a", "abc", 200),
        ("PUT /v1/kv/t/a", "1", 200),
        ("POST /v1/txn", in_else.as_str(), 507),
        ("POST /v1/txn", deletes_twice.as_str(), 507),
        ("POST /v1/txn", renames.as_str(), 200),
        ("DELETE /v1/kv/t/b", "", 200),
        ("DELETE /v1/kv?prefix=t/d", "", 200),
        ("PUT /v1/kv/one", "12", 507),
        ("PUT /v1/kv/one", "1", 201),
        ("PUT /v1/kv/t/b", "", 507),
    ] {
        expect(&server, line, body, status).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_route_that_creates_a_lease_is_limited() {
    let server = Server::start(Options::default()).await;
    limit(&server);
    let lease = grant(&server).await;
    for _ in 0..2 {
        let key = [("idempotency-key", "k")];
        assert_eq!(server.ask("POST", "/v1/leases", &key, r#"{"ttl":"1h"}"#).await.status, 201);
    }

    for (path, body) in [
        ("/v1/leases", "{}"),
        ("/v1/leases", r#"{"bind":"process"}"#),
        ("/v1/leases", r#"{"bind":"connection"}"#),
        ("/v1/locks/a", "{}"),
        ("/v1/elections/a", r#"{"value":"x"}"#),
        ("/v1/barriers/a", r#"{"count":2}"#),
        ("/v1/lead/a?for=1h&id=x", ""),
    ] {
        let problem = refused(&server.ask("POST", path, &[], body).await, 429, "too_many_requests");
        assert!(problem["detail"].to_string().contains("access.team.max_leases"), "{problem}");
    }
    let uid = Caller::with_token().uid;
    expect_warning(&server, &format!("leases are used; the largest consumer is user {uid}")).await;

    // Existing leases keep working at the limit.
    expect(&server, "POST /v1/locks/a", &json!({"lease": lease}).to_string(), 200).await;
    expect(&server, &format!("DELETE /v1/leases/{lease}"), "", 200).await;
    expect(&server, "POST /v1/lead/a?for=1h&id=x", "", 200).await;
    expect(&server, "POST /v1/lead/a?for=2h&id=x", "", 200).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_requests_fill_the_limit_exactly() {
    let server = Arc::new(Server::start(Options::default()).await);
    limit(&server);
    let mut requests = JoinSet::new();
    for letter in 'a'..='p' {
        let server = server.clone();
        requests.spawn(async move { server.put(&format!("t/{letter}"), "1").await.status });
    }
    let statuses = requests.join_all().await;
    assert_eq!(statuses.iter().filter(|status| **status == 201).count(), 2, "{statuses:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rule_for_all_users_does_not_limit_administrators() {
    let server = Server::start(Options::default()).await;
    let all =
        AccessRuleOptions { uids: vec![(0, u32::MAX)], max_leases: Some(0), ..Default::default() };
    let options = AccessOptions { rules: Some(vec![all]), ..AccessOptions::default() };
    server.host.set_access(AccessRules::new(&options));
    grant(&server).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revoking_the_leases_of_a_user_spares_supervised_work() {
    let server = Server::start(Options::default()).await;
    let uid = Caller::with_token().uid;
    for name in ["listed", "quorumd-once/job", "leaked"] {
        let body = json!({"lease": grant(&server).await}).to_string();
        expect(&server, &format!("POST /v1/locks/{name}"), &body, 200).await;
    }
    let report = r#"{"state": "standby", "since_ms": 1}"#;
    expect(&server, "PUT /v1/reports/lock/listed", report, 200).await;
    let lease = grant(&server).await;
    expect(&server, &format!("PUT /v1/kv/a?lease={lease}"), "1", 201).await;
    expect(&server, "POST /v1/leases", r#"{"bind":"process","ttl":"1h"}"#, 201).await;

    for user in ["4294967296", "root"] {
        expect(&server, &format!("DELETE /v1/users/{user}/leases"), "", 400).await;
    }
    for (uid, locks, revoked, kept) in
        [(uid + 1, true, 0, 0), (uid, false, 2, 3), (uid, true, 1, 2)]
    {
        let line = format!("DELETE /v1/users/{uid}/leases?locks={locks}");
        let response = expect(&server, &line, "", 200).await;
        assert_eq!(response, json!({"revoked": revoked, "kept": kept}), "{line}");
    }
    expect(&server, "GET /v1/kv/a", "", 404).await;
    assert_eq!(server.get("/v1/locks/leaked").await.json()["holders"], json!([]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rule_warns_about_a_user_who_has_not_called_this_host() {
    let server = Server::start(Options::default()).await;
    grant(&server).await;
    grant(&server).await;
    limit(&server);
    expect_warning(&server, "access.team.max_leases: 2 of 2").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn election_values_count_for_their_user() {
    let server = Server::start(Options::default()).await;
    limit(&server);
    let body = json!({"lease": grant(&server).await, "value": "v".repeat(1_000)}).to_string();
    let entry = expect(&server, "POST /v1/elections/a", &body, 200).await;
    expect(&server, "POST /v1/elections/a", &body, 200).await;
    expect(&server, "POST /v1/elections/b", &body, 507).await;
    expect_warning(&server, "for election values: 1000 of 1032").await;
    let bytes = server.host.node().view().machine.bytes_by_user().of(Caller::with_token().uid);
    assert!((1_000..2_000).contains(&bytes), "{bytes}");

    let path = format!("/v1/elections/a?token={}", entry["token"]);
    expect(&server, &format!("PUT {path}"), &"v".repeat(1_033), 507).await;
    expect(&server, &format!("PUT {path}"), &"v".repeat(1_032), 200).await;
    expect(&server, &format!("DELETE {path}"), "", 200).await;
    expect(&server, "POST /v1/elections/b", &body, 200).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_have_a_bounded_reserve_above_the_limits_of_a_rule() {
    let server = Server::start(Options::default()).await;
    limit(&server);
    let (claim, value) = ([(RESERVE_HEADER, "true")], "v".repeat(15_000));
    expect(&server, "PUT /v1/kv/quorumd-once/0", &value, 507).await;
    assert_eq!(server.ask("PUT", "/v1/kv/t/a", &claim, value.clone()).await.status, 507);
    for (job, status) in [201, 201, 201, 201, 507].into_iter().enumerate() {
        let path = format!("/v1/kv/quorumd-once/{job}");
        assert_eq!(server.ask("PUT", &path, &claim, value.clone()).await.status, status);
    }

    for status in [201; 34].into_iter().chain([429]) {
        let reply = server.ask("POST", "/v1/leases", &claim, r#"{"ttl":"1h"}"#).await;
        assert_eq!(reply.status, status);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_without_an_outcome_counts_until_a_later_write_is_applied() {
    let server = Server::start(Options::default()).await;
    limit(&server);
    let before = expect(&server, "PUT /v1/kv/t/a", "1", 201).await["revision"].as_u64().unwrap();

    let node = server.host.node();
    let subject = Subject::of(Caller::with_token());
    let mut quotas = Vec::from_iter(server.host.access().quotas_of(&subject));
    quotas.retain(|quota| matches!(quota.counted, Counted::Bytes(_)));
    let put = Operation::Put {
        key: "t/b".into(),
        value: "1".into(),
        lease: None,
        condition: Condition::None,
    };
    let own = node.status().replica.node;
    let take = || {
        quotas[0].take_share(&node.view().machine, own, subject.uid(), Priority::Application, &put)
    };
    assert!(matches!(take(), Room::Taken(_)));
    assert!(matches!(take(), Room::Undecided));

    assert_eq!(expect(&server, "PUT /v1/kv/t/c", "1", 201).await["revision"], before + 1);
    expect(&server, "PUT /v1/kv/t/d", "1", 507).await;
}

#[test]
fn the_steps_of_a_request_share_its_timeout() {
    let subject = Arc::new(Subject::of(Caller::unknown()));
    let requester = Requester { subject: &subject, idempotency: None, timeout: Span::from_secs(2) };
    let left_after =
        |seconds| requester.since(Instant::now() - Span::from_secs(seconds).as_duration()).timeout;
    assert!(left_after(1) <= Span::from_secs(1));
    assert_eq!(left_after(3), Span::ZERO);
}
