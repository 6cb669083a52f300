//! Refers to one process through a pidfd, so that it is never confused with a later process that
//! has the same process id.
//!
//! `bindings.rs` ends leases when a process exits, and `target.rs` decides which processes a caller
//! may name.

use std::fmt;
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use nix::sys::socket::{getsockopt, sockopt};
use quorumd_support::os::watch_readable;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{fstat, fstatfs};
use rustix::process::{Pid, PidfdFlags, pidfd_open};
use tokio::net::UnixStream;

use super::ProcessIdentity;
use super::identity::Mark;
use super::proc_files::{self, Owner};

/// A process that was alive when this was created. The pidfd refers to this process for ever. The
/// kernel may reuse the process id after the process has ended and was reaped.
pub struct Process {
    pidfd: OwnedFd,
    pid: u32,
    identity: ProcessIdentity,
}

/// The result of a search for a process that an earlier daemon saw.
#[derive(Debug)]
pub enum Found {
    /// The process still runs.
    Alive(Process),
    /// The process has certainly ended.
    Ended,
    /// This daemon cannot determine it: it does not see the same processes as the earlier one.
    Unknown,
}

/// The type of the file system that contains the inodes of pidfds (`PID_FS_MAGIC`).
const PIDFS_MAGIC: i64 = 0x5049_4446;

impl Process {
    /// Opens the process that connected. `pid` is its id in the daemon's pid namespace, or zero if
    /// that namespace does not show it.
    pub(super) fn of_peer(socket: &UnixStream, pid: u32, uid: u32) -> io::Result<Self> {
        match getsockopt(socket, sockopt::PeerPidfd) {
            Ok(pidfd) => Ok(Self::from_pidfd(pidfd, pid)),
            // Linux before 6.5 does not know this option. Any other error means that the process
            // has ended.
            Err(nix::errno::Errno::ENOPROTOOPT) => Self::of_peer_by_pid(pid, uid),
            Err(error) => Err(error.into()),
        }
    }

    /// Opens the process that connected, by its process id only.
    ///
    /// If the process has ended, the kernel may have given its id to another process, which would
    /// be opened instead. So the process must belong to the user who connected, and must have
    /// started before now. The kernel reuses an id only after all others, which hardly happens
    /// between a connect and its accept.
    pub(super) fn of_peer_by_pid(pid: u32, uid: u32) -> io::Result<Self> {
        let now = proc_files::ticks_now()?;
        let process = Self::open(pid)?;
        let owner = process.read_while_alive(proc_files::owner)?;
        let started = process.read_while_alive(proc_files::start_ticks)?;
        if owner.effective != uid || started > now {
            return Err(ErrorKind::NotFound.into());
        }
        Ok(process)
    }

    /// Opens the process that has this id now, in the daemon's pid namespace.
    pub fn open(pid: u32) -> io::Result<Self> {
        let number = i32::try_from(pid).ok().and_then(Pid::from_raw);
        let number = number.ok_or(ErrorKind::NotFound)?;
        Ok(Self::from_pidfd(pidfd_open(number, PidfdFlags::empty())?, pid))
    }

    /// Says why this daemon cannot open any process, if that is so.
    pub(crate) fn why_unsupported() -> Option<&'static str> {
        let error = Self::open(std::process::id()).err()?;
        matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::Unsupported).then_some(
            "the daemon cannot watch processes without pidfd_open(2): run it on Linux 5.3 or \
             newer, and allow that call in its seccomp profile",
        )
    }

    /// Looks for a process that an earlier daemon saw. `kept` is its pidfd, if systemd kept one.
    pub fn find(identity: &ProcessIdentity, kept: Option<OwnedFd>) -> Found {
        // Another kernel may still be running, if this host has booted from a copy of its disk.
        if identity.is_of_this_kernel() != Some(true) {
            return Found::Unknown;
        }
        if let Some(pidfd) = kept
            && let Some(found) = Self::kept(identity, pidfd)
        {
            return found;
        }
        if !identity.has_pid_here() {
            return Found::Unknown;
        }
        match Self::open(identity.pid()) {
            Ok(process) if process.identity.mark() == Mark::Unreadable => Found::Unknown,
            Ok(process) if process.identity == *identity && process.is_alive() => {
                Found::Alive(process)
            }
            Ok(_) => Found::Ended,
            // The process has ended, or its id now belongs to a thread.
            Err(error) if is_no_process(&error) => Found::Ended,
            Err(_) => Found::Unknown,
        }
    }

    /// Checks a pidfd that systemd kept. Returns `None` if it belongs to another process.
    fn kept(identity: &ProcessIdentity, pidfd: OwnedFd) -> Option<Found> {
        let process = Self { pidfd, pid: identity.pid(), identity: identity.clone() };
        if inode_mark(process.as_fd()) != Some(identity.mark()) {
            return None;
        }
        Some(if process.is_alive() { Found::Alive(process) } else { Found::Ended })
    }

    fn from_pidfd(pidfd: OwnedFd, pid: u32) -> Self {
        let mark = inode_mark(pidfd.as_fd()).unwrap_or_else(|| start_mark(pidfd.as_fd(), pid));
        Self { pidfd, pid, identity: ProcessIdentity::here(pid, mark) }
    }

    /// Returns the process id in the daemon's pid namespace. Zero if that namespace does not show
    /// it.
    pub fn pid(&self) -> u32 {
        self.pid
    }

    /// Returns the identity, which distinguishes this process from all others.
    pub fn identity(&self) -> &ProcessIdentity {
        &self.identity
    }

    /// Returns true if the process has not exited. A zombie has exited.
    pub fn is_alive(&self) -> bool {
        is_alive(self.pidfd.as_fd())
    }

    /// Waits until the process has exited for any reason. Cancel-safe. Fails at once if the daemon
    /// has too many open files.
    pub async fn exited(&self) -> io::Result<()> {
        let pidfd = watch_readable(self.pidfd.try_clone()?)?;
        let _ready = pidfd.readable().await?;
        Ok(())
    }

    /// Returns the user ids of the process.
    pub(super) fn owner(&self) -> io::Result<Owner> {
        self.read_while_alive(proc_files::owner)
    }

    /// Reads data about this process by its id, usually from `/proc`. Fails if the process has
    /// ended by the end of the read, because another process may have its id then.
    pub(super) fn read_while_alive<T>(
        &self,
        read: impl FnOnce(u32) -> io::Result<T>,
    ) -> io::Result<T> {
        read_while_alive(self.pidfd.as_fd(), self.pid, read)
    }
}

pub(super) fn is_no_process(error: &io::Error) -> bool {
    use rustix::io::Errno;
    let number = error.raw_os_error();
    [Errno::SRCH, Errno::INVAL, Errno::NOENT].iter().any(|it| number == Some(it.raw_os_error()))
        || error.kind() == ErrorKind::NotFound
}

fn is_alive(pidfd: BorrowedFd<'_>) -> bool {
    let mut polled = [PollFd::from_borrowed_fd(pidfd, PollFlags::IN)];
    let at_once = Timespec { tv_sec: 0, tv_nsec: 0 };
    loop {
        match poll(&mut polled, Some(&at_once)) {
            Ok(ready) => return ready == 0,
            Err(rustix::io::Errno::INTR) => {}
            // A descriptor that cannot be polled does not belong to a running process.
            Err(_) => return false,
        }
    }
}

fn read_while_alive<T>(
    pidfd: BorrowedFd<'_>,
    pid: u32,
    read: impl FnOnce(u32) -> io::Result<T>,
) -> io::Result<T> {
    if pid == 0 {
        return Err(ErrorKind::NotFound.into());
    }
    let seen = read(pid)?;
    if is_alive(pidfd) { Ok(seen) } else { Err(ErrorKind::NotFound.into()) }
}

/// Returns `None` if pidfds have no inodes of their own.
fn inode_mark(pidfd: BorrowedFd<'_>) -> Option<Mark> {
    let kind = fstatfs(pidfd).ok()?;
    if kind.f_type != PIDFS_MAGIC {
        return None;
    }
    Some(Mark::Inode(fstat(pidfd).ok()?.st_ino))
}

pub(super) fn start_mark(pidfd: BorrowedFd<'_>, pid: u32) -> Mark {
    read_while_alive(pidfd, pid, proc_files::start_ticks).map_or(Mark::Unreadable, Mark::Start)
}

impl AsFd for Process {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.pidfd.as_fd()
    }
}

impl PartialEq for Process {
    fn eq(&self, other: &Self) -> bool {
        self.identity == other.identity
    }
}

impl Eq for Process {}

impl fmt::Debug for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "process {}", self.identity)
    }
}
