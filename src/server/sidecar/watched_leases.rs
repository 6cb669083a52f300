//! Ends a lease that its caller renews as soon as the process in `pid` exits.
//!
//! Nothing is stored. Each keepalive names the process again, so a restarted sidecar watches it
//! from the next keepalive on. An exit that no sidecar sees leaves the lease to expire.
//!
//! The children of a process may still work under its locks. So an exit ends only a lease without
//! queue entries, which the state machine decides (`api/leases/exits.rs`).

use std::collections::HashMap;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorumd_base::{LeaseId, lock};
use quorumd_support::os::watch_readable;
use tokio::io::unix::AsyncFd;
use tokio::task::{self, AbortHandle};
use tokio::time::timeout;

use super::http::params::Params;
use super::http::problem::ApiError;
use super::protocol::PidFields;
use crate::host::{Caller, Process, TargetError, is_reserved_file};

/// An outage delays the expiry of a lease, so a watch lasts this much longer than the TTL.
const WATCH_AFTER_TTL: Duration = Duration::from_secs(60);

/// What has become of the `pid` of a grant or a keepalive.
pub enum LeaseProcess {
    Absent,
    /// The lease lasts its TTL, for this reason.
    Ignored(&'static str),
    Open {
        pidfd: AsyncFd<OwnedFd>,
        process: Arc<Process>,
    },
}

impl LeaseProcess {
    /// Opens the process that a request names. Fails only if `pid` is invalid.
    ///
    /// `self` is the process that has connected. Unlike a number, it needs no view of `/proc`, so
    /// it also works for a sidecar in a container of its own.
    pub fn named_by(caller: &Caller, params: &Params<'_>) -> Result<Self, ApiError> {
        let process = match params.bytes("pid") {
            None => return Ok(Self::Absent),
            Some(text) if text == "self" => caller.target(None).map_err(why_caller_is_unknown),
            Some(_) => {
                let pid = params.number("pid").ok().flatten();
                let pid =
                    pid.ok_or_else(|| ApiError::invalid("\"pid\" is neither self nor a number"))?;
                caller.self_or_ancestor(u32::try_from(pid).unwrap_or(u32::MAX))
            }
        };
        Ok(process.and_then(Self::open).unwrap_or_else(Self::Ignored))
    }

    fn open(process: Arc<Process>) -> Result<Self, &'static str> {
        let pidfd = process.as_fd().try_clone_to_owned().ok().filter(|it| !is_reserved_file(it));
        let pidfd = pidfd.and_then(|pidfd| watch_readable(pidfd).ok());
        let pidfd = pidfd.ok_or("the daemon has too many open files")?;
        Ok(Self::Open { pidfd, process })
    }

    pub fn process(&self) -> Option<&Process> {
        match self {
            Self::Absent | Self::Ignored(_) => None,
            Self::Open { process, .. } => Some(process),
        }
    }

    /// Returns the process that lists show in place of the caller, if this PID namespace shows it.
    pub fn pid(&self) -> Option<u32> {
        self.process().map(Process::pid).filter(|pid| *pid > 0)
    }

    /// Returns the fields of the response, unless the lease itself rules a watch out.
    pub fn fields(&self) -> PidFields {
        match self {
            Self::Absent => PidFields::default(),
            Self::Ignored(reason) => PidFields::ignored(reason),
            Self::Open { .. } => PidFields { watches_pid: Some(true), pid_ignored: None },
        }
    }
}

fn why_caller_is_unknown(error: TargetError) -> &'static str {
    match error {
        TargetError::CallerEnded => "the process that made this connection has exited",
        _ => Process::why_unsupported()
            .unwrap_or("the calling process is unknown, as it is on a TCP port"),
    }
}

/// The task that watches the process of each lease. Each has an open file, which bounds them.
#[derive(Clone, Default)]
pub struct WatchedLeases {
    tasks: Arc<Mutex<HashMap<LeaseId, AbortHandle>>>,
}

impl WatchedLeases {
    /// Calls `on_exit` when the process exits, or at once if it has. This replaces an earlier watch
    /// of the lease. The lease must just have been granted or renewed for this caller.
    pub fn watch(
        &self,
        lease: LeaseId,
        ttl: Duration,
        process: LeaseProcess,
        on_exit: impl FnOnce() + Send + 'static,
    ) {
        let LeaseProcess::Open { pidfd, .. } = process else { return };
        let all = self.tasks.clone();

        // The lock keeps the task from ending before it is listed.
        let mut tasks = lock(&self.tasks);
        let watch = tokio::spawn(async move {
            if let Ok(Ok(_)) = timeout(ttl + WATCH_AFTER_TTL, pidfd.readable()).await {
                on_exit();
            }
            let mut tasks = lock(&all);
            if tasks.get(&lease).is_some_and(|listed| listed.id() == task::id()) {
                tasks.remove(&lease);
            }
        });
        if let Some(earlier) = tasks.insert(lease, watch.abort_handle()) {
            earlier.abort();
        }
    }

    /// Ends the watch of a lease that has ended.
    pub fn forget(&self, lease: LeaseId) {
        if let Some(watch) = lock(&self.tasks).remove(&lease) {
            watch.abort();
        }
    }
}
