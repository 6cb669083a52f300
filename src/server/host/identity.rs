//! Identifies a process by a text that stays valid after a restart of this daemon.
//!
//! `process.rs` opens and checks processes.

use std::fmt;
use std::str::FromStr;
use std::sync::OnceLock;

use rustix::fs::{AtFlags, CWD, StatxFlags, stat, statx};

/// Identifies one process, and never another. Consists of the kernel's boot, the process id in the
/// daemon's pid namespace, and a mark that is unique under that kernel.
///
/// As text it is `<kernel>.<pid namespace>.<pid>.<mark>`, with at most
/// [`PROCESS_IDENTITY_BYTES_MAX`](quorumd_base::limits::PROCESS_IDENTITY_BYTES_MAX) bytes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProcessIdentity {
    /// The boot id of the kernel, or the creation time of `/run` if the boot id is hidden.
    kernel: String,
    /// The inode number of the pid namespace that `pid` belongs to.
    namespace: u64,
    /// The process id. Zero if that namespace does not show the process.
    pid: u32,
    mark: Mark,
}

/// A value that distinguishes a process from all others of the same kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Mark {
    /// The inode number of the pidfd, if pidfds have their own inodes (pidfs, Linux 6.9). The
    /// kernel takes these numbers from a counter that only grows.
    Inode(u64),
    /// The start time of the process, in clock ticks since the kernel started. It is unique
    /// together with the process id: the kernel reuses an id only after thousands of others, which
    /// takes longer than a tick.
    Start(u64),
    /// Neither value can be read. Such a process can be watched, but not found again after a
    /// restart.
    Unreadable,
}

impl ProcessIdentity {
    /// Creates the identity of a process that this daemon sees as `pid`.
    pub(super) fn here(pid: u32, mark: Mark) -> Self {
        let context = HostContext::now();
        Self { kernel: context.kernel.clone(), namespace: context.namespace, pid, mark }
    }

    /// Returns the process id in the namespace of the daemon that created this. Zero if there is
    /// none.
    pub(super) fn pid(&self) -> u32 {
        self.pid
    }

    /// Returns the mark that distinguishes the process.
    pub(super) fn mark(&self) -> Mark {
        self.mark
    }

    /// Returns true if both identities name the same process, given that it runs now. They may come
    /// from daemons in different pid namespaces.
    pub(super) fn is_same_process(&self, other: &Self) -> bool {
        match self.mark {
            Mark::Inode(_) => self.mark == other.mark && self.kernel == other.kernel,
            _ => self.pid != 0 && self == other,
        }
    }

    /// Returns the number by which a daemon recognizes the process without seeing its id.
    pub(crate) fn inode(&self) -> Option<u64> {
        match self.mark {
            Mark::Inode(inode) if self.is_of_this_kernel() == Some(true) => Some(inode),
            _ => None,
        }
    }

    /// Returns a name that no other running process has under this kernel. It stays the same for a
    /// daemon in another pid namespace if the kernel allows that.
    pub(crate) fn lasting_name(&self) -> Option<String> {
        match self.mark {
            Mark::Inode(inode) => Some(format!("inode {inode}")),
            _ => (self.pid != 0).then(|| format!("process {self}")),
        }
    }

    /// Returns the text of this identity, unless another process could have the same.
    pub(crate) fn unique_text(&self) -> Option<String> {
        self.is_comparable().then(|| self.to_string())
    }

    /// Returns a name for the current boot of the kernel.
    pub(crate) fn current_kernel() -> &'static str {
        &HostContext::now().kernel
    }

    /// Returns a name that two programs share only if they see the same monotonic clocks, and the
    /// same start times of processes. `None` if that cannot be told.
    pub(crate) fn current_clocks() -> Option<String> {
        // The inode number of a time namespace is used again after its end, so it proves nothing.
        let offsets = match std::fs::read_to_string("/proc/self/timens_offsets") {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => String::new(),
            offsets => offsets.ok()?,
        };
        let HostContext { kernel, namespace } = HostContext::now();
        (kernel != UNKNOWN_KERNEL && *namespace != 0).then(|| format!("{kernel} {offsets}"))
    }

    /// Returns true if a later daemon can compare another process with this one.
    pub fn is_comparable(&self) -> bool {
        self.mark != Mark::Unreadable && self.kernel != UNKNOWN_KERNEL
    }

    /// Returns true if the process belongs to the current boot of the kernel. `None` if this is
    /// unknown.
    pub(super) fn is_of_this_kernel(&self) -> Option<bool> {
        let kernel = &HostContext::now().kernel;
        // The two kinds of kernel names begin with different letters and cannot be compared.
        let comparable = kernel.as_bytes().first() == self.kernel.as_bytes().first();
        (self.is_comparable() && comparable).then(|| *kernel == self.kernel)
    }

    /// Returns true if it has a process id, which means the same process to this daemon.
    pub(super) fn has_pid_here(&self) -> bool {
        let namespace = HostContext::now().namespace;
        self.pid != 0 && namespace != 0 && namespace == self.namespace
    }
}

impl fmt::Display for ProcessIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}.", self.kernel, self.namespace, self.pid)?;
        match self.mark {
            Mark::Inode(inode) => write!(f, "i{inode}"),
            Mark::Start(ticks) => write!(f, "s{ticks}"),
            Mark::Unreadable => write!(f, "-"),
        }
    }
}

/// The error for a text that is not the identity of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InvalidIdentity;

impl FromStr for ProcessIdentity {
    type Err = InvalidIdentity;

    fn from_str(text: &str) -> Result<Self, InvalidIdentity> {
        let mut parts = text.split('.');
        let mut part = || parts.next().ok_or(InvalidIdentity);
        let kernel = part()?;
        let namespace = part()?;
        let pid = part()?;
        let mark = part()?;
        let number = |text: &str| text.parse::<u64>().map_err(|_| InvalidIdentity);
        let mark = match mark.split_at_checked(1) {
            Some(("i", inode)) => Mark::Inode(number(inode)?),
            Some(("s", ticks)) => Mark::Start(number(ticks)?),
            Some(("-", "")) => Mark::Unreadable,
            _ => return Err(InvalidIdentity),
        };
        if parts.next().is_some() {
            return Err(InvalidIdentity);
        }
        Ok(Self {
            kernel: kernel.to_owned(),
            namespace: number(namespace)?,
            pid: pid.parse().map_err(|_| InvalidIdentity)?,
            mark,
        })
    }
}

const UNKNOWN_KERNEL: &str = "-";

/// The kernel and the pid namespace of this daemon. They do not change while it runs.
struct HostContext {
    kernel: String,
    namespace: u64,
}

impl HostContext {
    fn now() -> &'static Self {
        static CONTEXT: OnceLock<HostContext> = OnceLock::new();
        CONTEXT.get_or_init(|| HostContext {
            kernel: boot_id()
                .or_else(run_creation_time)
                .unwrap_or_else(|| UNKNOWN_KERNEL.to_owned()),
            namespace: stat("/proc/self/ns/pid").map_or(0, |stat| stat.st_ino),
        })
    }
}

/// Returns the boot id of the kernel (random(4)). A hardened unit may hide it (`ProcSubset=pid`).
fn boot_id() -> Option<String> {
    let text = quorumd_support::os::kernel_boot_id().ok()?;
    let digits: String = text.chars().filter(|digit| *digit != '-').collect();
    let sound = digits.len() == 32 && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
    sound.then(|| format!("b{digits}"))
}

/// Returns a substitute for the boot id: the time at which `/run` was created, in nanoseconds.
/// Every boot creates `/run` again.
fn run_creation_time() -> Option<String> {
    let run = statx(CWD, "/run", AtFlags::empty(), StatxFlags::BTIME).ok()?;
    let known = StatxFlags::from_bits_retain(run.stx_mask).contains(StatxFlags::BTIME);
    known.then(|| format!("r{}-{}", run.stx_btime.tv_sec, run.stx_btime.tv_nsec))
}

#[cfg(test)]
mod tests {
    use quorumd_base::limits;

    use super::{Mark, ProcessIdentity, boot_id, run_creation_time};

    #[test]
    fn an_identity_is_read_back_from_its_text() {
        for mark in [Mark::Inode(u64::MAX), Mark::Start(7), Mark::Unreadable] {
            let identity = ProcessIdentity::here(u32::MAX, mark);
            let text = identity.to_string();
            assert_eq!(text.parse(), Ok(identity), "{text}");
            assert!(text.len() <= limits::PROCESS_IDENTITY_BYTES_MAX, "{text}");
        }
    }

    #[test]
    fn other_texts_are_no_identities() {
        for text in ["", "a.1.2", "a.1.2.i", "a.1.2.i3.4", "a.x.2.i3", "a.1.-2.i3", "a.1.2.q3"] {
            assert!(text.parse::<ProcessIdentity>().is_err(), "{text}");
        }
    }

    #[test]
    fn both_names_of_a_kernel_exist_and_are_never_compared() {
        let (id, run) = (boot_id().expect("random(4)"), run_creation_time().expect("statx(2)"));
        assert_eq!(boot_id().as_ref(), Some(&id), "the boot id does not change");
        assert_eq!(run_creation_time().as_ref(), Some(&run), "the time does not change");
        let of = |kernel: &str| format!("{kernel}.1.2.i3").parse::<ProcessIdentity>().unwrap();
        assert_eq!(of(&id).is_of_this_kernel(), Some(true));
        assert_eq!(of(&format!("b{:032x}", 7)).is_of_this_kernel(), Some(false));
        assert_eq!(of(&run).is_of_this_kernel(), None, "two kinds of names cannot be compared");
        assert_eq!(of("-").is_of_this_kernel(), None);
    }
}
