//! Ends the steps and timed locks that earlier runs of this daemon or agent have granted.
//!
//! Nothing is read from a file. The leases name their processes and deadlines, and
//! `replica/leases/ends/proofs.rs` decides. This file watches those processes and the clocks.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::LazyLock;
use std::time::Duration;

use quorumd_engine::replica::{Inheritance, Survey};
use quorumd_engine::state::Sidecar;
use quorumd_support::os::random_u64;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::protocol::short_hash;
use crate::host::{Found, Process, ProcessIdentity, is_reserved_file};
use crate::node::Clock;

/// For so long, the kernel may still deliver a request of the last run.
const LATE_REQUESTS_FOR: Duration = Duration::from_secs(15 * 60);
/// The pause between two surveys grows from this.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// The pause after a failure, and before a lock that is about to end.
pub const PAUSE_MIN: Duration = Duration::from_millis(250);

/// Returns this run of the program. If its kernel has no name, no later run inherits from it.
pub fn this_sidecar() -> Sidecar {
    static OWN: LazyLock<Sidecar> = LazyLock::new(|| Sidecar {
        kernel: ProcessIdentity::current_clocks().map_or_else(random_u64, |it| short_hash(&it)),
        start: random_u64(),
    });
    *OWN
}

/// Runs as long as the API is served. `serve` returns `None` unless all that was due has ended.
pub async fn end_grants<F>(serve: impl Fn(Survey) -> F + Clone + Send + 'static) -> Infallible
where
    F: Future<Output = Option<Inheritance>> + Send + 'static,
{
    // Each set has one task, which ends when the set is dropped.
    let mut watches: HashMap<String, JoinSet<()>> = HashMap::new();
    let mut found = survey(serve.clone(), None).await;
    let began = Instant::now();
    while found != Inheritance::default() || began.elapsed() < LATE_REQUESTS_FOR {
        watches.retain(|it, task| found.processes.contains(it) && task.try_join_next().is_none());
        for process in found.processes {
            let task = watches.entry(process.clone()).or_default();
            if task.is_empty() {
                let serve = serve.clone();
                task.spawn(async move {
                    if exits(&process).await {
                        survey(serve, Some(process)).await;
                    }
                });
            }
        }

        // The clocks can run apart, so an end is approached in steps.
        let until_end = found.next_end_ms.map_or(PAUSE_MAX, |ms| Duration::from_millis(ms / 4 * 3));
        let pause = (began.elapsed() / 2).max(FIRST_PAUSE).min(until_end);
        sleep(pause.clamp(PAUSE_MIN, PAUSE_MAX)).await;
        found = survey(serve.clone(), None).await;
    }
    drop(watches);
    std::future::pending().await
}

/// Repeats a survey until it was served.
pub async fn survey<F>(serve: impl Fn(Survey) -> F, exited: Option<String>) -> Inheritance
where
    F: Future<Output = Option<Inheritance>>,
{
    loop {
        let now = Clock.moment().into();
        let serving =
            serve(Survey { sidecar: this_sidecar(), now, exited: exited.clone(), candidate: None });
        if let Some(found) = serving.await {
            return found;
        }
        sleep(PAUSE_MIN).await;
    }
}

/// Waits for the exit of a process. Returns false in any doubt.
async fn exits(process: &str) -> bool {
    match process.parse().map(|identity| Process::find(&identity, None)) {
        Ok(Found::Alive(process)) => !is_reserved_file(&process) && process.exited().await.is_ok(),
        Ok(Found::Ended) => true,
        Ok(Found::Unknown) | Err(_) => false,
    }
}
