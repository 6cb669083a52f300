//! Watches the processes that steps and timed locks name in `pid`, and reports their exits.
//!
//! Only an exit that the kernel has reported ends a grant. `inherited.rs` watches the processes of
//! the grants from before a restart.

use std::collections::HashMap;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorumd_base::lock;
use quorumd_engine::replica::{StepCaller, Worker};
use quorumd_engine::state::Owner;
use quorumd_support::os::watch_readable;
use tokio::io::unix::AsyncFd;

use super::http::params::Params;
use super::http::problem::ApiError;
use super::inherited::this_sidecar;
use crate::host::{Caller, Process, is_reserved_file};

/// How often a watch looks whether it is still needed.
const CHECK_EVERY: Duration = Duration::from_secs(30);
const NO_FILES: &str = "the daemon has too many open files";

/// The grants of a daemon or an agent.
pub trait Dependents: Send + Sync {
    /// Ends the grants that have named a process.
    fn worker_exited(&self, worker: Worker);
    /// Returns true if the exit of a process would end anything.
    fn depends_on(&self, worker: Worker) -> bool;
}

/// The watched processes, by their ids in the daemon's PID namespace.
pub struct Workers {
    grants: Arc<dyn Dependents>,
    watches: Mutex<HashMap<u32, Arc<Watch>>>,
    numbers_used: AtomicU64,
}

/// The watch of one process. It lasts while a request has it, or a grant depends on it.
pub struct Watch {
    worker: Worker,
    process: Arc<Process>,
    /// The id of the process in its own PID namespace.
    own_pid: u32,
    has_exited: AtomicBool,
}

/// What has become of the `pid` of a request.
#[derive(Clone)]
pub enum NamedPid {
    Absent,
    /// The grant lasts its time, for this reason.
    Ignored(&'static str),
    Watched(Arc<Watch>),
}

impl NamedPid {
    pub fn worker(&self) -> Option<Worker> {
        match self {
            Self::Absent | Self::Ignored(_) => None,
            Self::Watched(watch) => Some(watch.worker),
        }
    }

    pub fn process(&self) -> Option<&Process> {
        match self {
            Self::Absent | Self::Ignored(_) => None,
            Self::Watched(watch) => Some(&watch.process),
        }
    }

    /// Returns the process that lists show: the named one, or else the caller.
    pub fn or_caller(&self, caller: &Caller) -> Option<u32> {
        match self {
            Self::Absent | Self::Ignored(_) => caller.pid,
            Self::Watched(watch) => Some(watch.process.pid()).filter(|pid| *pid > 0),
        }
    }

    /// Returns who relies on a grant to this request, without a number and a deadline.
    pub fn owner(&self) -> Owner {
        let process = self.process().and_then(|process| process.identity().unique_text());
        Owner { sidecar: this_sidecar(), number: None, process, deadline: None }
    }

    /// Returns what is known about the caller of a step before any look-up.
    pub fn step_caller(&self) -> StepCaller {
        StepCaller::new(self.worker(), self.owner().process)
    }

    /// Returns `watches_pid` and `pid_ignored` for the response.
    pub fn fields(&self) -> (Option<bool>, Option<String>) {
        match self {
            Self::Absent => (None, None),
            Self::Ignored(reason) => (Some(false), Some((*reason).to_owned())),
            Self::Watched(_) => (Some(true), None),
        }
    }

    /// Fails if the process has exited. This must follow each decision, which may have bound a
    /// grant to the process after its exit was reported.
    pub fn check_alive(&self, grants: &impl Dependents) -> Result<(), ApiError> {
        match self {
            Self::Watched(watch) if watch.has_exited.load(Ordering::SeqCst) => {
                grants.worker_exited(watch.worker);
                Err(has_exited(watch.own_pid))
            }
            Self::Absent | Self::Ignored(_) | Self::Watched(_) => Ok(()),
        }
    }
}

impl Workers {
    pub fn new(grants: Arc<dyn Dependents>) -> Self {
        Self { grants, watches: Mutex::default(), numbers_used: AtomicU64::new(0) }
    }

    /// Watches the process that a request names. Fails if `pid` is no number, or a dead caller.
    pub fn named_by(
        self: &Arc<Self>,
        caller: &Caller,
        params: &Params<'_>,
    ) -> Result<NamedPid, ApiError> {
        if params.bytes("pid").is_some_and(|pid| pid == "self") {
            return Err(ApiError::invalid(
                "\"pid\": steps and timed locks do not accept self, because in a script that \
                 would be curl, which exits before the work begins: send the number of the \
                 process that does the work, or leave \"pid\" out",
            ));
        }
        let Some(pid) = params.number("pid")? else { return Ok(NamedPid::Absent) };
        let pid = u32::try_from(pid).unwrap_or(u32::MAX);
        match self.watch(caller, pid) {
            Ok(watch) => Ok(NamedPid::Watched(watch)),
            // A claim without the process would keep its exit from ending the earlier grants.
            Err(_) if caller.is_dead_process(pid) => Err(has_exited(pid)),
            Err(reason) => Ok(NamedPid::Ignored(reason)),
        }
    }

    fn watch(self: &Arc<Self>, caller: &Caller, pid: u32) -> Result<Arc<Watch>, &'static str> {
        // A caller that names itself again needs no look into /proc.
        let own = caller.process.as_ref().and_then(|own| find(&lock(&self.watches), own));
        if let Some(watch) = own.filter(|watch| watch.own_pid == pid) {
            return Ok(watch);
        }

        let process = caller.self_or_ancestor(pid)?;
        let mut watches = lock(&self.watches);
        if let Some(watch) = find(&watches, &process) {
            return Ok(watch);
        }

        let pidfd = process.as_fd().try_clone_to_owned().ok().filter(|it| !is_reserved_file(it));
        let pidfd = pidfd.and_then(|pidfd| watch_readable(pidfd).ok()).ok_or(NO_FILES)?;
        let worker = Worker(self.numbers_used.fetch_add(1, Ordering::Relaxed));
        let watch = Arc::new(Watch { worker, process, own_pid: pid, has_exited: false.into() });
        watches.insert(watch.process.pid(), watch.clone());
        tokio::spawn(self.clone().follow(watch.clone(), pidfd));
        Ok(watch)
    }

    async fn follow(self: Arc<Self>, watch: Arc<Watch>, pidfd: AsyncFd<OwnedFd>) {
        let mut watches = loop {
            match tokio::time::timeout(CHECK_EVERY, pidfd.readable()).await {
                Ok(Ok(_)) => {
                    watch.has_exited.store(true, Ordering::SeqCst);
                    self.grants.worker_exited(watch.worker);
                    break lock(&self.watches);
                }
                // The runtime stops.
                Ok(Err(_)) => return,
                Err(_) => {
                    // The table and this task have one reference each, and so has each request.
                    let watches = lock(&self.watches);
                    if Arc::strong_count(&watch) <= 2 && !self.grants.depends_on(watch.worker) {
                        break watches;
                    }
                }
            }
        };

        // A later process may have the same id by now.
        let pid = watch.process.pid();
        if watches.get(&pid).is_some_and(|listed| listed.worker == watch.worker) {
            watches.remove(&pid);
        }
    }
}

fn has_exited(pid: u32) -> ApiError {
    ApiError::conflict(format!("\"pid\": process {pid} has exited"))
}

/// Returns the watch of a process. Before Linux 6.9, only a poll tells that an id was not reused.
fn find(watches: &HashMap<u32, Arc<Watch>>, process: &Process) -> Option<Arc<Watch>> {
    let watch = watches.get(&process.pid())?;
    let is_same = match process.identity().inode() {
        Some(inode) => watch.process.identity().inode() == Some(inode),
        None => watch.process.is_alive() && process.is_alive(),
    };
    is_same.then(|| watch.clone())
}
