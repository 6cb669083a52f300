//! Runs a command or a unit to its end under a lock that the caller holds before and after, so that
//! the caller can record the run. `rounds.rs` is for work that begins and ends with its lock.

use std::ffi::OsString;
use std::future::pending;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use quorumd_client::{AcquireOptions, Acquiring, Client, Error, Hold, StopCause, Turn};
use quorumd_support::terminal::print_note;
use rustix::process::Signal;

use super::command::CommandTask;
use super::command::guarded::OwnProgram;
use super::exit::{Failure, HOLD_LOST};
use super::listing::Listing;
use super::reporter::Reporter;
use super::retry::{retry_unavailable, unless_signalled};
use super::rounds::Task;
use super::runner::{Runner, granted};
use super::signals::{asks_to_end, status_of};
use super::timing::WorkKind;
use super::unit::group::{Job, UnitGroup};
use super::unit::single_run::UnitRun;
use super::watchdog::Watchdog;

/// What runs.
pub enum Program {
    Command(Vec<OsString>),
    Unit { unit: String, notes: PathBuf },
}

/// How a run ended.
#[derive(Clone, Copy)]
pub enum RunEnd {
    /// It has ended by itself with this status.
    Exited(u8),
    /// It was stopped, so this status says nothing about its work.
    Interrupted(u8),
    /// It is certain that nothing ran. The status is 0 if a condition of the unit is not met on
    /// this host.
    NotStarted(u8),
}

pub struct SingleRun<'a> {
    runner: Runner<'a>,
    own: &'a OwnProgram,
    ttl: Option<Duration>,
    /// The request with which the lock was acquired.
    acquired: Option<Acquiring>,
}

impl<'a> SingleRun<'a> {
    pub fn new(
        client: &'a Client,
        own: &'a OwnProgram,
        reporter: &'a Reporter,
        ttl: Option<Duration>,
    ) -> io::Result<Self> {
        let runner = Runner { watchdog: Watchdog::start(ttl), ..Runner::new(client, reporter)? };
        Ok(Self { runner, own, ttl, acquired: None })
    }

    pub fn lost_before_start() -> Failure {
        Failure::new(HOLD_LOST, "the lock was lost before anything was started")
    }

    /// Waits for `done`, and fails if a signal ends the wait.
    pub async fn unless_signalled<T>(
        &mut self,
        done: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        unless_signalled(&mut self.runner.signals, done).await
    }

    /// Waits for the lock. Once the caller is in the queue, the wait survives any outage.
    pub async fn lock(&mut self, name: &[u8], retry_for: Duration) -> Result<Hold, Failure> {
        let client = self.runner.client;
        let options =
            AcquireOptions { ttl: self.ttl, outlives_process: true, ..Default::default() };
        // The lease precedes the token, so that `precedes_jump` notices every later epoch.
        let enter = retry_unavailable(retry_for, async || {
            let mut acquiring = Acquiring::for_lock(client, name, &options);
            acquiring.enter().await?;
            Ok(acquiring)
        });
        let mut acquiring = self.unless_signalled(enter).await?;
        let held = self.unless_signalled(until_held(&mut acquiring)).await;
        if held.is_err() {
            acquiring.leave().await;
        } else {
            self.acquired = Some(acquiring);
        }
        held
    }

    /// Runs the program with one more environment variable, and stops it in time if the lock is
    /// lost. `listing` shows the processes that a command leaves behind.
    pub async fn run(
        &mut self,
        hold: Hold,
        program: &Program,
        variable: (&'static str, String),
        listing: &Listing,
    ) -> Result<(Hold, RunEnd), Failure> {
        if self.acquired.as_ref().is_some_and(|it| it.precedes_jump(hold.token())) {
            let message = "the cluster has begun a new epoch, so a database may refuse the token: \
                           the next start runs the job";
            return Ok(not_started(hold, &Failure::new(HOLD_LOST, message)));
        }
        let Some(supervisor) = granted(&hold, WorkKind::Command) else {
            return Ok(not_started(hold, &Self::lost_before_start()));
        };

        let runner = &mut self.runner;
        let ((hold, outcome), was_not_started) = match program {
            Program::Command(command) => {
                let name = hold.name().to_vec();
                let mut work = match CommandTask::new(runner, self.own, &name, command) {
                    Ok(work) => work,
                    Err(error) => return Ok(not_started(hold, &error.into())),
                };
                work.listing = listing.clone();
                work.variables.push((variable.0, variable.1.into()));
                if let Err(failure) = work.start(&hold) {
                    return Ok(not_started(hold, &failure));
                }
                let ended = runner.supervise(supervisor, hold, &mut work, pending()).await?;
                (ended, work.was_not_started())
            }
            Program::Unit { unit, notes } => {
                let units = UnitGroup::new(Job::Runs(unit.clone()));
                let (client, reporter) = (runner.client, runner.reporter);
                let mut work =
                    match UnitRun::start(&units, notes, &hold, variable, client, reporter) {
                        Ok(work) => work,
                        Err(error) => return Ok(not_started(hold, &error.into())),
                    };
                let ended = runner.supervise(supervisor, hold, &mut work, pending()).await?;
                work.notes.remove();
                (ended, work.was_not_started)
            }
        };
        if was_not_started {
            return Ok((hold, RunEnd::NotStarted(outcome.status)));
        }

        let status = match outcome.signal {
            _ if outcome.is_lost => HOLD_LOST,
            // Many programs exit with 0 when they are asked to stop.
            Some(signal) if asks_to_end(signal) => status_of(Signal::TERM),
            _ => outcome.status,
        };

        // At shutdown, the program may get its SIGTERM before this process does.
        let is_signalled = [Signal::INT, Signal::TERM].map(status_of).contains(&status);
        let end =
            if outcome.is_lost || is_signalled { RunEnd::Interrupted } else { RunEnd::Exited };
        Ok((hold, end(status)))
    }

    pub async fn release(&self, hold: Hold, cause: Option<StopCause>) {
        self.runner.release(hold, cause).await;
    }
}

/// Reports a failure before the start. The caller keeps the lock, to take back its record.
fn not_started(hold: Hold, failure: &Failure) -> (Hold, RunEnd) {
    print_note(&failure.message);
    (hold, RunEnd::NotStarted(failure.status))
}

async fn until_held(acquiring: &mut Acquiring) -> Result<Hold, Failure> {
    loop {
        match acquiring.next().await {
            Ok(Turn::Held(hold)) => return Ok(hold),
            Ok(Turn::Waiting { .. }) | Err(Error::TimedOut { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
}
