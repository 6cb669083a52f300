//! Decides when a leader transfers leadership without being asked: before its process ends, when
//! its disk is nearly full, and if it is a witness.
//!
//! `raft/` carries out the transfer. `members.rs` handles a transfer that an operator requests.
//!
//! Such a voter is *unfit*, and reports that to the leader repeatedly, so that the leader chooses
//! another successor. If all are unfit, the leader continues to lead.

use std::collections::BTreeMap;

use crate::base::{Instant, NodeId, Span};
use crate::raft::Role;
use crate::replica::Replica;
use crate::wire::PeerMessage;

/// Pause between two attempts. Also the time that a new leader waits for the reports of the others.
const RETRY_INTERVAL: Span = Span::from_millis(250);
/// An unfit voter reports that once in this time.
const REPORT_INTERVAL: Span = Span::from_secs(1);
/// The time after which a report no longer counts.
const REPORT_AGE_MAX: Span = Span::from_secs(5);
/// A witness leads until each lease up to this time to live was renewed or has ended, because the
/// next leader would give the leases of a dead host their full time again.
const AWAITED_TTL_MAX: Span = Span::from_secs(30);

/// The unfit voters, and this node's own transfers of leadership.
#[derive(Debug, Default)]
pub(super) struct LeadershipTransfer {
    /// True if the process is about to stop.
    is_stopping: bool,
    /// No transfer is tried before this time.
    retry_at: Option<Instant>,
    /// The time of this node's last report to the present leader.
    reported_at: Option<Instant>,
    /// The last report of each voter to this node. Empty unless this node leads.
    unfit: BTreeMap<NodeId, Instant>,
}

impl LeadershipTransfer {
    /// Forgets all reports, because they concern the previous leader.
    pub(super) fn leader_changed(&mut self, now: Instant) {
        self.unfit.clear();
        self.reported_at = None;
        self.retry_at = Some(now + RETRY_INTERVAL);
    }

    /// Makes this node give up leadership as soon as it can, because its process is about to stop.
    pub(super) fn stop_leading(&mut self) {
        self.is_stopping = true;
        self.retry_at = None;
    }
}

impl Replica {
    /// Returns why this node should not lead.
    fn unfitness(&self) -> Option<&'static str> {
        if self.disk.refuses_writes() {
            return Some("the disk of this node is nearly full");
        }
        self.options.raft.is_witness.then_some("this node is a witness")
    }

    /// Reports to the leader that this voter should not lead.
    pub(super) fn report_if_unfit(&mut self, now: Instant) {
        let Some(leader) = self.leadership.leader.filter(|_| !self.leadership.leads) else {
            return;
        };
        let is_early = |at| now.since(at) < REPORT_INTERVAL;
        if self.unfitness().is_none()
            || self.raft.role() == Role::Learner
            || self.transfer.reported_at.is_some_and(is_early)
        {
            return;
        }
        self.transfer.reported_at = Some(now);
        self.send(leader, PeerMessage::UnfitToLead);
    }

    /// Notes that another voter should not lead.
    pub(super) fn receive_unfit_report(&mut self, now: Instant, from: NodeId) {
        if self.leadership.leads && self.raft.membership().is_voter(from) {
            self.transfer.unfit.insert(from, now);
        }
    }

    /// Returns the best successor among the voters that are fit to lead.
    pub(super) fn fit_successor(&self, now: Instant) -> Option<NodeId> {
        let is_old = |&at: &Instant| now.since(at) >= REPORT_AGE_MAX;
        self.raft.successor(|node| self.transfer.unfit.get(&node).is_none_or(is_old))
    }

    /// Starts a transfer of leadership if this node must not lead, or should not.
    pub(super) fn transfer_if_unfit(&mut self, now: Instant) {
        let must = self.transfer.is_stopping;
        let Some(why) = must.then_some("this node stops").or(self.unfitness()) else { return };
        if !self.leadership.leads
            || self.raft.transferring().is_some()
            || self.transfer.retry_at.is_some_and(|at| now < at)
        {
            return;
        }
        self.transfer.retry_at = Some(now + RETRY_INTERVAL);
        let can_wait = !must && !self.disk.refuses_writes();
        if can_wait && self.expiry.as_ref().is_none_or(|it| it.has_unrenewed(AWAITED_TTL_MAX)) {
            return;
        }
        let successor = self.fit_successor(now).or_else(|| self.raft.successor(|_| must));
        if let Some(to) = successor
            && self.raft.transfer(now, to).is_ok()
        {
            tracing::info!(%to, why, "transferring leadership");
        }
    }
}
