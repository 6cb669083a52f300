//! One node of the consensus protocol: its state, its term, its role, and a check of received
//! messages.
//!
//! `election`, `follower`, `replication` and `read` handle the messages. `ready` collects the
//! output.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorumd_base::{Index, Instant, NodeId, ReadContext, Rng, Term, log, mutant};

use super::configurations::Configurations;
use super::log::Log;
use super::ready::Writes;
use super::roles::{Campaigner, Follower, Leader, State};
use super::{
    Body, Entry, Membership, Message, Options, Payload, ReadError, Ready, RestoreError, Restored,
    Role, Status, Urgency, quorum, restored,
};

/// Highest term and index that are accepted from a peer or from the disk. No cluster gets that far,
/// and a higher value from a faulty peer would make this node's own counters overflow.
pub(super) const POSITION_MAX: u64 = 1 << 62;
/// Maximum difference between the term of a message and this node's own. A term grows by one with
/// each campaign, so a higher one is wrong. If it were accepted, the cluster could reach its last
/// possible term.
const TERM_AHEAD_MAX: u64 = 1_000_000;

/// One node of the protocol. The [module](crate::raft) documents how to use it.
///
/// Invariants (checked as a whole by [`check`](crate::raft::check)):
/// - The term never decreases. Within a term the vote, once granted, never changes.
/// - `applied <= handed out to be applied <= commit <= last index`; none of them ever decreases.
/// - No entry at or below the commit index is ever replaced.
/// - A leader's log only grows, and its last term is the current one.
/// - The configuration in force is the newest in the log.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Raft {
    pub(super) node: NodeId,
    pub(super) options: Options,
    pub(super) rng: Rng,
    /// The latest time that a caller passed in.
    pub(super) now: Instant,
    pub(super) term: Term,
    pub(super) vote: Option<NodeId>,
    pub(super) commit: Index,
    pub(super) applied: Index,
    /// The index up to which every member is known to hold the log durably.
    pub(super) all_matched: Index,
    /// See [`Raft::last_led`].
    pub(super) last_led: Instant,
    /// The newest round of reads that this node has responded to.
    pub(super) last_round: (Term, u64),
    /// See [`Raft::contradicted`].
    pub(super) contradicted: Option<Index>,
    /// Until this time, other voters may still be writing their votes in the current election.
    pub(super) undecided_until: Instant,
    /// When this node last transferred leadership, if it has followed no leader since.
    pub(super) yielded_at: Option<Instant>,
    /// True if this node takes no part any more: see [`Raft::retire`].
    is_retired: bool,
    pub(super) log: Log,
    pub(super) configurations: Configurations,
    pub(super) state: State,
    pub(super) writes: Writes,
    /// The output that the next `Ready` will contain.
    pub(super) out: Ready,
}

/// The position of a proposal in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Proposed {
    /// The term in which it was appended. An entry of another term at one of these indexes is a
    /// different proposal.
    pub term: Term,
    /// The index of the first command.
    pub first: Index,
    /// The index of the last command.
    pub last: Index,
}

/// The reason why a proposal was refused. The node's state is unchanged, and nothing was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// This node does not lead.
    #[error("this node is not the leader")]
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// This node is transferring its leadership.
    #[error("leadership is being transferred to {to}")]
    Transferring {
        /// The node that will lead next.
        to: NodeId,
    },
    /// Too many bytes of proposals are not committed yet.
    #[error("{bytes} bytes of proposals are not committed yet, the limit is {bytes_max}")]
    TooMuchUncommitted {
        /// Size of the uncommitted entries in bytes.
        bytes: u64,
        /// The limit in bytes.
        bytes_max: u64,
    },
}

impl Raft {
    /// Creates a node from the contents of its disk, as a follower without a leader. Returns an
    /// error if the disk holds something that this program cannot have written.
    pub fn new(
        node: NodeId,
        options: Options,
        restored: Restored,
        rng: Rng,
        now: Instant,
    ) -> Result<Raft, RestoreError> {
        restored::verify(&restored)?;
        mutant!(TailForgottenAtRestart, let restored = {
            let mut shortened = restored;
            shortened.entries.retain(|entry| entry.index <= shortened.hard_state.commit);
            shortened
        });

        let Restored { hard_state, snapshot_index, snapshot_term, membership, .. } = restored;
        let mut configurations = Configurations::new(snapshot_index, membership);
        for entry in &restored.entries {
            if let Payload::Membership(membership) = &entry.payload {
                configurations.append(entry.index, (**membership).clone());
            }
        }

        let timeout = options.election_timeout;
        let alone = {
            let membership = configurations.current();
            membership.is_voter(node) && quorum::is_quorum(membership, |voter| voter == node)
        };
        let commit = hard_state.commit.max(restored.applied).max(snapshot_index);
        let mut raft = Raft {
            node,
            options,
            rng,
            now,
            term: hard_state.term,
            vote: hard_state.vote,
            commit,
            applied: restored.applied,
            all_matched: snapshot_index,
            last_led: now,
            last_round: (Term(0), 0),
            contradicted: None,
            undecided_until: Instant::ZERO,
            yielded_at: None,
            is_retired: false,
            log: Log::restored(snapshot_index, snapshot_term, restored.entries),
            configurations,
            state: State::Follower(Follower::new(None, None, now)),
            writes: Writes::restored(hard_state, restored.applied),
            out: Ready::default(),
        };

        let deadline = raft.turn_between(timeout, timeout + timeout.divided_by(2));
        // A single voter has no leader to wait for.
        if !alone {
            raft.state = State::Follower(Follower::new(None, None, deadline));
        }
        Ok(raft)
    }

    /// Processes a message from the network. Late messages, malformed ones and those for another
    /// node change nothing. The sender need not be a member of the current configuration; the
    /// transport has already authenticated it.
    pub fn step(&mut self, now: Instant, message: Message) {
        self.advance_clock(now);
        if self.is_retired || !self.accepts_message(&message) {
            return;
        }
        let Message { from, term, body, .. } = message;
        match body {
            Body::VoteRequest { campaign, last_index, last_term } => {
                self.vote_request(from, term, campaign, last_index, last_term);
            }
            Body::VoteResponse { campaign, granted, leaderless } => {
                self.vote_response(from, term, campaign, granted.then_some(leaderless));
            }
            body => self.step_in_term(from, term, body),
        }
    }

    /// Runs the timers that have expired at `now`. Late and spurious calls are harmless.
    pub fn timeout(&mut self, now: Instant) {
        self.advance_clock(now);
        let now = self.now;
        match &self.state {
            _ if self.is_retired => {}
            State::Leader(_) => self.leader_timeout(),
            State::Follower(follower) if now >= follower.deadline => {
                if self.membership().is_voter(self.node) {
                    self.campaign();
                } else {
                    self.become_follower(self.term, None);
                }
            }
            State::Candidate(campaigner) | State::PreCandidate(campaigner)
                if now >= campaigner.deadline =>
            {
                self.campaign();
            }
            _ => {}
        }
    }

    /// Returns the time at which [`timeout`](Raft::timeout) must be called, unless another input
    /// comes before. Returns `None` if no timer is running.
    pub fn next_deadline(&self) -> Option<Instant> {
        match &self.state {
            _ if self.is_retired => None,
            State::Leader(_) => self.leader_deadline(),
            State::Candidate(campaigner) | State::PreCandidate(campaigner) => {
                Some(campaigner.deadline)
            }
            State::Follower(follower) => {
                let waits = follower.leader.is_some() || self.membership().is_voter(self.node);
                waits.then_some(follower.deadline)
            }
        }
    }

    /// Appends commands to the leader's log, in order and at consecutive indexes, as one append.
    /// Success does not mean that they are committed. Panics when `commands` is empty.
    pub fn propose(
        &mut self,
        now: Instant,
        commands: Vec<Bytes>,
    ) -> Result<Proposed, ProposeError> {
        self.propose_with(now, commands, Urgency::Urgent)
    }

    /// Like [`propose`](Raft::propose), for commands that learners may not need at once.
    pub(crate) fn propose_with(
        &mut self,
        now: Instant,
        commands: Vec<Bytes>,
        urgency: Urgency,
    ) -> Result<Proposed, ProposeError> {
        self.advance_clock(now);
        assert!(!commands.is_empty(), "a proposal needs at least one command");
        let bytes_max = self.options.uncommitted_bytes_max as u64;
        let State::Leader(leader) = &self.state else {
            return Err(ProposeError::NotLeader { leader: self.leader() });
        };
        if let Some(transfer) = &leader.transfer {
            return Err(ProposeError::Transferring { to: transfer.to });
        }

        // If everything is committed, a proposal of any size is accepted: other limits bound its
        // size.
        let bytes = leader.uncommitted_bytes;
        let more: u64 = commands.iter().map(|command| command.len() as u64).sum();
        if bytes > 0 && bytes + more > bytes_max {
            return Err(ProposeError::TooMuchUncommitted { bytes, bytes_max });
        }

        let first = self.log.last_index().next();
        for command in commands {
            self.append_own(Payload::Command(command), urgency);
        }
        Ok(Proposed { term: self.term, first, last: self.log.last_index() })
    }

    /// Requests the index at which the linearizable read `context` may be served. The response
    /// comes in [`Ready::reads`] or [`Ready::reads_aborted`]. All reads that are requested before
    /// the next [`ready`](Raft::ready) share one round of heartbeats. A repeated request with a
    /// `context` that is still waiting changes nothing.
    pub fn read(&mut self, now: Instant, context: ReadContext) -> Result<(), ReadError> {
        self.advance_clock(now);
        self.request_read(context)
    }

    /// Reports that the transport has lost its connection to `peer` and cannot open a new one. If
    /// `peer` is the leader, a voter no longer waits for it, and no longer refuses its vote to
    /// others. Pre-vote protects a leader that is still alive.
    pub fn leader_lost(&mut self, now: Instant, peer: NodeId) {
        self.advance_clock(now);
        let State::Follower(follower) = &self.state else { return };
        if follower.leader == Some(peer) {
            self.become_follower(self.term, None);
            self.campaign_soon();
        }
    }

    /// Makes this node a follower without a leader for good. It no longer votes, campaigns or
    /// acknowledges, which to the others is the same as a crash.
    pub fn retire(&mut self, now: Instant) {
        self.advance_clock(now);
        self.become_follower(self.term, None);
        self.is_retired = true;
    }

    /// Returns true after [`retire`](Raft::retire).
    pub fn is_retired(&self) -> bool {
        self.is_retired
    }

    /// Reports a new connection to `peer`. Messages on an earlier one may be lost, so a leader
    /// finds out at once which entries the peer has, and a voter without a leader requests a vote.
    pub fn connected(&mut self, now: Instant, peer: NodeId) {
        self.advance_clock(now);
        if let State::Leader(leader) = &mut self.state {
            if let Some(peer_progress) = leader.progress.get_mut(&peer) {
                leader.dirty |= peer_progress.connection_replaced();
            }
        } else if self.leader().is_none() {
            self.voter_reached(peer);
        }
    }

    /// Returns the index of the first entry in the log, or of the next entry if the log is empty.
    pub fn first_index(&self) -> Index {
        self.log.first_index()
    }

    /// Returns the last index of the log.
    pub fn last_index(&self) -> Index {
        self.log.last_index()
    }

    /// Returns the term of the entry at `index`, if the log holds that entry or starts right after
    /// it.
    pub fn term_at(&self, index: Index) -> Option<Term> {
        self.log.term_at(index)
    }

    /// Returns the current term.
    pub fn term(&self) -> Term {
        self.term
    }

    /// Returns the current role of this node.
    #[inline(always)]
    pub fn role(&self) -> Role {
        match &self.state {
            State::Candidate(_) => Role::Candidate,
            State::Leader(_) => Role::Leader,
            State::PreCandidate(_) => Role::PreCandidate,
            State::Follower(_) if self.membership().is_voter(self.node) => Role::Follower,
            State::Follower(_) => Role::Learner,
        }
    }

    /// Returns the leader of the current term, if known.
    pub fn leader(&self) -> Option<NodeId> {
        match &self.state {
            State::Leader(_) => Some(self.node),
            State::Follower(follower) => follower.leader,
            State::Candidate(_) | State::PreCandidate(_) => None,
        }
    }

    /// Returns the highest index that is known to be committed.
    pub fn commit(&self) -> Index {
        self.commit
    }

    /// Returns the highest index that is known to be durable on this node.
    pub fn durable(&self) -> Index {
        self.log.durable()
    }

    /// Returns the configuration in force: the newest in the log, committed or not.
    pub fn membership(&self) -> &Membership {
        self.configurations.current()
    }

    /// Returns true if this node leads and has committed an entry of its own term. Only then does
    /// it know everything that was committed before.
    pub fn has_committed_in_term(&self) -> bool {
        match &self.state {
            State::Leader(leader) => self.commit >= leader.term_start,
            _ => false,
        }
    }

    /// On a leader, returns a time after which no earlier leader has begun a round of reads that it
    /// could finish, or appended an entry that is in this log.
    ///
    /// Each node remembers when it last started, led, or received a new round or entry, and each
    /// vote carries the age of that moment. The quorum that acknowledged a round shares a voter
    /// with the quorum that elected this node, so the latest of their moments is such a time. Other
    /// heartbeats do not count, because a leader that hears nobody still sends them.
    pub fn last_led(&self) -> Instant {
        self.last_led
    }

    /// Returns the size of the entries in the log in bytes.
    pub fn log_bytes(&self) -> u64 {
        self.log.bytes()
    }

    /// Returns the size in bytes of the entries in the log up to `index`. Visits each of them.
    pub fn log_bytes_up_to(&self, index: Index) -> u64 {
        self.log.bytes_between(self.log.start_index(), index)
    }

    /// Returns the entry at `index`, if the log holds it.
    pub fn entry(&self, index: Index) -> Option<&Entry> {
        self.log.entry(index)
    }

    /// On a leader, returns the index up to which each other member is known to hold the log.
    /// Returns nothing on other nodes.
    pub fn matched(&self) -> impl Iterator<Item = (NodeId, Index)> {
        let progress = match &self.state {
            State::Leader(leader) => Some(&leader.progress),
            _ => None,
        };
        progress.into_iter().flatten().map(|(&node, peer_progress)| (node, peer_progress.matched()))
    }

    /// Returns a copy of the node's state, for status reports and tests.
    pub fn status(&self) -> Status {
        let progress = match &self.state {
            State::Leader(leader) => leader
                .progress
                .iter()
                .map(|(node, peer_progress)| {
                    (*node, peer_progress.progress(&self.log, self.now, &self.options))
                })
                .collect(),
            _ => BTreeMap::new(),
        };

        Status {
            node: self.node,
            role: self.role(),
            term: self.term,
            leader: self.leader(),
            vote: self.vote,
            commit: self.commit,
            applied: self.applied,
            persisted: self.durable(),
            first_index: self.log.first_index(),
            last_index: self.log.last_index(),
            membership: self.membership().clone(),
            progress,
            has_committed_in_term: self.has_committed_in_term(),
        }
    }

    /// Handles all messages except votes, whose terms follow other rules. A message of an older
    /// term is refused, and a newer term is adopted at once (paper, 5.1).
    fn step_in_term(&mut self, from: NodeId, term: Term, body: Body) {
        let from_leader = matches!(
            body,
            Body::AppendRequest { .. } | Body::CommitNotice { .. } | Body::Heartbeat { .. }
        );
        let is_stale = term < self.term;
        mutant!(AnswerOfEarlierTermCounts,
            let is_stale = is_stale && !matches!(body, Body::AppendAccepted { .. }));
        if is_stale {
            // The sender believes that it leads. It learns the newer term from this response only:
            // pre-vote and leader stickiness suppress all other messages that would contain it.
            if from_leader {
                let last_index = self.log.last_index();
                self.send(from, Body::HeartbeatResponse { round: 0, last_index });
            }
            return;
        }

        if term > self.term {
            self.become_follower(term, from_leader.then_some(from));
        }
        if from_leader && !self.follow(from) {
            return;
        }

        match body {
            Body::AppendRequest { prev_index, prev_term, entries, commit } => {
                self.append_request(from, prev_index, prev_term, entries, commit);
            }
            Body::CommitNotice { index, entry_term } => self.commit_notice(index, entry_term),
            Body::Heartbeat { commit, round, all_matched } => {
                self.heartbeat(from, commit, round, all_matched);
            }
            Body::AppendAccepted { matched } => self.append_accepted(from, matched),
            Body::AppendRejected(rejection) => self.append_rejected(from, rejection),
            Body::HeartbeatResponse { round, last_index } => {
                self.heartbeat_response(from, round, last_index);
            }
            Body::ReadRequest { context } => self.read_request(from, context),
            Body::ReadResponse { context, index } => self.read_response(context, index),
            Body::TimeoutNow => self.timeout_now(from),
            Body::VoteRequest { .. } | Body::VoteResponse { .. } => {}
        }
    }

    /// Returns true if `message` is addressed to this node and well-formed.
    ///
    /// The sender need not be a member of the configuration in force (dissertation, 4.1). It may
    /// vote or lead in a later configuration that this node has not received yet. Likewise, a node
    /// that is a learner in its own configuration may be a voter in a later one, and must respond
    /// to vote requests (etcd#10998). The transport has authenticated the sender, and only voters
    /// of the configuration in force are counted.
    fn accepts_message(&self, message: &Message) -> bool {
        message.to == self.node
            && message.from != self.node
            && message.term.get() <= POSITION_MAX
            && self.is_plausible_term(message.term)
            && match &message.body {
                Body::AppendRequest { prev_index, prev_term, entries, .. } => {
                    is_well_formed(message.term, *prev_index, *prev_term, entries)
                }
                Body::CommitNotice { .. } | Body::Heartbeat { .. } => message.term > Term(0),
                _ => true,
            }
    }

    /// Returns true if the cluster can have reached `term` since this node's last contact. A node
    /// in term zero has just been added and accepts any term.
    fn is_plausible_term(&self, term: Term) -> bool {
        self.term == Term(0) || term.get().saturating_sub(self.term.get()) <= TERM_AHEAD_MAX
    }

    /// Becomes a follower in `term`, of `leader` or without a leader. A node leaves every other
    /// role only through this function. It also adopts every newer term here, except in its own
    /// campaigns.
    pub(super) fn become_follower(&mut self, term: Term, leader: Option<NodeId>) {
        let current = self.term;
        assert!(term >= current, "the term would decrease from {current} to {term}");
        assert!(leader != Some(self.node), "node {} would follow itself", self.node);
        self.abort_reads();
        mutant!(VoteForgottenInTerm, self.vote = None);
        if term > current {
            self.term = term;
            self.vote = None;
        }
        // A follower that only learns a newer term keeps its election deadline. Otherwise, a
        // candidate that cannot win could prevent the campaigns of nodes that can.
        let deadline = match &self.state {
            State::Follower(follower) if leader.is_none() && term > current => follower.deadline,
            State::Leader(own) if own.transfer.is_some() && leader.is_none() => {
                self.deadline_after_transfer()
            }
            _ => self.random_deadline(),
        };
        let last_contact = leader.map(|_| self.now);
        self.change_role(State::Follower(Follower::new(leader, last_contact, deadline)));
    }

    /// Becomes a pre-candidate, which finds out whether it would win an election. Its term and vote
    /// do not change.
    pub(super) fn become_pre_candidate(&mut self, deadline: Instant) {
        self.abort_reads();
        self.change_role(State::PreCandidate(Campaigner::new(self.now, deadline)));
    }

    /// Becomes a candidate in the next term and votes for itself. This vote counts once it is
    /// durable.
    pub(super) fn become_candidate(&mut self) {
        self.term = self.term.next();
        self.vote = Some(self.node);
        let deadline = self.random_deadline();
        self.change_role(State::Candidate(Campaigner::new(self.now, deadline)));
    }

    /// Becomes the leader of the current term, after winning its election.
    pub(super) fn become_leader(&mut self) {
        mutant!(NewLeaderDropsTail, self.log.truncate_from(self.commit.next()));
        let last = self.log.last_index();
        let leader = Leader::new(self, last.next());
        self.change_role(State::Leader(leader));
        // Entries of earlier terms commit only together with an entry of this term (paper, 5.4.2).
        self.append_own(Payload::Empty, Urgency::Urgent);
    }

    /// Changes the role. No other code does this.
    fn change_role(&mut self, next: State) {
        let node = self.node;
        let term = self.term;
        let voter = self.membership().is_voter(node);
        match (&self.state, &next) {
            (State::Leader(_), State::Follower(_)) => self.last_led = self.now,
            (_, State::Follower(_)) => {}
            (State::Leader(_), _) => panic!("leader {node} of term {term} can only step down"),
            (_, State::PreCandidate(_)) => {
                assert!(voter, "{node} requests pre-votes but is not a voter");
            }
            // A follower skips the pre-vote when the leader transfers leadership to it.
            (_, State::Candidate(_)) => {
                assert!(voter, "{node} requests votes but is not a voter");
                assert_eq!(self.vote, Some(node), "candidate of term {term} voted for another");
            }
            (State::Candidate(_), State::Leader(_)) => {
                assert!(voter, "{node} leads term {term} but is not a voter");
                assert_eq!(self.vote, Some(node), "leader of term {term} voted for another");
                assert!(
                    self.log.last_term() < term,
                    "node {node} has entries of term {term} before it leads that term"
                );
            }
            (from, to) => {
                panic!("invalid change from {from:?} to {to:?} on node {node} in term {term}")
            }
        }

        self.state = next;
        log::debug!(%term, role = ?self.role(), leader = ?self.leader(), "changed role");
    }

    /// Sends a message at once, without waiting for the disk.
    pub(super) fn send(&mut self, to: NodeId, body: Body) {
        self.send_with_term(to, self.term, body);
    }

    /// Sends a message at once, with a term that may differ from this node's own.
    pub(super) fn send_with_term(&mut self, to: NodeId, term: Term, body: Body) {
        self.out.messages.push(Message { from: self.node, to, term, body });
    }

    /// Sends a message once everything that was decided so far is durable.
    pub(super) fn send_after_persist(&mut self, to: NodeId, body: Body) {
        let message = Message { from: self.node, to, term: self.term, body };
        self.out.messages_after_persist.push(message);
    }

    pub(super) fn advance_clock(&mut self, now: Instant) {
        self.now = self.now.max(now);
    }
}

/// Returns true if a leader of `term` can send these entries after (`prev_index`, `prev_term`).
fn is_well_formed(term: Term, prev_index: Index, prev_term: Term, entries: &[Entry]) -> bool {
    if term == Term(0) || prev_term > term || prev_index.get() > POSITION_MAX {
        return false;
    }
    let mut index = prev_index;
    let mut least = prev_term;
    for entry in entries {
        index = index.next();
        if entry.index != index || entry.term < least || entry.term > term {
            return false;
        }
        if let Payload::Membership(membership) = &entry.payload
            && membership.voters().is_empty()
        {
            return false;
        }
        least = entry.term;
    }
    // The first leader has term 1, so no entry has term zero.
    entries.first().is_none_or(|entry| entry.term > Term(0))
}
