//! Delivers responses to their callers. This task runs on the callers' runtime, so that the replica
//! thread wakes another thread once for all responses of a poll, rather than once for each.

use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::oneshot;

use super::mailbox::RequestResult;

/// The responses of one poll of the replica, with the callers that wait for them.
pub(super) type Responses = Vec<(oneshot::Sender<RequestResult>, RequestResult)>;

/// Runs until the replica thread has ended. The queue needs no bound: each caller has one response.
pub(super) async fn run(mut responses: UnboundedReceiver<Responses>) {
    while let Some(batch) = responses.recv().await {
        for (caller, response) in batch {
            // The caller may no longer wait.
            let _ = caller.send(response);
        }
    }
}
