//! Decides when a leader transfers leadership on its own initiative: before its process ends, when
//! its disk is nearly full or hangs, if it is a witness, and if it is slow (`pings.rs`).
//!
//! `raft/` carries out the transfer. `members/` handles a transfer that an operator requests.
//!
//! A witness, or a voter with such a disk, is *unfit*, and reports that to the leader repeatedly.
//! An unfit leader chooses only a voter that is less unfit, so that two never take turns.

use std::collections::BTreeMap;

use quorumd_base::{Instant, NodeId, Span, Term, log, mutant};

use super::Replica;
use super::leases::expiry::ExpiryTable;
use super::pings::Pings;
use crate::raft::Role;
use crate::state::Operation;
use crate::wire::{PeerMessage, Unfitness};

/// Pause between two attempts. Also the time that a new leader waits for the reports of the others.
const RETRY_INTERVAL: Span = Span::from_millis(250);
/// The same for a slow leader, which needs longer to commit what a failed attempt has blocked.
const SLOW_RETRY_INTERVAL: Span = Span::from_secs(1);
/// An unfit voter reports that once in this time.
const REPORT_INTERVAL: Span = Span::from_secs(1);
/// The time after which a report no longer counts.
const REPORT_AGE_MAX: Span = Span::from_secs(5);
/// A witness leads until each lease up to this time to live was renewed or has ended, because the
/// next leader would leave the leases of a dead host another third of their time.
const AWAITED_TTL_MAX: Span = Span::from_secs(30);

/// What a successor may have reported, by rank. The best is first.
const SUCCESSORS: [Option<Unfitness>; 4] =
    [None, Some(Unfitness::Witness), Some(Unfitness::DiskLow), Some(Unfitness::CannotWrite)];

/// A voter with a slow link is a worse successor than a witness, which has rank 1.
const RANK_OF_SLOW_VOTER: usize = 2;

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
    /// True if this leader has tested the disks of the others since its own began to hang.
    has_tested_disks: bool,
    /// The last term in which this node has led.
    led_in: Option<Term>,
    /// The last published value of [`Replica::is_handing_over`].
    was_handing_over: bool,
    /// True while this leader tries to yield because it is slow. The backlog of writes then waits,
    /// so that the successor can catch up.
    pub(super) is_slow: bool,
    pub(super) pings: Pings,
}

impl LeadershipTransfer {
    /// Forgets all reports, because they concern the previous leader.
    pub(super) fn leader_changed(&mut self, now: Instant) {
        self.unfit.clear();
        self.has_tested_disks = false;
        self.is_slow = false;
        self.reported_at = None;
        self.attempted = None;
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
    /// Returns true if a stop of this node could interrupt renewals: it leads other voters, or its
    /// successor has not committed an entry yet. A leader renews no lease before that, and without
    /// this node it may have to wait until a lagging voter has received the whole log.
    pub fn is_handing_over(&self) -> bool {
        if self.leadership.leads {
            return !self.raft.membership().is_quorum(|voter| voter == self.node);
        }
        let term = self.raft.term();
        self.transfer.led_in.is_some_and(|led_in| led_in.next() == term)
            && self.raft.term_at(self.raft.commit()) != Some(term)
    }

    /// Publishes the status if [`is_handing_over`](Self::is_handing_over) has changed.
    pub(super) fn publish_handover(&mut self) {
        if self.leadership.leads {
            self.transfer.led_in = Some(self.leadership.term);
        }
        let is_handing_over = self.is_handing_over();
        self.published.status |= self.transfer.was_handing_over != is_handing_over;
        self.transfer.was_handing_over = is_handing_over;
    }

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
        if self.leadership.leads {
            return;
        }
        let Some(leader) = self.leadership.leader else { return };
        let Some(reason) = self.unfitness() else { return };
        let is_early = |at| now.since(at) < REPORT_INTERVAL;
        if self.raft.role() == Role::Learner || self.transfer.reported_at.is_some_and(is_early) {
            return;
        }
        self.transfer.reported_at = Some(now);
        self.send(leader, PeerMessage::Unfit { reason });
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

    /// Returns the best successor among the voters that are exactly this unfit.
    fn successor_with(&self, unfitness: Option<Unfitness>, now: Instant) -> Option<NodeId> {
        let slow = self.slow_voters(now);
        self.raft.successor(|node| {
            let best_rank = if slow.contains(&node) { RANK_OF_SLOW_VOTER } else { 0 };
            self.reported_by(node, now).max(SUCCESSORS[best_rank]) == unfitness
        })
    }

    fn reported_by(&self, node: NodeId, now: Instant) -> Option<Unfitness> {
        let &(reason, at) = self.transfer.unfit.get(&node)?;
        (now.since(at) < REPORT_AGE_MAX).then_some(reason)
    }

    /// Starts a transfer of leadership if this node must not lead, or should not.
    pub(super) fn transfer_if_unfit(&mut self, now: Instant) {
        self.transfer.has_tested_disks &= self.disk.hangs;
        if !self.leadership.leads
            || self.raft.transferring().is_some()
            || self.transfer.retry_at.is_some_and(|at| now < at)
        {
            return;
        }

        let writes_have_waited = std::mem::take(&mut self.transfer.is_slow);
        if self.transfer.is_stopping || self.unfitness().is_some() {
            self.transfer.retry_at = Some(now + RETRY_INTERVAL);
            self.transfer_to_fitter_voter(now);
        }
        if self.transfer.pings.next_deadline().is_some() && self.raft.transferring().is_none() {
            self.transfer.retry_at = Some(now + RETRY_INTERVAL);
            self.transfer_to_faster_voter(now);
        }

        // Writes wait only for every other attempt, or a successor that never catches up would
        // starve them.
        self.transfer.is_slow &= !writes_have_waited;
    }

    fn transfer_to_faster_voter(&mut self, now: Instant) {
        let faster = self.faster_voters(now);
        let is_better = |it| faster.contains(&it) && self.reported_by(it, now) <= self.unfitness();
        let Some(to) = self.raft.successor(is_better) else { return };
        if self.raft.transfer(now, to).is_err() {
            return;
        }

        self.raft.prolong_transfer();
        let given_up_at = now + self.options.raft.election_timeout.times(2);
        self.transfer.retry_at = Some(given_up_at + SLOW_RETRY_INTERVAL);
        self.transfer.is_slow = true;
        let why = "the network of this node is slow or loses packets";
        log::info!(%to, why, "transferring leadership");
    }

    fn transfer_to_fitter_voter(&mut self, now: Instant) {
        let is_stopping = self.transfer.is_stopping;
        let own = self.unfitness();
        if let Some(failed) = self.transfer.attempted.take() {
            // A transfer blocks all entries, so the next one must not follow at once.
            self.transfer.unfit.insert(failed, (Unfitness::CannotWrite, now));
            return;
        }

        // Shared storage may hang under a voter that has had nothing to write since. That voter
        // would leave this term and never finish its campaign. A successor needs the whole log, so
        // an entry that changes nothing tests its disk.
        if self.disk.hangs && !is_stopping && !self.transfer.has_tested_disks {
            self.transfer.has_tested_disks = true;
            self.requests.submit_own(Operation::AdoptLeases { leases: Vec::new() }, now);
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
            if self.replicates_bulk() {
                self.raft.prolong_transfer();
            }
            let unfitness = if is_stopping { None } else { own };
            let why = match unfitness {
                None => "this node is stopping",
                Some(Unfitness::Witness) => "this node is a witness",
                Some(_) if self.disk.hangs => "the disk of this node is not responding",
                Some(_) => "the disk of this node is nearly full",
            };
            log::info!(%to, why, "transferring leadership");
        }
    }
}
