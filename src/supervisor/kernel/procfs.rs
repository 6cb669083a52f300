//! Reads processes and their mounts from `/proc` (proc(5)), without accessing any mounted disk.

use std::fs::{self, DirEntry};
use std::os::fd::AsRawFd as _;

use rustix::fs::{Mode, OFlags, open};
use rustix::process::Pid;

/// A line of proc_pid_mountinfo(5).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct MountInfo {
    pub(super) id: String,
    pub(super) parent_id: String,
    /// `MAJOR:MINOR`, which all mounts of one file system share.
    pub(super) device_number: String,
    /// The directory of the file system that is mounted.
    pub(super) root: String,
    pub(super) point: String,
    pub(super) file_system: String,
    pub(super) source: String,
}

impl MountInfo {
    /// Returns the mounts of a table, which lists the oldest first.
    pub(super) fn parse_table(table: &str) -> Vec<Self> {
        table.lines().filter_map(Self::parse).collect()
    }

    fn parse(line: &str) -> Option<Self> {
        let (mount, superblock) = line.split_once(" - ")?;
        let mut fields = mount.split(' ').take(5).chain(superblock.split(' ')).map(unescape);
        Some(Self {
            id: fields.next()?,
            parent_id: fields.next()?,
            device_number: fields.next()?,
            root: fields.next()?,
            point: fields.next()?,
            file_system: fields.next()?,
            source: fields.next()?,
        })
    }
}

fn unescape(field: &str) -> String {
    if !field.contains('\\') {
        return field.to_owned();
    }

    // The backslash comes last, because it must not begin another escape.
    [(r"\040", " "), (r"\011", "\t"), (r"\012", "\n"), (r"\043", "#"), (r"\134", r"\")]
        .iter()
        .fold(field.to_owned(), |text, (escape, character)| text.replace(escape, character))
}

/// Returns the mounts that a process sees. Those of PID 1 are the mounts of the host, which the
/// sandbox of this process may hide.
pub(super) fn mounts_of(pid: Pid) -> Vec<MountInfo> {
    MountInfo::parse_table(&read(&format!("/proc/{pid}/mountinfo")))
}

/// Returns the ID of the mount to which a path leads. `read_own` reads a file of this thread's
/// directory in `/proc`.
pub(super) fn mount_id_at(path: &str, read_own: impl Fn(&str) -> String) -> Option<String> {
    let target = open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).ok()?;
    let info = read_own(&format!("fdinfo/{}", target.as_raw_fd()));
    field(&info, "mnt_id").map(str::to_owned)
}

/// Returns the value of the line `NAME: VALUE`.
pub(super) fn field<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).map(str::trim)
}

/// Returns what messages call a process.
pub(super) fn describe(pid: Pid) -> String {
    let name = read(&format!("/proc/{pid}/comm"));
    format!("process {pid} ({})", name.trim_end().escape_debug())
}

/// Also names the unit of the process, which is what an operator would stop.
pub(super) fn describe_with_unit(pid: Pid) -> String {
    let groups = read(&format!("/proc/{pid}/cgroup"));
    let is_unit = |name: &&str| matches!(name.rsplit_once('.'), Some((_, "scope" | "service")));
    match groups.split(['/', '\n']).find(is_unit) {
        Some(unit) => format!("{} of {unit}", describe(pid)),
        None => describe(pid),
    }
}

pub(super) fn parse_id(text: &str) -> Option<Pid> {
    Pid::from_raw(text.parse().ok()?)
}

pub(super) fn ids_in(directory: &str) -> impl Iterator<Item = Pid> + use<> {
    entries(directory).filter_map(|entry| parse_id(entry.file_name().to_str()?))
}

/// Returns no entries if the process has ended.
pub(super) fn entries(directory: &str) -> impl Iterator<Item = DirEntry> + use<> {
    fs::read_dir(directory).into_iter().flatten().flatten()
}

/// Returns an empty text if the process has ended.
pub(super) fn read(path: &str) -> String {
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mount_point_may_contain_the_separators() {
        let line = r"7 1 8:0 / /a\040-\040b\134040 rw shared:1 master:2 - ext4 /dev/sda rw";
        let mount = MountInfo::parse(line).unwrap();
        assert_eq!(mount.point, r"/a - b\040");
        assert_eq!([mount.file_system, mount.source], ["ext4", "/dev/sda"]);
    }
}
