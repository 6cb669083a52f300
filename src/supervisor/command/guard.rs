//! Stops a command and then releases its lock, if the `quorumctl` that runs it ends or hangs.
//!
//! There are two hidden commands. `__guard` is the process between `quorumctl` and the command. It
//! passes signals on and reaps descendants. `__exec` replaces itself with the command. As long as
//! `quorumctl` works, `mod.rs` stops the command.

use std::ffi::OsString;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use quorumd_base::Priority;
use quorumd_client::{BootInstant, Client};
use quorumd_support::terminal::print_note;
use rustix::process::{
    Pid, Signal, getpid, getppid, kill_process, kill_process_group, set_child_subreaper,
    set_parent_process_death_signal, setpgid, setsid,
};
use tokio::signal::unix::{Signal as Arrivals, SignalKind, signal};
use tokio::task::{JoinHandle, spawn_blocking};

use super::channel::{GuardReceiver, HANDLED_SIGINT, NOT_STARTED, StartMessage};
use super::exec_failure::{self, ExecFailure};
use super::guarded::OwnProgram;
use super::leftovers::Leftovers;
use super::processes::{Descendants, group_of, is_stopped, reap, rehearse_signal};
use crate::exit::{CANNOT_RUN, Failure, HOLD_LOST};
use crate::machine::{Action, Cause, Event, Supervisor};
use crate::reporter::Reporter;
use crate::runner::{Runner, Work, reached, revoke};
use crate::timing::{KILL_AGAIN_AFTER, WorkKind};

/// Runs `__guard`: waits for the request to begin, and runs the command. Returns the exit status of
/// the command. Under a lock, it first waits until all descendants have ended too.
pub async fn guard(own: &OwnProgram, command: &[OsString]) -> Result<u8, Failure> {
    set_child_subreaper(Some(getpid())).map_err(io::Error::from)?;
    leave_terminal();
    rehearse_signal();

    let mut channel = GuardReceiver::new(io::stdin().as_fd().try_clone_to_owned()?.into())?;
    let begin = channel.begin().await;
    let (lease, socket) = channel.lease.take().unzip();
    let client = &socket.map_or_else(Client::from_env, Client::new).with_priority(Priority::System);
    let Some(begin) = begin else {
        if let Some(lease) = lease {
            revoke(client, lease, None).await;
        }
        return Ok(CANNOT_RUN);
    };

    let reporter = &Reporter::start();
    let runner = Runner::new(client, reporter)?;
    let children = signal(SignalKind::child())?;

    // If `quorumctl` has failed already, the command must not start at all.
    let mut supervisor = Supervisor::guard();
    channel.report_to(&mut supervisor);
    let (command, exec_failure) = if supervisor.must_take_over(BootInstant::now()) {
        channel.send_note(NOT_STARTED);
        (CommandState::Ended(HOLD_LOST), None)
    } else {
        let started = start(own, command, begin);
        let (pid, exec_failure) = started.inspect_err(|_| channel.send_note(NOT_STARTED))?;
        (CommandState::Running(pid), exec_failure)
    };

    let mut guarded = Guarded {
        command,
        exec_failure,
        children,
        reporter,
        has_got_sigterm: false,
        handles_sigint: false,
        sweep_at: None,
        search: None,
        found: Descendants::default(),
        leftovers: Leftovers::default(),
    };
    let result = guarded.watch(runner, supervisor, &mut channel).await;
    if guarded.handles_sigint {
        channel.send_note(HANDLED_SIGINT);
    }
    result.or_else(|error| {
        // An exit status would tell `quorumctl` that no descendant is left.
        print_note(&format!("cannot guard the command: {error}"));
        kill_process(getpid(), Signal::KILL).map_err(io::Error::from)?;
        Err(error.into())
    })
}

fn start(
    own: &OwnProgram,
    command: &[OsString],
    begin: StartMessage,
) -> Result<(Pid, Option<ExecFailure>), Failure> {
    let mut exec = own.command("__exec");
    exec.arg("--parent").arg(getpid().as_raw_pid().to_string()).arg("--").args(command);
    exec.stdin(Stdio::from(begin.input)).envs(begin.environment);
    let exec_failure = ExecFailure::listen(&mut exec);
    let child = exec.spawn().map_err(|error| {
        Failure::new(CANNOT_RUN, format!("cannot start {:?}: {error}", command[0]))
    })?;
    Ok((Pid::from_child(&child), exec_failure))
}

#[derive(Clone, Copy)]
enum CommandState {
    Running(Pid),
    /// The exit status. The id of the command may belong to another process by now.
    Ended(u8),
}

/// A command and its descendants, as their guard sees them.
struct Guarded<'a> {
    command: CommandState,
    /// `None` once `quorumctl` has been told of a failure.
    exec_failure: Option<ExecFailure>,
    children: Arrivals,
    reporter: &'a Reporter,
    /// True if `quorumctl` has sent SIGTERM before this guard took over.
    has_got_sigterm: bool,
    /// True if the last SIGINT has reached the command while it ran, and no signal has killed it.
    handles_sigint: bool,
    /// When to search for descendants and kill them. `None` until killing has begun.
    sweep_at: Option<BootInstant>,
    /// A search has its own thread, so that it delays neither a renewal nor SIGKILL.
    search: Option<JoinHandle<io::Result<Descendants>>>,
    /// The result of the last search.
    found: Descendants,
    leftovers: Leftovers,
}

impl Guarded<'_> {
    /// Returns the exit status when all have ended. Takes over if `quorumctl` fails before.
    async fn watch(
        &mut self,
        mut runner: Runner<'_>,
        mut supervisor: Supervisor,
        channel: &mut GuardReceiver,
    ) -> io::Result<u8> {
        'guarding: loop {
            let status = self.reap()?;
            if self.exec_failure.take_if(|failure| failure.was_reported()).is_some() {
                channel.send_note(NOT_STARTED);
            }

            let now = BootInstant::now();
            channel.report_to(&mut supervisor);
            if let (CommandState::Ended(status), true) = (self.command, channel.is_unlocked) {
                return Ok(status);
            }
            if let Some(status) = status {
                supervisor.handle(now, Event::WorkEnded(status));
                if getppid().is_some_and(is_stopped) {
                    supervisor.handle(now, Event::SupervisorStopped);
                }
            }

            for action in supervisor.poll(BootInstant::now()) {
                match action {
                    Action::Forward(signal) => self.forward(signal)?,
                    Action::Exit(status) => return Ok(status),
                    Action::TakeOver => break 'guarding,
                    other => unreachable!("{other:?} before the takeover"),
                }
            }

            tokio::select! {
                _ = self.children.recv() => {}
                signal = runner.signals.next() => supervisor.handle(now, Event::Signal(signal)),
                () = channel.next() => {}
                note = self.leftovers.next_note() => {
                    self.reporter.print_note(&note);
                    channel.send_note(&note);
                }
                () = reached(supervisor.next_deadline(now)) => {}
            }
        }

        let Some(note) = channel.hold.take() else {
            self.kill()?;
            return self.ended().await;
        };

        self.has_got_sigterm = channel.is_terminating;
        let outcome = runner
            .adopt(supervisor, runner.client.adopt_hold(note), self, channel.closed())
            .await?;
        Ok(if outcome.is_lost { HOLD_LOST } else { outcome.status })
    }

    /// Sends the signal that is due to the processes that a search has found.
    fn stop(&mut self, found: Descendants) {
        if self.sweep_at.is_some() {
            found.signal(&[Signal::KILL]);
            self.sweep_at = Some(BootInstant::now() + KILL_AGAIN_AFTER);
        } else if !self.has_got_sigterm {
            self.reporter.print_note("the lease is not renewed: stopping the command with SIGTERM");
            found.terminate();
        }
        self.search = None;
        self.found = found;
    }

    /// Returns the exit status of the command, once all its descendants have ended too.
    fn reap(&mut self) -> io::Result<Option<u8>> {
        let reaped = reap()?;
        if let CommandState::Running(pid) = self.command
            && let Some(ended) = reaped.ended.iter().find(|ended| ended.pid == pid)
        {
            self.command = CommandState::Ended(ended.status);
            self.handles_sigint &= !ended.killed;
        }
        if matches!(self.command, CommandState::Ended(_)) && !reaped.ended.is_empty() {
            self.leftovers.look();
        }
        Ok(match self.command {
            CommandState::Ended(status) if reaped.no_child_left => Some(status),
            _ => None,
        })
    }
}

impl Work for Guarded<'_> {
    fn kind(&self) -> WorkKind {
        WorkKind::Command
    }

    fn forward(&mut self, signal: Signal) -> io::Result<()> {
        if signal == Signal::INT {
            self.handles_sigint = matches!(self.command, CommandState::Running(_));
        }
        match self.command {
            CommandState::Running(pid) => forward_signal(signal, pid),
            CommandState::Ended(_) => Descendants::of(getpid())?.signal(&[signal]),
        }
        Ok(())
    }

    fn terminate(&mut self, _: Cause) -> io::Result<()> {
        self.search = Some(spawn_blocking(|| Descendants::of(getpid())));
        Ok(())
    }

    /// Kills all that it can without a search, which usually leaves nothing to search for.
    fn kill(&mut self) -> io::Result<bool> {
        if self.sweep_at.is_none() {
            if let CommandState::Running(pid) = self.command {
                forward_signal(Signal::KILL, pid);
            }
            self.found.signal(&[Signal::KILL]);
            self.sweep_at = Some(BootInstant::now() + KILL_AGAIN_AFTER);
        }
        Ok(true)
    }

    async fn ended(&mut self) -> io::Result<u8> {
        loop {
            if let Some(status) = self.reap()? {
                return Ok(status);
            }
            let is_searching = self.search.is_some();
            tokio::select! {
                _ = self.children.recv() => {}
                () = reached(self.sweep_at), if !is_searching => {
                    self.search = Some(spawn_blocking(|| Descendants::of(getpid())));
                }
                Some(found) = async { Some(self.search.as_mut()?.await) } => self.stop(found??),
            }
        }
    }
}

/// Moves this process into its own session. With `stty tostop`, the terminal would stop it at its
/// first message, just when it must take over.
fn leave_terminal() {
    // The leader of a process group cannot create a session, so it leaves its group first.
    if setpgid(None, getppid().and_then(group_of)).is_ok() {
        // This fails if the parent has ended, or its group is outside of the pid namespace.
        let _ = setsid();
    }
}

/// Runs `__exec`: replaces this process with the command, if `parent` is still its parent. Returns
/// only if that fails.
pub fn exec(parent: i32, command: &[OsString]) -> Failure {
    // The kernel forgets this when a set-user-ID program is executed (prctl(2)).
    if let Err(error) = set_parent_process_death_signal(Some(Signal::KILL)) {
        return Failure::new(CANNOT_RUN, format!("cannot tie CMD to its guard: {error}"));
    }
    if getppid().map(Pid::as_raw_pid) != Some(parent) {
        return Failure::new(CANNOT_RUN, "cannot run CMD: its guard process has ended");
    }

    let failure = execute(command);
    exec_failure::report();
    failure
}

fn execute(command: &[OsString]) -> Failure {
    // The command gets its own session, not only its own process group. The terminal stops a
    // background group that reads from it, but not a process that has no controlling terminal.
    if let Err(error) = setsid() {
        return Failure::new(CANNOT_RUN, format!("cannot create a session: {error}"));
    }
    let (program, arguments) = command.split_first().expect("clap requires a command");
    let error = Command::new(program).args(arguments).env_remove(exec_failure::VARIABLE).exec();
    Failure::cannot_run(program, &error)
}

fn forward_signal(signal: Signal, command: Pid) {
    // The command has no process group until it has created its session. Then only the process can
    // be signalled. If that fails too, the command has ended.
    if kill_process_group(command, signal).is_err() {
        let _ = kill_process(command, signal);
    }
}
