//! Detects when systemd units may have started or stopped.

use std::os::fd::OwnedFd;
use std::time::Duration;

use quorumd_support::os::watch_readable;
use rustix::fs::inotify;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::lifecycle::{LOOK_AGAIN_AFTER, LOOK_OFTEN};

/// systemd keeps a link `invocation:NAME` in this directory for each unit that runs. That is not
/// documented, so it only saves time.
const RUNNING: &str = "/run/systemd/units";
/// Shortest time between two changes, because each poll costs a process, and many units start at
/// once while a host boots.
const PAUSE_MIN: Duration = Duration::from_millis(100);

/// The changes since this value was created. Those of all units count, because systemd knows what a
/// unit is bound to only when it loads the unit.
#[derive(Debug)]
pub(crate) struct UnitChanges {
    /// `None` if the system gives no events.
    events: Option<AsyncFd<OwnedFd>>,
    last: Instant,
}

impl UnitChanges {
    pub(crate) fn new() -> Self {
        Self { events: watch().ok(), last: Instant::now() }
    }

    /// Waits until a unit may have changed. This future may be dropped at any time.
    pub(crate) async fn next(&mut self) {
        let Some(events) = &self.events else { return sleep(LOOK_OFTEN).await };
        sleep_until(self.last + PAUSE_MIN).await;
        let read = |events: &OwnedFd| Ok(rustix::io::read(events, &mut [0; 16 * 1024])?);
        let event = timeout(LOOK_AGAIN_AFTER, events.async_io(Interest::READABLE, read)).await;
        if let Ok(Err(_)) = event {
            self.events = None;
        }
        self.last = Instant::now();
    }
}

fn watch() -> std::io::Result<AsyncFd<OwnedFd>> {
    let events = inotify::init(inotify::CreateFlags::CLOEXEC | inotify::CreateFlags::NONBLOCK)?;
    let changes =
        inotify::WatchFlags::CREATE | inotify::WatchFlags::DELETE | inotify::WatchFlags::MOVED_TO;
    inotify::add_watch(&events, RUNNING, changes)?;
    watch_readable(events)
}
