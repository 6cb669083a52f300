//! Decides when a leader transfers leadership on its own initiative: before its process ends, when
//! its disk is nearly full or hangs, and if it is a witness.
//!
//! `raft/` carries out the transfer. `members.rs` handles a transfer that an operator requests.
//!
//! Such a voter is *unfit*, and reports that to the leader repeatedly. An unfit leader transfers
//! leadership only to a voter that is less unfit than itself, so that two never take turns.

use std::collections::BTreeMap;

use super::Replica;
use super::leases::expiry::ExpiryTable;
use crate::base::{Feature, Instant, NodeId, Span};
use crate::engine::raft::Role;
use crate::engine::wire::{PeerMessage, Unfitness};

/// Pause between two attempts. Also the time that a new leader waits for the reports of the others.
const RETRY_INTERVAL: Span = Span::from_millis(250);
/// An unfit voter reports that once in this time.
const REPORT_INTERVAL: Span = Span::from_secs(1);
/// The time after which a report no longer counts.
const REPORT_AGE_MAX: Span = Span::from_secs(5);
/// A witness leads until each lease up to this time to live was renewed or has ended, because the
/// next leader would leave the leases of a dead host another third of their time.
const AWAITED_TTL_MAX: Span = Span::from_secs(30);

/// What a successor may have reported, the best first.
const SUCCESSORS: [Option<Unfitness>; 4] =
    [None, Some(Unfitness::Witness), Some(Unfitness::DiskLow), Some(Unfitness::CannotWrite)];

/// The unfit voters, and this node's own transfers of leadership.
#[derive(Debug, Default)]
pub(super) struct LeadershipTransfer {
    /// True if the process is about to stop.
    is_stopping: bool,
    /// No transfer is tried before this time.
    retry_at: Option<Instant>,
    /// The voter to which this node has last tried to transfer leadership in this term.
    attempted: Option<NodeId>,
    /// The time of this node's last report to the current leader.
    reported_at: Option<Instant>,
    /// The last report of each voter to this node. Empty unless this node leads.
    unfit: BTreeMap<NodeId, (Unfitness, Instant)>,
}

impl LeadershipTransfer {
    /// Forgets all reports, because they concern the previous leader.
    pub(super) fn leader_changed(&mut self, now: Instant) {
        self.unfit.clear();
        (self.reported_at, self.attempted) = (None, None);
        self.retry_at = Some(now + RETRY_INTERVAL);
    }

    /// Returns the voters that have lately reported that they cannot write.
    pub(super) fn cannot_write(&self, now: Instant) -> Vec<NodeId> {
        let recent = self.unfit.iter().filter(|&(_, &(_, at))| now.since(at) < REPORT_AGE_MAX);
        recent.filter(|(_, (why, _))| *why == Unfitness::CannotWrite).map(|(it, _)| *it).collect()
    }

    /// Makes this node give up leadership as soon as it can, because its process is about to stop.
    pub(super) fn stop_leading(&mut self) {
        self.is_stopping = true;
        self.retry_at = None;
    }
}

impl Replica {
    /// Returns why this node should not lead.
    fn unfitness(&self) -> Option<Unfitness> {
        if self.disk.full || self.disk.hangs {
            Some(Unfitness::CannotWrite)
        } else if self.disk.low {
            Some(Unfitness::DiskLow)
        } else {
            self.options.raft.is_witness.then_some(Unfitness::Witness)
        }
    }

    /// Reports to the leader that this voter should not lead.
    pub(super) fn report_if_unfit(&mut self, now: Instant) {
        let Some(leader) = self.leadership.leader.filter(|_| !self.leadership.leads) else {
            return;
        };
        let Some(reason) = self.unfitness() else { return };
        let is_early = |at| now.since(at) < REPORT_INTERVAL;
        if self.raft.role() == Role::Learner || self.transfer.reported_at.is_some_and(is_early) {
            return;
        }
        self.transfer.reported_at = Some(now);
        let has_reason = Feature::UnfitReasons.is_in(self.format.current);
        let report =
            if has_reason { PeerMessage::Unfit { reason } } else { PeerMessage::UnfitToLead };
        self.send(leader, report);
    }

    /// Notes that another voter should not lead.
    pub(super) fn receive_unfit_report(&mut self, now: Instant, from: NodeId, reason: Unfitness) {
        if self.leadership.leads && self.raft.membership().is_voter(from) {
            self.transfer.unfit.insert(from, (reason, now));
        }
    }

    /// Returns the best successor among the voters that are fit to lead.
    pub(super) fn fit_successor(&self, now: Instant) -> Option<NodeId> {
        self.successor_with(None, now)
    }

    /// Returns the best successor among the voters that have reported exactly this.
    fn successor_with(&self, unfitness: Option<Unfitness>, now: Instant) -> Option<NodeId> {
        self.raft.successor(|node| {
            let report = self.transfer.unfit.get(&node);
            let report = report.filter(|&&(_, at)| now.since(at) < REPORT_AGE_MAX);
            report.map(|&(reason, _)| reason) == unfitness
        })
    }

    /// Starts a transfer of leadership if this node must not lead, or should not.
    pub(super) fn transfer_if_unfit(&mut self, now: Instant) {
        let (is_stopping, own) = (self.transfer.is_stopping, self.unfitness());
        if !(is_stopping || own.is_some())
            || !self.leadership.leads
            || self.raft.transferring().is_some()
            || self.transfer.retry_at.is_some_and(|at| now < at)
        {
            return;
        }
        self.transfer.retry_at = Some(now + RETRY_INTERVAL);
        if let Some(failed) = self.transfer.attempted.take() {
            // A transfer blocks all entries, so the next one must not follow at once.
            self.transfer.unfit.insert(failed, (Unfitness::CannotWrite, now));
            return;
        }
        let is_counting = |it: &ExpiryTable| it.has_unrenewed(&self.leases.times, AWAITED_TTL_MAX);
        if !is_stopping
            && own == Some(Unfitness::Witness)
            && self.expiry.as_ref().is_none_or(is_counting)
        {
            return;
        }
        let mut better = SUCCESSORS.into_iter().filter(|&other| is_stopping || other < own);
        let successor = better.find_map(|unfitness| self.successor_with(unfitness, now));
        mutant!(FullLeaderStays, let successor = self.fit_successor(now));
        if let Some(to) = successor
            && self.raft.transfer(now, to).is_ok()
        {
            self.transfer.attempted = Some(to);
            let why = match own.filter(|_| !is_stopping) {
                None => "this node is stopping",
                Some(Unfitness::Witness) => "this node is a witness",
                Some(_) if self.disk.hangs => "the disk of this node is not responding",
                Some(_) => "the disk of this node is nearly full",
            };
            tracing::info!(%to, why, "transferring leadership");
        }
    }
}
