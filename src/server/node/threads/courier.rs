//! Delivers responses to their callers. This task runs on the callers' runtime, so that the replica
//! thread wakes another thread once for all responses of a poll, rather than once for each.

use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender};
use tokio::sync::oneshot;

use crate::node::handle::mailbox::RequestResult;

/// The responses of one poll of the replica, with the callers that wait for them.
pub(super) type Responses = Vec<(oneshot::Sender<RequestResult>, RequestResult)>;

/// Passes on the responses of one poll. A single one goes straight to its caller, which saves an
/// agent's request the way through a second runtime.
pub(super) fn send(courier: &UnboundedSender<Responses>, batch: Responses) {
    if batch.len() > 1 {
        // Closed only if the callers' runtime has ended.
        let _ = courier.send(batch);
    } else {
        deliver(batch);
    }
}

/// Runs until the replica thread has ended. The queue needs no bound: each caller has one response.
pub(super) async fn run(mut responses: UnboundedReceiver<Responses>) {
    while let Some(batch) = responses.recv().await {
        deliver(batch);
    }
}

fn deliver(batch: Responses) {
    for (caller, response) in batch {
        // The caller may no longer wait.
        let _ = caller.send(response);
    }
}
