//! Counts the releases that the agent still has to deliver, so that it does not exit before.

use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use quorumd_client::messages::Code;
use quorumd_engine::replica::{Inheritance, Survey};
use tokio::time::sleep;

use super::forward::{Call, Reply};
use super::uplink::Uplink;
use crate::sidecar::http::problem::ApiError;
use crate::sidecar::inherited;

/// How often a stopping agent looks whether it still owes a release.
pub(super) const LOOK_EVERY: Duration = Duration::from_millis(10);

/// Runs a function when it is dropped, unless the function was taken out.
struct OnDrop<F: FnOnce()>(Option<F>);

impl<F: FnOnce()> Drop for OnDrop<F> {
    fn drop(&mut self) {
        if let Some(function) = self.0.take() {
            function();
        }
    }
}

impl Uplink {
    /// Runs the delivery of a release in the background. It is owed from this call on.
    pub(super) fn owe(&self, delivery: impl Future<Output = ()> + Send + 'static) {
        let owed = self.releases.clone().try_read_owned();
        tokio::spawn(async move {
            let _owed = owed;
            delivery.await;
        });
    }

    pub(super) fn owes_releases(&self) -> bool {
        self.releases.try_write().is_err()
    }

    /// Waits until nothing is owed. A writer in the lock's queue would hide all later releases.
    pub(super) async fn until_nothing_is_owed(&self) {
        while self.owes_releases() {
            sleep(LOOK_EVERY).await;
        }
    }

    /// Forwards a caller's release. Calls `take_over` if the caller does not learn the result:
    /// the outcome is unknown, the caller has disconnected, or the agent stops.
    pub(super) async fn forward_release(
        &self,
        call: &Call,
        take_over: impl FnOnce(),
    ) -> Result<Reply, ApiError> {
        let mut guard = OnDrop(Some(take_over));
        let result = self.forward(call).await.map(|(reply, _)| reply);
        let is_unknown = match &result {
            Ok(reply) => reply.status() == StatusCode::GATEWAY_TIMEOUT,
            Err(error) => error.code() == Code::OutcomeUnknown,
        };
        if !is_unknown {
            guard.0 = None;
        }
        result
    }

    /// Repeats a survey until it was served. One that reports an exit is owed meanwhile.
    pub(super) async fn until_surveyed(
        self: &Arc<Self>,
        candidate: Option<String>,
        exited: Option<String>,
    ) -> Inheritance {
        let _owed = exited.is_some().then(|| self.releases.try_read());
        let serve = |it| self.clone().survey(Survey { candidate: candidate.clone(), ..it });
        inherited::survey(serve, exited).await
    }
}
