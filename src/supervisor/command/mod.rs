//! A command as the work under a lock: its environment and its messages.
//!
//! A command runs below two processes:
//!
//! ```text
//! quorumctl lock        forwards signals, and stops CMD with all its descendants (guarded.rs)
//!   quorumctl __guard   runs until the last descendant of CMD has ended (guard.rs)
//!     quorumctl __exec  becomes CMD, in its own session; the kernel kills it when the guard dies
//! ```
//!
//! Both are subreapers (prctl(2), PR_SET_CHILD_SUBREAPER), so that no descendant escapes by forking
//! twice, or by leaving its process group or session. When a subreaper has no children left, no
//! descendant is left either.
//!
//! Only the fencing token in `QUORUMD_TOKEN` protects the resource in these cases:
//!
//! - Both get SIGKILL at once: CMD dies, but its descendants keep running.
//! - Both get SIGSTOP: CMD keeps running while the lease expires.
//! - CMD changes to another user: it cannot be signalled.

pub(super) mod channel;
mod exec_failure;
pub mod guard;
pub(crate) mod guarded;
mod leftovers;
pub mod processes;

use std::convert::Infallible;
use std::ffi::{OsStr, OsString};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use quorumd_client::{CandidateState, Client, HexId, Hold, Place};
use quorumd_support::terminal::escaped;
use rustix::process::Signal;

use self::guarded::{GuardedCommand, OwnProgram};
use super::candidate::Candidate;
use super::candidate::queue::waiting_line;
use super::exit::{CANNOT_RUN, Failure};
use super::listing::{Listing, clipped};
use super::machine::Cause;
use super::policy::{Notice, Restart};
use super::reporter::Reporter;
use super::rounds::Task;
use super::runner::{Runner, Work};
use super::timing::{COMMAND_TTL, WorkKind};

/// Waits for the lock or the election, runs the command, and repeats both if asked to. Returns the
/// exit status.
pub async fn run_command(
    client: &Client,
    own: &OwnProgram,
    mut candidate: Candidate,
    command: &[OsString],
    restart: Restart,
) -> Result<u8, Failure> {
    if restart == Restart::OnFailure {
        candidate.make_service();
    }
    let name = &candidate.queue.name().clone();
    let reporter = &Reporter::start();
    let mut runner = Runner::new(client, reporter)?;
    let mut task = CommandTask { restart, ..CommandTask::new(&runner, own, name, command)? };
    Ok(runner.run_rounds(candidate, &mut task).await?.status())
}

pub(super) struct CommandTask<'a> {
    client: &'a Client,
    reporter: &'a Reporter,
    pub(super) listing: Listing,
    /// The name of the lock or election.
    name: &'a [u8],
    command: &'a [OsString],
    /// Environment variables besides those that describe the lock.
    pub(super) variables: Vec<(&'static str, OsString)>,
    restart: Restart,
    guarded: GuardedCommand,
}

impl<'a> CommandTask<'a> {
    pub(super) fn new(
        runner: &Runner<'a>,
        own: &OwnProgram,
        name: &'a [u8],
        command: &'a [OsString],
    ) -> io::Result<Self> {
        Ok(Self {
            client: runner.client,
            reporter: runner.reporter,
            listing: runner.listing.clone(),
            name,
            command,
            variables: Vec::new(),
            restart: Restart::Never,
            guarded: GuardedCommand::new(own.clone())?,
        })
    }

    /// Returns true if it is certain that the command, which has ended, was never executed.
    pub(super) fn was_not_started(&self) -> bool {
        self.guarded.was_not_started()
    }
}

impl Work for CommandTask<'_> {
    fn kind(&self) -> WorkKind {
        WorkKind::Command
    }

    fn inform_guard(&mut self, hold: &Hold) {
        self.guarded.inform_guard(hold);
    }

    fn forward(&mut self, signal: Signal) -> io::Result<()> {
        self.guarded.forward(signal);
        Ok(())
    }

    fn terminate(&mut self, cause: Cause) -> io::Result<()> {
        self.reporter.print_note(&match cause {
            Cause::Yield(reason) => format!("stopping the command with SIGTERM: {reason}"),
            _ => {
                "stopping the command with SIGTERM, before another caller can take over".to_owned()
            }
        });
        self.guarded.terminate()
    }

    fn kill(&mut self) -> io::Result<bool> {
        self.guarded.kill()
    }

    async fn ended(&mut self) -> io::Result<u8> {
        let show = |note: &str| {
            self.listing.update(|report| {
                if report.state == CandidateState::Running {
                    report.detail = clipped(note);
                }
            });
        };
        self.guarded.ended_noting(show).await
    }
}

impl Task for CommandTask<'_> {
    fn restart(&self) -> Restart {
        self.restart
    }

    async fn idle(&mut self) -> io::Result<Infallible> {
        self.guarded.reap_orphans().await
    }

    async fn service_ttl(&self) -> Option<Duration> {
        Some(COMMAND_TTL)
    }

    fn prepare(&mut self, lease: HexId) -> Result<(), Failure> {
        let socket = self.client.socket();
        self.guarded.prepare(self.command, socket, lease).map_err(cannot_start)
    }

    fn report_waiting(&mut self, position: u64, holders: &[Place], holder_count: u64) {
        let line = waiting_line(position, holders, holder_count);
        self.reporter.print_note(&format!("\"{}\": {line}", escaped(self.name)));
    }

    fn report(&mut self, notice: Notice) {
        self.reporter.print_note(&match notice {
            Notice::Lost => {
                format!("\"{}\" was lost and the command has been stopped", escaped(self.name))
            }
            Notice::Restarting(pause, reason) => {
                format!("restarting in {} ms: {reason}", pause.as_millis())
            }
            Notice::Waiting(reason) => format!("waiting; {reason}"),
            Notice::Stopped | Notice::Yielding(_) => return,
        });
    }

    fn start(&mut self, hold: &Hold) -> Result<(), Failure> {
        self.prepare(hold.lease())?;
        // An absolute path, because the command may change its directory.
        let socket = std::path::absolute(self.client.socket())?;
        let token = hold.token().to_string();
        let lease = hold.lease().to_string();
        let mut environment: Vec<(&str, &OsStr)> = vec![
            ("QUORUMD_LEASE", lease.as_ref()),
            ("QUORUMD_NAME", OsStr::from_bytes(hold.name())),
            ("QUORUMD_SOCKET", socket.as_os_str()),
            ("QUORUMD_TOKEN", token.as_ref()),
        ];
        environment.extend(self.variables.iter().map(|(name, value)| (*name, &**value)));
        self.guarded
            .start(self.command, &environment, io::stdin().as_fd(), Some(hold))
            .map_err(cannot_start)?;
        self.listing.set(CandidateState::Running, "");
        Ok(())
    }
}

fn cannot_start(error: io::Error) -> Failure {
    Failure::new(CANNOT_RUN, format!("cannot start: {error}"))
}
