//! Publishes what a starting node waits for.

use quorumd_base::{NodeId, log};
use quorumd_engine::bootstrap::{StartMode, StartObstacle, StartPhase};
use tokio::sync::watch;

use super::request::Requests;

/// A starting node. All clones share its status.
#[derive(Clone, Debug)]
pub struct Starting {
    status: watch::Sender<StartStatus>,
    pub(crate) mode: StartMode,
    pub(crate) requests: Requests,
}

/// The progress of a node's start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StartStatus {
    /// The node's name.
    pub name: String,
    /// The name of its cluster.
    pub cluster_name: String,
    /// The node's incarnation. `None` until its data directory is open.
    pub incarnation: Option<NodeId>,
    /// The current phase of the start.
    pub phase: StartPhase,
}

impl Starting {
    /// Creates the status of the node `name` before its start, on a new host.
    pub fn new(name: &str, cluster_name: &str) -> Self {
        let status = watch::Sender::new(StartStatus {
            name: name.to_owned(),
            cluster_name: cluster_name.to_owned(),
            incarnation: None,
            phase: StartPhase::Loading,
        });
        Self { status, mode: StartMode::New, requests: Requests::new() }
    }

    /// Sets what the host knows about earlier clusters. Counts only with a blank data directory.
    pub fn with_mode(self, mode: StartMode) -> Self {
        Self { mode, ..self }
    }

    /// Returns the current status.
    pub fn status(&self) -> StartStatus {
        self.status.borrow().clone()
    }

    /// Returns a receiver that sees each change.
    pub fn subscribe(&self) -> watch::Receiver<StartStatus> {
        self.status.subscribe()
    }

    pub(crate) fn is(&self, incarnation: NodeId) {
        self.status.send_modify(|status| status.incarnation = Some(incarnation));
    }

    /// Publishes what the node waits for. Logs it if it has changed.
    pub(crate) fn waits(&self, phase: StartPhase) {
        self.status.send_if_modified(|status| {
            let is_news = status.phase != phase;
            if is_news {
                match &phase {
                    StartPhase::EmptyVoter(error @ StartObstacle::OtherSecret(_)) => {
                        log::error!("{error}")
                    }
                    _ => log::info!("{}", phase.sentence()),
                }
                status.phase = phase;
            }
            is_news
        });
    }
}
