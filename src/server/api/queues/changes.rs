//! Wakes a request that waits for its lease or its queue entry.

use std::pin::Pin;
use std::sync::Arc;

use quorumd_base::LeaseId;
use tokio::time::Instant;

use crate::api::context::Context;
use crate::api::rights::permit::AccessPermit;
use crate::host::Process;
use crate::node::{Subscription, Topic};
use crate::sidecar::http::problem::ApiError;

/// The changes that a waiting request looks at.
pub struct Changes {
    lease: Subscription,
    /// The changes of a queue entry, and of the status, which says whether they still arrive here.
    queue: Option<(Subscription, Subscription)>,
    must_end: Pin<Box<dyn Future<Output = Ending> + Send>>,
}

/// Why a request must end before its wait is over.
pub struct Ending {
    /// The response to a caller that holds nothing.
    pub failure: ApiError,
    /// The same in a word, for a caller that holds a lease or a queue entry.
    pub reason: &'static str,
}

impl Changes {
    /// Follows a lease.
    pub fn of_lease(context: &Arc<Context>, lease: LeaseId, permit: &AccessPermit) -> Self {
        let shared = context.clone();
        let permit = permit.clone();
        let must_end = async move {
            shared.must_end(&permit).await;
            let (failure, reason) = shared.ending(&permit);
            Ending { failure, reason }
        };
        let lease = context.node.follow(Topic::Lease(lease));
        Self { lease, queue: None, must_end: Box::pin(must_end) }
    }

    /// Also follows this topic of a queue, in place of an earlier one.
    pub fn and_queue(mut self, context: &Context, topic: Topic) -> Self {
        self.queue = Some((context.node.follow(topic), context.node.follow(Topic::Status)));
        self
    }

    /// Also ends the request when a process exits.
    pub fn and_process(mut self, process: Option<Arc<Process>>) -> Self {
        let Some(process) = process else { return self };
        let must_end = self.must_end;
        self.must_end = Box::pin(async move {
            tokio::select! {
                ending = must_end => ending,
                exited = process.exited() => {
                    let failure = match exited {
                        Ok(()) => ApiError::invalid(
                            "the process exited before its request was granted",
                        ),
                        Err(error) => {
                            ApiError::too_many(format!("cannot watch this process: {error}"))
                        }
                    };
                    Ending { failure, reason: "exited" }
                }
            }
        });
        self
    }

    /// Waits for a change, until `latest` at most. Fails when the request must end.
    pub async fn next(&mut self, latest: Instant) -> Result<(), Ending> {
        let queue = async {
            match &mut self.queue {
                Some((queue, status)) => tokio::select! {
                    () = queue.changed() => {}
                    () = status.changed() => {}
                },
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = self.lease.changed() => Ok(()),
            () = queue => Ok(()),
            () = tokio::time::sleep_until(latest) => Ok(()),
            ending = &mut self.must_end => Err(ending),
        }
    }
}
