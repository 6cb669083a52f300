//! The parts of the daemon on which the API is built.

use std::sync::Arc;

use quorumd_client::messages::ReloadAnswer;
use tokio::sync::{mpsc, oneshot, watch};

use crate::api::tables::roster::Roster;
use crate::enroll::Enrolment;
use crate::host::Host;

/// A request that the daemon read its files again. The response names the settings and files that
/// have changed, or the reasons why nothing was applied, each on its own line.
pub type ReloadRequest = oneshot::Sender<Result<ReloadAnswer, String>>;

/// The services that `daemon/` builds when the node has started. Clones share them.
#[derive(Clone)]
pub struct Services {
    /// The node, and the processes of this host with their rights.
    pub host: Host,
    /// True if this node has a port for agents.
    pub serves_agents: bool,
    /// The agents that are connected to that port.
    pub agents: Arc<Roster>,
    /// Issues and renews certificates.
    pub enrolment: Arc<Enrolment>,
    /// Takes requests for a reload. Callers wait while it is full, and it closes when the daemon
    /// stops.
    pub reloads: mpsc::Sender<ReloadRequest>,
    /// The reason why the current files are not in force. `None` if they are.
    pub reload_refused: watch::Receiver<Option<String>>,
}
