//! Signals and awaits a process that is not a child, with or without pidfds.
//!
//! Linux before 5.3 has no pidfds, and a seccomp profile may refuse either of their system calls.
//! The start time then tells the process from a later one with the same id.

use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;

use quorumd_support::os::ProcessStat;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::retry_on_intr;
use rustix::process::{Pid, PidfdFlags, Signal, kill_process, pidfd_open, pidfd_send_signal};

const POLL_EVERY: Duration = Duration::from_millis(20);

pub(crate) struct Process {
    pid: Pid,
    pidfd: Option<OwnedFd>,
    pub(crate) start_ticks: u64,
}

impl Process {
    /// Returns the process that has this id now.
    pub(crate) fn open(pid: Pid) -> Option<Self> {
        let pidfd = pidfd_open(pid, PidfdFlags::empty()).ok();
        Some(Self { pid, pidfd, start_ticks: ProcessStat::read(pid).ok()?.start_ticks })
    }

    /// Returns false if the process has ended, or belongs to another user.
    pub(crate) fn signal(&self, signal: Signal) -> bool {
        if self.pidfd.as_ref().is_some_and(|pidfd| pidfd_send_signal(pidfd, signal).is_ok()) {
            return true;
        }

        // To reuse the id between these two calls, the kernel would have to reach it just then.
        self.stat().is_some() && kill_process(self.pid, signal).is_ok()
    }

    /// Blocks until the process has ended.
    pub(crate) fn wait(&self) -> io::Result<()> {
        if let Some(pidfd) = &self.pidfd {
            retry_on_intr(|| poll(&mut [PollFd::new(pidfd, PollFlags::IN)], None))?;
            return Ok(());
        }

        while self.stat().is_some_and(|stat| !stat.has_ended()) {
            std::thread::sleep(POLL_EVERY);
        }
        Ok(())
    }

    fn stat(&self) -> Option<ProcessStat> {
        ProcessStat::read(self.pid).ok().filter(|stat| stat.start_ticks == self.start_ticks)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_a_pidfd_the_start_time_identifies_the_process() {
        let mut child = std::process::Command::new("sleep").arg("600").spawn().unwrap();
        let Process { pid, start_ticks, .. } = Process::open(Pid::from_child(&child)).unwrap();
        let predecessor = Process { pid, pidfd: None, start_ticks: start_ticks - 1 };
        assert!(!predecessor.signal(Signal::KILL));

        let process = Process { pid, pidfd: None, start_ticks };
        assert!(process.signal(Signal::KILL));
        process.wait().unwrap();
        assert!(ProcessStat::read(pid).unwrap().has_ended());
        child.wait().unwrap();
    }
}
