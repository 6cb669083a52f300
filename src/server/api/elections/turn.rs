//! Waits for the moment at which a waiting candidate should repeat its request.

use std::time::Duration;

use quorumd_base::Token;
use quorumd_engine::state::{Lease, QueueName};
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
    let mut leader = node.follow(Topic::Leader(queue.clone()));
    loop {
        // While somebody leads, the other candidates make no difference.
        let mut others =
            is_first_silent(node, queue).then(|| node.follow(Topic::Queue(queue.clone())));
        if nobody_leads() {
            sleep(TIME_FOR_TURN).await;
            if nobody_leads() {
                return;
            }
        }
        others.as_mut().unwrap_or(&mut leader).changed().await;
    }
}

/// Returns true if the first candidate has not been granted a step yet.
fn is_first_silent(node: &Node, queue: &QueueName) -> bool {
    let view = node.view();
    let first = view.machine.holders(queue).pop();
    first.and_then(|it| view.machine.lease(it.lease)).is_some_and(Lease::awaits_first_step)
}
