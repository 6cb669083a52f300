//! Reports a stop that makes no progress, and ends it with a reset if the service asks for that.
//! `stop_progress.rs` decides, and this file waits and acts.

use std::future::pending;
use std::io;
use std::ops::ControlFlow;
use std::time::Duration;

use quorumd_client::messages::ServiceReport;
use quorumd_client::{CandidateState, Client, HexId};
use tokio::time::{Instant, sleep, sleep_until};

use super::group::UnitGroup;
use super::killer::{Killer, kill_bystanders};
use super::stop_progress::{
    FailedStop, Host, Remedy, SAMPLE_AFTER, Sample, StopProgress, hung_thread,
};
use super::systemctl;
use crate::fence::deadlines::DeadlineLink;
use crate::fence::failed_stop::reserve_reset;
use crate::listing::Listing;
use crate::reporter::Reporter;
use crate::watchdog::report;

/// A stop that somebody else has begun hangs if one of its threads has not run for this long.
const OTHER_STOP_HANGS_AFTER: Duration = Duration::from_secs(5);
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

/// Returns the reason to give up the service when a stop hangs that this supervisor has not begun,
/// as in `systemctl restart` or after a crash. systemd would take minutes to report a failure.
pub(super) async fn until_other_stop_hangs(units: &UnitGroup) -> String {
    let mut hung = Vec::new();
    loop {
        sleep(OTHER_STOP_HANGS_AFTER).await;

        let before = std::mem::replace(&mut hung, units.blocked_threads_of_stopping());
        if let Some((unit, _)) = hung_thread(&before, &hung) {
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
        // A slow stop after a failure prolongs an outage, even if it makes progress.
        let prefix = if self.units.has_failed.get() { ServiceReport::NOT_WORKING } else { "" };
        let reason = format!("{prefix}{reason}");

        let began = Instant::now();
        let mut progress = StopProgress::new(&reason);
        let mut next_sample = SAMPLE_AFTER;
        loop {
            sleep_until(began + next_sample).await;

            let sample = self.sample();
            let detail = match progress.observe(began.elapsed(), sample) {
                None => reason.clone(),
                Some(failed) => match self.apply_remedy(&failed).await {
                    ControlFlow::Continue(detail) => detail,
                    ControlFlow::Break(failure) => return failure,
                },
            };

            self.listing.set(CandidateState::Stopping, &detail);
            let end = progress.end_round(began.elapsed(), &detail);
            if end.is_news {
                report(self.reporter, &format!("stopping {}: {detail}", self.units.name()));
            }
            next_sample = end.next_sample;
        }
    }

    fn sample(&self) -> Sample {
        Sample {
            is_excused: self.units.has_bounded_wait(),
            blocked: self.units.blocked_threads(),
            writes: self.units.unmount_progress(),
            obstacle: self.units.obstacle(),
        }
    }

    /// Continues with the detail to report, or breaks with the reason to give up.
    async fn apply_remedy(&self, failed: &FailedStop) -> ControlFlow<String, String> {
        let (obstacle, fence) = (&failed.obstacle, self.units.fence());
        if failed.is_first {
            self.reporter.warn_journal(&format!("cannot stop {}: {obstacle}", self.units.name()));
        }

        let is_abandoned = failed.depends_on_host(fence)
            && self.units.awaits_operator()
            && systemctl::is_shutting_down().await;
        let host = if is_abandoned { Host::Abandoned } else { Host::Attended };

        let remark = match failed.remedy(fence, self.units.id.as_ref(), host) {
            Remedy::Wait(remark) => remark,
            Remedy::GiveUp => {
                let failure = format!("shutting down after a failed stop: {obstacle}");
                return ControlFlow::Break(failure);
            }
            Remedy::ResetIfAllowed(id) => match reserve_reset(self.client, id, self.lease).await {
                Ok(()) => self.reset().await,
                Err(objection) => format!("; the host is not reset, because {objection}"),
            },
            Remedy::Reset => self.reset().await,
        };
        ControlFlow::Continue(format!("{}{obstacle}{remark}", ServiceReport::CANNOT_STOP))
    }

    /// Resets the host. Returns only if that fails, with a remark for the report.
    async fn reset(&self) -> String {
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
