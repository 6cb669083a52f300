//! A command as the work under a hold: its environment, its exit status, and `--restart`.

pub(super) mod channel;
pub(super) mod guard;
pub(super) mod guarded;
#[cfg(test)]
mod lock_scene;
#[cfg(test)]
mod lock_test;
pub(super) mod processes;
#[cfg(test)]
mod running_test;

use std::convert::Infallible;
use std::ffi::{OsStr, OsString};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use clap::Args;
use rustix::process::Signal;

use super::candidate::Candidate;
use super::command::guarded::Supervised;
use super::hold::waiting_line;
use super::keep::{Ended, Keeper, Work};
use super::rounds::{Next, Task};
use super::stopping::{COMMAND_TTL, KILL_AGAIN_AFTER, StopTime};
use crate::client::{BootInstant, HexId, Hold, Place};
use crate::ctl::output::escaped;
use crate::ctl::session::Session;
use crate::supervisor::exit::{CANNOT_RUN, Failure, HOLD_LOST, OUTCOME_UNKNOWN, UNAVAILABLE};
use crate::supervisor::notices::Notices;
use crate::supervisor::signals::{Signals, asks_to_end, ends_waiting, status_of};
use crate::support::os::Backoff;

/// The pauses before restarts. They start over after a run that outlasted the longest.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(200), PAUSE_LONGEST);
const PAUSE_LONGEST: Duration = Duration::from_secs(10);
/// How long a command that gives way may take after SIGTERM: as long as systemd gives a service.
const GIVE_WAY_WITHIN: Duration = Duration::from_secs(90);

#[derive(Args, Clone, Debug)]
pub(crate) struct CommandOptions {
    /// Wait and run CMD again when it fails or when the hold is lost
    #[arg(long, requires = "command")]
    restart: bool,
    /// Command to run while holding; it is stopped before anybody else can hold
    #[arg(last = true, value_name = "CMD")]
    pub(super) command: Vec<OsString>,
}

/// Waits for the lock or the election, runs the command, and repeats both if asked to. Returns the
/// exit status.
pub(super) async fn run_while_holding(
    session: &Session,
    mut candidate: Candidate,
    options: &CommandOptions,
) -> Result<u8, Failure> {
    if options.restart {
        candidate.make_service();
    }
    let name = &candidate.queue.name().clone();
    let notices = &Notices::start();
    let mut keeper = Keeper { client: &session.client, notices, signals: Signals::listen()? };
    let mut task = CommandTask {
        session,
        name,
        options,
        notices,
        supervised: Supervised::new(session.own.clone())?,
        started_at: None,
        last_signal: None,
        kill_at: None,
        pauses: PAUSES,
    };
    keeper.run_rounds(candidate, &mut task).await
}

struct CommandTask<'a> {
    session: &'a Session,
    /// The name of the lock or election.
    name: &'a [u8],
    options: &'a CommandOptions,
    notices: &'a Notices,
    supervised: Supervised,
    started_at: Option<BootInstant>,
    /// The last signal of this round that may end the command.
    last_signal: Option<Signal>,
    /// When a command that gives way is killed.
    kill_at: Option<BootInstant>,
    pauses: Backoff,
}

impl Work for CommandTask<'_> {
    fn stop_time(&self) -> StopTime {
        StopTime::Command
    }

    fn inform_heir(&mut self, hold: &Hold) {
        self.supervised.inform_guard(hold);
    }

    fn signal(&mut self, signal: Signal) -> io::Result<()> {
        self.supervised.forward(signal);
        if ends_waiting(signal) {
            self.last_signal = Some(signal);
        }
        Ok(())
    }

    fn give_way(&mut self, reason: String) -> io::Result<()> {
        self.notices.print_note(&format!("stopping the command with SIGTERM: {reason}"));
        self.kill_at = Some(BootInstant::now() + GIVE_WAY_WITHIN);
        self.supervised.terminate()
    }

    fn terminate(&mut self) -> io::Result<()> {
        if self.kill_at.is_some() {
            // Many programs take a second SIGTERM as the order to skip their cleanup.
            return Ok(());
        }
        self.notices.print_note("stopping the command with SIGTERM, before anybody else can hold");
        self.supervised.terminate()
    }

    fn kill(&mut self) -> io::Result<bool> {
        self.supervised.kill()
    }

    async fn ended(&mut self) -> io::Result<u8> {
        while let Some(kill_at) = self.kill_at {
            tokio::select! {
                biased;
                status = self.supervised.ended() => return status,
                () = kill_at.reached() => {}
            }
            self.supervised.kill()?;
            self.kill_at = Some(BootInstant::now() + KILL_AGAIN_AFTER);
        }
        self.supervised.ended().await
    }
}

impl Task for CommandTask<'_> {
    async fn idle(&mut self) -> io::Result<Infallible> {
        self.supervised.reap_orphans().await
    }

    fn exit_status_for(&self, signal: Signal) -> Option<u8> {
        ends_waiting(signal).then(|| status_of(signal))
    }

    async fn service_ttl(&self) -> Option<Duration> {
        Some(COMMAND_TTL)
    }

    fn prepare(&mut self, lease: HexId) -> Result<(), Failure> {
        let socket = self.session.client.socket();
        self.supervised.prepare(&self.options.command, socket, lease).map_err(cannot_start)
    }

    fn report_waiting(&mut self, position: u64, holders: &[Place]) {
        self.notices.print_note(&waiting_line(self.name, position, holders));
    }

    fn report_obstacle(&mut self, reason: &str) {
        self.notices.print_note(&format!("waiting; {reason}"));
    }

    fn start(&mut self, hold: &Hold) -> Result<(), Failure> {
        (self.started_at, self.last_signal, self.kill_at) = (Some(BootInstant::now()), None, None);
        self.prepare(hold.lease())?;
        // An absolute path, because the command may change its directory.
        let socket = std::path::absolute(self.session.client.socket())?;
        let (token, lease) = (hold.token().to_string(), hold.lease().to_string());
        let environment: [(&str, &OsStr); 4] = [
            ("QUORUMD_LEASE", lease.as_ref()),
            ("QUORUMD_NAME", OsStr::from_bytes(hold.name())),
            ("QUORUMD_SOCKET", socket.as_os_str()),
            ("QUORUMD_TOKEN", token.as_ref()),
        ];
        self.supervised
            .start(&self.options.command, &environment, io::stdin().as_fd(), Some(hold))
            .map_err(cannot_start)
    }

    fn after(&mut self, round: Result<Ended, Failure>) -> Result<Next, Failure> {
        let restarts = self.options.restart;
        let reason = match round {
            Ok(Ended { mut status, is_lost, gave_way }) => {
                let was_asked = self.last_signal.is_some_and(|it| is_answer_to(it, status));
                if gave_way && !was_asked {
                    return Ok(Next::Again(Duration::ZERO));
                }
                if is_lost {
                    let name = escaped(self.name);
                    let line = format!("\"{name}\" was lost and the command has been stopped");
                    self.notices.print_note(&line);
                    status = HOLD_LOST;
                }
                if !restarts || was_asked || status == 0 {
                    return Ok(Next::Exit(status));
                }
                format!("status {status}")
            }
            // Nothing is held, so asking again is safe whether or not the last request succeeded.
            Err(failure) if restarts && matches!(failure.status, UNAVAILABLE | OUTCOME_UNKNOWN) => {
                failure.message
            }
            Err(failure) => return Err(failure),
        };
        if self.started_at.take().is_some_and(|at| BootInstant::now().since(at) > PAUSE_LONGEST) {
            self.pauses = PAUSES;
        }
        let pause = self.pauses.pause();
        self.notices.print_note(&format!("restarting in {} ms: {reason}", pause.as_millis()));
        Ok(Next::Again(pause))
    }
}

fn cannot_start(error: io::Error) -> Failure {
    Failure::new(CANNOT_RUN, format!("cannot start: {error}"))
}

/// Returns true if a command that ended with `status` ended because of `signal`.
fn is_answer_to(signal: Signal, status: u8) -> bool {
    asks_to_end(signal) || (signal == Signal::HUP && status == status_of(signal))
}

#[cfg(test)]
mod tests {
    use rustix::process::Signal;

    use super::is_answer_to;

    #[test]
    fn a_command_may_survive_a_hangup() {
        assert!(is_answer_to(Signal::TERM, 0));
        assert!(is_answer_to(Signal::HUP, 129) && !is_answer_to(Signal::HUP, 1));
    }
}
