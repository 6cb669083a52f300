//! Reads the groups, the control group and the unit of a caller's process.
//!
//! The control group comes from `/proc`, and only while the process lives. `access.rs` uses all
//! three for its rules.

use std::collections::BTreeSet;
use std::ffi::CString;
use std::fs;
use std::os::unix::fs::MetadataExt;

use nix::unistd::{Gid, User, getgrouplist};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::block_in_place;

use super::Caller;

impl Caller {
    /// Returns all groups that the process had when it connected. On a loopback port, returns the
    /// groups of the user.
    pub fn groups(&self) -> BTreeSet<u32> {
        if self.is_user_only {
            // The database of users may be on a disk or a server that hangs.
            return off_serving_threads(|| groups_of_user(self.uid));
        }
        self.supplementary_groups.iter().copied().chain([self.gid]).collect()
    }

    /// Returns the control group of the process, as a path in the hierarchy that this daemon sees.
    pub fn cgroup(&self) -> Option<String> {
        let process = self.process.as_ref()?;
        let read_cgroups = |pid| fs::read_to_string(format!("/proc/{pid}/cgroup"));
        // The read needs a lock of the kernel, which is held while any process changes its group.
        cgroup_of(&off_serving_threads(|| process.read_while_alive(read_cgroups)).ok()?)
    }
}

/// Runs a read that may hang, while another thread serves the other requests. A runtime with a
/// single thread cannot hand them over, so an agent calls this only from `spawn_blocking`.
pub(super) fn off_serving_threads<T>(read: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|it| it.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => block_in_place(read),
        _ => read(),
    }
}

/// Returns the groups of a user in the database of users (getgrouplist(3)).
fn groups_of_user(uid: u32) -> BTreeSet<u32> {
    let Ok(Some(user)) = User::from_uid(uid.into()) else { return BTreeSet::new() };
    let name = CString::new(user.name).unwrap_or_default();
    let groups = getgrouplist(&name, user.gid).unwrap_or_default();
    groups.into_iter().chain([user.gid]).map(Gid::as_raw).collect()
}

/// Returns the path in the unified hierarchy, or in systemd's own hierarchy if there is none
/// (cgroups(7)).
fn cgroup_of(text: &str) -> Option<String> {
    let path = |named: fn(&str) -> bool| {
        text.lines().find_map(|line| {
            let (_, rest) = line.split_once(':')?;
            let (controllers, path) = rest.split_once(':')?;
            named(controllers).then(|| path.to_owned())
        })
    };
    let unified = path(str::is_empty).filter(|path| path != "/");
    let path = unified.or_else(|| path(|names| names == "name=systemd"));
    // A path outside of this daemon's cgroup namespace cannot be compared with a rule.
    path.or_else(|| Some("/".to_owned())).filter(|path| !path.split('/').any(|part| part == ".."))
}

/// Returns the first part of the path that is no slice. The host's administrator has put the
/// process there. Everything below may be delegated to the process itself, so it proves nothing.
pub(super) fn unit_of(cgroup: &str) -> Option<String> {
    let parts = cgroup.split('/').filter(|part| !part.is_empty());
    let unit = parts.into_iter().find(|part| !part.ends_with(".slice"))?;
    // systemd puts a `_` in front of names that could be mistaken for a file of the kernel.
    let unit = unit.strip_prefix('_').unwrap_or(unit);
    unit.contains('.').then(|| unit.to_owned())
}

/// The ids that the kernel shows for all users and groups of other user namespaces
/// (user_namespaces(7)).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct OverflowIds {
    pub(super) uid: u32,
    pub(super) gid: u32,
}

impl OverflowIds {
    /// Reads the ids from the kernel.
    pub(super) fn of_this_host() -> Self {
        let read = |name: &str| {
            let text = fs::read_to_string(format!("/proc/sys/kernel/{name}")).ok();
            text.and_then(|text| text.trim().parse().ok()).unwrap_or(65_534)
        };
        Self { uid: read("overflowuid"), gid: read("overflowgid") }
    }
}

/// Returns true if this process sees the real ids of all users of the host. In its own user
/// namespace (`PrivateUsers=`) it sees the same id for all users that are not mapped there.
pub fn sees_all_users() -> bool {
    // A kernel without user namespaces does not have this file.
    fs::read_to_string("/proc/self/uid_map").map_or(true, |map| maps_all(&map))
}

/// Returns true if this process sees the control groups of its callers. As the only program of a
/// container it does not, unless the container shares the pid and cgroup namespaces of the host.
pub(super) fn sees_cgroups() -> bool {
    /// The kernel's first cgroup namespace always has this inode (`PROC_CGROUP_INIT_INO`).
    const OF_THE_HOST: u64 = 0xEFFF_FFFB;
    let is_private = fs::metadata("/proc/self/ns/cgroup").is_ok_and(|it| it.ino() != OF_THE_HOST);
    // In a container with a systemd of its own, daemon and callers are below the same root.
    let own = fs::read_to_string("/proc/self/cgroup").ok().and_then(|text| cgroup_of(&text));
    std::process::id() != 1 && !(is_private && own.as_deref() == Some("/"))
}

fn maps_all(map: &str) -> bool {
    let mut fields = map.split_whitespace();
    fields.next() == Some("0") && fields.next() == Some("0") && fields.next() == Some("4294967295")
}

#[cfg(test)]
mod tests {
    use super::{cgroup_of, maps_all, off_serving_threads, unit_of};

    #[tokio::test]
    async fn a_runtime_with_a_single_thread_can_read_too() {
        assert_eq!(off_serving_threads(|| 7), 7);
    }

    #[test]
    fn a_control_group_is_a_path_that_this_daemon_sees() {
        for (text, path) in [
            ("0::/system.slice/web.service\n", Some("/system.slice/web.service")),
            ("9:name=systemd:/a.slice\n1:cpu:/x\n0::/\n", Some("/a.slice")),
            ("1:cpu:/x\n", Some("/")),
            ("0::/../../elsewhere\n", None),
            ("0::/odd:name\n", Some("/odd:name")),
        ] {
            assert_eq!(cgroup_of(text).as_deref(), path, "{text:?}");
        }
    }

    #[test]
    fn only_the_topmost_unit_is_trusted() {
        for (cgroup, unit) in [
            ("/system.slice/web-1.service", Some("web-1.service")),
            ("/system.slice/system-web.slice/web@1.service/work", Some("web@1.service")),
            (
                "/user.slice/user-1000.slice/user@1000.service/app.slice/web-1.service",
                Some("user@1000.service"),
            ),
            ("/system.slice/_cgroup.x.service", Some("cgroup.x.service")),
            ("/user.slice/user-0.slice/session-3.scope", Some("session-3.scope")),
            ("/system.slice", None),
            ("/", None),
            ("/docker/0123", None),
        ] {
            assert_eq!(unit_of(cgroup).as_deref(), unit, "{cgroup}");
        }
    }

    #[test]
    fn own_user_namespace_is_detected() {
        assert!(maps_all("         0          0 4294967295\n"));
        assert!(!maps_all("         0       1000          1\n"));
        assert!(!maps_all("         0          0      65536\n"));
    }
}
