//! Runs a function under a lock or a leadership, and cancels it before another holder can start.
//!
//! Cancelling means that its future is dropped. Nothing is released before then.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::acquire::{AcquireOptions, Acquiring, RESUME_PAUSE, Turn};
use super::call::Client;
use super::candidate::Candidate;
use super::error::Error;
use super::hold::{Hold, Loss};
use super::leadership::Leadership;
use super::timing::Timing;

/// A daemon that was never reached gets this long to start. After that, its path is probably wrong.
const REACH_WITHIN: Duration = Duration::from_secs(5);
/// The daemon ends a wait, unless it hangs. Then the wait ends this much later.
const HANG_MAX: Duration = Duration::from_secs(5);

impl Client {
    /// Waits for a lock, runs `work` for any length of time, and releases the lock.
    ///
    /// If the lock is lost, or only a tenth of its TTL is left, the future of `work` is dropped.
    /// The result is then [`Error::Lost`], as it is if `work` has returned after a loss. Tasks and
    /// threads that `work` has started are not stopped.
    ///
    /// Only `options.wait` limits the wait, even while the daemon is down or has no leader. A hung
    /// daemon adds up to 5 s. If this client has never reached its daemon, this fails with
    /// [`Error::Connect`] after 5 s.
    ///
    /// Dropping this future drops the work, and then releases the lock or leaves the queue.
    pub async fn run_locked<T>(
        &self,
        name: impl AsRef<[u8]>,
        options: &AcquireOptions,
        work: impl AsyncFnOnce(&Hold) -> T,
    ) -> Result<T, Error> {
        self.reach(options.wait.unwrap_or(REACH_WITHIN).min(REACH_WITHIN)).await?;
        let mut waiter = match options.wait {
            Some(Duration::ZERO) => self.acquire(name, options).await?,
            _ => Acquiring::persistent(self, name.as_ref(), options),
        };
        let limit = options.wait.map_or(Duration::MAX, |wait| wait.saturating_add(HANG_MAX));
        let turn = timeout(limit, turn_of(&mut waiter)).await;
        let hold = turn.map_err(|_| Error::TimedOut { waited: limit })??;

        let grace = hold.ttl() / 10;
        let outcome = until_lost(work(&hold), || hold.loss_within(grace), hold.lost_within(grace));
        let outcome = match outcome.await {
            Ok(result) => hold.unreported_loss().await.map_or(Ok(result), Err),
            lost => lost,
        };

        match (outcome, hold.release_after_work().await) {
            (Ok(result), None) => Ok(result),
            (Err(loss), _) | (_, Some(loss)) => Err(Error::Lost(loss)),
        }
    }

    /// Waits until this client has reached its daemon at least once.
    #[doc(hidden)]
    pub async fn reach(&self, within: Duration) -> Result<(), Error> {
        let give_up = Instant::now() + within;
        loop {
            match self.connections.reach().await {
                Err(_) if Instant::now() < give_up => sleep(RESUME_PAUSE).await,
                reached => return reached,
            }
        }
    }
}

impl Candidate {
    /// Runs `work` whenever this candidate leads. When `work` returns, this hands over and returns
    /// its result.
    ///
    /// After a loss, the future of `work` is dropped, and the campaign goes on. The same happens if
    /// `work` returns after a loss. Nobody else leads for another `grace`, in which requests that
    /// were sent can end. Tasks and threads that `work` has started are not stopped.
    ///
    /// To shut down, drop this future and call [`Candidate::leave`]. An error means that a retry
    /// will not help, or that the client has never reached its daemon, and has tried for 5 s.
    pub async fn run<T>(
        &mut self,
        grace: Duration,
        work: impl AsyncFnMut(&Leadership<'_>) -> T,
    ) -> Result<T, Error> {
        self.run_with(Timing::without_ttl(grace), work).await
    }

    /// Like [`Candidate::run`], with the `ttl` of [`Candidate::lead_with_ttl`].
    pub async fn run_with_ttl<T>(
        &mut self,
        grace: Duration,
        ttl: Duration,
        work: impl AsyncFnMut(&Leadership<'_>) -> T,
    ) -> Result<T, Error> {
        self.run_with(Timing::with_ttl(grace, ttl)?, work).await
    }

    async fn run_with<T>(
        &mut self,
        timing: Timing,
        mut work: impl AsyncFnMut(&Leadership<'_>) -> T,
    ) -> Result<T, Error> {
        self.client.reach(REACH_WITHIN).await?;
        let result = loop {
            let Some(leadership) = self.lead_with(timing, Duration::MAX).await? else { continue };
            let outcome = until_lost(work(&leadership), || leadership.loss(), leadership.lost());
            if let Ok(result) = outcome.await {
                break result;
            }
        };
        // If this fails, the queue entry expires by itself.
        let _ = self.hand_over().await;
        Ok(result)
    }
}

/// Waits for the lock, also through outages of any length.
async fn turn_of(waiter: &mut Acquiring) -> Result<Hold, Error> {
    loop {
        match waiter.next().await {
            Ok(Turn::Held(hold)) => return Ok(hold),
            Ok(Turn::Waiting { .. }) => {}
            Err(Error::TimedOut { .. }) if !waiter.is_overdue() => {}
            Err(error) => return Err(error),
        }
    }
}

/// Polls `work` until it returns, or until there is a loss. `lost` wakes this future.
///
/// `loss` reads the clock before and after each poll. After a pause or a suspend, or if the work
/// has blocked the runtime, the timer of `lost` may not have fired yet.
async fn until_lost<T>(
    work: impl Future<Output = T>,
    loss: impl Fn() -> Option<Loss>,
    lost: impl Future<Output = Loss>,
) -> Result<T, Loss> {
    let (mut work, mut lost) = (pin!(work), pin!(lost));
    poll_fn(|context| {
        if let Poll::Ready(loss) = lost.as_mut().poll(context) {
            return Poll::Ready(Err(loss));
        }
        if let Some(loss) = loss() {
            return Poll::Ready(Err(loss));
        }
        let polled = work.as_mut().poll(context);
        loss().map_or(polled.map(Ok), |loss| Poll::Ready(Err(loss)))
    })
    .await
}
