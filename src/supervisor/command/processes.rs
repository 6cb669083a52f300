//! Finds, signals and reaps all descendants of a process, even those that left its process group or
//! session.
//!
//! The callers, `guard.rs` and `guarded.rs`, are subreapers (PR_SET_CHILD_SUBREAPER). So a
//! process whose parent has ended is still their descendant.

use std::collections::BTreeMap;
use std::fs;
use std::io;

use quorumd_support::os::ProcessStat;
use rustix::process::{Pid, Signal, WaitOptions, WaitStatus, getpid, wait};

use crate::kernel::process::Process;

/// Sends this process a signal that it ignores. A seccomp filter that kills the callers of pidfds
/// must strike before the command starts, and not when the command has to stop.
pub(crate) fn rehearse_signal() {
    if let Some(process) = Process::open(getpid()) {
        process.signal(Signal::URG);
    }
}

/// Returns true if a signal has stopped the process.
pub(crate) fn is_stopped(pid: Pid) -> bool {
    ProcessStat::read(pid.as_raw_pid()).is_ok_and(|stat| stat.state == 'T')
}

/// Returns the process group of a process, unless it has no id in this pid namespace.
pub(crate) fn group_of(pid: Pid) -> Option<Pid> {
    Pid::from_raw(ProcessStat::read(pid.as_raw_pid()).ok()?.group.max(0))
}

fn all_processes() -> io::Result<BTreeMap<i32, ProcessStat>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir("/proc")? {
        let name = entry?.file_name();
        let Some(pid) = name.to_str().and_then(|name| name.parse::<i32>().ok()) else { continue };
        // The process may have ended since the directory was read.
        if let Ok(stat) = ProcessStat::read(pid) {
            found.insert(pid, stat);
        }
    }
    Ok(found)
}

fn descendants_of(root: i32, processes: &BTreeMap<i32, ProcessStat>) -> Vec<(i32, ProcessStat)> {
    let mut children: BTreeMap<i32, Vec<i32>> = BTreeMap::new();
    for (pid, stat) in processes {
        children.entry(stat.parent).or_default().push(*pid);
    }
    let mut found = Vec::new();
    let mut open = vec![root];
    while let Some(parent) = open.pop() {
        // An id may have been reused while /proc was read, so that parents form a cycle. Removing
        // the entry ends the loop even then.
        for child in children.remove(&parent).unwrap_or_default() {
            if let Some(stat) = processes.get(&child) {
                found.push((child, *stat));
                open.push(child);
            }
        }
    }
    found
}

/// Returns the living descendants of `root`, without `root` itself.
pub fn descendants(root: Pid) -> io::Result<Vec<Pid>> {
    let processes = all_processes()?;
    let found = descendants_of(root.as_raw_pid(), &processes);
    Ok(found
        .into_iter()
        .filter(|(_, stat)| !stat.has_ended())
        .filter_map(|(p, _)| Pid::from_raw(p))
        .collect())
}

/// The descendants of a process at one time. Those that are forked later are missing, so callers
/// search again until none is left.
#[derive(Debug, Default)]
pub(crate) struct Descendants(Vec<(i32, ProcessStat)>);

impl Descendants {
    /// Reads all processes of the host, which can take a second if it is busy.
    pub(crate) fn of(root: Pid) -> io::Result<Self> {
        let mut found = descendants_of(root.as_raw_pid(), &all_processes()?);
        // Those that have left the command's process group come first, because the guard kills
        // that group with one call. Their groups are younger, and so usually have greater ids.
        found.sort_by_key(|(_, stat)| std::cmp::Reverse(stat.group));
        Ok(Self(found))
    }

    pub(crate) fn have_ended(&self) -> bool {
        self.0.iter().all(|(_, stat)| stat.has_ended())
    }

    pub(crate) fn terminate(&self) {
        // A script whose child ended first would go on to its next command, or skip its trap.
        let mut oldest_first = self.0.clone();
        oldest_first.sort_by_key(|(pid, stat)| (stat.start_ticks, *pid));

        // Stopped processes handle SIGTERM only after they continue.
        Self(oldest_first).signal(&[Signal::TERM, Signal::CONT]);
    }

    /// Also signals those that look ended, as a process does whose first thread has ended.
    pub(crate) fn signal(&self, signals: &[Signal]) {
        for (raw, stat) in &self.0 {
            let Some(process) = Pid::from_raw(*raw).and_then(Process::open) else { continue };
            // The id may belong to another process by now.
            if process.start_ticks == stat.start_ticks {
                for signal in signals {
                    process.signal(*signal);
                }
            }
        }
    }
}

/// A child that has ended.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EndedChild {
    pub(crate) pid: Pid,
    /// The exit status as a shell reports it.
    pub(crate) status: u8,
    /// True if a signal ended the process.
    pub(crate) killed: bool,
}

/// The result of [`reap`].
#[derive(Debug, Default)]
pub(crate) struct Reaped {
    /// The children that have ended since the last call.
    pub(crate) ended: Vec<EndedChild>,
    /// True if no child is left. A subreaper then has no descendants left either.
    pub(crate) no_child_left: bool,
}

/// Reaps all children that have ended, including adopted orphans. Does not wait.
pub(crate) fn reap() -> io::Result<Reaped> {
    let mut reaped = Reaped::default();
    loop {
        match wait(WaitOptions::NOHANG) {
            Ok(Some((pid, status))) => {
                let killed = status.signaled();
                reaped.ended.push(EndedChild { pid, status: shell_status(status), killed });
            }
            Ok(None) => return Ok(reaped),
            Err(rustix::io::Errno::CHILD) => {
                reaped.no_child_left = true;
                return Ok(reaped);
            }
            Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

/// Returns the exit status as a shell reports it: the code, or 128 plus the number of the signal.
pub(crate) fn shell_status(status: WaitStatus) -> u8 {
    let code = match (status.exit_status(), status.terminating_signal()) {
        (Some(code), _) => code & 0xff,
        (None, Some(signal)) => 128 + signal,
        (None, None) => 1,
    };
    u8::try_from(code).unwrap_or(u8::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descendants_are_found_at_any_depth_and_strangers_are_not() {
        let stat = |parent| ProcessStat { parent, group: 1, start_ticks: 1, state: 'S' };
        let processes =
            BTreeMap::from([(2, stat(1)), (3, stat(2)), (4, stat(3)), (5, stat(1)), (6, stat(6))]);
        let mut found: Vec<i32> =
            descendants_of(2, &processes).into_iter().map(|(pid, _)| pid).collect();
        found.sort_unstable();
        assert_eq!(found, [3, 4]);
        assert!(descendants_of(4, &processes).is_empty());
        assert_eq!(descendants_of(6, &processes).len(), 1, "a cycle does not loop forever");
    }

    #[test]
    fn a_real_child_is_seen() {
        let mut child = std::process::Command::new("sleep").arg("60").spawn().unwrap();
        let me = getpid();
        let pid = Pid::from_child(&child);
        assert!(descendants(me).unwrap().contains(&pid));
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(!descendants(me).unwrap().contains(&pid));
    }
}
