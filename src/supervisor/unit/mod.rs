//! A systemd unit as the work under a hold, and what `systemctl status` says about it.
//!
//! `lock NAME --unit UNIT` and `elect NAME --unit UNIT` start and stop UNIT. With `--as-unit`,
//! `quorumctl` is the unit that others are bound to, and stops these. Whatever ends `quorumctl`,
//! systemd then runs its guard `unit-stop` as `ExecStopPost=`.

pub(super) mod changes;
pub(crate) mod group;
mod killer;
mod mounts;
pub(super) mod notes;
pub(super) mod single_run;
pub(super) mod state;
pub(super) mod systemctl;

use std::convert::Infallible;
use std::future::pending;
use std::io;
use std::path::PathBuf;
use std::pin::Pin;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::{Errno, retry_on_intr};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use self::group::{Job, UnitGroup};
use self::killer::Killer;
use self::notes::RuntimeDir;
use super::candidate::Candidate;
use super::exit::{Failure, HOLD_LOST, SUCCESS};
use super::machine::{Cause, Event, Outcome, Supervisor};
use super::reporter::Reporter;
use super::rounds::{Next, Task};
use super::runner::{Runner, Work};
use super::timing::{UNITS_TTL_MIN, WorkKind, units_ttl};
use super::watchdog::{Watchdog, report};
use crate::client::{BootInstant, Client, DurationText, Hold, Place};
use crate::support::systemd::{NotifyState, notify};

/// Pause before a daemon that does not answer is asked again.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Pause before this host waits for the lock again after its unit has ended.
const PAUSE_DEFAULT: Duration = Duration::from_secs(10);

/// Acquires the lock and runs the unit again and again, until a signal asks for the end. Returns
/// the exit status. `pause` is how long the other hosts go first after the unit has ended.
pub(crate) async fn run_unit(
    client: &Client,
    mut candidate: Candidate,
    job: Job,
    notes: Option<PathBuf>,
    pause: Option<Duration>,
) -> Result<u8, Failure> {
    let reporter = &Reporter::start();
    let mut runner = Runner::new(client, reporter)?;
    notify(&[NotifyState::Status("starting")]);
    runner.watchdog = Watchdog::start(candidate.request.ttl().or(Some(UNITS_TTL_MIN)));
    if notes.is_none() {
        reporter.print_note("no --notes: if this process is killed, nothing stops its unit");
    }
    let notes = RuntimeDir::new(notes);
    if stop_leftovers(&mut runner, &notes).await?.is_some() {
        return Ok(SUCCESS);
    }
    if let Job::Runs(_) = job {
        notify(&[NotifyState::Ready]);
    }
    let units = UnitGroup::new(job);
    let pause = pause.unwrap_or(PAUSE_DEFAULT);
    let mut task = UnitTask { pause, ..UnitTask::new(&units, &notes, reporter) };
    candidate.make_service();
    runner.run_rounds(candidate, &mut task).await
}

/// Runs `unit-stop`, the guard of a unit.
pub(crate) async fn guard_unit(client: &Client, notes: Option<PathBuf>) -> Result<u8, Failure> {
    stop_leftovers(&mut Runner::new(client, &Reporter::start())?, &RuntimeDir::new(notes)).await?;
    Ok(SUCCESS)
}

/// Asks the supervisor of a unit to end, and waits for that. This runs as `ExecStop=`, because
/// systemd turns its watchdog off when a stop begins, and would wait forever for a supervisor that
/// hangs just then.
pub(crate) fn stop_supervisor(pid: Pid) -> io::Result<()> {
    let process = match pidfd_open(pid, PidfdFlags::empty()) {
        Err(Errno::SRCH) => return Ok(()),
        process => process?,
    };
    notify(&[NotifyState::Watchdog]);
    for signal in [Signal::TERM, Signal::CONT] {
        // This fails if the process has just ended.
        let _ = pidfd_send_signal(&process, signal);
    }
    retry_on_intr(|| poll(&mut [PollFd::new(&process, PollFlags::IN)], None))?;
    Ok(())
}

/// Stops what an earlier process has left running, and releases its lock. Returns a signal that has
/// asked for the end meanwhile.
async fn stop_leftovers(runner: &mut Runner<'_>, notes: &RuntimeDir) -> io::Result<Option<Signal>> {
    let Some(note) = notes.read()? else { return Ok(None) };
    let units = UnitGroup::new(note.job);
    let phase = Phase::Running(Box::pin(pending()));
    let mut task = UnitTask { phase, ..UnitTask::new(&units, notes, runner.reporter) };
    let mut supervisor = Supervisor::new(task.kind());
    supervisor.handle(BootInstant::now(), Event::SupervisorEnded);
    let outcome = runner.adopt(supervisor, note.hold, &mut task, pending()).await?;
    notes.remove();
    Ok(outcome.signal)
}

type Activity<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;

enum Phase<'a> {
    /// Nothing is held. Ends with a report when it has stopped units that ran all the same.
    Idle(Activity<'a, String>),
    /// Ends with the reason why the units do not work on this host.
    Running(Activity<'a, String>),
    /// Ends when no unit runs.
    Stopping(Activity<'a, ()>),
}

struct UnitTask<'a> {
    units: &'a UnitGroup,
    notes: &'a RuntimeDir,
    reporter: &'a Reporter,
    /// How long the other hosts go first.
    pause: Duration,
    phase: Phase<'a>,
    killer: Killer,
    /// What this host does, and why the units last stopped here.
    status: String,
    last_stop: Option<String>,
}

impl<'a> UnitTask<'a> {
    fn new(units: &'a UnitGroup, notes: &'a RuntimeDir, reporter: &'a Reporter) -> Self {
        Self {
            units,
            notes,
            reporter,
            pause: PAUSE_DEFAULT,
            phase: Phase::Idle(Box::pin(units.keep_stopped())),
            killer: Killer::default(),
            status: "waiting".to_owned(),
            last_stop: None,
        }
    }

    fn stop(&mut self, reason: String) {
        if let Phase::Stopping(_) = self.phase {
            return;
        }
        if let Err(error) = self.notes.forbid_starts() {
            self.reporter.print_note(&format!("cannot forbid further starts: {error}"));
        }
        self.phase = Phase::Stopping(Box::pin(self.units.stop()));
        report(self.reporter, &format!("stopping {}: {reason}", self.units.name()));
        self.last_stop = Some(reason);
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
        WorkKind::Units(self.units.stop_time())
    }

    fn inform_guard(&mut self, hold: &Hold) {
        // With an older note, `unit-stop` only stops the unit sooner.
        let _ = self.notes.write(&self.units.job, hold);
    }

    fn terminate(&mut self, cause: Cause) -> io::Result<()> {
        let (units, was_running) = (self.units, matches!(self.phase, Phase::Running(_)));
        self.stop(cause.to_string());
        let will_return = matches!(cause, Cause::LeaseEnding | Cause::Yield(_));
        if was_running
            && will_return
            && let Job::Is(own) = &units.job
        {
            // systemd then starts the bound units again when this host holds the next time.
            self.phase = Phase::Stopping(Box::pin(async move {
                systemctl::queue_restart(own).await;
                units.stop().await;
            }));
        }
        Ok(())
    }

    fn kill(&mut self) -> io::Result<bool> {
        self.killer.kill(self.units);
        Ok(true)
    }

    async fn ended(&mut self) -> io::Result<u8> {
        loop {
            match &mut self.phase {
                Phase::Idle(_) => return Ok(SUCCESS),
                Phase::Running(running) => {
                    let reason = running.await;
                    self.stop(reason);
                }
                Phase::Stopping(stopping) => {
                    stopping.await;
                    self.phase = Phase::Idle(Box::pin(self.units.keep_stopped()));
                }
            }
        }
    }
}

impl Task for UnitTask<'_> {
    async fn idle(&mut self) -> io::Result<Infallible> {
        loop {
            let Phase::Idle(watching) = &mut self.phase else { unreachable!("nothing is held") };
            self.last_stop = Some(watching.await);
            self.phase = Phase::Idle(Box::pin(self.units.keep_stopped()));
            self.report_status();
        }
    }

    async fn service_ttl(&self) -> Option<Duration> {
        Some(units_ttl(self.units.read_stop_time().await.unwrap_or(Duration::MAX)))
    }

    fn report_unmet(&mut self, reason: &str) {
        self.last_stop.take_if(|last| last == reason);
        self.set_status(format!("waiting; {reason}"));
    }

    fn report_waiting(&mut self, _: u64, holders: &[Place]) {
        let hosts: Vec<_> = holders.iter().filter_map(|place| place.node.as_deref()).collect();
        self.set_status(match hosts.is_empty() {
            true => "waiting".to_owned(),
            false => format!("waiting; {} runs on {}", self.units.name(), hosts.join(", ")),
        });
    }

    fn start(&mut self, hold: &Hold) -> Result<(), Failure> {
        let Self { units, notes, reporter, .. } = *self;
        let (token, lease, ttl) = (hold.token(), hold.lease(), hold.ttl());
        notes.write(&units.job, hold)?;
        self.status = format!("held, token {token}, lease {lease}");
        self.killer = Killer::default();
        let held = self.status.clone();
        report(reporter, &format!("{held}; starting {}", units.name()));
        self.phase = Phase::Running(Box::pin(async move {
            if let Some(line) = units.stop_strays().await {
                reporter.print_note(&line);
            }
            if let Some(advice) = stop_time_advice(units.name(), units.stop_time(), ttl) {
                reporter.print_note(&advice);
            }
            if let Err(error) = notes.allow_starts(token, lease) {
                return format!("cannot write the token: {error}");
            }
            if let Job::Is(_) = units.job {
                notify(&[NotifyState::Ready, NotifyState::Status(&held)]);
                return pending().await;
            }
            units.run(|state| report(reporter, &format!("{held}; {state}"))).await
        }));
        Ok(())
    }

    fn after(&mut self, round: Result<Outcome, Failure>) -> Result<Next, Failure> {
        self.notes.remove();
        match round {
            Ok(Outcome { signal: Some(_), .. }) => {
                report(self.reporter, &format!("{} has stopped on this host", self.units.name()));
                Ok(Next::Exit(SUCCESS))
            }
            // systemd restarts this unit.
            Ok(_) if matches!(self.units.job, Job::Is(_)) => Ok(Next::Exit(HOLD_LOST)),
            Ok(Outcome { has_yielded: true, .. }) => Ok(Next::Again(Duration::ZERO)),
            Ok(_) => {
                self.set_status(format!("other hosts go first for {}", DurationText(self.pause)));
                Ok(Next::Again(self.pause))
            }
            Err(failure) if failure.is_transient() => {
                self.set_status(format!("waiting; {}", failure.message));
                Ok(Next::Again(RETRY_PAUSE))
            }
            Err(failure) => Err(failure),
        }
    }
}

/// Says what to set, unless the units get all the time to stop that they have asked for.
fn stop_time_advice(unit: &str, wanted: Duration, ttl: Duration) -> Option<String> {
    let given = WorkKind::Units(wanted).stop_time(ttl);
    let remedy = match wanted.checked_mul(2) {
        Some(Duration::ZERO) | None => {
            "if that is too short, set TimeoutStopSec= in the service, and TTL to twice as much"
                .to_owned()
        }
        Some(_) if wanted <= given => return None,
        Some(twice) => format!(
            "TimeoutStopSec= asks for {}, so lower it or set TTL={}",
            DurationText(wanted),
            DurationText(twice)
        ),
    };
    Some(format!("if this host is cut off, {unit} gets {} to stop: {remedy}", DurationText(given)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_unit_that_needs_longer_to_stop_is_told_the_time_to_live() {
        let advice = |wanted| stop_time_advice("db", wanted, Duration::from_secs(20));
        assert_eq!(advice(Duration::from_secs(10)), None);
        assert!(advice(Duration::from_secs(11)).unwrap().ends_with("set TTL=22s"));
        assert!(advice(Duration::ZERO).unwrap().contains("db gets 4s to stop"));
        assert!(advice(Duration::MAX).unwrap().contains("db gets 10s to stop"));
    }
}
