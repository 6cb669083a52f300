//! A service that runs once to its end, as the work of a job.

use std::io;
use std::path::Path;

use quorumd_client::{Client, Hold};
use quorumd_support::os::replace_file;
use rustix::process::Signal;

use super::Activity;
use super::changes::UnitChanges;
use super::group::UnitGroup;
use super::killer::Killer;
use super::notes::{ENVIRONMENT, RuntimeDir};
use super::stop_monitor::StopMonitor;
use super::systemctl;
use crate::exit::{FAILED, SUCCESS};
use crate::listing::Listing;
use crate::machine::Cause;
use crate::reporter::Reporter;
use crate::runner::Work;
use crate::signals::status_of;
use crate::timing::WorkKind;

pub(crate) struct UnitRun<'a> {
    monitor: StopMonitor<'a>,
    pub(crate) notes: RuntimeDir,
    killer: Killer,
    /// Runs or stops the units. Ends when none of them runs.
    activity: Activity<'a, io::Result<UnitEnd>>,
    /// True once it is certain that systemd has not started the unit.
    pub(crate) was_not_started: bool,
}

enum UnitEnd {
    NotStarted(u8),
    Status(u8),
}

impl<'a> UnitRun<'a> {
    /// Writes the files for the guard and for the unit, which gets the `variable` too.
    pub(crate) fn start(
        units: &'a UnitGroup,
        directory: &Path,
        hold: &Hold,
        (name, value): (&str, String),
        client: &'a Client,
        reporter: &'a Reporter,
    ) -> io::Result<Self> {
        let notes = RuntimeDir::new(Some(directory.to_owned()));
        notes.write(units, hold)?;
        units.begin_lease(&notes);
        let lease = hold.lease();
        let token = hold.token();
        let lines = format!("{name}={value}\nQUORUMD_LEASE={lease}\nQUORUMD_TOKEN={token}\n");
        replace_file(&directory.join(ENVIRONMENT), 0o600, lines.as_bytes())?;

        // The list of services shows a job as running until its stop has ended.
        let monitor = StopMonitor { units, client, reporter, listing: Listing::default(), lease };
        let activity = Box::pin(run_to_end(monitor.clone()));
        Ok(Self { monitor, notes, killer: Killer::default(), activity, was_not_started: false })
    }
}

impl Work for UnitRun<'_> {
    fn kind(&self) -> WorkKind {
        self.monitor.units.kind()
    }

    fn inform_guard(&mut self, hold: &Hold) {
        // With an older note, `unit-stop` only stops the unit sooner.
        let _ = self.notes.write(self.monitor.units, hold);
    }

    fn terminate(&mut self, _: Cause) -> io::Result<()> {
        let monitor = self.monitor.clone();
        self.activity = Box::pin(async move {
            monitor.stop("its run is interrupted".to_owned()).await?;
            Ok(UnitEnd::Status(status_of(Signal::TERM)))
        });
        Ok(())
    }

    fn kill(&mut self) -> io::Result<bool> {
        self.killer.kill(self.monitor.units);
        Ok(true)
    }

    async fn ended(&mut self) -> io::Result<u8> {
        match self.activity.as_mut().await? {
            UnitEnd::NotStarted(status) => {
                self.was_not_started = true;
                Ok(status)
            }
            UnitEnd::Status(status) => Ok(status),
        }
    }
}

/// Starts a service of any type, and waits until it has done its work.
async fn run_to_end(monitor: StopMonitor<'_>) -> io::Result<UnitEnd> {
    let StopMonitor { units, reporter, .. } = monitor;
    if let Some(line) = units.stop_strays().await {
        reporter.print_note(&line);
    }

    let name = units.name();
    let show = async || systemctl::show(std::slice::from_ref(&name)).await?.pop();
    let mut changes = UnitChanges::new();
    let before = show().await.unwrap_or_default();

    // The start of a oneshot service fails with its first attempt, but `Restart=` may add more.
    let mut has_started = systemctl::start(&name).await?;
    let state = loop {
        match show().await {
            // With `RemainAfterExit=`, a service stays active.
            Some(state) if state.is_at_rest() || state.sub_state == "exited" => break state,
            state => has_started |= state.is_some_and(|it| it.runs()),
        }
        changes.next().await;
    };
    monitor.stop("its run has ended".to_owned()).await?;

    if systemctl::is_shutting_down().await {
        return Ok(UnitEnd::Status(status_of(Signal::TERM)));
    }
    if state.was_skipped_since(&before) {
        reporter.print_note(&format!(
            "{name} was not started, because one of its conditions is not met: another host can \
             run it"
        ));
        return Ok(UnitEnd::NotStarted(SUCCESS));
    }

    has_started |= state.has_started_since(&before);
    if has_started && !state.has_failed() {
        return Ok(UnitEnd::Status(SUCCESS));
    }
    reporter.print_note(&if has_started { state.end_of_run() } else { state.end(false) });

    // A failed start alone proves nothing, because systemd may have forgotten the run already.
    if !has_started && [before, state].iter().all(|it| it.load_failure().is_some()) {
        return Ok(UnitEnd::NotStarted(FAILED));
    }
    Ok(UnitEnd::Status(FAILED))
}
