//! Lets a command that nobody watches outlast an election, a restart of the daemon, or a boot.

use std::pin::pin;
use std::time::{Duration, Instant};

use quorumd_support::terminal::print_note;
use tokio::time::sleep;

use super::exit::Failure;
use super::signals::{Signals, ends_waiting, status_of};

const PAUSE: Duration = Duration::from_millis(500);

/// Repeats `attempt` while the cluster does not respond, for `limit` from the first failure on.
pub async fn retry_unavailable<T>(
    limit: Duration,
    attempt: impl AsyncFn() -> Result<T, Failure>,
) -> Result<T, Failure> {
    let mut failing_since = None;
    loop {
        let failure = match attempt().await {
            Err(failure) if failure.is_transient() => failure,
            result => return result,
        };
        let is_first = failing_since.is_none();
        if failing_since.get_or_insert_with(Instant::now).elapsed() >= limit {
            return Err(failure);
        }
        if is_first {
            print_note(&format!("trying again: {}", failure.message));
        }
        sleep(PAUSE).await;
    }
}

/// Waits for `done`, and fails if a signal ends the wait.
pub async fn unless_signalled<T>(
    signals: &mut Signals,
    done: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let mut done = pin!(done);
    loop {
        tokio::select! {
            result = &mut done => return result,
            signal = signals.next() => if ends_waiting(signal) {
                return Err(Failure::new(status_of(signal), ""));
            }
        }
    }
}
