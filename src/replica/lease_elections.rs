//! Carries the renewal times of leases from one leader to the next, in heartbeats and votes.
//!
//! `renewal_times.rs` explains why the result is never earlier than a confirmed renewal.

use crate::base::mutation::{self, Mutation};
use crate::base::{Instant, Span, limits};
use crate::raft::{Body, Campaign, Message, Role};
use crate::replica::Replica;
use crate::replica::expiry::ExpiryTable;
use crate::replica::renewal_times::ReportedTimes;
use crate::wire::{KeepaliveRequest, LeaseAge, PeerMessage};

impl Replica {
    /// Begins to count the time of all leases, because this node has applied the first entry of its
    /// own term.
    pub(super) fn open_expiry(&mut self, now: Instant) {
        let (term, mut last_led) = (self.raft.term(), self.raft.last_led());
        if mutation::active(Mutation::NewLeaderShortensLeases) {
            last_led = Instant::ZERO;
        }
        let votes = std::mem::take(&mut self.leases.votes);
        let votes = votes.iter().filter(|((of, _), _)| *of == term).map(|(_, times)| times);
        self.leases.times.merge_votes(votes, last_led);
        self.expiry =
            Some(ExpiryTable::open(&self.leases.times, now.since(self.leases.leader_seen), now));
    }

    /// Keeps the records up to date with this node's role and the members.
    pub(super) fn notice_members(&mut self, now: Instant) {
        let index = self.raft.membership_index();
        let has_changed = std::mem::replace(&mut self.leases.membership, index) != index;
        if self.expiry.is_some() {
            self.leases.leader_seen = now;
        } else if has_changed {
            // After two changes, the voters that elect this node need not include one that has seen
            // an earlier renewal.
            self.leases.times.may_have_missed(now);
        }
    }

    /// Returns a consensus message for the core, unless it must wait. A voter that knows little
    /// about the leases votes late: its vote would restart their count, and others may be faster.
    pub(super) fn pass_or_delay(&mut self, now: Instant, message: Message) -> Option<Message> {
        let knows_little =
            || self.leases.times.is_estimate() || !self.caught_up || self.falls_behind().is_some();
        match message.body {
            Body::Heartbeat { .. } if message.term >= self.raft.term() => {
                self.leases.leader_seen = now
            }
            Body::VoteRequest { campaign: Campaign::Vote | Campaign::Transfer, .. }
                if self.format.present >= 3
                    && self.leases.late_vote.is_none()
                    && self.view().machine.lease_count() > 0
                    && knows_little() =>
            {
                self.leases.late_vote = Some((now + self.options.raft.heartbeat_interval, message));
                return None;
            }
            _ => {}
        }
        Some(message)
    }

    /// Gives the delayed request for a vote to the core when its time has come.
    pub(super) fn vote_late(&mut self, now: Instant) {
        if let Some((_, request)) = self.leases.late_vote.take_if(|(due, _)| *due <= now) {
            self.raft.step(now, request);
        }
    }

    /// Adds what this node knows about leases to a heartbeat or a vote.
    pub(super) fn with_leases(&self, mut message: Message) -> PeerMessage {
        match &mut message.body {
            Body::VoteResponse { leaderless, .. } if self.format.present < 2 => {
                *leaderless = Span::ZERO;
            }
            _ if self.format.present < 3 => {}
            Body::Heartbeat { .. } if self.raft.membership().is_voter(message.to) => {
                let waiting = self.admission.unconfirmed().filter(|it| !it.leases.is_empty());
                let named = waiting.clone().map(|it| it.leases.len() + it.except.len());
                if named.sum::<usize>() <= limits::HEARTBEAT_LEASES_MAX {
                    let keepalives = waiting.cloned().collect();
                    return PeerMessage::Heartbeat { message, keepalives };
                }
            }
            Body::VoteResponse { granted: true, campaign, .. }
                if *campaign != Campaign::PreVote =>
            {
                return PeerMessage::Vote { message, ages: self.leases.times.ages(self.now) };
            }
            _ => {}
        }
        PeerMessage::Raft(message)
    }

    /// Records the keepalives that a heartbeat names.
    pub(super) fn receive_heartbeat(&mut self, now: Instant, keepalives: &[KeepaliveRequest]) {
        for keepalive in keepalives {
            self.leases.times.renew_all(keepalive, now);
        }
    }

    /// Records what a consensus message without leases implies about them.
    pub(super) fn receive_without_leases(&mut self, now: Instant, message: &Message) {
        match message.body {
            // The response may confirm the renewal of any lease.
            Body::Heartbeat { .. } if message.term >= self.raft.term() => {
                self.leases.times.may_have_missed(now);
            }
            Body::VoteResponse { granted: true, campaign, .. } if campaign != Campaign::PreVote => {
                self.receive_ages(now, message, &[]);
            }
            _ => {}
        }
    }

    /// Records the ages in a vote for this node.
    pub(super) fn receive_ages(&mut self, now: Instant, vote: &Message, ages: &[LeaseAge]) {
        let term = self.raft.term();
        if vote.term == term && self.raft.role() == Role::Candidate {
            self.leases.votes.retain(|&(of, _), _| of == term);
            self.leases.votes.insert((term, vote.from), ReportedTimes::of(ages, now));
        }
    }

    /// Returns when to call [`vote_late`](Self::vote_late).
    pub(super) fn late_vote_deadline(&self) -> Option<Instant> {
        self.leases.late_vote.as_ref().map(|&(due, _)| due)
    }
}
