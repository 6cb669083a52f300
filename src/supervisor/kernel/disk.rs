//! Finds out whether a block device is still mounted in any namespace, and detaches idle copies.
//!
//! A new mount namespace begins with copies of all mounts, and unmounting on the host reaches
//! neither a private copy nor a bind mount such as that of `ReadWritePaths=`. The file system stays
//! alive, with its unwritten data, until its last mount is gone.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::Path;

use nix::mount::{MntFlags, umount2};
use nix::sched::{CloneFlags, setns, unshare};
use rustix::fs::{Mode, OFlags, major, minor, open, openat};
use rustix::io::Errno;
use rustix::process::Pid;
use serde::{Deserialize, Serialize};

use super::procfs::{MountInfo, describe_with_unit, ids_in, mount_id_at, mounts_of};

/// These file systems are made to be mounted on several hosts.
const CLUSTER_FILE_SYSTEMS: [&str; 2] = ["gfs2", "ocfs2"];

/// A block device that a unit has mounted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Disk {
    pub(crate) device: String,
    device_number: String,
    file_system: String,
    pub(super) point: String,
}

impl Disk {
    /// Returns the disk that the host has mounted at `point`, if it was free before.
    pub(crate) fn mounted_at(point: &str) -> Option<Self> {
        Self::find(&mounts_of(Pid::INIT), point)
    }

    fn find(mounts: &[MountInfo], point: &str) -> Option<Self> {
        let mount = mounts.iter().rfind(|mount| mount.point == point)?;

        // A bind mount or a second subvolume shares its device with an older mount, which stays.
        let oldest = mounts.iter().find(|other| other.device_number == mount.device_number)?;
        let is_exclusive = oldest.point == point && is_for_one_host(mount);

        is_exclusive.then(|| Self {
            device: mount.source.clone(),
            device_number: mount.device_number.clone(),
            file_system: mount.file_system.clone(),
            point: point.to_owned(),
        })
    }

    /// Detaches the copies of the mount that nobody uses. Returns what still keeps the file system
    /// alive, or `None` if it is gone. This blocks for as long as the disk hangs.
    pub(crate) fn release(&self) -> Option<String> {
        let device = &self.device;
        if self.is_free() {
            return None;
        }

        // Somebody has made this mount on purpose, so its copies must stay too.
        if let Some(mount) = self.mounts_of(Pid::INIT).first() {
            return Some(format!("{device} is still mounted at {:?}", mount.point));
        }

        let mut obstacle = format!(
            "{device} is still in use, by an unmount that hangs, a file that is open after a lazy \
             unmount, or a mount namespace without processes"
        );
        for pid in self.namespaces() {
            if let Err(error) = self.detach_copies(pid) {
                let process = describe_with_unit(pid);
                obstacle =
                    format!("{device} is still mounted in the namespace of {process}: {error}");
            }
        }
        (!self.is_free()).then_some(obstacle)
    }

    /// Returns how many writes the device has completed, once the host has begun to unmount it.
    pub(crate) fn writes_while_unmounting(&self) -> Option<u64> {
        if !self.mounts_of(Pid::INIT).is_empty() {
            return None;
        }
        let number = block_device_number(&self.device)?;
        let path = format!("/sys/dev/block/{}:{}/stat", major(number), minor(number));
        fs::read_to_string(path).ok()?.split_whitespace().nth(4)?.parse().ok()
    }

    fn is_free(&self) -> bool {
        // A file system claims its device exclusively until it has written its last block.
        match open(&self.device, OFlags::RDONLY | OFlags::EXCL | OFlags::CLOEXEC, Mode::empty()) {
            Ok(_) => true,
            Err(Errno::BUSY) => false,
            // The device has vanished, or this process may not open it.
            Err(_) => !self.is_listed_by_its_driver() && self.namespaces().is_empty(),
        }
    }

    /// ext4, XFS and others have a directory for each live file system.
    fn is_listed_by_its_driver(&self) -> bool {
        let device = fs::read_link(format!("/sys/dev/block/{}", self.device_number));
        let driver = Path::new("/sys/fs").join(&self.file_system);
        device.is_ok_and(|path| path.file_name().is_some_and(|name| driver.join(name).exists()))
    }

    /// Returns one process of each mount namespace in which the disk is mounted.
    pub(super) fn namespaces(&self) -> Vec<Pid> {
        viewers().filter(|&pid| !self.mounts_of(pid).is_empty()).collect()
    }

    pub(super) fn mounts_of(&self, pid: Pid) -> Vec<MountInfo> {
        mounts_of(pid).into_iter().filter(|mount| self.is_source_of(mount)).collect()
    }

    fn is_source_of(&self, mount: &MountInfo) -> bool {
        // The number of a btrfs is anonymous, and may go to another file system once it is free.
        mount.device_number == self.device_number && mount.source == self.device
    }

    fn detach_copies(&self, pid: Pid) -> io::Result<()> {
        // The thread stays in the namespace that it enters, so nothing else may use it.
        std::thread::scope(|scope| {
            let thread = std::thread::Builder::new();
            let detaching = thread.spawn_scoped(scope, || self.enter_and_unmount(pid))?;
            detaching.join().expect("unmounting does not panic")
        })
    }

    fn enter_and_unmount(&self, pid: Pid) -> io::Result<()> {
        // The `/proc` of the other namespace may not show this thread.
        let own = File::open("/proc/thread-self")?;
        let read_own = |name: &str| {
            let mut bytes = Vec::new();
            if let Ok(file) = openat(&own, name, OFlags::CLOEXEC, Mode::empty()) {
                // After an error the copy stays, and the caller finds the disk busy.
                let _ = File::from(file).read_to_end(&mut bytes);
            }
            String::from_utf8_lossy(&bytes).into_owned()
        };
        unshare(CloneFlags::CLONE_FS)?;
        setns(File::open(format!("/proc/{pid}/ns/mnt"))?, CloneFlags::CLONE_NEWNS)?;

        // An unmount may uncover other mounts or propagate to them, so each step reads them again.
        loop {
            let mounts = MountInfo::parse_table(&read_own("mountinfo"));
            let Some(mount) = self.next_to_unmount(&mounts) else { return Ok(()) };
            if mount_id_at(&mount.point, read_own).as_ref() != Some(&mount.id) {
                return Err(io::Error::other(format!("another mount covers {:?}", mount.point)));
            }

            // A lazy unmount would leave open files writable, and would only hide their process.
            match umount2(&*mount.point, MntFlags::UMOUNT_NOFOLLOW) {
                Err(nix::errno::Errno::EINVAL) => {
                    return Err(io::Error::other("a user namespace locks it, so end the process"));
                }
                result => result?,
            }
        }
    }

    /// Returns the newest mount of the disk, or a mount on top of it that keeps it busy.
    fn next_to_unmount<'a>(&self, mounts: &'a [MountInfo]) -> Option<&'a MountInfo> {
        let mut next = mounts.iter().rfind(|mount| self.is_source_of(mount))?;
        while let Some(child) = mounts.iter().rfind(|it| it.parent_id == next.id && *it != next) {
            next = child;
        }

        // Unmounting one's own root only makes the file system read-only.
        (next.point != "/").then_some(next)
    }
}

/// Describes a mount of `device` that forbids a unit to mount it. The new mount would reuse that
/// file system, whose cache does not have what other hosts have written, and could never end it.
pub(crate) fn earlier_mount(device: &str) -> Option<String> {
    let wanted = block_device_number(device)?;
    let mount_of = |pid: Pid| {
        let mut mounts = mounts_of(pid).into_iter().filter(is_for_one_host);
        mounts.find(|mount| block_device_number(&mount.source) == Some(wanted))
    };

    if let Some(MountInfo { point, file_system, .. }) = mount_of(Pid::INIT) {
        // The root disk is not shared, and a btrfs has a mount for each subvolume.
        let is_intended = point == "/" || file_system == "btrfs";
        return (!is_intended).then(|| format!("{device} is already mounted at {point:?}"));
    }
    let process = viewers().find(|&pid| mount_of(pid).is_some())?;
    Some(format!("{} has a stale mount of {device}", describe_with_unit(process)))
}

fn block_device_number(path: &str) -> Option<u64> {
    // The sandbox of this process has no devices.
    let relative = path.strip_prefix('/').filter(|rest| rest.starts_with("dev/"))?;
    let node = fs::metadata(Path::new("/proc/1/root").join(relative)).ok()?;
    node.file_type().is_block_device().then(|| node.rdev())
}

fn is_for_one_host(mount: &MountInfo) -> bool {
    mount.source.starts_with("/dev/") && !CLUSTER_FILE_SYSTEMS.contains(&&*mount.file_system)
}

/// Returns one process for each distinct table of mounts.
fn viewers() -> impl Iterator<Item = Pid> {
    let mut viewers = BTreeMap::new();
    for pid in ids_in("/proc") {
        // A process sees only the mounts below its root.
        let view = ["ns/mnt", "root"].map(|link| fs::read_link(format!("/proc/{pid}/{link}")).ok());
        viewers.entry(view).or_insert(pid);
    }
    viewers.into_values()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &str = "\
        1 1 254:0 / / rw - ext4 /dev/vda rw\n\
        2 1 254:0 /var/a /bound rw - ext4 /dev/vda rw\n\
        3 1 0:30 / /data rw - autofs systemd-1 rw\n\
        4 3 8:0 / /data rw - xfs /dev/sda rw\n\
        5 4 0:31 / /data/tmp rw - tmpfs tmpfs rw\n\
        6 1 8:0 /backups /export rw - xfs /dev/sda rw\n\
        7 1 8:16 / /cluster rw - gfs2 /dev/sdb rw";

    #[test]
    fn only_the_first_mount_of_a_block_device_must_free_it() {
        let mounts = MountInfo::parse_table(TABLE);
        assert_eq!(Disk::find(&mounts, "/data").unwrap().device, "/dev/sda");
        for point in ["/bound", "/data/tmp", "/export", "/cluster", "/missing"] {
            assert_eq!(Disk::find(&mounts, point), None, "{point}");
        }
    }

    #[test]
    fn only_the_copies_and_the_mounts_on_top_of_them_are_detached() {
        let mut mounts = MountInfo::parse_table(TABLE);
        let disk = Disk::find(&mounts, "/data").unwrap();

        let mut detached = Vec::new();
        while let Some(next) = disk.next_to_unmount(&mounts).cloned() {
            mounts.retain(|mount| *mount != next);
            detached.push(next.point);
        }
        assert_eq!(detached, ["/export", "/data/tmp", "/data"]);
    }
}
