//! Makes systemd's watchdog (`WatchdogSec=`) kill a daemon that hangs, but not one that was paused.
//!
//! systemd cannot tell the two apart, and a restart would cost the leases that have survived the
//! pause. So a thread of its own checks the runtime and the node's threads, and counts only the
//! time in which it runs itself. systemd gets a longer limit, for a process that stays stopped.

use std::convert::Infallible;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use std::{io, thread};

use quorumd_base::log;
use quorumd_support::systemd::{feed_watchdog, watchdog_limit};
use tokio::runtime::Handle;

use crate::node::Node;

/// Number of checks within the configured limit.
const CHECKS_PER_LIMIT: u32 = 10;
/// The whole process may stand still for this many times the configured limit.
const PAUSE_FACTOR: u32 = 6;

/// Feeds the watchdog until it is dropped. Does nothing if the unit has no watchdog.
pub(crate) struct Watchdog {
    node: Arc<OnceLock<Node>>,
    /// The thread ends when this is dropped.
    _running: Sender<Infallible>,
}

impl Watchdog {
    /// Begins without checking the node, because loading a large state takes long, and a restart
    /// would only repeat it. Needs a running tokio runtime.
    pub fn start() -> io::Result<Self> {
        let (running, ended) = mpsc::channel();
        let watchdog = Self { node: Arc::default(), _running: running };

        if let Some(limit) = watchdog_limit() {
            let node = Arc::clone(&watchdog.node);
            let runtime = Handle::current();
            let thread = thread::Builder::new().name("watchdog".to_owned());
            thread.spawn(move || run(limit, &runtime, &node, &ended))?;
        }
        Ok(watchdog)
    }

    /// Checks the threads of `node` from now on.
    pub fn watch(&self, node: &Node) {
        self.node.get_or_init(|| node.clone());
    }
}

fn run(limit: Duration, runtime: &Handle, node: &OnceLock<Node>, ended: &Receiver<Infallible>) {
    let missed_checks = Arc::new(AtomicU32::new(0));

    while ended.recv_timeout(limit / CHECKS_PER_LIMIT) == Err(RecvTimeoutError::Timeout) {
        let missed = missed_checks.fetch_add(1, Ordering::Relaxed);
        if missed < CHECKS_PER_LIMIT / 2 {
            feed_watchdog(limit.saturating_mul(PAUSE_FACTOR));
        } else if missed == CHECKS_PER_LIMIT / 2 {
            // systemd counts the other half of the limit.
            feed_watchdog(limit / 2);
            log::warn!(waited = ?(limit / 2), "a thread does not respond to the watchdog");
        }

        // An earlier check may be queued behind a write that waits for the disk.
        runtime.spawn(check(node.get().cloned(), Arc::clone(&missed_checks)));
    }
}

async fn check(node: Option<Node>, missed_checks: Arc<AtomicU32>) {
    if let Some(node) = node
        && !node.check_threads().await
    {
        // The node has stopped, and the process is about to end.
        return;
    }
    if missed_checks.swap(0, Ordering::Relaxed) > CHECKS_PER_LIMIT / 2 {
        log::warn!("the threads are responding again");
    }
}
