//! Reports a stop that makes no progress, and ends it with a reset if the service asks for that.

use std::future::pending;
use std::io;
use std::time::Duration;

use quorumd_client::messages::ServiceReport;
use quorumd_client::{CandidateState, Client, HexId};
use tokio::time::{Instant, sleep};

use super::group::UnitGroup;
use super::killer::{Killer, kill_bystanders};
use super::systemctl;
use crate::fence::Fence;
use crate::fence::deadlines::DeadlineLink;
use crate::fence::failed_stop::claim_reset;
use crate::kernel::cgroup::BlockedThread;
use crate::listing::Listing;
use crate::reporter::Reporter;
use crate::watchdog::report;

const SAMPLE_EVERY: Duration = Duration::from_secs(2);
/// A stop has failed when it has had an obstacle for this long.
const FAILED_AFTER: Duration = Duration::from_secs(10);
/// A stop that somebody else has begun hangs if one of its threads has not run for this long.
const OTHER_STOP_HANGS_AFTER: Duration = Duration::from_secs(5);
/// With `fence: watchdog`, the host is reset after this time. It outlasts the failover of a
/// storage path, which begins with SCSI's command timeout of 30 s.
const RESET_AFTER: Duration = Duration::from_secs(60);
/// The time between a last SIGKILL and the reset.
const LAST_CHANCE: Duration = Duration::from_secs(3);

#[derive(Clone)]
pub(super) struct StopMonitor<'a> {
    pub(super) units: &'a UnitGroup,
    pub(super) client: &'a Client,
    pub(super) reporter: &'a Reporter,
    pub(super) listing: Listing,
    pub(super) lease: HexId,
}

#[derive(Default)]
struct Sample {
    blocked: Vec<(String, BlockedThread)>,
    writes: Option<u64>,
}

/// Returns the reason to give up the service when a stop hangs that this supervisor has not begun,
/// as in `systemctl restart` or after a crash. systemd would take minutes to report a failure.
pub(super) async fn until_other_stop_hangs(units: &UnitGroup) -> String {
    let mut hung = Vec::new();
    loop {
        sleep(OTHER_STOP_HANGS_AFTER).await;

        let before = std::mem::replace(&mut hung, units.blocked_threads_of_stopping());
        if let Some((unit, _)) = hung.iter().find(|&thread| before.contains(thread)) {
            return format!("the stop of {unit} hangs");
        }
    }
}

impl StopMonitor<'_> {
    /// Stops the units, and returns when the kernel confirms that. Fails if a host without a fence
    /// must give up in order to shut down.
    pub(super) async fn stop(self, reason: String) -> io::Result<()> {
        tokio::select! {
            () = self.units.stop() => Ok(()),
            failure = self.watch(reason) => Err(io::Error::other(failure)),
        }
    }

    async fn watch(&self, reason: String) -> String {
        let mut sample = Sample::default();
        let mut progress_at = Instant::now();
        let mut excused_at = progress_at;

        // A slow stop after a failure prolongs an outage, even if it makes progress.
        let prefix = if self.units.has_failed.get() { ServiceReport::NOT_WORKING } else { "" };
        let reason = format!("{prefix}{reason}");
        let mut has_warned = false;
        let mut shown = reason.clone();
        loop {
            sleep(SAMPLE_EVERY).await;

            // This also excuses blocked threads, which are normal during the import of a pool.
            let is_excused = self.units.has_bounded_wait();
            if is_excused {
                excused_at = Instant::now();
            }

            let detail = match self.obstacle(&mut sample) {
                Some(obstacle) if progress_at.elapsed() >= FAILED_AFTER => {
                    if !std::mem::replace(&mut has_warned, true) {
                        let name = self.units.name();
                        self.reporter.warn_journal(&format!("cannot stop {name}: {obstacle}"));
                    }
                    let stuck_for = progress_at.max(excused_at).elapsed();
                    let remedy = if is_excused {
                        "; the unit gets all of its TimeoutStartSec=".to_owned()
                    } else if self.units.fence() != Fence::None {
                        self.escalate(stuck_for).await
                    } else if stuck_for >= RESET_AFTER && self.is_abandoned().await {
                        return format!("shutting down after a failed stop: {obstacle}");
                    } else {
                        String::new()
                    };
                    format!("{}{obstacle}{remedy}", ServiceReport::CANNOT_STOP)
                }
                Some(_) => reason.clone(),
                None => {
                    progress_at = Instant::now();
                    reason.clone()
                }
            };

            self.listing.set(CandidateState::Stopping, &detail);
            if detail != shown {
                report(self.reporter, &format!("stopping {}: {detail}", self.units.name()));
                shown = detail;
            }
        }
    }

    /// Returns what has kept the stop from progressing since the last sample, and takes the next.
    /// A unit that is merely slow is no obstacle, and gets all its `TimeoutStopSec=`.
    fn obstacle(&self, sample: &mut Sample) -> Option<String> {
        let next =
            Sample { blocked: self.units.blocked_threads(), writes: self.units.unmount_progress() };
        let before = std::mem::replace(sample, next);
        if before.writes.is_some() && sample.writes > before.writes {
            return None;
        }

        match sample.blocked.iter().find(|&thread| before.blocked.contains(thread)) {
            Some((unit, thread)) => {
                Some(format!("{} of {unit} hangs in the kernel", thread.description))
            }
            None => self.units.obstacle(),
        }
    }

    /// Nobody can log in to a host that shuts down, and the cluster is losing it anyway.
    async fn is_abandoned(&self) -> bool {
        self.units.awaits_operator() && systemctl::is_shutting_down().await
    }

    /// Resets the host if that is due and allowed. Otherwise returns the end of the report.
    async fn escalate(&self, stuck_for: Duration) -> String {
        let is_abandoned = self.is_abandoned().await;
        let may_reset = is_abandoned || self.units.fence() == Fence::Watchdog;
        let (true, Some(id)) = (may_reset, &self.units.id) else { return String::new() };
        if stuck_for < RESET_AFTER {
            return format!("; the host may be reset when this has lasted {RESET_AFTER:?}");
        }
        if !is_abandoned && let Err(objection) = claim_reset(self.client, id, self.lease).await {
            return format!("; the host is not reset, because {objection}");
        }

        // If the killing completes the stop, this future is dropped and the host stays up.
        report(self.reporter, "resetting this host unless SIGKILL ends the stop");
        let mut killer = Killer::default();
        killer.kill(self.units);
        kill_bystanders(self.units.disks());
        sleep(LAST_CHANCE).await;

        match DeadlineLink::of(self.lease).expire() {
            Ok(()) => pending().await,
            Err(error) => format!("; the host cannot be reset: {error}"),
        }
    }
}
