//! The agent: a sidecar that serves the local API by forwarding each request to a member.
//!
//! It has no copy of the store, and checks no rights: `api/agents/` does that on the member. It
//! does only what needs its callers' kernel. One thread serves all callers, so nothing on that
//! thread may wait for a disk. Start at `local.rs`.
//!
//! | file | job |
//! |---|---|
//! | `local.rs` | serves the connections of callers |
//! | `steps.rs` | serves the requests of `/v1/lead` |
//! | `candidates.rs` | keeps their candidates, and lets them leave |
//! | `candidate_file.rs`, `file_writer.rs`, `step_files.rs` | keeps the candidates for a restart |
//! | `locks.rs` | ends timed locks on time |
//! | `leases.rs` | ends a lease when the process in its `pid` exits |
//! | `linger.rs`, `owed.rs` | serves the remaining holders and sends releases after a stop signal |
//! | `token_file.rs` | reads the token again |
//! | `forward.rs` | sends one request, and again after a failover if that is harmless |
//! | `uplink.rs`, `search.rs`, `dial.rs`, `names.rs` | keeps a connection to a ready member |
//! | `interruption.rs`, `losses.rs` | logs the times without a member, and what callers lose |

mod candidate_file;
mod candidates;
mod dial;
mod entries;
mod file_writer;
mod forward;
mod interruption;
mod leases;
mod linger;
mod local;
mod locks;
mod losses;
mod names;
mod nearest;
mod owed;
mod search;
mod step_files;
mod steps;
mod token_file;
mod uplink;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorumd_engine::replica::Worker;
use tokio::sync::Notify;

use self::linger::Linger;
pub use self::local::Sockets;
use crate::pki::{AgentToken, Urgency};
use crate::sidecar::inherited;
use crate::sidecar::watched_leases::WatchedLeases;
use crate::sidecar::watched_locks::WatchedLocks;
use crate::sidecar::workers::Dependents;
use candidates::Candidates;
use file_writer::FileWriter;
use locks::Locks;
use search::Dialer;
use step_files::StepFiles;
use uplink::Uplink;

/// The settings of an agent.
#[derive(Debug)]
pub struct Options {
    /// The name of this host, which must be valid for a node.
    pub name: String,
    /// The token, as it was at the start.
    pub token: AgentToken,
    /// Is read again every few seconds, so that the token can be replaced.
    pub token_file: PathBuf,
    /// If there are any, only these addresses are dialed.
    pub members: Vec<String>,
    /// Where the candidates are kept for the next start under this kernel.
    pub directory: PathBuf,
    /// The longest time for which callers with grants are served after a stop signal.
    pub linger: Duration,
}

/// What the agent has passed on to its callers for a stated time.
struct Grants {
    candidates: Arc<Candidates>,
    locks: Arc<Locks>,
    /// Knows the leases that callers renew themselves.
    linger: Linger,
    watched_leases: WatchedLeases,
    watched_locks: WatchedLocks,
    files: Arc<FileWriter>,
    /// True if an earlier agent has used the directory, and may have made grants.
    has_predecessor: bool,
    /// Tells the search for a member that a caller has requested or renewed a grant.
    requested: Notify,
}

impl Grants {
    /// Waits for the timed locks of earlier agents, and for their leaders that have not called yet.
    async fn until_inherited_are_over(&self, uplink: &Arc<Uplink>) {
        if !self.has_predecessor {
            return;
        }
        while self.candidates.survey_resumed().await
            || uplink.until_surveyed(None, None).await.next_end_ms.is_some()
        {
            tokio::time::sleep(inherited::PAUSE_MIN).await;
        }
    }

    fn urgency(&self) -> Urgency {
        if self.has_holders() || self.linger.has_holders() {
            Urgency::Holder
        } else {
            Urgency::Ordinary
        }
    }

    /// Returns true if a caller leads in steps, or holds a timed lock.
    fn has_holders(&self) -> bool {
        self.candidates.has_leader() || self.locks.has_holder()
    }
}

impl Dependents for Grants {
    fn worker_exited(&self, worker: Worker) {
        self.candidates.worker_exited(worker);
        self.locks.worker_exited(worker);
    }

    fn depends_on(&self, worker: Worker) -> bool {
        self.candidates.depends_on(worker) || self.locks.depends_on(worker)
    }
}

/// Serves until it is stopped. Fails only at the start, if the directory cannot be used.
pub async fn serve(
    options: Options,
    sockets: Sockets,
    stop_signal: impl AsyncFnMut(),
) -> io::Result<()> {
    let uplink = Arc::new(Uplink::new());
    let files = StepFiles::open(&options.directory)?;
    let (has_predecessor, found) = (files.is_used()?, files.load()?);
    let files = Arc::new(FileWriter::start(files)?);
    let candidates = Candidates::resume(found, files.clone(), uplink.clone());
    let (locks, linger, requested) = (Locks::new(uplink.clone()), Linger::default(), Notify::new());
    let grants = Arc::new(Grants {
        watched_leases: WatchedLeases::default(),
        watched_locks: WatchedLocks::default(),
        candidates,
        locks,
        linger,
        files,
        has_predecessor,
        requested,
    });

    let surveying = uplink.clone();
    let ending = inherited::end_grants(move |survey| {
        let uplink = surveying.clone();
        async move { Some(uplink.until_surveyed(None, survey.exited).await) }
    });
    let serving =
        local::serve(uplink.clone(), grants.clone(), sockets, options.linger, stop_signal);
    tokio::select! {
        () = serving => Ok(()),
        never = ending, if has_predecessor => match never {},
        never = uplink.maintain(Dialer::new(options, grants)) => match never {},
    }
}
