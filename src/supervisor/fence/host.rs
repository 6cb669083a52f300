//! Keeps a container from resetting its host.
//!
//! Unlike reboot(2), sysrq and watchdogs act on the whole machine, and a privileged container can
//! reach both. It may also share `/run` with its host, and so reach the fencer of the host.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// `PROC_PID_INIT_INO`: the kernel gives the initial PID namespace this inode.
const INITIAL_PID_NAMESPACE: u64 = 0xEFFF_FFFC;
/// `systemd/quorumd.tmpfiles` creates this directory.
pub(super) const RUNTIME_ROOT: &str = "/run/quorumd-fence";

/// Proof that this process runs in the initial PID namespace. Nothing opens sysrq or a watchdog
/// without it.
#[derive(Clone, Copy, Debug)]
pub(super) struct WholeMachine(());

impl WholeMachine {
    /// Returns `None` in a container, and if the namespace is unknown.
    pub(super) fn detect() -> Option<Self> {
        Self::of(pid_namespace("self"))
    }

    fn of(namespace: Option<u64>) -> Option<Self> {
        (namespace == Some(INITIAL_PID_NAMESPACE)).then_some(Self(()))
    }

    /// Opens the trigger, which works whatever the setting `kernel.sysrq` allows.
    pub(super) fn open_sysrq(self) -> io::Result<File> {
        File::options().write(true).open("/proc/sysrq-trigger")
    }

    /// Opens a watchdog, which starts it.
    pub(super) fn open_watchdog(self, device: &Path) -> io::Result<File> {
        File::options().write(true).open(device)
    }
}

/// Returns the directory that the supervisors of this PID namespace share with their fencer.
pub(super) fn runtime_directory() -> PathBuf {
    Path::new(RUNTIME_ROOT).join(pid_namespace("self").unwrap_or_default().to_string())
}

fn pid_namespace(process: &str) -> Option<u64> {
    fs::metadata(format!("/proc/{process}/ns/pid")).ok().map(|namespace| namespace.ino())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `.ci/kernel` tests this in a real namespace, where a failure resets only a virtual machine.
    #[test]
    fn only_the_initial_namespace_may_reset_the_machine() {
        let own = format!("pid:[{}]", pid_namespace("self").unwrap());
        assert_eq!(fs::read_link("/proc/self/ns/pid").unwrap(), Path::new(&own));

        assert!(WholeMachine::of(Some(4_026_531_836)).is_some());
        assert!(WholeMachine::of(Some(4_026_532_201)).is_none());
        assert!(WholeMachine::of(pid_namespace("missing")).is_none());
    }
}
