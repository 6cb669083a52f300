//! Sends the regular notifications that systemd's watchdog expects (`WatchdogSec=`).
//!
//! They stop when the replica thread or the writer thread hangs. systemd then kills the daemon and
//! starts it again.

use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use crate::server::node::Node;
use crate::support::systemd::{NotifyState, notify, watchdog_limit};

/// A task that notifies the watchdog until this is dropped. Does nothing if the unit has no
/// watchdog.
pub(super) struct WatchdogTask(Option<JoinHandle<()>>);

impl Drop for WatchdogTask {
    fn drop(&mut self) {
        if let Some(task) = &self.0 {
            task.abort();
        }
    }
}

impl WatchdogTask {
    /// Notifies the watchdog while the node starts, without checking its threads. Loading a large
    /// state takes long, and a restart would only repeat it. Needs a running tokio runtime.
    pub fn while_starting() -> Self {
        Self(
            notify_interval()
                .map(|notify_interval| tokio::spawn(notify_at_intervals(notify_interval))),
        )
    }

    /// Notifies the watchdog for as long as the threads of `node` respond. Needs a running tokio
    /// runtime.
    pub fn of(node: &Node) -> Self {
        let node = node.clone();
        Self(notify_interval().map(|notify_interval| {
            tokio::spawn(notify_while_threads_respond(notify_interval, node))
        }))
    }
}

/// Returns the time between two notifications: a third of the watchdog's limit, so that one late
/// response does not end the process. `None` if the unit has no watchdog.
fn notify_interval() -> Option<Duration> {
    Some(watchdog_limit()? / 3)
}

async fn notify_at_intervals(notify_interval: Duration) {
    let mut ticks = interval(notify_interval);
    loop {
        ticks.tick().await;
        notify(&[NotifyState::Watchdog]);
    }
}

async fn notify_while_threads_respond(notify_interval: Duration, node: Node) {
    let mut ticks = interval(notify_interval);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let asked = Instant::now();
        let mut check_threads = std::pin::pin!(node.check_threads());
        let is_running = tokio::select! {
            is_running = &mut check_threads => is_running,
            () = sleep(notify_interval) => {
                tracing::warn!(
                    waited = ?notify_interval,
                    "the replica thread or the writer thread does not respond to the watchdog"
                );
                let is_running = check_threads.await;
                tracing::warn!(after = ?asked.elapsed(), "the threads are responding again");
                is_running
            }
        };
        if !is_running {
            // The node has stopped, and the process is about to end.
            return;
        }
        notify(&[NotifyState::Watchdog]);
    }
}
