//! Starts and stops a group of units each time this host holds their lock, and says what it does.

use std::convert::Infallible;
use std::future::pending;
use std::io;
use std::time::Duration;

use quorumd_client::{CandidateState, Client, DurationText, HexId, Hold, Place, StopCause};
use tokio::time::{sleep, timeout};

use super::group::{UnitGroup, failed};
use super::killer::Killer;
use super::notes::RuntimeDir;
use super::stop_monitor::StopMonitor;
use super::supervision::Supervision;
use super::{Activity, stale_mounts};
use crate::address::SUCCESSOR_WAITS;
use crate::address::work::AddressTask;
use crate::exit::{Failure, SUCCESS, UNAVAILABLE};
use crate::fence::deadlines::DeadlineLink;
use crate::fence::failed_stop::forget_reset;
use crate::fence::{self, Fence, WATCHDOG_TTL};
use crate::listing::Listing;
use crate::machine::Cause;
use crate::policy::{Notice, Restart};
use crate::reporter::Reporter;
use crate::rounds::Task;
use crate::runner::{Runner, Work, granted};
use crate::service::check::Check;
use crate::timing::{Validity, WorkKind, units_ttl};
use crate::watchdog::report;

enum Phase<'a> {
    /// Nothing is held. Ends with a report when it has stopped units that ran all the same.
    Idle(Activity<'a, String>),
    /// Ends with the reason why the units do not work on this host.
    Running(Activity<'a, StopCause>),
    /// Ends when no unit runs, or fails if the lease must be left to expire.
    Stopping(Activity<'a, io::Result<()>>),
}

pub(super) struct UnitTask<'a> {
    units: &'a UnitGroup,
    notes: &'a RuntimeDir,
    client: &'a Client,
    reporter: &'a Reporter,
    listing: Listing,
    /// The lease under which the units run or stop.
    lease: Option<HexId>,
    /// Added before the units start, and removed after they have stopped.
    pub(super) addresses: Option<AddressTask<'a>>,
    pub(super) check: Option<Check>,
    phase: Phase<'a>,
    killer: Killer,
    /// Why the units have ended under this lease, unless they were stopped.
    own_end: Option<StopCause>,
    /// What this host does, and why the units last stopped here.
    status: String,
    last_stop: Option<String>,
}

impl<'a> UnitTask<'a> {
    pub(super) fn new<'r: 'a>(
        units: &'a UnitGroup,
        notes: &'a RuntimeDir,
        runner: &Runner<'r>,
    ) -> Self {
        units.strays.reset(notes, units.stop_rule());
        Self {
            units,
            notes,
            client: runner.client,
            lease: None,
            reporter: runner.reporter,
            listing: runner.listing.clone(),
            addresses: None,
            check: None,
            phase: Phase::Idle(Box::pin(units.keep_stopped())),
            killer: Killer::default(),
            own_end: None,
            status: "waiting".to_owned(),
            last_stop: None,
        }
    }

    /// Returns the task of units that another process has started.
    pub(super) fn already_running(self, lease: HexId) -> Self {
        self.units.begin_lease(self.notes);
        Self { lease: Some(lease), phase: Phase::Running(Box::pin(pending())), ..self }
    }

    /// Takes over the units of an unmanaged service. After a failure, the caller must disarm.
    pub(super) async fn resume(&mut self, hold: &Hold) -> Result<(), Failure> {
        let Self { units, notes, client, reporter, .. } = *self;
        let unavailable = |reason: &str| Failure::new(UNAVAILABLE, reason);

        // A deadline that has passed would reset the host at once.
        if granted(hold, self.kind()).is_none() {
            return Err(unavailable("the lease was not renewed in time"));
        }
        self.lease = Some(hold.lease());

        // Nothing postpones the deadline during this wait.
        let armed = timeout(hold.ttl() / 4, self.arm_fence(hold)).await;
        let armed = armed.map_err(|_| unavailable("quorumd-fence.service does not respond"))?;
        armed.map_err(|reason| unavailable(&reason))?;

        if let Some(addresses) = &mut self.addresses {
            addresses.resume(hold)?;
        }
        notes.write(units, hold)?;
        units.begin_lease(notes);

        self.status = format!("held, token {}, lease {}", hold.token(), hold.lease());
        let held = self.status.clone();
        let listing = self.listing.clone();
        let check = self.check.clone();
        self.phase = Phase::Running(Box::pin(async move {
            let supervision =
                Supervision { units, check, listing: &listing, reporter, held: &held };
            supervision.run(|| allow_next_reset(client, units)).await
        }));
        Ok(())
    }

    /// Stops the units because they have failed or ended. Only the first cause counts.
    fn end(&mut self, cause: StopCause) {
        if let Phase::Running(_) = self.phase {
            self.listing.set(CandidateState::Stopping, &cause.text);
            self.stop(cause.text.clone());
            self.own_end = Some(cause);
        }
    }

    fn remove_addresses(&mut self) -> io::Result<()> {
        let reason = self.last_stop.as_deref().unwrap_or_default();
        self.addresses.as_mut().map_or(Ok(()), |addresses| addresses.remove(reason))
    }

    fn stop(&mut self, reason: String) {
        if let Phase::Stopping(_) = self.phase {
            return;
        }

        // Otherwise systemd could start a unit again while the others stop.
        if let Err(error) = self.notes.forbid_starts() {
            self.reporter.print_note(&format!("cannot forbid further starts: {error}"));
        }

        self.phase = Phase::Stopping(Box::pin(self.monitor().stop(reason.clone())));
        report(self.reporter, &format!("stopping {}: {reason}", self.units.name()));
        self.last_stop = Some(reason);
    }

    fn monitor(&self) -> StopMonitor<'a> {
        let Self { units, client, reporter, .. } = *self;
        let lease = self.lease.expect("units are stopped only under a lease");
        StopMonitor { units, client, reporter, listing: self.listing.clone(), lease }
    }

    /// Returns the link that tells the fencer when to reset this host. `None` without a fence.
    fn fence_deadline(&self) -> Option<DeadlineLink> {
        if self.units.fence() == Fence::None {
            return None;
        }
        self.lease.map(DeadlineLink::of)
    }

    /// Sets the first deadline. The future ends when the units may start, or says why they may not.
    fn arm_fence(&self, hold: &Hold) -> impl Future<Output = Result<(), String>> + use<'a> {
        let fence = self.units.fence();
        let reporter = self.reporter;
        let validity = Validity::of(hold);
        let created = self.fence_deadline().map(|link| link.create(fence, validity.kill_at()));

        async move {
            let armed = match created {
                None => Ok(()),
                Some(Ok(())) => fence::requests::arm(fence, validity.ttl).await,
                Some(Err(error)) => Err(format!("cannot reach quorumd-fence.service: {error}")),
            };
            match armed {
                // A missing fencer must not stop the service. The supervisor can reset the host.
                Err(reason) if fence == Fence::Reboot => {
                    reporter.print_note(&format!("{reason}; a hung disk can delay the fence"));
                    Ok(())
                }
                armed => armed,
            }
        }
    }

    fn set_status(&mut self, status: String) {
        if self.status != status {
            self.status = status;
            self.report_status();
        }
    }

    fn report_status(&self) {
        let last = self.last_stop.as_ref().map(|reason| format!(" (last on this host: {reason})"));
        report(self.reporter, &format!("{}{}", self.status, last.unwrap_or_default()));
    }
}

impl Work for UnitTask<'_> {
    fn kind(&self) -> WorkKind {
        self.units.kind()
    }

    fn inform_guard(&mut self, hold: &Hold) {
        // With an older note, `unit-stop` only stops the unit sooner.
        let _ = self.notes.write(self.units, hold);

        // If the reset cannot be postponed, only a stop of the units in time prevents it.
        if let Some(deadline) = self.fence_deadline()
            && let Err(error) = deadline.postpone(Validity::of(hold).kill_at())
        {
            self.end(failed(format!("cannot postpone the reset of this host: {error}")));
        }

        if let Some(addresses) = &mut self.addresses {
            addresses.inform_guard(hold);
        }
    }

    fn terminate(&mut self, cause: Cause) -> io::Result<()> {
        self.stop(cause.to_string());
        Ok(())
    }

    fn kill(&mut self) -> io::Result<bool> {
        self.killer.kill(self.units);
        self.remove_addresses()?;
        Ok(true)
    }

    fn fence(&mut self) {
        // A loss by `--now` comes before the deadline. reboot(2) is for a host without a fencer.
        let expired = self.fence_deadline().map_or(Ok(()), |deadline| deadline.expire());
        if let Err(error) = fence::reboot_unless_watched().and(expired) {
            self.set_status(format!("cannot reset this host: {error}"));
        }
    }

    async fn ended(&mut self) -> io::Result<u8> {
        loop {
            let refused = async {
                match &mut self.addresses {
                    Some(addresses) if addresses.is_held() => {
                        addresses.ended().await.map(|_| addresses.own_end())
                    }
                    _ => pending().await,
                }
            };
            let units_ended = async {
                match &mut self.phase {
                    Phase::Idle(_) => Ok(None),
                    Phase::Running(running) => Ok(Some(running.await)),
                    Phase::Stopping(stopping) => {
                        let stopped = stopping.await;
                        self.phase = Phase::Idle(Box::pin(self.units.keep_stopped()));
                        stopped.map(|()| None)
                    }
                }
            };
            let cause = tokio::select! {
                biased;
                refusal = refused => refusal?,
                cause = units_ended => cause?,
            };

            // A cause only begins the stop. The work has ended when that stop is complete.
            if let Some(cause) = cause {
                self.end(cause);
            } else if let Phase::Idle(_) = self.phase {
                self.killer = Killer::default();
                self.units.end_lease();
                if let Some(deadline) = self.fence_deadline() {
                    deadline.remove()?;
                }
                self.remove_addresses()?;
                return Ok(SUCCESS);
            }
        }
    }
}

impl Task for UnitTask<'_> {
    fn restart(&self) -> Restart {
        Restart::WithBackoff { grace: self.check.as_ref().map_or(Duration::ZERO, Check::grace) }
    }

    fn has_addresses(&self) -> bool {
        self.addresses.is_some()
    }

    async fn idle(&mut self) -> io::Result<Infallible> {
        loop {
            let Phase::Idle(watching) = &mut self.phase else { unreachable!("nothing is held") };
            self.last_stop = Some(watching.await);
            self.phase = Phase::Idle(Box::pin(self.units.keep_stopped()));
            self.report_status();
        }
    }

    async fn service_ttl(&self) -> Option<Duration> {
        let ttl = units_ttl(self.units.read_stop_time().await.unwrap_or(Duration::MAX));
        // The time before a reset must not shorten the time to stop.
        Some(match self.units.fence() {
            Fence::None => ttl,
            Fence::Reboot => ttl * 3 / 2,
            Fence::Watchdog => WATCHDOG_TTL.max(ttl * 3 / 2),
        })
    }

    fn report(&mut self, notice: Notice) {
        match notice {
            Notice::Stopped => {
                report(self.reporter, &format!("{} has stopped on this host", self.units.name()));
            }
            Notice::Waiting(reason) => {
                // The status must not name the same reason twice.
                self.last_stop.take_if(|last| *last == reason);
                self.set_status(format!("waiting; {reason}"));
            }
            Notice::Yielding(pause) => {
                self.set_status(format!("yielding to other hosts for {}", DurationText(pause)));
            }
            Notice::Lost | Notice::Restarting(..) => {}
        }
    }

    fn report_waiting(&mut self, _: u64, holders: &[Place], _: u64) {
        let hosts: Vec<_> = holders.iter().filter_map(|place| place.node.as_deref()).collect();
        let status = if hosts.is_empty() {
            "waiting".to_owned()
        } else {
            self.units.note_other_holder();
            format!("waiting; {} runs on {}", self.units.name(), hosts.join(", "))
        };
        self.set_status(status);
    }

    fn start(&mut self, hold: &Hold) -> Result<(), Failure> {
        let Self { units, notes, client, reporter, .. } = *self;
        let token = hold.token();
        let lease = hold.lease();
        let ttl = hold.ttl();

        // The guard must know of the lease before anything runs under it.
        notes.write(units, hold)?;

        let mut delay = Duration::ZERO;
        if let Some(addresses) = &mut self.addresses {
            addresses.start(hold)?;
            // The units may want to listen on the addresses.
            delay = SUCCESSOR_WAITS;
        }

        self.lease = Some(lease);
        units.begin_lease(notes);
        let fence_armed = self.arm_fence(hold);

        self.status = format!("held, token {token}, lease {lease}");
        let held = self.status.clone();
        let listing = self.listing.clone();
        let check = self.check.clone();
        report(reporter, &format!("{held}; starting {}", units.name()));

        // This only builds the future. The units start when the runner polls it through `ended`.
        self.phase = Phase::Running(Box::pin(async move {
            sleep(delay).await;

            // `allow_starts` comes last, because systemd can start the units from then on.
            let prepared = async {
                fence_armed.await?;
                prepare_units(units, ttl, reporter).await?;
                let allowed = notes.allow_starts(token, lease);
                allowed.map_err(|error| format!("cannot write the token: {error}"))
            };
            if let Err(reason) = prepared.await {
                return failed(reason);
            }

            let supervision =
                Supervision { units, check, listing: &listing, reporter, held: &held };
            supervision.run(|| allow_next_reset(client, units)).await
        }));
        Ok(())
    }

    fn own_end(&mut self) -> Option<StopCause> {
        self.own_end.take()
    }

    fn released(&mut self) {
        self.notes.remove();
    }
}

/// Makes sure that nothing is left of an earlier run of the units.
async fn prepare_units(
    units: &UnitGroup,
    ttl: Duration,
    reporter: &Reporter,
) -> Result<(), String> {
    if let Some(line) = units.stop_strays_before_start().await? {
        reporter.print_note(&line);
    }
    if let Some(advice) = stop_time_advice(&units.name(), units.kind(), ttl) {
        reporter.print_note(&advice);
    }
    stale_mounts::find(&units.mount_sources()).await.map_or(Ok(()), Err)
}

/// Tells the cluster in the background that the service has run since a reset.
fn allow_next_reset(client: &Client, units: &UnitGroup) {
    if units.fence() != Fence::None
        && let Some(id) = units.id.clone()
    {
        let client = client.clone();
        tokio::spawn(async move { forget_reset(&client, &id).await });
    }
}

/// Says what to set, unless the units get all the time to stop that they have asked for.
fn stop_time_advice(unit: &str, kind: WorkKind, ttl: Duration) -> Option<String> {
    let (wanted, factor, times) = match kind {
        WorkKind::Units(wanted) => (wanted, 2, "twice"),
        WorkKind::FencedUnits(wanted) => (wanted, 3, "three times"),
        WorkKind::Address | WorkKind::Command => return None,
    };
    let given = kind.stop_time(ttl);
    let remedy = match wanted.checked_mul(factor) {
        Some(Duration::ZERO) | None => format!(
            "if that is too short, set TimeoutStopSec= in the service, and ttl to {times} as much"
        ),
        Some(_) if wanted <= given => return None,
        Some(enough) => format!(
            "TimeoutStopSec= requires {}, so lower it or set ttl: {}",
            DurationText(wanted),
            DurationText(enough)
        ),
    };
    Some(format!(
        "if this host is partitioned, {unit} gets {} to stop: {remedy}",
        DurationText(given)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_unit_that_needs_longer_to_stop_is_told_the_time_to_live() {
        let ttl = Duration::from_secs(20);
        let advice = |wanted| stop_time_advice("db", WorkKind::Units(wanted), ttl);
        assert_eq!(advice(Duration::from_secs(10)), None);
        assert!(advice(Duration::from_secs(11)).unwrap().ends_with("set ttl: 22s"));
        assert!(advice(Duration::ZERO).unwrap().contains("db gets 4s to stop"));
        assert!(advice(Duration::MAX).unwrap().contains("db gets 10s to stop"));
        let fenced = WorkKind::FencedUnits(Duration::from_secs(10));
        assert!(stop_time_advice("db", fenced, ttl).unwrap().ends_with("set ttl: 30s"));
    }
}
