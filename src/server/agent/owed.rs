//! Counts the releases that the agent still has to deliver, so that it does not exit before.

use std::sync::Arc;

use http::StatusCode;
use quorumd_client::messages::Code;
use quorumd_engine::replica::{Inheritance, Survey};
use tokio::task::yield_now;

use super::forward::{Call, Reply};
use super::uplink::Uplink;
use crate::sidecar::http::problem::ApiError;
use crate::sidecar::inherited;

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
        let owed = self.releases.subscribe();
        tokio::spawn(async move {
            let _owed = owed;
            delivery.await;
        });
    }

    pub(super) fn owes_releases(&self) -> bool {
        self.releases.receiver_count() > 0
    }

    pub(super) async fn until_nothing_is_owed(&self) {
        while self.owes_releases() {
            self.releases.closed().await;
            // The end of a survey may have woken a task that is about to owe a release.
            yield_now().await;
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
        let _owed = exited.is_some().then(|| self.releases.subscribe());
        let serve = |it| self.clone().survey(Survey { candidate: candidate.clone(), ..it });
        inherited::survey(serve, exited).await
    }
}
