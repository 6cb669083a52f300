//! Elections: pre-votes, votes, the refusal of votes while a leader is alive, and check-quorum.
//!
//! An election needs two fsyncs in a row, which may take much longer than the election timeout. No
//! timeout therefore ends an election, but only a pre-vote for the next term. Voters refuse that
//! while they write a vote, and the candidate counts late votes until the pre-vote has succeeded.
//!
//! `replication` decides what a new leader does.

use std::collections::BTreeMap;

use quorumd_base::{Index, Instant, NodeId, Span, Term, mutant};

use super::core::POSITION_MAX;
use super::quorum::{self, Tally};
use super::roles::State;
use super::{Body, Campaign, Raft};

/// Longest additional wait for the disks of others: two writes that are slow, but do not hang.
const DISK_PATIENCE_MAX: Span = Span::from_secs(8);
/// Two transfers within this time are attempts at the same handover. It covers an election on slow
/// disks and the wait of a witness for its leases.
const HANDOVER_MAX: Span = Span::from_secs(60);

/// Orders opponents: the more complete log wins, or else the greater id.
type Rank = (Term, Index, NodeId);

impl Raft {
    /// Returns a new random deadline, one to one and a half election timeouts from now. The range
    /// is narrower than in the paper (5.2), because a tie costs little here (`end_tie`).
    pub(super) fn random_deadline(&mut self) -> Instant {
        let timeout = match self.membership().is_voter(self.node) {
            true => self.options.election_timeout,
            false => self.options.member_timeout(),
        };
        self.turn_between(timeout, timeout + timeout.divided_by(2))
    }

    /// Returns the deadline of a leader that steps down for its successor. If a recent transfer
    /// ended in its own election, the successor's disk may be much slower than its own. It then
    /// waits longer, or it would take the leadership back after each transfer.
    pub(super) fn deadline_after_transfer(&mut self) -> Instant {
        let previous = self.yielded_at.replace(self.now);
        let is_repeated = previous.is_some_and(|at| self.now.since(at) < HANDOVER_MAX);
        mutant!(LeaderOvertakesSuccessor, let is_repeated = false);
        self.random_deadline() + if is_repeated { DISK_PATIENCE_MAX } else { Span::ZERO }
    }

    /// Lets a follower wait for a whole election timeout from now.
    pub(super) fn restart_follower_timer(&mut self) {
        let deadline = self.random_deadline();
        if let State::Follower(follower) = &mut self.state {
            follower.deadline = deadline;
        }
    }

    /// Returns a random time in a range from now, or on a witness shortly after its end.
    pub(super) fn turn_between(&mut self, mut first: Span, mut last: Span) -> Instant {
        if self.options.is_witness {
            let jitter = self.options.campaign_jitter;
            first = last + jitter;
            last = last + jitter.times(2);
        }
        self.now + Span::from_micros(self.rng.between(first.as_micros(), last.as_micros()))
    }

    /// Tries to become leader, starting with a pre-vote (dissertation, 9.6): a node that cannot win
    /// then neither raises the term nor disturbs the others.
    pub(super) fn campaign(&mut self) {
        // A node whose vote still waits for the disk would end an election that is about to be won.
        // The last possible term is only reached after a faulty member sent a wrong one.
        if !self.is_vote_durable() || self.term.get() >= POSITION_MAX {
            self.set_campaign_deadline(self.now + self.options.heartbeat_interval);
            return;
        }

        // Two pre-candidates that both wait for slow disks would refuse and ask each other without
        // pause. The jitter keeps voters with equal disks from campaigning at the same moment.
        if self.awaits_slow_votes() {
            let rest = self.undecided_until.since(self.now);
            let later = self.turn_between(rest, rest + self.options.campaign_jitter);
            self.set_campaign_deadline(later);
            return;
        }

        let keeps_votes = matches!(self.state, State::Candidate(_));
        mutant!(CandidateDropsLateVote, let keeps_votes = false);
        let deadline = self.random_deadline();
        if !keeps_votes {
            self.become_pre_candidate(deadline);
        }
        if let State::Candidate(own) | State::PreCandidate(own) = &mut self.state {
            own.pre_votes = BTreeMap::from([(self.node, true)]);
            own.deadline = deadline;
        }
        if !self.count_pre_votes() {
            self.request_votes(Campaign::PreVote);
        }
    }

    /// Campaigns after a short random time, because there is no leader to wait for.
    pub(super) fn campaign_soon(&mut self) {
        let soon = self.turn_between(Span::ZERO, self.options.campaign_jitter);
        if self.next_deadline().is_some_and(|deadline| soon < deadline) {
            self.set_campaign_deadline(soon);
        }
    }

    /// Sets the time at which this node campaigns next, unless it leads.
    fn set_campaign_deadline(&mut self, deadline: Instant) {
        match &mut self.state {
            State::Follower(follower) => follower.deadline = deadline,
            State::Candidate(own) | State::PreCandidate(own) => own.deadline = deadline,
            State::Leader(_) => {}
        }
    }

    /// Handles a new connection to `peer` on a node that knows no leader. Both may have just
    /// started, or a partition may have ended. Waiting for the election timeout would gain nothing,
    /// unless another node is about to win.
    pub(super) fn voter_reached(&mut self, peer: NodeId) {
        let membership = self.membership();
        if !membership.is_voter(self.node) || !membership.is_voter(peer) {
            return;
        }
        match &self.state {
            State::Follower(follower) if !follower.has_voted => self.campaign_soon(),
            State::Candidate(own) | State::PreCandidate(own)
                if own.is_pre_voting() && !own.pre_votes.contains_key(&peer) =>
            {
                self.request_vote(peer, Campaign::PreVote);
            }
            State::PreCandidate(own) if !own.is_pre_voting() => self.campaign_soon(),
            State::Candidate(own) if !own.votes.contains_key(&peer) => {
                self.request_vote(peer, Campaign::Vote);
            }
            _ => {}
        }
    }

    /// Responds to a request for a pre-vote or a vote.
    pub(super) fn vote_request(
        &mut self,
        from: NodeId,
        term: Term,
        campaign: Campaign,
        last_index: Index,
        last_term: Term,
    ) {
        let response = |granted, leaderless| Body::VoteResponse { campaign, granted, leaderless };
        match campaign {
            Campaign::PreVote => {
                if term > self.term {
                    // If the leader itself campaigns, it has stepped down.
                    self.leader_lost(self.now, from);
                }

                let granted = !self.has_live_leader()
                    && !self.knows_election(term)
                    && self.may_grant_vote(from, term, last_index, last_term);
                // A refusal contains this node's own term. If that is newer, the candidate adopts
                // it. Otherwise it would campaign in its old term for ever (openraft#1796).
                let term = if granted { term } else { self.term };
                self.send_with_term(from, term, response(granted, Span::ZERO));
                mutant!(PreVoteTakesVote, self.vote = granted.then_some(from).or(self.vote));

                if granted {
                    self.yield_pre_vote((last_term, last_index, from));
                    self.give_head_start();
                } else {
                    self.repeat_pre_vote(from);
                }
            }
            Campaign::Transfer | Campaign::Vote => {
                if term > self.term {
                    // While a leader is alive, a candidate's newer term is ignored too: a node that
                    // was disconnected or removed must not depose the leader (dissertation, 4.2.3).
                    // A leadership transfer is the exception.
                    if campaign == Campaign::Vote && self.has_live_leader() {
                        return;
                    }
                    self.become_follower(term, None);
                }

                let granted = self.may_grant_vote(from, term, last_index, last_term);
                if !granted {
                    self.send(from, response(granted, Span::ZERO));
                    self.end_tie((last_term, last_index, from));
                    return;
                }

                assert!(
                    self.vote.is_none_or(|vote| vote == from),
                    "a second vote in term {}: first {:?}, then {from}",
                    self.term,
                    self.vote
                );
                // A pre-vote that succeeded later would depose the winner of this election.
                if matches!(self.state, State::PreCandidate(_)) {
                    self.become_follower(term, None);
                }
                self.vote = Some(from);
                self.restart_follower_timer();
                if let State::Follower(follower) = &mut self.state {
                    follower.has_voted = true;
                }

                let vote = response(granted, self.now.since(self.last_led));
                mutant!(VoteBeforeSync, return self.send(from, vote));
                self.send_after_persist(from, vote);
            }
        }
    }

    /// Counts a response to this node's own campaign: a refusal, or a vote with its `leaderless`.
    pub(super) fn vote_response(
        &mut self,
        from: NodeId,
        term: Term,
        campaign: Campaign,
        vote: Option<Span>,
    ) {
        let granted = vote.is_some();
        // A granted pre-vote contains the term in which this node would campaign. No node has that
        // term yet.
        let echo = campaign == Campaign::PreVote && granted;
        if term > self.term && !echo {
            self.become_follower(term, None);
            return;
        }

        if !self.membership().is_voter(from) {
            return;
        }

        // The first response of a voter counts. A later one, which may be older, does not change
        // it.
        match (&mut self.state, campaign) {
            (State::Candidate(own) | State::PreCandidate(own), Campaign::PreVote)
                if own.is_pre_voting() && (!echo || term == self.term.next()) =>
            {
                own.pre_votes.entry(from).or_insert(granted);
                self.count_pre_votes();
            }
            (State::Candidate(own), Campaign::Transfer | Campaign::Vote) if term == self.term => {
                own.votes.entry(from).or_insert(granted);
                mutant!(LeasesIgnoreVoters, let vote = None);
                if let Some(leaderless) = vote {
                    self.last_led = self.last_led.max(self.now - leaderless);
                }
                self.count_votes();
            }
            _ => {}
        }
    }

    /// Acts on this node's term and vote, which have just become durable after `write_time`. A
    /// candidate counts its vote. A follower sends its vote only now, and leaves the winner at
    /// least an election timeout, or it could depose the leader that it has just elected.
    ///
    /// The other disks may be as slow as this one, so the node neither begins nor supports another
    /// campaign during two such writes. Fast voters thus still replace a candidate that hangs.
    pub(super) fn vote_persisted(&mut self, write_time: Span) {
        if self.leader().is_some() {
            return;
        }
        mutant!(
            VoterCampaignsAfterSlowWrite,
            if matches!(self.state, State::Follower(_)) {
                return;
            }
        );
        if let State::Follower(follower) = &self.state
            && follower.has_voted
            && follower.deadline < self.now + self.options.election_timeout
        {
            self.restart_follower_timer();
        }

        let patience = write_time.times(2).min(DISK_PATIENCE_MAX);
        mutant!(ElectionIgnoresSlowDisks, let patience = Span::ZERO);
        self.undecided_until = self.now + patience;

        if let State::Candidate(own) = &mut self.state {
            own.votes.insert(self.node, true);
            self.count_votes();
        }
    }

    /// Returns true if this node leads and a quorum responded within the last election timeout
    /// (check-quorum, dissertation, 6.2).
    pub(super) fn has_quorum_contact(&self) -> bool {
        let State::Leader(leader) = &self.state else { return false };
        let timeout = self.options.election_timeout;
        quorum::is_quorum(self.membership(), |voter| {
            voter == self.node
                || leader
                    .progress
                    .get(&voter)
                    .is_some_and(|peer_progress| peer_progress.is_active(self.now, timeout))
        })
    }

    /// Counts the pre-votes, and begins the next term if a quorum has granted them. Returns false
    /// while the pre-vote is still open.
    fn count_pre_votes(&mut self) -> bool {
        let (State::Candidate(own) | State::PreCandidate(own)) = &self.state else { return false };
        match quorum::tally(self.membership(), |voter| own.pre_votes.get(&voter).copied()) {
            Tally::Pending => return false,
            // The voters may have refused because they are writing their votes for this candidate.
            Tally::Lost if matches!(self.state, State::Candidate(_)) => {}
            Tally::Lost => self.become_follower(self.term, None),
            Tally::Won => {
                self.become_candidate();
                self.request_votes(Campaign::Vote);
            }
        }
        true
    }

    /// Counts the votes, and changes role if the election is won or lost.
    fn count_votes(&mut self) {
        let State::Candidate(own) = &self.state else { return };
        let deadline = own.deadline;
        match quorum::tally(self.membership(), |voter| own.votes.get(&voter).copied()) {
            Tally::Pending => {}
            Tally::Lost => {
                self.become_follower(self.term, None);
                mutant!(TieLoserWaits, return);
                // The deadline leaves time for the winner's voters to write. It is early in a tie
                // of three, if the candidate that `end_tie` has chosen loses first.
                self.set_campaign_deadline(deadline);
            }
            Tally::Won => self.become_leader(),
        }
    }

    /// Requests votes from all other voters.
    pub(super) fn request_votes(&mut self, campaign: Campaign) {
        let membership = self.membership();
        let voters: Vec<NodeId> =
            membership.voters().union(membership.outgoing()).copied().collect();
        for voter in voters {
            if voter != self.node {
                self.request_vote(voter, campaign);
            }
        }
    }

    /// Requests a vote or a pre-vote from `voter`. A real vote is requested only after this node's
    /// own vote is durable. Otherwise the node could crash and then vote for another candidate in
    /// the same term. A pre-vote names the next term.
    fn request_vote(&mut self, voter: NodeId, campaign: Campaign) {
        let last_index = self.log.last_index();
        let last_term = self.log.last_term();
        let body = Body::VoteRequest { campaign, last_index, last_term };
        match campaign {
            Campaign::PreVote => self.send_with_term(voter, self.term.next(), body),
            Campaign::Transfer | Campaign::Vote => self.send_after_persist(voter, body),
        }
    }

    /// Repeats the pre-vote request to `from`, whose own pre-vote request was just refused. If
    /// `from` refused this node's earlier request, it still had a leader then, but has none now.
    /// Without the repetition, two voters that notice the leader's death one after the other could
    /// refuse each other, and both would wait for their election timeouts.
    fn repeat_pre_vote(&mut self, from: NodeId) {
        let (State::Candidate(own) | State::PreCandidate(own)) = &mut self.state else { return };
        if own.pre_votes.get(&from) != Some(&false) {
            return;
        }
        own.pre_votes.remove(&from);
        self.request_vote(from, Campaign::PreVote);
    }

    /// Gives up this node's own pre-vote if it has just granted one to an opponent of higher rank.
    /// Distant voters campaign before they hear each other, and would all become candidates.
    ///
    /// The higher one still grants the other's pre-vote, because it may be unable to win itself.
    /// That grant comes too late to count, as it travels behind the higher one's own request.
    fn yield_pre_vote(&mut self, opponent: Rank) {
        mutant!(CrossingPreVotesTie, return);
        if self.rank() < opponent
            && let State::Candidate(own) | State::PreCandidate(own) = &mut self.state
        {
            own.pre_votes.clear();
        }
    }

    /// Postpones a campaign that is about to begin, after this node has granted a pre-vote. The
    /// opponent refuses this node while it writes its own vote, but among five voters the others
    /// would not. Both would then request votes at the same moment. The delay is short, because the
    /// opponent may be unable to win. A witness still comes after the other voters.
    fn give_head_start(&mut self) {
        let jitter = self.options.campaign_jitter;
        let later = self.turn_between(jitter, jitter.times(2));
        if self.next_deadline().is_some_and(|deadline| deadline < later) {
            self.set_campaign_deadline(later);
        }
    }

    /// Shortens the wait of a candidate that has just refused an opponent of its own term. If both
    /// were left without a majority, both would otherwise wait for their election timeouts. Only
    /// one of the two campaigns again, so that they cannot tie again. The opponent's request has
    /// taken one write. A voter's takes another, and that voter then refuses pre-votes for two
    /// more.
    fn end_tie(&mut self, opponent: Rank) {
        if self.rank() > opponent
            && let State::Candidate(own) = &mut self.state
        {
            let patience = self.options.campaign_jitter + self.now.since(own.began).times(3);
            own.deadline = own.deadline.min(self.now + patience);
        }
    }

    fn rank(&self) -> Rank {
        (self.log.last_term(), self.log.last_index(), self.node)
    }

    /// Returns true if a campaign in `term` would disturb an election: that term has a candidate
    /// already, or a vote that may decide the current term is still being written.
    fn knows_election(&self, term: Term) -> bool {
        mutant!(PreVoteEndsSlowElection, return false);
        let is_writing_vote = self.vote.is_some() && !self.is_vote_durable();
        term <= self.term || is_writing_vote || self.awaits_slow_votes()
    }

    /// Returns true while other voters may still be writing votes that decide the current term. An
    /// entry of that term proves that it is decided, even if its leader is gone.
    fn awaits_slow_votes(&self) -> bool {
        self.now < self.undecided_until && self.log.last_term() < self.term
    }

    /// Returns true if a leader is alive, as far as this node knows. A follower knows it for an
    /// election timeout after each message of its leader, and a leader as long as a quorum
    /// responds. A voter that lost the connection to its leader ([`Raft::leader_lost`]) has no
    /// leader.
    fn has_live_leader(&self) -> bool {
        match &self.state {
            State::Follower(follower) => follower.last_contact.is_some_and(|last_contact| {
                self.now.since(last_contact) < self.options.election_timeout
            }),
            State::Leader(_) => self.has_quorum_contact(),
            State::Candidate(_) | State::PreCandidate(_) => false,
        }
    }

    /// Returns true if this node may vote for `from` in `term` (paper, 5.2 and 5.4.1). A repeated
    /// request of the candidate that already has the vote is granted again, because the first
    /// response may have been lost.
    fn may_grant_vote(&self, from: NodeId, term: Term, last_index: Index, last_term: Term) -> bool {
        let free = term > self.term
            || term == self.term
                && match self.vote {
                    Some(vote) => vote == from,
                    None => self.leader().is_none(),
                };
        let complete = (last_term, last_index) >= (self.log.last_term(), self.log.last_index());
        mutant!(VoteToShorterLog, return free);
        free && complete
    }
}
