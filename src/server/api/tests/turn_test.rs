//! Tests when a waiter is woken, apart from the periodic renewal that would also wake it.

use std::pin::pin;
use std::time::Duration;

use quorumd_base::Token;
use quorumd_engine::state::{QueueKind, QueueName};
use serde_json::json;
use tokio::time::timeout;

use super::socket_test::Server;
use crate::api::Options;
use crate::api::elections::turn::until_turn_is_missed;
use crate::api::queues::progress::Progress;
use crate::node::{Subscription, Topic};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_is_woken_when_the_leader_has_left_and_the_next_one_is_silent() {
    let server = Server::start(Options::default()).await;
    let request = async |method, id| {
        server.ask(method, &format!("/v1/lead/a?for=1h&id={id}"), &[], "").await.status
    };
    assert_eq!(request("POST", "leader").await, 200);
    assert_eq!(request("POST", "silent").await, 409);
    assert_eq!(request("POST", "standby").await, 409);
    let election = server.get("/v1/elections/a").await.json();
    let token = Token(election["candidates"][1]["token"].as_u64().unwrap());
    let queue = QueueName { kind: QueueKind::Election, name: "a".into() };

    let node = server.host.node();
    let mut woken = pin!(until_turn_is_missed(node, &queue, token));
    assert!(timeout(Duration::from_millis(300), &mut woken).await.is_err(), "somebody leads");

    assert_eq!(request("DELETE", "leader").await, 200);
    timeout(Duration::from_secs(5), woken).await.unwrap();
    assert!(node.view().machine.is_waiting(&queue, token), "the silent waiter is still ahead");
}

fn election() -> QueueName {
    QueueName { kind: QueueKind::Election, name: "a".into() }
}

/// Sends a request that changes the election, and waits until all wake-ups for it are out.
async fn change(server: &Server, method: &str, query: &str, body: String) -> Token {
    let mut woken_last = server.host.node().follow(Topic::Queue(election()));
    let reply = server.ask(method, &format!("/v1/elections/a?{query}"), &[], body).await;
    timeout(Duration::from_secs(20), woken_last.changed()).await.unwrap();
    Token(reply.json()["token"].as_u64().unwrap())
}

async fn join(server: &Server) -> Token {
    let lease = server.ask("POST", "/v1/leases", &[], r#"{"ttl": "1h"}"#).await.json();
    change(server, "POST", "detach=true", json!({"lease": lease["lease"]}).to_string()).await
}

async fn leave(server: &Server, token: Token) {
    change(server, "DELETE", &format!("token={}", token.get()), String::new()).await;
}

async fn woken(subscriptions: &mut [(&'static str, Subscription)]) -> Vec<&'static str> {
    let mut names = Vec::new();
    for (name, subscription) in subscriptions {
        if timeout(Duration::ZERO, subscription.changed()).await.is_ok() {
            names.push(*name);
        }
    }
    names
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_wakes_only_those_whom_it_concerns() {
    let server = Server::start(Options::default()).await;
    let first = join(&server).await;
    let second = join(&server).await;
    let third = join(&server).await;
    let fourth = join(&server).await;
    let mut subscriptions = [
        ("leader", Topic::Leader(election())),
        ("first", Topic::Entry(election(), first)),
        ("second", Topic::Turn(election(), second)),
        ("third", Topic::Turn(election(), third)),
        ("fourth", Topic::Turn(election(), fourth)),
    ]
    .map(|(name, topic)| (name, server.host.node().follow(topic)));

    join(&server).await;
    assert!(woken(&mut subscriptions).await.is_empty());
    leave(&server, fourth).await;
    assert_eq!(woken(&mut subscriptions).await, ["fourth"]);
    leave(&server, first).await;
    assert_eq!(woken(&mut subscriptions).await, ["leader", "first", "second"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_burst_of_arrivals_wakes_a_waiter_once_for_each_pause() {
    let server = Server::start(Options::default()).await;
    let began = std::time::Instant::now();
    let mut progress = Progress::new(server.host.node(), &election());
    progress.changed().await;

    let mut wake_ups = 0;
    for _ in 0..50 {
        join(&server).await;
        wake_ups += u128::from(timeout(Duration::ZERO, progress.changed()).await.is_ok());
    }

    // The first change and the end of each pause wake the waiter, however slow this machine is.
    let pauses = began.elapsed().as_millis() / 200;
    assert!((1..=2 * pauses).contains(&wake_ups), "{wake_ups} wake-ups in {pauses} pauses");
}
