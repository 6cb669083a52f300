//! Starts a command under a guard, signals it with all its descendants, and waits for their end.

use std::convert::Infallible;
use std::ffi::{OsStr, OsString};
use std::io;
use std::os::fd::BorrowedFd;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use quorumd_client::{HexId, Hold};
use rustix::process::{
    Pid, Signal, WaitOptions, getpid, kill_process, set_child_subreaper, waitpid,
};
use tokio::signal::unix::{Signal as Arrivals, SignalKind, signal};

use super::channel::GuardSender;
use super::processes::{Descendants, is_stopped, reap};
use crate::exit::FAILED;
use crate::interrupt;
use crate::timing::KILL_AGAIN_AFTER;

/// How this program starts itself again.
#[derive(Clone, Debug)]
pub struct OwnProgram {
    path: PathBuf,
    arguments: Vec<OsString>,
}

impl OwnProgram {
    /// Returns the program of this process, even when its file has been replaced since.
    pub fn current() -> Self {
        let path = std::env::current_exe().ok().filter(|path| path.exists());
        Self::new(path.unwrap_or_else(|| "/proc/self/exe".into()), Vec::new())
    }

    /// `arguments` come before those of the command line.
    pub fn new(path: PathBuf, arguments: Vec<OsString>) -> Self {
        Self { path, arguments }
    }

    pub fn command(&self, name: &str) -> Command {
        let mut command = Command::new(&self.path);
        command.args(&self.arguments).arg(name);
        command
    }
}

struct Guard {
    pid: Pid,
    channel: GuardSender,
    /// False while the guard waits for the request to begin.
    has_begun: bool,
    /// The exit status of the command, once the guard has ended.
    status: Option<u8>,
    /// True if the guard was killed, so that it could not kill the descendants of the command.
    was_killed: bool,
}

impl Drop for Guard {
    /// Ends a guard that was never needed, which would otherwise be left as an orphan.
    fn drop(&mut self) {
        if !self.has_begun && self.status.is_none() && kill_process(self.pid, Signal::KILL).is_ok()
        {
            let _ = waitpid(Some(self.pid), WaitOptions::empty());
        }
    }
}

/// A command and all its descendants.
///
/// - Each of them is a descendant of this process until it has ended.
/// - Under a lock, a guard that ends by itself leaves no descendant of its command.
pub struct GuardedCommand {
    own: OwnProgram,
    children: Arrivals,
    guard: Option<Guard>,
}

impl GuardedCommand {
    /// Makes this process a subreaper. If a guard is killed, all other children are killed too.
    pub fn new(own: OwnProgram) -> io::Result<Self> {
        set_child_subreaper(Some(getpid()))?;
        Ok(Self { own, children: signal(SignalKind::child())?, guard: None })
    }

    /// Starts the guard ahead of its command, so that it revokes `lease` if this process dies.
    pub(crate) fn prepare(
        &mut self,
        command: &[OsString],
        socket: &Path,
        lease: HexId,
    ) -> io::Result<()> {
        self.waiting_guard(command)?.channel.lease(socket, lease);
        Ok(())
    }

    /// Starts `command` under a guard. `environment` is added to the environment of this process.
    /// The guard takes `hold` over if this process fails. Without `hold`, the command may leave a
    /// daemon behind, and nothing waits for that.
    pub fn start(
        &mut self,
        command: &[OsString],
        environment: &[(&str, &OsStr)],
        input: BorrowedFd<'_>,
        hold: Option<&Hold>,
    ) -> io::Result<()> {
        let guard = self.waiting_guard(command)?;
        guard.channel.begin(environment, input, hold)?;
        guard.has_begun = true;
        Ok(())
    }

    fn waiting_guard(&mut self, command: &[OsString]) -> io::Result<&mut Guard> {
        self.reap()?;
        if let Some(guard) = self.guard.take().filter(|guard| guard.status.is_none()) {
            assert!(!guard.has_begun, "one command at a time");
            return Ok(self.guard.insert(guard));
        }
        let (channel, theirs) = GuardSender::pair()?;
        let mut guard = self.own.command("__guard");
        guard.arg("--").args(command).stdin(Stdio::from(theirs));
        // A process group of its own: the terminal's interrupt reaches the command once, through
        // this process.
        let pid = Pid::from_child(&guard.process_group(0).spawn()?);
        let guard = Guard { pid, channel, has_begun: false, status: None, was_killed: false };
        Ok(self.guard.insert(guard))
    }

    /// Sends the current lease deadline to the guard.
    pub(crate) fn inform_guard(&self, hold: &Hold) {
        if let Some(guard) = &self.guard {
            guard.channel.confirm(hold);
        }
    }

    /// Sends a signal to the process group of the command.
    pub fn forward(&self, signal: Signal) {
        if let Some(guard) = self.running_guard() {
            // This fails if the command ends at this moment.
            let _ = kill_process(guard, signal);
        }
    }

    /// Sends SIGTERM to the command and every descendant.
    pub(crate) fn terminate(&self) -> io::Result<()> {
        if let Some(guard) = &self.guard {
            guard.channel.terminating();
        }
        self.processes()?.terminate();
        Ok(())
    }

    /// Kills the command and every descendant. Returns false if none was left.
    pub(crate) fn kill(&self) -> io::Result<bool> {
        let found = self.processes()?;
        found.signal(&[Signal::KILL]);
        Ok(!found.have_ended())
    }

    /// Searches below the guard, because this process may have inherited children from a shell.
    fn processes(&self) -> io::Result<Descendants> {
        Descendants::of(self.running_guard().unwrap_or_else(getpid))
    }

    fn running_guard(&self) -> Option<Pid> {
        self.guard.as_ref().filter(|guard| guard.status.is_none()).map(|guard| guard.pid)
    }

    /// Waits until the command and all its descendants have ended and were reaped, and returns the
    /// exit status of the command. This future may be dropped at any time.
    pub async fn ended(&mut self) -> io::Result<u8> {
        self.ended_noting(|_| {}).await
    }

    /// Like [`ended`](Self::ended). `note` learns which descendants have outlived the command.
    pub(crate) async fn ended_noting(&mut self, note: impl Fn(&str)) -> io::Result<u8> {
        loop {
            let no_child_left = self.reap()?;
            let guard = self.guard.as_ref().expect("a command was started");
            if guard.status.is_none() && !no_child_left {
                tokio::select! {
                    _ = self.children.recv() => {}
                    Some(text) = guard.channel.next_note() => note(&text),
                }
                continue;
            }
            if no_child_left || !guard.was_killed {
                if guard.channel.take_handled_sigint() {
                    interrupt::forget();
                }
                // As process 1 of a container, this process may have other children.
                return Ok(guard.status.unwrap_or(FAILED));
            }
            // The kernel killed the command together with its guard. The other descendants are now
            // children of this process.
            self.kill()?;
            tokio::time::sleep(KILL_AGAIN_AFTER).await;
        }
    }

    /// Returns true if it is certain that the command, which has ended, was never executed.
    pub(crate) fn was_not_started(&self) -> bool {
        self.guard.as_ref().is_some_and(|guard| guard.channel.was_not_started())
    }

    /// Reaps orphans while no command runs. As process 1 of a container, this process gets orphans
    /// at any time. Returns only errors. This future may be dropped at any time.
    pub async fn reap_orphans(&mut self) -> io::Result<Infallible> {
        loop {
            self.reap()?;
            self.children.recv().await;
        }
    }

    /// Reaps all children that have ended. Returns true if this process has no children left.
    fn reap(&mut self) -> io::Result<bool> {
        let reaped = reap()?;
        for ended in &reaped.ended {
            if let Some(guard) = self.guard.as_mut().filter(|guard| guard.pid == ended.pid) {
                guard.status = Some(ended.status);
                guard.was_killed = ended.killed;
            }
        }
        // A stopped guard would neither pass on signals nor notice the end of the command.
        if self.running_guard().is_some_and(is_stopped) {
            self.forward(Signal::CONT);
        }
        Ok(reaped.no_child_left)
    }
}
