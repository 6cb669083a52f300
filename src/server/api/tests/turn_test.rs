//! Tests when a standby is woken, apart from the periodic renewal that would also wake it.

use std::pin::pin;
use std::time::Duration;

use quorumd_base::Token;
use quorumd_engine::state::{QueueKind, QueueName};
use tokio::time::timeout;

use super::socket_test::Server;
use crate::api::Options;
use crate::api::elections::turn::until_turn_is_missed;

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
