//! Resets a host whose units have not stopped when their lease is about to end.
//!
//! A supervisor cannot do that reliably: it runs `systemctl`, so it hangs with the root disk, and
//! systemd then kills it. Instead it leaves a deadline (`deadlines.rs`) for the *fencer*, which is
//! one process per host with locked memory (`fencer.rs`, `quorumd-fence.service`). Each renewal
//! postpones the deadline, and only the evidence that the units have stopped removes it.
//!
//! The fencer also has the privileges to probe and detach disks (`requests.rs`). So the supervisors
//! and their health checks stay in a sandbox without devices, sysrq or `CAP_SYS_ADMIN`.

pub(super) mod deadlines;
pub(super) mod failed_stop;
pub mod fencer;
mod host;
pub(super) mod record;
pub(super) mod requests;
mod schedule;
mod watchdog;

use std::io;
use std::time::Duration;

use rustix::system::{RebootCommand, reboot};
use rustix::thread::{CapabilitySet, capabilities};
use serde::{Deserialize, Serialize};

/// The least default time to live with `fence: watchdog`.
pub(super) const WATCHDOG_TTL: Duration = schedule::least_ttl(watchdog::WANTED_TIMEOUT);

/// What happens if units still run when their lease is about to end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Fence {
    #[default]
    None,
    /// The fencer resets the host.
    Reboot,
    /// The same, and a kernel watchdog resets the host if the fencer cannot.
    Watchdog,
}

impl Fence {
    /// Returns the value of `fence` in a service file.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Reboot => "reboot",
            Self::Watchdog => "watchdog",
        }
    }

    pub(super) fn named(name: &str) -> Option<Self> {
        [Self::None, Self::Reboot, Self::Watchdog].into_iter().find(|it| it.name() == name)
    }
}

/// Resets the host without sysrq, or ends the container of this process (reboot(2)).
pub(super) fn reboot_unless_watched() -> io::Result<()> {
    // reboot(2) turns watchdogs off, and may then wait forever for an unreachable disk.
    if watchdog::is_armed() {
        return Ok(());
    }
    Ok(reboot(RebootCommand::Restart)?)
}

/// Fails if [`reboot_unless_watched`] would, which must not be found out when it is needed.
pub(super) fn check_privilege() -> Result<(), String> {
    let has_it = capabilities(None).is_ok_and(|it| it.effective.contains(CapabilitySet::SYS_BOOT));
    has_it.then_some(()).ok_or_else(|| "`fence: reboot` needs root with CAP_SYS_BOOT".to_owned())
}
