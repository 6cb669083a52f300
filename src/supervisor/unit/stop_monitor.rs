//! Reports a stop that makes no progress, and ends it with a reset if the service asks for that.

use std::convert::Infallible;
use std::future::pending;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::group::UnitGroup;
use super::killer::Killer;
use crate::client::messages::ServiceReport;
use crate::client::{CandidateState, Client, HexId};
use crate::supervisor::fence::Fence;
use crate::supervisor::fence::deadlines::DeadlineLink;
use crate::supervisor::fence::failed_stop::claim_reset;
use crate::supervisor::listing::Listing;
use crate::supervisor::reporter::Reporter;
use crate::supervisor::watchdog::report;

const SAMPLE_EVERY: Duration = Duration::from_secs(2);
/// A stop has failed when it has had an obstacle for this long.
const FAILED_AFTER: Duration = Duration::from_secs(10);
/// With `fence: watchdog`, the host is reset after this time. It outlasts the failover of a
/// storage path, which begins with SCSI's command timeout of 30 s.
const RESET_AFTER: Duration = Duration::from_secs(60);
/// The time between a last SIGKILL and the reset.
const LAST_CHANCE: Duration = Duration::from_secs(3);

pub(super) struct StopMonitor<'a> {
    pub(super) units: &'a UnitGroup,
    pub(super) client: &'a Client,
    pub(super) reporter: &'a Reporter,
    pub(super) listing: Listing,
    pub(super) lease: HexId,
}

impl StopMonitor<'_> {
    /// Stops the units, and returns when the kernel confirms that.
    pub(super) async fn stop(self, reason: String) {
        tokio::select! {
            () = self.units.stop() => {}
            never = self.watch(reason) => match never {},
        }
    }

    async fn watch(&self, reason: String) -> Infallible {
        let mut blocked_before = Vec::new();
        let mut progress_at = Instant::now();
        let mut shown = reason.clone();
        loop {
            sleep(SAMPLE_EVERY).await;

            // A service that is merely slow has no obstacle, and gets all its `TimeoutStopSec=`.
            let blocked = self.units.blocked_threads();
            let hung = blocked.iter().find(|&thread| blocked_before.contains(thread));
            let hung = hung.map(|(unit, thread)| {
                format!("{} of {unit} hangs in the kernel", thread.description)
            });
            blocked_before = blocked;

            let detail = match hung.or_else(|| self.units.obstacle()) {
                Some(obstacle) if progress_at.elapsed() >= FAILED_AFTER => {
                    let remedy = self.escalate(progress_at.elapsed()).await;
                    format!("{}{obstacle}{remedy}", ServiceReport::CANNOT_STOP)
                }
                Some(_) => continue,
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

    /// Resets the host if that is due and allowed. Otherwise returns the end of the report.
    async fn escalate(&self, stuck_for: Duration) -> String {
        let (Fence::Watchdog, Some(id)) = (self.units.fence(), &self.units.id) else {
            return String::new();
        };
        if stuck_for < RESET_AFTER {
            return format!("; the host may be reset when this has lasted {RESET_AFTER:?}");
        }
        if let Err(objection) = claim_reset(self.client, id, self.lease).await {
            return format!("; the host is not reset, because {objection}");
        }

        // If the killing completes the stop, this future is dropped and the host stays up.
        report(self.reporter, "resetting this host unless SIGKILL ends the stop");
        let mut killer = Killer::default();
        killer.kill(self.units);
        sleep(LAST_CHANCE).await;

        match DeadlineLink::of(self.lease).expire() {
            Ok(()) => pending().await,
            Err(error) => format!("; the host cannot be reset: {error}"),
        }
    }
}
