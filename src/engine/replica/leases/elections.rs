//! Carries the renewal times of leases from one leader to the next, in heartbeats and votes.
//!
//! `renewal_times.rs` explains why the result is never earlier than a confirmed renewal.

use std::collections::BTreeSet;

use quorumd_base::{Index, Instant, LeaseId, NodeId, Span, limits, mutant};

use super::age_pages::Source;
use super::expiry::ExpiryTable;
use super::renewal_times::ReportedTimes;
use crate::raft::{Body, Campaign, Message, Role};
use crate::replica::Replica;
use crate::state::StateMachine;
use crate::wire::{KeepaliveRequest, PeerMessage};

/// A voter's response to this node's campaign or first append.
#[derive(Debug)]
pub(crate) struct Vote {
    is_granted: bool,
    /// The voter's [`settled_members`](Replica::settled_members).
    members: Option<Index>,
    times: ReportedTimes,
}

impl Replica {
    /// Begins to count the time of all leases, because this node has applied the first entry of its
    /// own term.
    pub(crate) fn open_expiry(&mut self, machine: &StateMachine, now: Instant) {
        let term = self.raft.term();
        let last_led = self.raft.last_led();
        mutant!(NewLeaderShortensLeases, let last_led = Instant::ZERO);
        self.leases.times.match_applied(machine.leases(), now);
        let own = self.leases.times.report();

        // The latest time among the granted votes is always safe. The last step lowers it if
        // another quorum knows more accurate times.
        let votes = self.leases.votes.iter().filter(|((of, _), it)| *of == term && it.is_granted);
        self.leases.times.merge_votes(votes.map(|(_, vote)| &vote.times), last_led);

        // After a restart of this node, only its voters know that there was a leader.
        let leaderless = now.since(self.leases.leader_seen.max(last_led));
        mutant!(RestartAssumesOutage, let leaderless = now.since(self.leases.leader_seen));
        self.expiry = Some(ExpiryTable::open(&self.leases.times, leaderless, now));

        let named = self.leases.votes.values().flat_map(|vote| vote.times.leases()).collect();
        let own = Vote { is_granted: true, members: self.settled_members(), times: own };
        self.leases.votes.insert((term, self.node), own);
        // This leader has renewed nothing yet.
        self.count_from_best_quorum(&named, Instant::from_micros(u64::MAX));
    }

    /// Returns the earliest time from which this leader counts a keepalive. The instant of the
    /// election is excluded, because after a transfer it stands in for the unknown times.
    pub(super) fn own_renewals_from(&self) -> Instant {
        self.leases.role_since + Span::from_micros(1)
    }

    /// Counts `leases` from the earliest time for which any quorum vouches. The voters that were
    /// fastest, and this node itself, may have restarted or fallen behind, and know little.
    /// Times from `own_renewals` on stay, because this leader may have confirmed them.
    fn count_from_best_quorum(&mut self, leases: &BTreeSet<(LeaseId, u64)>, own_renewals: Instant) {
        // A voter with the same configuration has allowed for the changes that led to it.
        let term = self.raft.term();
        let members = self.settled_members();
        if members.is_none() {
            return;
        }
        let Some(expiry) = self.expiry.as_mut() else { return };

        let votes = self.leases.votes.iter();
        let votes = votes.filter(|((of, _), vote)| (*of, vote.members) == (term, members));
        let votes = votes.map(|(&(_, voter), vote)| (voter, &vote.times)).collect();

        mutant!(ElectionForgetsAges, return);
        let best = ReportedTimes::of_best_quorum(leases, &votes, self.raft.membership());
        mutant!(TransferRestartsLease, let own_renewals = self.leases.role_since);
        let lowered = self.leases.times.lower(&best, own_renewals);
        expiry.reschedule(&self.leases.times, &lowered);
    }

    /// Returns the index of the newest configuration, if it is committed and the renewal times
    /// allow for it.
    pub(super) fn settled_members(&self) -> Option<Index> {
        let noticed = self.leases.members_in_log;
        let all = [self.raft.committed_membership().0, self.raft.membership_index()];
        (all == [noticed; 2]).then_some(self.leases.membership)
    }

    /// Keeps the records up to date with this node's role and the members.
    pub(crate) fn notice_members(&mut self, now: Instant) {
        let index = self.members_index();
        self.leases.members_in_log = self.raft.membership_index();
        let has_changed = std::mem::replace(&mut self.leases.membership, index) != index;
        if self.expiry.is_some() {
            self.leases.leader_seen = now;
        } else if has_changed {
            // After two changes, the voters that elect this node need not include one that has seen
            // an earlier renewal.
            self.leases.times.may_have_missed(now);
        }
    }

    /// Adds what this node knows about leases to a heartbeat or a vote.
    pub(crate) fn with_leases(&mut self, message: Message) -> PeerMessage {
        match &message.body {
            Body::Heartbeat { .. } if self.raft.membership().is_voter(message.to) => {
                let waiting = self.admission.unconfirmed().filter(|it| !it.leases.is_empty());
                let named = waiting.clone().map(|it| it.leases.len() + it.except.len());
                if named.sum::<usize>() <= limits::HEARTBEAT_LEASES_MAX {
                    let keepalives = waiting.cloned().collect();
                    return PeerMessage::Heartbeat { message, keepalives };
                }
            }
            // Until the term is durable, a restart could make this node follow the old leader.
            _ if message.term > self.writes.durable_term => {}
            Body::VoteResponse { campaign, .. } if *campaign != Campaign::PreVote => {
                return self.with_ages(message);
            }
            // A voter that still followed the old leader has ignored the campaign. One that needs a
            // snapshot may receive only heartbeats once its term is durable.
            Body::AppendAccepted { .. }
            | Body::AppendRejected { .. }
            | Body::HeartbeatResponse { .. }
                if message.term > self.leases.ages_sent && self.raft.role() == Role::Follower =>
            {
                mutant!(
                    AgesOnlyWithAck,
                    if !matches!(message.body, Body::AppendAccepted { .. }) {
                        return PeerMessage::Raft(message);
                    }
                );
                self.leases.ages_sent = message.term;
                return self.with_ages(message);
            }
            _ => {}
        }
        PeerMessage::Raft(message)
    }

    fn with_ages(&self, message: Message) -> PeerMessage {
        let members = self.settled_members();
        let ages = self.leases.times.ages(self.now);
        PeerMessage::WithAges { message, members, ages }
    }

    /// Records the keepalives that a heartbeat names.
    pub(crate) fn receive_heartbeat(&mut self, now: Instant, keepalives: &[KeepaliveRequest]) {
        for keepalive in keepalives {
            self.leases.times.renew_all(keepalive, now);
        }
    }

    /// Records what a consensus message without leases implies about them.
    pub(crate) fn receive_without_leases(&mut self, now: Instant, message: &Message) {
        match message.body {
            // The response may confirm the renewal of any lease.
            Body::Heartbeat { .. } if message.term >= self.raft.term() => {
                self.leases.times.may_have_missed(now);
            }
            Body::VoteResponse { granted: true, campaign, .. } if campaign != Campaign::PreVote => {
                self.receive_vote(message, None, ReportedTimes::default());
            }
            _ => {}
        }
    }

    /// Records what a voter knows about the leases, even if that arrives after the election.
    pub(crate) fn receive_vote(
        &mut self,
        vote: &Message,
        members: Option<Index>,
        times: ReportedTimes,
    ) {
        let term = self.raft.term();
        if vote.term == term && matches!(self.raft.role(), Role::Candidate | Role::Leader) {
            let is_granted = matches!(vote.body, Body::VoteResponse { granted: true, .. });
            let named = times.leases();
            if !self.leases.votes.contains_key(&(term, vote.from)) {
                self.fetch_remaining_ages(vote.from, Source::Vote, named.len());
            }
            self.leases
                .votes
                .entry((term, vote.from))
                .or_insert(Vote { is_granted: false, members, times })
                .is_granted |= is_granted;
            self.count_from_best_quorum(&named, self.own_renewals_from());
        }
    }

    /// Adds a page of times to a vote, unless the voter's configuration has changed since.
    pub(super) fn extend_vote(
        &mut self,
        from: NodeId,
        members: Option<Index>,
        page: ReportedTimes,
    ) {
        if let Some(vote) = self.leases.votes.get_mut(&(self.raft.term(), from))
            && vote.members == members
        {
            let named = page.leases();
            vote.times.extend(page);
            self.count_from_best_quorum(&named, self.own_renewals_from());
        }
    }
}
