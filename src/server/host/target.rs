//! Finds the process to which a caller wants to bind a lease: its own, or one that it names.
//!
//! `bindings.rs` ends the lease when that process exits.

use std::fmt;
use std::io;
use std::sync::Arc;

use quorumd_engine::replica::Kinship;

use super::{Caller, Process, proc_files};

/// The reason why a lease cannot be bound to a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TargetError {
    /// The process that connected has ended, even if another process now uses its connection.
    CallerEnded,
    /// The process that connected is unknown: the request came through the TCP port, or the daemon
    /// has too many open files.
    CallerUnknown,
    /// The process with this id belongs to another user.
    Foreign(u32),
    /// The caller is in another pid namespace than the daemon, so this id means another process
    /// there.
    Namespace(u32),
    /// There is no process with this id, or the daemon cannot see it.
    NoProcess(u32),
}

impl fmt::Display for TargetError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Self::CallerUnknown | Self::NoProcess(_) = self
            && let Some(reason) = Process::why_unsupported()
        {
            return f.write_str(reason);
        }

        match self {
            Self::CallerEnded => write!(
                f,
                "the process that made this connection has ended, but the connection is still \
                 open: connect from the process that will hold the lease, or name that process in \
                 \"pid\""
            ),
            Self::CallerUnknown => write!(
                f,
                "the daemon cannot see which process made this connection: name one in \"pid\""
            ),
            Self::Foreign(pid) => write!(f, "process {pid} belongs to another user"),
            Self::Namespace(pid) => write!(
                f,
                "\"pid\" {pid}: the caller is in another pid namespace than the daemon, which can \
                 only find the caller itself and its ancestors there: omit \"pid\", or send the \
                 request from that process"
            ),
            Self::NoProcess(pid) => write!(f, "\"pid\": the daemon cannot see a process {pid}"),
        }
    }
}

/// The id that the kernel shows for all users of other user namespaces
/// (`/proc/sys/kernel/overflowuid`).
const OVERFLOW_UID: u32 = 65_534;
/// Maximum number of ancestors to check. Only a deliberate caller has more.
const ANCESTORS_CHECKED_MAX: usize = 64;
/// How often the ancestors are read before they count as unknown. One of them may exit meanwhile.
const ANCESTRY_ATTEMPTS: usize = 3;

impl Caller {
    /// Returns the process to which a lease of this caller will be bound. It is the process `pid`
    /// in the caller's pid namespace, or the caller itself. The process was alive a moment ago.
    ///
    /// # Errors
    ///
    /// Fails if there is no such process, or if it belongs to another user and the caller is not
    /// root.
    pub fn target(&self, pid: Option<u32>) -> Result<Arc<Process>, TargetError> {
        let own = self.process.as_ref();
        let Some(pid) = pid else {
            let own = own.ok_or(TargetError::CallerUnknown)?;
            return if own.is_alive() { Ok(own.clone()) } else { Err(TargetError::CallerEnded) };
        };
        let daemon_pid = self.to_daemon_pid(pid)?;
        if let Some(own) =
            own.filter(|own| own.pid() == daemon_pid && daemon_pid != 0 && own.is_alive())
        {
            return Ok(own.clone());
        }
        let process = Process::open(daemon_pid).map_err(|_| TargetError::NoProcess(pid))?;
        self.may_bind_to(&process, pid)?;
        // Translate the id again now that the process is open: it cannot change any more.
        if self.to_daemon_pid(pid)? != daemon_pid || !process.is_alive() {
            return Err(TargetError::NoProcess(pid));
        }
        Ok(Arc::new(process))
    }

    /// Returns the process `pid` if it is certainly the caller or one of its ancestors. Any other
    /// number may be an error, and the exit of that process says nothing about the caller's work.
    pub(crate) fn self_or_ancestor(&self, pid: u32) -> Result<Arc<Process>, &'static str> {
        const UNRELATED: &str = "it is neither the calling process nor one of its ancestors";
        let Some(own) = &self.process else {
            let unknown = "the calling process is unknown, as it is on a TCP port";
            return Err(Process::why_unsupported().unwrap_or(unknown));
        };
        // Without this file, the daemon cannot tell what the number means to the caller.
        if own.read_while_alive(proc_files::namespace_pids).is_err() {
            return Err("the daemon cannot see the calling process, as in another PID namespace");
        }

        let process = self.target(Some(pid)).map_err(|error| match error {
            TargetError::Foreign(_) => "the process belongs to another user",
            _ => Process::why_unsupported().unwrap_or(UNRELATED),
        })?;
        let mut ancestor = own.pid();
        for _ in 0..ANCESTORS_CHECKED_MAX {
            if ancestor == process.pid() && own.is_alive() {
                return Ok(process);
            }
            ancestor = proc_files::parent(ancestor).map_err(|_| UNRELATED)?;
        }
        Err(UNRELATED)
    }

    /// Returns what this caller is to a process that the daemon sees.
    pub(crate) fn kinship(&self, process: &Process) -> Kinship {
        let descends = self
            .process
            .as_ref()
            .and_then(|own| (0..ANCESTRY_ATTEMPTS).find_map(|_| descends_from(own, process.pid())));
        // This comes last, because the children of a process get another parent when it exits.
        match descends {
            _ if !process.is_alive() => Kinship::Survivor,
            Some(false) => Kinship::Stranger,
            Some(true) | None => Kinship::Possible,
        }
    }

    fn may_bind_to(&self, process: &Process, pid: u32) -> Result<(), TargetError> {
        let owner = process.owner().map_err(|_| TargetError::NoProcess(pid))?;
        let same = [owner.real, owner.effective, owner.saved].iter().all(|uid| *uid == self.uid);
        match self.uid == 0 || (same && self.uid != OVERFLOW_UID) {
            true => Ok(()),
            false => Err(TargetError::Foreign(pid)),
        }
    }

    /// Returns the id that process `pid` of the caller's pid namespace has in the daemon's
    /// namespace.
    fn to_daemon_pid(&self, pid: u32) -> Result<u32, TargetError> {
        // A caller on a TCP port uses the ids of the daemon's namespace.
        let Some(own) = &self.process else { return Ok(pid) };
        if own.pid() == 0 {
            // The process is in a namespace outside of the daemon's.
            return Err(TargetError::Namespace(pid));
        }

        let names = match own.read_while_alive(proc_files::namespace_pids) {
            Ok(names) => names,
            Err(_) if !own.is_alive() => return Err(TargetError::CallerEnded),
            // `/proc` shows only the daemon's own processes, so `pid` is not visible either.
            Err(_) if own.pid() == pid => return Ok(pid),
            Err(_) => return Err(TargetError::NoProcess(pid)),
        };
        if names.len() == 1 {
            return Ok(pid);
        }

        // The caller's namespace is below the daemon's. An ancestor at the same depth is in the
        // same namespace, where an id means only one process. Other processes at that depth may be
        // in a different namespace.
        let mut at = own.pid();
        for _ in 0..ANCESTORS_CHECKED_MAX {
            let unseen = |_: io::Error| TargetError::Namespace(pid);
            let found = proc_files::namespace_pids(at).map_err(unseen)?;
            if found.len() != names.len() {
                break;
            }
            if found.last() == Some(&pid) {
                return Ok(at);
            }
            at = proc_files::parent(at).map_err(unseen)?;
            if at == 0 {
                break;
            }
        }
        Err(TargetError::Namespace(pid))
    }
}

/// Returns true if a process has this id, or an ancestor with this id. `None` if that is unknown.
fn descends_from(process: &Process, ancestor: u32) -> Option<bool> {
    let mut at = process.pid();
    for _ in 0..ANCESTORS_CHECKED_MAX {
        if at == ancestor {
            return Some(true);
        }
        // No process outside the daemon's PID namespace descends from one inside it.
        if at == 0 {
            return process.is_alive().then_some(false);
        }
        at = proc_files::parent(at).ok()?;
    }
    None
}

#[cfg(test)]
mod tests {
    use std::process::Command;
    use std::sync::Arc;

    use super::TargetError;
    use crate::host::{Caller, Process};

    fn caller(uid: u32) -> Caller {
        let pid = std::process::id();
        let process = Some(Arc::new(Process::open(pid).unwrap()));
        Caller { uid, gid: uid, pid: Some(pid), process, ..Caller::unknown() }
    }

    #[test]
    fn a_caller_binds_to_processes_of_its_own_user_and_root_to_all() {
        let mut child = Command::new("sleep").arg("600").spawn().unwrap();
        let pid = child.id();
        let own = rustix::process::geteuid().as_raw();
        assert_eq!(caller(own).target(Some(pid)).unwrap().pid(), pid);
        assert_eq!(caller(0).target(Some(pid)).unwrap().pid(), pid);
        assert_eq!(caller(own + 1).target(Some(pid)), Err(TargetError::Foreign(pid)));
        assert_eq!(caller(own).target(None).unwrap().pid(), std::process::id());
        child.kill().unwrap();
        child.wait().unwrap();
        assert_eq!(caller(own).target(Some(pid)), Err(TargetError::NoProcess(pid)));
        assert_eq!(caller(own).target(Some(0)), Err(TargetError::NoProcess(0)));
        let most = u32::MAX;
        assert_eq!(caller(own).target(Some(most)), Err(TargetError::NoProcess(most)));
    }

    #[test]
    fn a_connection_without_a_process_must_name_one() {
        let token = Caller::with_token();
        assert_eq!(token.target(None), Err(TargetError::CallerUnknown));
        let own = std::process::id();
        assert_eq!(token.target(Some(own)).unwrap().pid(), own);
    }
}
