//! Lets a request outlast the future that waits for it.
//!
//! A `select!` in a loop drops its other futures whenever one branch completes. A request or a
//! pause that began anew each time would never end beside a faster timer.

use tokio::task::JoinSet;

use super::error::Error;

/// At most one running request. Dropping this cancels it, and drops its result.
pub(super) struct Background<T>(JoinSet<Result<T, Error>>);

impl<T: Send + 'static> Background<T> {
    pub(super) fn new() -> Self {
        Self(JoinSet::new())
    }

    /// Returns true if a caller was cancelled, and nobody has taken the result since.
    pub(super) fn is_pending(&self) -> bool {
        !self.0.is_empty()
    }

    /// Returns the result of the pending request, or else runs `request`.
    pub(super) async fn run(
        &mut self,
        request: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) -> Result<T, Error> {
        if !self.is_pending() {
            self.0.spawn(request);
        }
        let ended = self.0.join_next().await.expect("a task is pending");
        ended.unwrap_or_else(|error| Err(Error::Broken { detail: error.to_string() }))
    }
}
