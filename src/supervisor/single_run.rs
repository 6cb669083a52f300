//! Runs a command or a unit to its end under a lock that the caller holds before and after, so that
//! the caller can record the run. `rounds.rs` is for work that begins and ends with its hold.

use std::ffi::{OsStr, OsString};
use std::future::pending;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::time::Duration;

use rustix::process::Signal;

use super::command::guarded::Supervised;
use super::keep::{Ended, Keeper, Work};
use super::stopping::{StopTime, Stopping};
use super::unit::changes::UnitChanges;
use super::unit::group::{Job, UnitGroup};
use super::unit::notes::{ENVIRONMENT, Notes};
use super::unit::systemctl::{self, Killer};
use super::watchdog::Watchdog;
use crate::client::{AcquireOptions, Acquiring, BootInstant, Error, Hold, Turn};
use crate::ctl::patience::{patiently, unless_signalled};
use crate::ctl::session::Session;
use crate::supervisor::exit::{FAILED, Failure, HOLD_LOST, SUCCESS};
use crate::supervisor::notices::Notices;
use crate::supervisor::signals::{Signals, asks_to_end, status_of};
use crate::support::os::replace_file;

/// What runs.
pub(crate) enum Program {
    Command(Vec<OsString>),
    Unit { unit: String, notes: PathBuf },
}

/// How a run ended.
pub(crate) struct RunEnd {
    pub(crate) status: u8,
    /// True if it was stopped, so that its status says nothing about its work.
    pub(crate) is_interrupted: bool,
}

/// The name and the value of an environment variable.
type Variable = (&'static str, String);

pub(crate) struct SingleRun<'a> {
    session: &'a Session,
    keeper: Keeper<'a>,
    ttl: Option<Duration>,
    _watchdog: Option<Watchdog>,
}

impl<'a> SingleRun<'a> {
    pub(crate) fn new(
        session: &'a Session,
        notices: &'a Notices,
        ttl: Option<Duration>,
    ) -> io::Result<Self> {
        let keeper = Keeper { client: &session.client, notices, signals: Signals::listen()? };
        Ok(Self { session, keeper, ttl, _watchdog: Watchdog::start(ttl) })
    }

    pub(crate) fn lost_before_start() -> Failure {
        Failure::new(HOLD_LOST, "the lock was lost before anything was started")
    }

    /// Waits for `done`, and fails if a signal ends the wait.
    pub(crate) async fn unless_signalled<T>(
        &mut self,
        done: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        unless_signalled(&mut self.keeper.signals, done).await
    }

    /// Waits for the lock. Once it has a place in the queue, it outlasts every outage.
    pub(crate) async fn lock(&mut self, name: &[u8], retry_for: Duration) -> Result<Hold, Failure> {
        let client = self.keeper.client;
        let options =
            AcquireOptions { ttl: self.ttl, outlives_process: true, ..Default::default() };
        let enter = patiently(retry_for, async || Ok(client.acquire(name, &options).await?));
        let mut acquiring = self.unless_signalled(enter).await?;
        let held = self.unless_signalled(until_held(&mut acquiring)).await;
        if held.is_err() {
            acquiring.leave().await;
        }
        held
    }

    /// Runs the program, and stops it in time if the lock is lost.
    pub(crate) async fn run(
        &mut self,
        mut hold: Hold,
        program: &Program,
        variable: Variable,
    ) -> Result<(Hold, RunEnd), Failure> {
        if Stopping::new(hold.ttl(), hold.valid_until(), StopTime::Command)
            .is_due(BootInstant::now())
        {
            return Err(Self::lost_before_start());
        }
        let (token, lease) = (hold.token().to_string(), hold.lease().to_string());
        let variables = [variable, ("QUORUMD_LEASE", lease), ("QUORUMD_TOKEN", token)];
        let ended = match program {
            Program::Command(command) => self.command(&mut hold, command, &variables).await,
            Program::Unit { unit, notes } => self.unit(&mut hold, unit, notes, &variables).await,
        };
        match ended {
            Ok(Ended { is_lost: true, .. }) => {
                Ok((hold, RunEnd { status: HOLD_LOST, is_interrupted: true }))
            }
            // At shutdown, the program may get its SIGTERM before this process does.
            Ok(Ended { status, .. }) => {
                let is_interrupted = [Signal::INT, Signal::TERM].map(status_of).contains(&status);
                Ok((hold, RunEnd { status, is_interrupted }))
            }
            Err(error) => {
                // The work may still run, so the hold is left to the heir.
                std::mem::forget(hold);
                Err(error.into())
            }
        }
    }

    pub(crate) async fn release(&self, hold: Hold) {
        self.keeper.release(hold).await;
    }

    async fn command(
        &mut self,
        hold: &mut Hold,
        command: &[OsString],
        variables: &[Variable],
    ) -> io::Result<Ended> {
        let socket = std::path::absolute(self.session.client.socket())?;
        let mut environment = vec![
            ("QUORUMD_NAME", OsStr::from_bytes(hold.name())),
            ("QUORUMD_SOCKET", socket.as_os_str()),
        ];
        environment.extend(variables.iter().map(|(name, value)| (*name, OsStr::new(value))));
        let mut supervised = Supervised::new(self.session.own.clone())?;
        supervised.prepare(command, &socket, hold.lease())?;
        supervised.start(command, &environment, io::stdin().as_fd(), Some(hold))?;
        self.keeper
            .until_ended(pending(), hold, &mut CommandRun { supervised, is_stopped: false })
            .await
    }

    async fn unit(
        &mut self,
        hold: &mut Hold,
        unit: &str,
        directory: &Path,
        variables: &[Variable],
    ) -> io::Result<Ended> {
        let units = &UnitGroup::new(Job::Runs(unit.to_owned()));
        let notes = &Notes::new(Some(directory.to_owned()));
        notes.write(&units.job, hold)?;
        let lines: String = variables.iter().map(|(name, it)| format!("{name}={it}\n")).collect();
        replace_file(&directory.join(ENVIRONMENT), 0o600, lines.as_bytes())?;
        let activity = Box::pin(run_to_end(units, self.keeper.notices));
        let mut run = UnitRun { units, notes, killer: Killer::default(), activity };
        let ended = self.keeper.until_ended(pending(), hold, &mut run).await?;
        notes.remove();
        Ok(ended)
    }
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

struct CommandRun {
    supervised: Supervised,
    is_stopped: bool,
}

impl Work for CommandRun {
    fn stop_time(&self) -> StopTime {
        StopTime::Command
    }

    fn inform_heir(&mut self, hold: &Hold) {
        self.supervised.inform_guard(hold);
    }

    fn signal(&mut self, signal: Signal) -> io::Result<()> {
        self.is_stopped |= asks_to_end(signal);
        self.supervised.forward(signal);
        Ok(())
    }

    fn terminate(&mut self) -> io::Result<()> {
        self.supervised.terminate()
    }

    fn kill(&mut self) -> io::Result<bool> {
        self.supervised.kill()
    }

    async fn ended(&mut self) -> io::Result<u8> {
        let status = self.supervised.ended().await?;
        // Many programs exit with 0 when they are asked to stop.
        Ok(if self.is_stopped { status_of(Signal::TERM) } else { status })
    }
}

struct UnitRun<'a> {
    units: &'a UnitGroup,
    notes: &'a Notes,
    killer: Killer,
    /// Runs or stops the units. Ends with the exit status, when none of them runs.
    activity: Pin<Box<dyn Future<Output = io::Result<u8>> + 'a>>,
}

impl Work for UnitRun<'_> {
    fn stop_time(&self) -> StopTime {
        StopTime::Units(self.units.stop_time())
    }

    fn inform_heir(&mut self, hold: &Hold) {
        // With an older note, `unit-stop` only stops the unit sooner.
        let _ = self.notes.write(&self.units.job, hold);
    }

    fn signal(&mut self, signal: Signal) -> io::Result<()> {
        if asks_to_end(signal) { self.terminate() } else { Ok(()) }
    }

    fn terminate(&mut self) -> io::Result<()> {
        let units = self.units;
        self.activity = Box::pin(async move {
            units.stop().await;
            Ok(status_of(Signal::TERM))
        });
        Ok(())
    }

    fn kill(&mut self) -> io::Result<bool> {
        self.killer.kill(&self.units.with_processes());
        Ok(true)
    }

    async fn ended(&mut self) -> io::Result<u8> {
        self.activity.as_mut().await
    }
}

/// Starts a service of any type, and waits until it has done its work.
async fn run_to_end(units: &UnitGroup, notices: &Notices) -> io::Result<u8> {
    if let Some(line) = units.stop_strays().await {
        notices.print_note(&line);
    }
    let mut changes = UnitChanges::new();
    let has_started = systemctl::start(units.name()).await?;
    let state = loop {
        let states = systemctl::show(&[units.name().to_owned()]).await.unwrap_or_default();
        match states.into_iter().next() {
            // With `RemainAfterExit=`, a service stays active.
            Some(state) if state.is_at_rest() || state.sub_state == "exited" => break state,
            _ => changes.next().await,
        }
    };
    notices.print_note(&state.end(has_started));
    units.stop().await;
    if systemctl::is_shutting_down().await {
        return Ok(status_of(Signal::TERM));
    }
    Ok(if has_started && !state.has_failed() { SUCCESS } else { FAILED })
}
