//! Tells systemd what this process does, and that it still works (sd_notify(3)).

use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::reporter::Reporter;
use super::timing::Validity;
use crate::client::BootInstant;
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
pub(super) struct Watchdog {
    task: JoinHandle<()>,
    /// The lease of the units that run, whose guard systemd must start in time.
    pub(super) lease: watch::Sender<Option<Validity>>,
}

impl Watchdog {
    /// Shortens a limit that would leave the guard too little of the time to live. Returns `None`
    /// if systemd does not watch this process.
    pub(super) fn start(ttl: Option<Duration>) -> Option<Self> {
        let mut sent = watchdog_limit()?;
        let longest = ttl.map_or(sent, |ttl| sent.min(ttl / 3));
        let (lease, current) = watch::channel(None::<Validity>);
        let task = tokio::spawn(async move {
            loop {
                let by_lease = current.borrow().and_then(|it| it.hang_limit(BootInstant::now()));
                let limit = by_lease.map_or(longest, |limit| limit.min(longest));
                if std::mem::replace(&mut sent, limit) != limit {
                    notify(&[NotifyState::Custom(&format!("WATCHDOG_USEC={}", limit.as_micros()))]);
                }
                notify(&[NotifyState::Watchdog]);
                tokio::time::sleep((limit / 3).min(PAUSE_MAX)).await;
            }
        });
        Some(Self { task, lease })
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        self.task.abort();
    }
}
