//! Ends this process together with its parent process, even if the parent is killed.
//!
//! `dev` uses this for its nodes.

use anyhow::Context;
use rustix::process::{Pid, Signal, getppid, set_parent_process_death_signal};

/// Asks the kernel to kill this process when its parent ends (PR_SET_PDEATHSIG, prctl(2)). Fails if
/// the parent is no longer `parent`: it ended before the kernel was asked, so no signal would
/// arrive.
///
/// The signal is SIGKILL, because it also ends a process that hangs. A node must survive a kill at
/// any moment anyway.
pub(crate) fn exit_with_parent(parent: u32) -> anyhow::Result<()> {
    set_parent_process_death_signal(Some(Signal::KILL))
        .context("cannot ask the system to end this process with its parent")?;
    let current = getppid().map(Pid::as_raw_nonzero);
    if current.map(|pid| pid.get().unsigned_abs()) != Some(parent) {
        anyhow::bail!("the parent process {parent} has already exited");
    }
    Ok(())
}
