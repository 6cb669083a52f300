//! Reads the properties of a process from `/proc/<pid>` (proc_pid_stat(5), proc_pid_status(5)).
//!
//! `process.rs` ensures that the process id still belongs to the intended process.

use std::fs;
use std::io::{self, ErrorKind};

use rustix::time::{ClockId, clock_gettime};

/// Clock ticks per second in `/proc`: `USER_HZ`. It is 100 on every architecture that Rust's
/// standard library supports.
const TICKS_PER_SECOND: u64 = 100;

/// The user ids of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Owner {
    /// The user who started the process.
    pub(super) real: u32,
    /// The user whose rights the process has now.
    pub(super) effective: u32,
    /// The user whose rights the process can take back.
    pub(super) saved: u32,
}

/// Returns the user ids of a process.
pub(super) fn owner(pid: u32) -> io::Result<Owner> {
    let status = status(pid)?;
    let mut ids = numbers(&status, "Uid:");
    let mut id = || ids.next().ok_or_else(unexpected);
    Ok(Owner { real: id()?, effective: id()?, saved: id()? })
}

/// Returns the ids of a process in all pid namespaces to which it belongs. The first is its id in
/// the daemon's own namespace.
pub(super) fn namespace_pids(pid: u32) -> io::Result<Vec<u32>> {
    let pids: Vec<u32> = numbers(&status(pid)?, "NSpid:").collect();
    if pids.is_empty() { Err(unexpected()) } else { Ok(pids) }
}

/// Returns the parent of a process. Zero if the daemon cannot see the parent.
pub(super) fn parent(pid: u32) -> io::Result<u32> {
    numbers(&status(pid)?, "PPid:").next().ok_or_else(unexpected)
}

/// Returns the start time of a process, in clock ticks since the kernel started.
pub(super) fn start_ticks(pid: u32) -> io::Result<u64> {
    Ok(quorumd_support::os::ProcessStat::read(pid)?.start_ticks)
}

/// Returns the current time on the clock of [`start_ticks`].
pub(super) fn ticks_now() -> io::Result<u64> {
    let now = clock_gettime(ClockId::Boottime);
    let seconds = u64::try_from(now.tv_sec).map_err(|_| unexpected())?;
    let nanos = u64::try_from(now.tv_nsec).map_err(|_| unexpected())?;
    Ok(seconds * TICKS_PER_SECOND + nanos * TICKS_PER_SECOND / 1_000_000_000)
}

fn status(pid: u32) -> io::Result<String> {
    // The first line contains the program's name, which may not be valid UTF-8.
    let bytes = fs::read(format!("/proc/{pid}/status"))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

fn numbers(status: &str, field: &str) -> impl Iterator<Item = u32> {
    let line = status.lines().find_map(|line| line.strip_prefix(field)).unwrap_or_default();
    line.split_ascii_whitespace().filter_map(|number| number.parse().ok())
}

fn unexpected() -> io::Error {
    io::Error::new(ErrorKind::InvalidData, "a file in /proc has an unknown format")
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::{namespace_pids, owner, parent, start_ticks, ticks_now};

    #[test]
    fn a_process_is_described() {
        let before = ticks_now().unwrap();
        // The program's name looks like the end of the second field.
        let directory = tempfile::tempdir().unwrap();
        let program = directory.path().join("a) R 1 2");
        std::os::unix::fs::symlink("/bin/sleep", &program).unwrap();
        let mut child = Command::new(&program).arg("60").spawn().unwrap();
        let pid = child.id();
        let uid = rustix::process::geteuid().as_raw();
        assert_eq!(owner(pid).unwrap().effective, uid);
        assert_eq!(namespace_pids(pid).unwrap(), vec![pid]);
        assert_eq!(parent(pid).unwrap(), std::process::id());
        let started = start_ticks(pid).unwrap();
        assert!((before..=ticks_now().unwrap()).contains(&started), "{started}");
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(start_ticks(pid).is_err());
    }
}
