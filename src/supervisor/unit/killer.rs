//! Kills what keeps units from stopping when their lease runs out.

use std::time::Duration;

use quorumd_support::terminal::print_note;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::Instant;

use super::group::UnitGroup;
use super::systemctl;
use crate::fence::Fence;
use crate::fence::record::PendingReset;
use crate::kernel::disk::Disk;
use crate::kernel::mount_users;

/// Pause before units are killed again. systemd finds all their processes at once, and the pause
/// lets an `ExecStop=` that begins afterwards do its work, such as removing an address.
const KILL_AGAIN_AFTER: Duration = Duration::from_secs(1);

/// Never blocks its caller.
#[derive(Debug, Default)]
pub(super) struct Killer {
    last: Option<Instant>,
    /// The search for the users of mounts. They may fork, so each search is followed by the next.
    search: Option<JoinHandle<()>>,
    reset: Option<PendingReset>,
}

impl Killer {
    /// Sends SIGKILL to the processes of the units, and to those that use one of their mounts.
    pub(super) fn kill(&mut self, units: &UnitGroup) {
        if units.fence() != Fence::None {
            self.reset.get_or_insert_with(|| PendingReset::begin(&units.running_names()));
        }
        let services = units.with_processes();
        let points = units.mount_points();
        if !services.is_empty() && self.last.is_none_or(|at| at.elapsed() >= KILL_AGAIN_AFTER) {
            self.last = Some(Instant::now());
            tokio::spawn(systemctl::kill(services));
        }

        let disks = units.disks();
        let has_mounts = !points.is_empty() || !disks.is_empty();
        if has_mounts && self.search.as_ref().is_none_or(JoinHandle::is_finished) {
            self.search = Some(kill_users(points, disks));
        }
    }
}

/// Kills the processes that use these mounts or leftover copies of these disks, in the background.
pub(super) fn kill_users(points: Vec<String>, disks: Vec<Disk>) -> JoinHandle<()> {
    spawn_blocking(move || {
        let mut reports: Vec<_> =
            points.iter().flat_map(|it| mount_users::kill_users(it)).collect();
        reports.extend(disks.iter().flat_map(mount_users::kill_users_of_copies));
        reports.iter().for_each(|line| print_note(line));
    })
}

/// Kills every process whose namespace has a leftover copy of these disks, in the background.
pub(super) fn kill_bystanders(disks: Vec<Disk>) {
    spawn_blocking(move || {
        let reports: Vec<_> = disks.iter().flat_map(mount_users::kill_owners_of_copies).collect();
        reports.iter().for_each(|line| print_note(line));
    });
}
