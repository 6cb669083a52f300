//! Finds and kills the processes that keep a mount busy (proc(5)).
//!
//! Processes are matched by mount ID, not by device, because a bind mount shares its file system
//! with others. Nothing here accesses the mounted file system, which may hang.

use std::collections::BTreeSet;
use std::fs::{self, DirEntry};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags, open};
use rustix::process::{Pid, PidfdFlags, Signal, getpid, pidfd_open, pidfd_send_signal};

/// Sends SIGKILL to the processes that use the mount at `point`, and returns a report for each.
/// Spares PID 1, the daemon and this process.
pub(super) fn kill_users(point: &str) -> Vec<String> {
    let Some(mount) = Mount::at(point) else { return Vec::new() };
    let daemon = std::env::current_exe().unwrap_or_default().with_file_name("quorumd");
    let kill = |pid: Pid| {
        // With a pidfd from before the check, the signal cannot reach a successor of the process.
        let process = pidfd_open(pid, PidfdFlags::empty()).ok()?;
        // The main thread may have ended, and then shows nothing.
        let (thread, program) = ids_in(&format!("/proc/{pid}/task"))
            .find_map(|it| Some((it, fs::read_link(format!("/proc/{it}/exe")).ok()?)))?;
        let is_daemon =
            daemon == Path::new(program.to_string_lossy().trim_end_matches(" (deleted)"));
        if is_daemon || !mount.is_used_by(thread) {
            return None;
        }
        pidfd_send_signal(process, Signal::KILL).ok()?;
        Some(format!("killed process {pid} ({program:?}), which kept {point} busy"))
    };
    ids_in("/proc").filter(|&pid| !pid.is_init() && pid != getpid()).filter_map(kill).collect()
}

/// A mount, together with its copies in other mount namespaces, which also keep it busy.
#[derive(Debug)]
struct Mount<'a> {
    point: &'a str,
    ids: BTreeSet<String>,
    /// The unix sockets that are bound to a path on the mount, as their links in `fd/` name them.
    sockets: BTreeSet<PathBuf>,
}

impl<'a> Mount<'a> {
    fn at(point: &'a str) -> Option<Self> {
        let escaped = |it: char| match it {
            ' ' | '\t' | '\n' | '\\' => format!("\\{:03o}", u32::from(it)),
            _ => it.to_string(),
        };
        let listed: String = point.chars().map(escaped).collect();
        // The sandbox of this process may hide the mount. The last line is the topmost one.
        let (_, source) = mounts_at(&listed, Pid::INIT).pop()?;
        let all = ids_in("/proc").flat_map(|pid| mounts_at(&listed, pid));
        let ids = all.filter(|(_, other)| *other == source).map(|(id, _)| id).collect();
        let sockets = read("/proc/1/net/unix");
        let sockets = sockets.lines().filter(|line| ends_with_path_below(line, point));
        let inodes = sockets.filter_map(|line| line.split_whitespace().nth(6));
        Some(Self {
            point,
            ids,
            sockets: inodes.map(|it| format!("socket:[{it}]").into()).collect(),
        })
    }

    fn is_used_by(&self, pid: Pid) -> bool {
        let is_here = |fdinfo: String| {
            let fdinfo = read(&fdinfo);
            let id = fdinfo.lines().find_map(|line| line.strip_prefix("mnt_id:"));
            id.is_some_and(|id| self.ids.contains(id.trim()))
        };
        let leads_here = |link: &str| {
            let flags = OFlags::PATH | OFlags::CLOEXEC;
            let target = open(format!("/proc/{pid}/{link}"), flags, Mode::empty());
            target.is_ok_and(|fd| is_here(format!("/proc/self/fdinfo/{}", fd.as_raw_fd())))
        };
        let is_open_here = |fd: DirEntry| {
            is_here(format!("/proc/{pid}/fdinfo/{}", fd.file_name().display()))
                || fs::read_link(fd.path()).is_ok_and(|target| self.sockets.contains(&target))
        };
        // Opening a mapped file needs CAP_SYS_ADMIN, so its path stands in for its mount ID.
        let is_mapped = || {
            let has_id =
                |line: &str| line.split(' ').next().is_some_and(|id| self.ids.contains(id));
            read(&format!("/proc/{pid}/maps"))
                .lines()
                .any(|it| ends_with_path_below(it, self.point))
                && read(&format!("/proc/{pid}/mountinfo")).lines().any(has_id)
        };
        ["cwd", "root", "exe"].into_iter().any(leads_here)
            || entries(&format!("/proc/{pid}/fd")).any(is_open_here)
            || is_mapped()
    }
}

/// Returns the mounts that a process has at a point: each ID, with its device and its directory
/// on that device.
fn mounts_at(listed_point: &str, pid: Pid) -> Vec<(String, String)> {
    let mount = |line: &str| match line.split(' ').collect::<Vec<_>>()[..] {
        [id, _, device, root, point, ..] if point == listed_point => {
            Some((id.to_owned(), format!("{device} {root}")))
        }
        _ => None,
    };
    read(&format!("/proc/{pid}/mountinfo")).lines().filter_map(mount).collect()
}

fn ends_with_path_below(line: &str, point: &str) -> bool {
    line.find(" /").is_some_and(|at| Path::new(&line[at + 1..]).starts_with(point))
}

fn ids_in(directory: &str) -> impl Iterator<Item = Pid> + use<> {
    entries(directory).filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?))
}

/// Returns no entries if the process has ended.
fn entries(directory: &str) -> impl Iterator<Item = DirEntry> + use<> {
    fs::read_dir(directory).into_iter().flatten().flatten()
}

/// Returns an empty text if the process has ended.
fn read(path: &str) -> String {
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned()
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn a_directory_or_an_open_file_keeps_a_mount_busy() {
        let mount = Mount::at("/proc").unwrap();
        for (directory, input, is_user) in [
            ("/proc/sys", "/dev/null", true),
            ("/", "/proc/version", true),
            ("/", "/dev/null", false),
        ] {
            let mut command = Command::new("sleep");
            command.arg("60").current_dir(directory).stdin(fs::File::open(input).unwrap());
            let mut child = command.spawn().unwrap();
            let found = mount.is_used_by(Pid::from_child(&child));
            child.kill().and_then(|()| child.wait()).unwrap();
            assert_eq!(found, is_user, "in {directory}, reading {input}");
        }
        assert!(Mount::at("/proc/version/none").is_none());
    }
}
