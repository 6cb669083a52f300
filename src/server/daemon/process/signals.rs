//! Receives SIGINT and SIGTERM, which ask the process to stop.
//!
//! `run` and `dev` decide how to stop.

use std::io;
use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::Instant;

/// Signals that arrive within this time count as one. For example, timeout(1) sends each signal to
/// its child and then to the whole process group. A person who presses Ctrl-C twice is slower.
const SAME_SIGNAL_WINDOW: Duration = Duration::from_millis(200);

/// Receives SIGINT and SIGTERM. Once this exists, neither signal has its default effect, and a
/// signal that arrives before a call of [`next`](Self::next) is not lost.
pub(crate) struct StopSignals {
    interrupt: Signal,
    terminate: Signal,
    last: Option<Instant>,
}

impl StopSignals {
    /// Starts to receive the signals. Needs a running tokio runtime.
    pub fn new() -> io::Result<Self> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            last: None,
        })
    }

    /// Waits for the next signal and returns its name. May be dropped at any await without losing a
    /// signal.
    pub async fn next(&mut self) -> &'static str {
        loop {
            let name = tokio::select! {
                _ = self.interrupt.recv() => "SIGINT",
                _ = self.terminate.recv() => "SIGTERM",
            };
            let now = Instant::now();
            if self.last.is_none_or(|last| now - last > SAME_SIGNAL_WINDOW) {
                self.last = Some(now);
                return name;
            }
        }
    }
}
