//! Tells systemd what this process does, and that it still works (sd_notify(3)).

use std::time::Duration;

use quorumd_client::BootInstant;
use quorumd_support::systemd::{
    NotifyState, feed_watchdog, notify, watchdog_limit, watchdog_limit_of,
};
use rustix::process::Pid;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::reporter::Reporter;
use super::timing::{UNITS_TTL_MAX, Validity, WorkKind};
use super::unit::notes::RuntimeDir;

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
    limits: watch::Sender<Limits>,
}

/// What the limit of the watchdog depends on.
#[derive(Clone, Copy)]
struct Limits {
    configured: Duration,
    /// A standby that pauses keeps its queue entry for this long.
    standby_ttl: Duration,
    work: Option<(Validity, WorkKind)>,
}

impl Limits {
    fn current(self) -> Duration {
        match self.work {
            Some((lease, kind)) => lease.watchdog_limit(kind, self.configured, BootInstant::now()),
            None => self.standby_ttl.max(self.configured),
        }
    }
}

impl Watchdog {
    /// Returns `None` if systemd does not watch this process. `ttl` is `None` for the default.
    pub(super) fn start(ttl: Option<Duration>) -> Option<Self> {
        let (limits, mut changes) = watch::channel(Limits {
            configured: watchdog_limit()?,
            standby_ttl: ttl.unwrap_or(UNITS_TTL_MAX),
            work: None,
        });

        let task = tokio::spawn(async move {
            loop {
                let pause = (changes.borrow().current() / 3).min(PAUSE_MAX);
                if timeout(pause, changes.changed()).await.is_err() {
                    feed_watchdog(changes.borrow().current());
                }
            }
        });
        feed_watchdog(limits.borrow().current());
        Some(Self { task, limits })
    }

    /// Adapts the limit to the work that runs and its lease. systemd is notified at once, because
    /// no work may start under the limit of a standby.
    pub(super) fn follow(&self, work: Option<(Validity, WorkKind)>) {
        if self.limits.send_if_modified(|limits| std::mem::replace(&mut limits.work, work) != work)
        {
            feed_watchdog(self.limits.borrow().current());
        }
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Turns the watchdog of another process on again, which systemd turns off when a stop begins.
///
/// The supervisor may have hung for most of its last limit, so that limit must not start over.
pub(super) fn resume(supervisor: Pid, notes: &RuntimeDir) {
    let Some(configured) = watchdog_limit_of(supervisor) else {
        // A new limit would turn on a watchdog that the operator has turned off.
        return notify(&[NotifyState::Watchdog]);
    };
    let Ok(Some(note)) = notes.read() else { return feed_watchdog(configured) };

    let validity = Validity { ttl: note.hold.ttl(), until: note.hold.valid_until() };
    feed_watchdog(validity.units_limit(configured, BootInstant::now()));
}
