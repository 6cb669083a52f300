//! Tests writes that name their lock or election.

use std::time::Duration;

use quorumd::client::{Client, Code, TimedLockOptions, TxnRequest, WriteOptions};
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use crate::support::harness::{Cluster, Node, Options, expect_ctl};
use crate::support::http::{Answer, ask, post};

pub const WRITTEN: [u16; 4] = [200; 4];
pub const REFUSED: [u16; 4] = [412; 4];

/// Starts a node that has the key `k`.
fn single_node() -> Cluster {
    let cluster = Cluster::with(&Options { size: Some(1), ..Options::default() });
    cluster.nodes[0].put("k", "old");
    cluster
}

fn send(node: &Node, line: &str) -> Answer {
    ask(&node.socket, line, &[], b"")
}

fn acquire(node: &Node, target: &str) -> Value {
    post(&node.socket, target, "").expect(200).json()["token"].take()
}

/// Returns the status of each kind of request for `k`. The key must be unchanged after a refusal.
pub fn statuses(node: &Node, fence: &str) -> [u16; 4] {
    let put = json!([{"put": {"key": "k", "value": "new"}}]);
    let requests = [
        ("PUT /v1/kv/k", String::new()),
        ("DELETE /v1/kv/k", String::new()),
        ("POST /v1/txn", json!({"then": put, "else": put}).to_string()),
        ("POST /v1/txn", json!({"then": [{"get": {"key": "k"}}]}).to_string()),
    ];
    let stored = || node.get("/v1/kv?prefix=k").expect(200).json()["keys"].take();
    requests.map(|(line, body)| {
        let before = stored();
        let response = ask(&node.socket, &format!("{line}?{fence}"), &[], body.as_bytes());
        if response.status >= 400 {
            assert_eq!((stored(), response.json()["applied"].take()), (before, json!("no")));
            assert_eq!(response.code() == "lock_not_held", response.status == 412, "{line}");
        }
        response.status
    })
}

#[test]
#[ignore = "slow"]
fn a_holder_that_is_overtaken_writes_through_no_host() {
    let cluster = Cluster::start();
    cluster.nodes[0].put("k", "old");
    let first = acquire(&cluster.nodes[0], "/v1/locks/l?for=1s");
    let second = acquire(&cluster.nodes[1], "/v1/locks/l?for=1h&wait=1m");
    for node in &cluster.nodes {
        assert_eq!(statuses(node, &format!("lock=l&token={first}")), REFUSED);
        assert_eq!(statuses(node, &format!("lock=l&token={second}")), WRITTEN);
        assert_eq!(statuses(node, &format!("election=l&token={second}")), REFUSED);
    }
}

#[test]
fn a_standby_writes_only_after_its_first_step() {
    let cluster = single_node();
    let node = &cluster.nodes[0];
    let fence = |token: &Value| format!("election=e&token={token}");
    let leader = acquire(node, "/v1/lead/e?for=1h&id=a");
    send(node, "POST /v1/lead/e?for=1h&id=b").expect(409);
    let standby = node.get("/v1/elections/e").json()["candidates"][0]["token"].take();
    assert_eq!([&leader, &standby].map(|it| statuses(node, &fence(it))), [WRITTEN, REFUSED]);

    send(node, "DELETE /v1/lead/e?id=a").expect(200);
    assert_eq!([&leader, &standby].map(|it| statuses(node, &fence(it))), [REFUSED, REFUSED]);
    assert_eq!(statuses(node, &fence(&acquire(node, "/v1/lead/e?for=1h&id=b"))), WRITTEN);
}

#[test]
fn a_paused_leader_finishes_its_step_and_each_slot_outlasts_a_restore() {
    let cluster = single_node();
    let node = &cluster.nodes[0];
    let leader = acquire(node, "/v1/lead/e?for=1h&id=a");
    ask(&node.admin_socket(), "PUT /v1/kv/_paused/e", &[], b"").expect(201);
    send(node, "POST /v1/lead/e?for=1h&id=a").expect(409);
    assert_eq!(statuses(node, &format!("election=e&token={leader}")), WRITTEN);

    let slots =
        [(); 2].map(|()| post(&node.socket, "/v1/locks/s?for=1h", r#"{"slots": 2}"#).json());
    let backup = node.admin_get("/v1/backup").body;
    ask(&node.admin_socket(), "PUT /v1/backup", &[], &backup).expect(200);
    for slot in slots {
        assert_eq!(statuses(node, &format!("lock=s&token={}", slot["token"])), WRITTEN);
    }
}

#[test]
fn a_retry_gets_its_first_response_after_the_lock_has_ended() {
    let cluster = single_node();
    let node = &cluster.nodes[0];
    let token = acquire(node, "/v1/locks/l?for=1h");
    let line = format!("PUT /v1/kv/k?lock=l&token={token}");
    let put = |key| ask(&node.socket, &line, &[("Idempotency-Key", key)], b"new");
    let first = put("a").expect(200).json();

    send(node, &format!("DELETE /v1/locks/l?token={token}")).expect(200);
    assert_eq!(put("a").expect(200).json(), first);
    put("b").expect(412);
}

#[test]
fn half_a_fence_writes_nothing() {
    let cluster = single_node();
    let node = &cluster.nodes[0];
    let token = acquire(node, "/v1/locks/l?for=1h");
    for fence in
        ["lock=l", "token=T", "lock=l&token=", "lock=&token=T", "lock=l&election=l&token=T"]
    {
        assert_eq!(statuses(node, &fence.replace('T', &token.to_string())), [400; 4], "{fence}");
    }
    assert_eq!(statuses(node, &format!("lock={}&token=1", "l".repeat(1_025))), [413; 4]);
    for token in [0, u64::MAX] {
        assert_eq!(statuses(node, &format!("lock=l&token={token}")), REFUSED);
    }

    let refusal = send(node, &format!("DELETE /v1/kv?prefix=k&lock=l&token={token}")).expect(400);
    assert!(refusal.text().contains("in a transaction"));
    assert_eq!(node.get("/v1/kv/k").text(), "old");
}

#[test]
fn quorumctl_writes_under_a_token() {
    let cluster = single_node();
    let node = &cluster.nodes[0];
    let lock = acquire(node, "/v1/locks/l?for=1h");
    let step = acquire(node, "/v1/lead/e?for=1h&id=a");
    let file = node.home.join("txn.json");
    std::fs::write(&file, "{}").unwrap();

    for command in ["put k v", "delete k", &format!("txn {}", file.display())] {
        for (status, options) in [
            (0, format!("--if-lock l --if-token {lock}")),
            (0, format!("--if-election e --if-token {step}")),
            (4, format!("--if-lock l --if-token {step}")),
            (2, format!("--if-lock l --if-election e --if-token {lock}")),
            (2, format!("--if-token {lock}")),
            (2, "--if-lock l".to_owned()),
        ] {
            expect_ctl(&node.socket, status, &format!("{command} {options}"));
        }
    }
    expect_ctl(&node.socket, 2, &format!("delete --prefix k --if-lock l --if-token {lock}"));
}

#[test]
fn the_rust_client_writes_under_a_step_and_a_timed_lock() {
    let cluster = single_node();
    let client = Client::new(cluster.socket(0));
    let (hour, options) = (Duration::from_secs(3_600), WriteOptions::default());
    let txn = TxnRequest { compares: Vec::new(), then: Vec::new(), or_else: Vec::new() };

    Runtime::new().unwrap().block_on(async {
        let name = b"a b&token=+\xff";
        let lock = client.lock_for(name, hour, &TimedLockOptions::default()).await.unwrap();
        let mut candidate = client.candidate("e");
        let step = candidate.step(hour, Duration::ZERO).await.unwrap().unwrap();
        let writers = [lock.fence(), candidate.fence(&step)].map(|it| client.with_fence(it));
        for writer in &writers {
            writer.put("k", "kept").await.unwrap();
        }

        lock.release().await.unwrap();
        candidate.leave().await.unwrap();
        for writer in &writers {
            let errors = [
                writer.put("k", "late").await.unwrap_err(),
                writer.delete("k").await.unwrap_err(),
                writer.txn(&txn, &options).await.unwrap_err(),
            ];
            assert_eq!(errors.map(|error| error.code()), [Some(Code::LockNotHeld); 3]);
            writer.delete_prefix("k", &options).await.unwrap_err();
            writer.delete_all(&options).await.unwrap_err();
            assert_eq!(writer.get("k").await.unwrap().unwrap().value.unwrap(), "kept");
        }
    });
}
