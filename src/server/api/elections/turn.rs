//! Waits for the moment at which a waiting candidate should repeat its request.

use std::time::Duration;

use quorumd_base::Token;
use quorumd_engine::state::QueueName;
use tokio::time::sleep;

use crate::node::{Node, Topic};

/// For how long a waiter with `ttl` leaves the turn to those ahead. It only makes the queue fair.
const TIME_FOR_TURN: Duration = Duration::from_millis(100);

/// Returns when the entry is first, or has left the queue.
pub(super) async fn until_turn(node: &Node, queue: &QueueName, token: Token) {
    let mut turn = node.follow(Topic::Turn(queue.clone(), token));
    while node.view().machine.is_waiting(queue, token) {
        turn.changed().await;
    }
}

/// Returns when nobody leads, although the first waiter has had time to respond. Its host may have
/// died with the leader's, and its member renews the lease of a waiter behind an agent.
pub(crate) async fn until_turn_is_missed(node: &Node, queue: &QueueName, token: Token) {
    let nobody_leads = || node.view().machine.may_skip_waiters(queue, token);
    let mut changes = node.follow(Topic::Queue(queue.clone()));
    loop {
        if nobody_leads() {
            sleep(TIME_FOR_TURN).await;
            if nobody_leads() {
                return;
            }
        }
        changes.changed().await;
    }
}
