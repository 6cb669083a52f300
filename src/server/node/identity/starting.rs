//! Publishes what a starting node waits for.

use quorumd_base::{NodeId, log};
use tokio::sync::watch;

use super::bootstrap::Past;
use super::empty_voter::Obstacle;
use super::request::Requests;

/// A starting node. All clones share its status.
#[derive(Clone, Debug)]
pub struct Starting {
    status: watch::Sender<StartStatus>,
    pub(crate) past: Past,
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

/// The phase of a node's start, with what the node waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StartPhase {
    /// A member of a running cluster dials the blank node, which has no address to contact that
    /// member.
    AddressMissing {
        /// The name of that member.
        by: String,
    },
    /// The host has been a member, but its data directory is empty, and no member responds.
    DataLost {
        /// The name of this node.
        name: String,
    },
    /// The node is one of `voters`, and can neither enter a cluster nor bootstrap one.
    EmptyVoter(Obstacle),
    /// The first boot of a cluster waits for members that have not responded yet.
    FirstBoot {
        /// The names of the missing members.
        waiting_for: Vec<String>,
    },
    /// The node requests its first certificate with a join token.
    Joining {
        /// Why the last attempt has failed.
        reason: String,
    },
    /// The node listens for members of an earlier cluster before it bootstraps one.
    Listening,
    /// The node loads its files.
    Loading,
    /// A running cluster does not know the node: an operator has to add it.
    WaitingToBeAdded {
        /// The name of the member that responded.
        by: String,
        /// True if the cluster has another member with this name. Then the node can only replace
        /// that member.
        replaces: bool,
        /// The command that an operator must run on a voter.
        command: String,
    },
}

/// The way out where `members replace` cannot work.
pub const NO_MAJORITY: &str = "if most voters have lost their data, see \"Quorum lost for good\" \
                               in docs/operations/recovery.md";

impl StartPhase {
    /// Returns one sentence that describes the phase to people.
    pub fn sentence(&self) -> String {
        match self {
            Self::AddressMissing { by } => format!(
                "waiting to be added: {by} is a member of a running cluster that expects this \
                 node; add {by} and its address to `members` in the configuration, and restart \
                 this daemon"
            ),
            Self::DataLost { name } => format!(
                "waiting to be added: the data directory is empty, but this host is not new, and \
                 no member of its cluster answers. If its volume is not mounted, mount it and \
                 restart this daemon. Only if all hosts have lost their data, run `quorumctl \
                 backup restore FILE` on the host that ran `quorumd init`, or `quorumctl \
                 bootstrap` to begin an empty cluster; {NO_MAJORITY}. In any other case, start the \
                 other members, and run on a voter: quorumctl members replace {name}"
            ),
            Self::EmptyVoter(obstacle) => obstacle.to_string(),
            Self::Joining { reason } => format!("cannot join yet: {reason}"),
            Self::FirstBoot { waiting_for } => format!(
                "first boot: all members must be up together; waiting for {}",
                waiting_for.join(", ")
            ),
            Self::Listening => "first boot: listening for members of an earlier cluster".to_owned(),
            Self::Loading => "loading".to_owned(),
            Self::WaitingToBeAdded { by, replaces: true, command } => format!(
                "waiting to be added: this node lacks the data of its member, which {by} knows \
                 with another data directory; if its volume is not mounted, mount it and restart \
                 this daemon; {NO_MAJORITY}; otherwise, to let this node replace that member, run \
                 on a voter: {command}"
            ),
            Self::WaitingToBeAdded { by, replaces: false, command } => format!(
                "waiting to be added: {by} does not know this node yet. If you ran `quorumd join`, \
                 the leader adds this node as soon as it can reach it. If you did not, or the join \
                 was cancelled or has expired, add the node yourself (append --voter to make it a \
                 voter); run on a voter: {command}"
            ),
        }
    }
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
        Self { status, past: Past::New, requests: Requests::new() }
    }

    /// Sets what the host knows about earlier clusters. Counts only with a blank data directory.
    pub fn with_past(self, past: Past) -> Self {
        Self { past, ..self }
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
                    StartPhase::EmptyVoter(error @ Obstacle::OtherSecret(_)) => {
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
