//! Tells systemd what this process does, and that it still works (sd_notify(3)).

use std::time::Duration;

use super::reporter::Reporter;
use crate::support::systemd::{NotifyState, notify, watchdog_limit};

/// Longest pause between two watchdog messages.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Writes a line to the journal, and shows it in `systemctl status`.
pub(super) fn report(reporter: &Reporter, line: &str) {
    reporter.print_note(line);
    notify(&[NotifyState::Status(line)]);
}

/// Sends watchdog messages (`WatchdogSec=`) until it is dropped. They come from the thread that
/// renews the lease, so that systemd kills a process that hangs while its lease is still valid.
pub(super) struct Watchdog(tokio::task::JoinHandle<()>);

impl Watchdog {
    /// Shortens a limit that would leave the guard too little of the time to live. Returns `None`
    /// if systemd does not watch this process.
    pub(super) fn start(ttl: Option<Duration>) -> Option<Self> {
        let mut limit = watchdog_limit()?;
        if let Some(shorter) = ttl.map(|ttl| ttl / 3).filter(|third| *third < limit) {
            limit = shorter;
            notify(&[NotifyState::Custom(&format!("WATCHDOG_USEC={}", limit.as_micros()))]);
        }
        let pause = (limit / 3).min(PAUSE_MAX);
        Some(Self(tokio::spawn(async move {
            loop {
                notify(&[NotifyState::Watchdog]);
                tokio::time::sleep(pause).await;
            }
        })))
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        self.0.abort();
    }
}
