//! Finds files that give power over a node, and are open to other users.
//!
//! The daemon still uses them: the harm may be done, and refusing to start would add an outage.
//! Only a voter without data refuses a public secret (`daemon/files/volume.rs`).

use std::collections::BTreeSet;
use std::fs;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags, StatVfsMountFlags, open, statvfs};

/// Container engines and systemd deliver secrets here, where there are no other users.
const SECRET_MOUNTS: [&str; 3] = ["/run/secrets", "/var/run/secrets", "/run/credentials"];

/// The files of a node that other users must not get at.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GuardedFiles {
    /// Private keys, which they must neither read nor change.
    pub keys: Vec<PathBuf>,
    /// Files that they must not change.
    pub others: Vec<PathBuf>,
    /// The cluster's secret or the join token, which they must not read.
    pub secret: Option<PathBuf>,
}

impl GuardedFiles {
    /// Returns a warning for each of the files, and of their directories, that is too open.
    pub fn exposures(&self) -> Vec<String> {
        let directories = self.keys.iter().chain(&self.others).filter_map(|file| file.parent());
        let others = self.others.iter().filter(|file| !self.keys.contains(file));
        let others: BTreeSet<&Path> = others.map(PathBuf::as_path).chain(directories).collect();
        let keys = self.keys.iter().filter_map(|key| open_key(key));
        let secret = self.secret.as_deref().and_then(public_secret);
        keys.chain(secret).chain(others.into_iter().filter_map(changeable)).collect()
    }
}

/// Returns what to do if every user of this host can read a file with a secret or a token.
pub fn public_secret(file: &Path) -> Option<String> {
    let mode = secret_mode(file)?;
    let is_open = |directory: &Path| directory.metadata().is_ok_and(|it| it.mode() & 0o001 != 0);
    let is_reachable = file.canonicalize().ok()?.ancestors().skip(1).all(is_open);
    (mode & 0o004 != 0 && is_reachable).then(|| {
        format!(
            "all users of this host can read {0} (mode {mode:04o}): run `chmod 600 {0}`, and \
             replace its content if somebody may have copied it",
            file.display()
        )
    })
}

/// Returns a warning if only a group or a closed directory keeps a secret from being public.
pub fn loose_secret(file: &Path) -> Option<String> {
    (secret_mode(file)? & 0o044 != 0 && public_secret(file).is_none()).then(|| {
        format!("other users may be able to read the secret: run `chmod 600 {}`", file.display())
    })
}

/// Returns `None` if the mode says nothing: for a pipe, and for what a container engine mounts.
fn secret_mode(file: &Path) -> Option<u32> {
    let found = file.metadata().ok().filter(fs::Metadata::is_file)?;
    let target = file.canonicalize().ok()?;
    let is_delivered =
        SECRET_MOUNTS.iter().any(|it| file.starts_with(it) || target.starts_with(it));
    (!is_delivered && !is_mounted_read_only(file)).then_some(found.mode() & 0o777)
}

fn open_key(key: &Path) -> Option<String> {
    let mode = key.metadata().ok()?.mode() & 0o777;
    let strangers = if is_mounted_read_only(key) { 0o005 } else { 0o027 };
    (mode & strangers != 0).then(|| {
        format!(
            "the private key {0} can be read or changed by other users (mode {mode:04o}): run \
             `chmod 600 {0}`, and replace the key if somebody may have copied it",
            key.display()
        )
    })
}

fn changeable(path: &Path) -> Option<String> {
    let found = path.metadata().ok()?;
    let mode = found.mode() & 0o7777;
    // A group with the number of the owner is, by convention, the owner's alone.
    let strangers = if found.gid() == found.uid() { 0o002 } else { 0o022 };
    // In a sticky directory, nobody can replace the files of others.
    let is_sticky = found.is_dir() && mode & 0o1000 != 0;
    (mode & strangers != 0 && !is_sticky && !is_mounted_read_only(path)).then(|| {
        format!(
            "{0} can be changed by other users (mode {mode:04o}): run `chmod go-w {0}`",
            path.display()
        )
    })
}

/// Returns true if a container engine has mounted the path or its directory read-only, whatever its
/// mode. A larger read-only tree does not count: it is the daemon's sandbox, and binds nobody else.
fn is_mounted_read_only(path: &Path) -> bool {
    let directory = if path.is_dir() { None } else { path.parent() };
    statvfs(path).is_ok_and(|it| it.f_flag.contains(StatVfsMountFlags::RDONLY))
        && (is_mount(path) || directory.is_some_and(is_mount))
}

/// Returns true if the path leads to the root of a mount.
///
/// statx(2) tells this only since Linux 5.8, and device numbers do not show a bind mount.
fn is_mount(path: &Path) -> bool {
    let Ok(path) = path.canonicalize() else { return false };
    let Some(parent) = path.parent() else { return true };
    match (mount_id(&path), mount_id(parent)) {
        (Some(own), Some(outer)) => own != outer,
        _ => false,
    }
}

/// Returns the ID of the mount that contains the path (proc_pid_fdinfo(5)).
fn mount_id(path: &Path) -> Option<u64> {
    let file = open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).ok()?;
    let info = fs::read_to_string(format!("/proc/self/fdinfo/{}", file.as_raw_fd())).ok()?;
    let id = info.lines().find_map(|line| line.strip_prefix("mnt_id:"))?;
    id.trim().parse().ok()
}
