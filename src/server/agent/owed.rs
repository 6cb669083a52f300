//! Counts the releases that the agent still has to deliver, so that it does not exit before.

use std::sync::Arc;
use std::time::Duration;

use quorumd_engine::replica::{Inheritance, Survey};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::forward::{Call, Reply};
use super::uplink::Uplink;
use crate::sidecar::http::problem::ApiError;
use crate::sidecar::inherited;

/// How often a stopping agent looks whether it still owes a release.
const LOOK_EVERY: Duration = Duration::from_millis(10);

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
    pub(super) fn owe<T: Send + 'static>(
        &self,
        delivery: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        let owed = self.releases.clone().try_read_owned();
        tokio::spawn(async move {
            let _owed = owed;
            delivery.await
        })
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

    /// Forwards a caller's release. Calls `if_abandoned` if the caller cannot learn the result,
    /// because it has disconnected or the agent stops.
    pub(super) async fn forward_release(
        &self,
        call: &Call,
        if_abandoned: impl FnOnce(),
    ) -> Result<Reply, ApiError> {
        let mut guard = OnDrop(Some(if_abandoned));
        let result = self.forward(call).await;
        guard.0 = None;
        Ok(result?.0)
    }

    /// Like [`survey`](Self::survey), but one that reports an exit is owed until it was served.
    pub(super) async fn serve_survey(self: Arc<Self>, survey: Survey) -> Option<Inheritance> {
        let _owed = survey.exited.is_some().then(|| self.releases.try_read());
        loop {
            let found = self.clone().survey(survey.clone()).await;
            if found.is_some() || survey.exited.is_none() {
                return found;
            }
            sleep(inherited::PAUSE_MIN).await;
        }
    }
}
