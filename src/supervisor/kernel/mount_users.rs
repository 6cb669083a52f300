//! Finds and kills the processes that keep a mount busy (proc(5)).
//!
//! Processes are matched by mount ID, not by device, because a bind mount shares its file system
//! with others. Nothing here accesses the mounted file system, which may hang.

use std::collections::BTreeSet;
use std::fs::{self, DirEntry};
use std::path::{Path, PathBuf};

use rustix::process::{Pid, Signal, getpid};

use super::disk::Disk;
use super::process::Process;
use super::procfs::{entries, field, ids_in, mount_id_at, mounts_of, read};

/// Sends SIGKILL to the processes that use the mount at `point`, and returns a report for each.
pub(crate) fn kill_users(point: &str) -> Vec<String> {
    let Some(mount) = Mount::at(point) else { return Vec::new() };
    kill_all(point, |thread| mount.is_used_by(thread))
}

/// Does the same for the copies that other namespaces have kept of a disk that the host has
/// unmounted.
pub(crate) fn kill_users_of_copies(disk: &Disk) -> Vec<String> {
    if !disk.mounts_of(Pid::INIT).is_empty() {
        return Vec::new();
    }
    let copies = disk.namespaces().into_iter().flat_map(|pid| disk.mounts_of(pid));
    let ids = copies.map(|copy| copy.id).collect();
    let mount = Mount { point: &disk.point, ids, sockets: BTreeSet::new() };
    kill_all(&disk.point, |thread| mount.is_used_by(thread))
}

/// Also kills the idle processes that have such a copy. The kernel lets nobody unmount one that a
/// user namespace has inherited, so the only alternative is to reset the host.
pub(crate) fn kill_owners_of_copies(disk: &Disk) -> Vec<String> {
    let has_disk = |pid| !disk.mounts_of(pid).is_empty();
    kill_all(&disk.point, |thread| has_disk(thread) && !has_disk(Pid::INIT))
}

/// Spares PID 1, the daemon and this process.
fn kill_all(point: &str, is_in_the_way: impl Fn(Pid) -> bool) -> Vec<String> {
    let daemon = std::env::current_exe().unwrap_or_default().with_file_name("quorumd");
    let kill = |pid: Pid| {
        // This precedes the check, so that the signal cannot reach a successor of the process.
        let process = Process::open(pid)?;
        // The main thread may have ended, and then shows nothing.
        let (thread, program) = ids_in(&format!("/proc/{pid}/task"))
            .find_map(|it| Some((it, fs::read_link(format!("/proc/{it}/exe")).ok()?)))?;
        let is_daemon =
            daemon == Path::new(program.to_string_lossy().trim_end_matches(" (deleted)"));
        if is_daemon || !is_in_the_way(thread) || !process.signal(Signal::KILL) {
            return None;
        }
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
        // The last mount at a point is the topmost one.
        let original = mounts_of(Pid::INIT).into_iter().rfind(|mount| mount.point == point)?;
        let copies = ids_in("/proc").flat_map(mounts_of).filter(|mount| {
            mount.point == point
                && mount.device_number == original.device_number
                && mount.root == original.root
        });
        let ids = copies.map(|mount| mount.id).collect();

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
            field(&read(&fdinfo), "mnt_id").is_some_and(|id| self.ids.contains(id))
        };
        let leads_here = |link: &str| {
            let read_own = |name: &str| read(&format!("/proc/self/{name}"));
            mount_id_at(&format!("/proc/{pid}/{link}"), read_own)
                .is_some_and(|id| self.ids.contains(&id))
        };
        let is_open_here = |fd: DirEntry| {
            is_here(format!("/proc/{pid}/fdinfo/{}", fd.file_name().display()))
                || fs::read_link(fd.path()).is_ok_and(|target| self.sockets.contains(&target))
        };
        // Opening a mapped file needs CAP_SYS_ADMIN, so its path stands in for its mount ID.
        let is_mapped = || {
            read(&format!("/proc/{pid}/maps"))
                .lines()
                .any(|it| ends_with_path_below(it, self.point))
                && mounts_of(pid).iter().any(|mount| self.ids.contains(&mount.id))
        };
        ["cwd", "root", "exe"].into_iter().any(leads_here)
            || entries(&format!("/proc/{pid}/fd")).any(is_open_here)
            || is_mapped()
    }
}

fn ends_with_path_below(line: &str, point: &str) -> bool {
    line.find(" /").is_some_and(|at| Path::new(&line[at + 1..]).starts_with(point))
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
