//! The agent: a sidecar that serves the local API by forwarding each request to a member.
//!
//! It has no copy of the store, and checks no rights: `api/agents/` does that on the member. It
//! does only what needs its callers' kernel.
//!
//! | file | job |
//! |---|---|
//! | `local.rs` | serves the connections of callers |
//! | `steps.rs`, `step_files.rs` | names the candidates of `/v1/lead`, and lets them leave |
//! | `locks.rs` | ends timed locks on time |
//! | `forward.rs` | sends one request, and again after a failover if that is harmless |
//! | `uplink.rs`, `dial.rs`, `names.rs` | keeps one connection to a member that is ready |

mod dial;
mod forward;
mod local;
mod locks;
mod names;
mod step_files;
mod steps;
mod uplink;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use quorumd_engine::replica::Worker;

use self::dial::Dialer;
pub use self::local::Sockets;
use self::locks::Locks;
use self::step_files::StepFiles;
use self::steps::Candidates;
use self::uplink::Uplink;
use crate::api::for_agent::Dependents;
use crate::pki::AgentToken;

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
}

/// What the agent has passed on to its callers for a stated time.
struct Grants {
    candidates: Arc<Candidates>,
    locks: Arc<Locks>,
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

/// Serves until `stop` resolves. Fails only at the start, if the directory cannot be used.
pub async fn serve(
    options: Options,
    sockets: Sockets,
    stop: impl Future<Output = ()>,
) -> io::Result<()> {
    let uplink = Arc::new(Uplink::new());
    let candidates = Candidates::resume(StepFiles::open(&options.directory)?, uplink.clone())?;
    let grants = Grants { candidates, locks: Locks::new(uplink.clone()) };

    tokio::select! {
        () = local::serve(uplink.clone(), grants, sockets, stop) => Ok(()),
        never = uplink.maintain(Dialer::new(options)) => match never {},
    }
}
