//! Tells a guard that `__exec` could not execute the command.
//!
//! The exit status cannot say so, because a command that has done its work may end with 126 or 127
//! too. So the guard has a pipe, to which `__exec` writes after a failure. `__exec` opens the pipe
//! through `/proc`, because the command would inherit a descriptor that `__exec` has inherited.
//!
//! If anything here fails, the command counts as started, so it is never run twice.

use std::fs::{self, File};
use std::io::{self, PipeReader, Write as _};
use std::os::fd::AsRawFd as _;
use std::process::Command;

/// The environment variable in which `__exec` finds the path of the pipe.
pub(super) const VARIABLE: &str = "QUORUMD_EXEC_FAILURE";

/// The guard's end of the pipe.
pub(super) struct ExecFailure(PipeReader);

impl ExecFailure {
    /// Creates the pipe, and names it in the environment of `exec`.
    pub(super) fn listen(exec: &mut Command) -> Option<Self> {
        // In a pid namespace, `/proc` may know this process by another id than getpid(2).
        let pid = fs::read_link("/proc/self").ok()?;
        let (reader, _) = io::pipe().ok()?;
        exec.env(VARIABLE, format!("/proc/{}/fd/{}", pid.display(), reader.as_raw_fd()));
        Some(Self(reader))
    }

    pub(super) fn was_reported(&self) -> bool {
        rustix::io::ioctl_fionread(&self.0).is_ok_and(|unread| unread > 0)
    }
}

/// Reports the failure. The guard must be the parent of this process, or the path may lead to a
/// file of another process.
pub(super) fn report() {
    if let Some(path) = std::env::var_os(VARIABLE)
        && let Ok(mut pipe) = File::options().write(true).open(path)
    {
        let _ = pipe.write_all(b"\n");
    }
}
