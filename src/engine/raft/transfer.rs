//! Leadership transfer (dissertation, 3.10): chooses the next leader, makes it campaign, and gives
//! up after a timeout.
//!
//! `election` handles the votes.

use quorumd_base::{Index, Instant, NodeId};

use super::core::POSITION_MAX;
use super::roles::State;
use super::{Body, Campaign, Raft};

/// The reason why a leadership transfer was refused. The node's state is unchanged, and nothing was
/// sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// The node needs entries that the log no longer holds. A snapshot would take too long.
    #[error("{to} is too far behind")]
    Behind {
        /// The node that was to lead.
        to: NodeId,
    },
    /// The node leads already.
    #[error("this node is already the leader")]
    LeadsAlready,
    /// This node does not lead.
    #[error("this node is not the leader")]
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// The node is not a voter, or is about to lose its vote.
    #[error("{to} is not a voter")]
    NotVoter {
        /// The node that was to lead.
        to: NodeId,
    },
    /// The node has not responded for an election timeout.
    #[error("{to} has not responded for an election timeout")]
    Silent {
        /// The node that was to lead.
        to: NodeId,
    },
}

/// A leadership transfer in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Transfer {
    /// The node that will lead next.
    pub(super) to: NodeId,
    /// When the transfer is given up.
    pub(super) deadline: Instant,
}

impl Raft {
    /// Transfers leadership to `to`. The leader refuses proposals until `to` holds the whole log,
    /// and then sends it the request to campaign at once. If this node still leads after an
    /// election timeout, it gives up the transfer. A repeated call for the same node changes
    /// nothing. A call for another node replaces the first transfer.
    pub fn transfer(&mut self, now: Instant, to: NodeId) -> Result<(), TransferError> {
        self.advance_clock(now);
        let State::Leader(leader) = &self.state else {
            return Err(TransferError::NotLeader { leader: self.leader() });
        };
        if to == self.node {
            return Err(TransferError::LeadsAlready);
        }
        if leader.transfer.is_some_and(|transfer| transfer.to == to) {
            return Ok(());
        }

        if !self.membership().voters().contains(&to) {
            return Err(TransferError::NotVoter { to });
        }
        let peer_progress = leader.progress.get(&to).ok_or(TransferError::NotVoter { to })?;
        if !peer_progress.is_active(self.now, self.options.election_timeout) {
            return Err(TransferError::Silent { to });
        }
        if peer_progress.needs_snapshot(&self.log) {
            return Err(TransferError::Behind { to });
        }

        self.begin_transfer(to);
        Ok(())
    }

    /// Gives the transfer in progress another election timeout.
    pub fn prolong_transfer(&mut self) {
        if let State::Leader(leader) = &mut self.state
            && let Some(transfer) = &mut leader.transfer
        {
            transfer.deadline += self.options.election_timeout;
        }
    }

    /// Returns the node to which this leader is transferring leadership.
    pub fn transferring(&self) -> Option<NodeId> {
        let State::Leader(leader) = &self.state else { return None };
        leader.transfer.map(|transfer| transfer.to)
    }

    /// Returns the voter that should lead next: of the other voters that responded within an
    /// election timeout, the one that holds most of the log. If several hold the same, returns the
    /// one with the lowest id. Considers only voters for which `is_fit` returns true, and in a
    /// joint configuration only those that keep their vote.
    pub fn successor(&self, is_fit: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        let State::Leader(leader) = &self.state else { return None };
        let timeout = self.options.election_timeout;
        let mut best: Option<(Index, NodeId)> = None;
        for node in self.membership().voters() {
            let Some(peer_progress) = leader.progress.get(node) else { continue };
            let fit = is_fit(*node)
                && peer_progress.is_active(self.now, timeout)
                && !peer_progress.needs_snapshot(&self.log);
            if fit && best.is_none_or(|(matched, _)| peer_progress.matched() > matched) {
                best = Some((peer_progress.matched(), *node));
            }
        }
        best.map(|(_, node)| node)
    }

    /// Starts a transfer to `to`. Proposals are refused from now on, so that `to` can reach the end
    /// of the log.
    pub(super) fn begin_transfer(&mut self, to: NodeId) {
        assert!(to != self.node, "{to} cannot transfer leadership to itself");
        let deadline = self.now + self.options.election_timeout;
        let State::Leader(leader) = &mut self.state else {
            panic!("{} transfers leadership to {to} but does not lead", self.node)
        };
        leader.transfer = Some(Transfer { to, deadline });
        leader.dirty = true;
        self.request_campaign(to);
    }

    /// Sends `from` the request to campaign, if `from` is the target of the transfer and holds the
    /// whole log. The request is repeated after each response to a heartbeat, because it may have
    /// been lost.
    pub(super) fn request_campaign(&mut self, from: NodeId) {
        let State::Leader(leader) = &self.state else { return };
        if leader.transfer.is_none_or(|transfer| transfer.to != from) {
            return;
        }
        let matched = leader.progress.get(&from).map(|peer_progress| peer_progress.matched());
        if matched == Some(self.log.last_index()) {
            self.send(from, Body::TimeoutNow);
        }
    }

    /// Returns the time at which the current transfer is given up.
    pub(super) fn transfer_deadline(&self) -> Option<Instant> {
        let State::Leader(leader) = &self.state else { return None };
        leader.transfer.map(|transfer| transfer.deadline)
    }

    /// Gives up a transfer that took too long. This node continues to lead.
    pub(super) fn abort_transfer(&mut self) {
        let again = self.now + self.options.election_timeout;
        let State::Leader(leader) = &mut self.state else { return };
        leader.transfer = None;
        leader.next_transfer_at = again;
        leader.dirty = true;
        self.complete_joint_change();
    }

    /// Processes the leader's request to campaign. Only the leader that this node follows in this
    /// term may send it; any other request is late or wrong. No pre-vote is needed, because the
    /// leader itself gives up its leadership.
    pub(super) fn timeout_now(&mut self, from: NodeId) {
        let State::Follower(follower) = &self.state else { return };
        let voter = self.membership().is_voter(self.node);
        if follower.leader != Some(from) || !voter || self.term.get() >= POSITION_MAX {
            return;
        }
        self.abort_reads();
        self.become_candidate();
        self.request_votes(Campaign::Transfer);
    }
}
