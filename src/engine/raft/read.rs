//! Finds the index at which a linearizable read may be served (dissertation, 6.4). It is the commit
//! index at the time of the request, after a quorum has confirmed since then that this node still
//! leads.
//!
//! The caller waits until that index is applied, and serves the read.

use std::collections::BTreeSet;

use quorumd_base::{Index, NodeId, ReadContext, limits, mutant};

use super::roles::State;
use super::{Body, Raft, ReadState, quorum};

/// The reason why a read was refused. The node's state is unchanged, and nothing was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// No leader is known.
    #[error("no leader is known")]
    NoLeader,
    /// Too many batches of reads are waiting already.
    #[error("the limit of {reads_max} waiting batches of reads has been reached")]
    TooMany {
        /// The maximum number of waiting batches.
        reads_max: usize,
    },
}

/// The reads that wait on a leader for a confirmation of its leadership.
///
/// Rounds are numbered from 1 within a term and never reused, and at most one is in progress. A
/// read joins only a round that starts after it was requested. A response to an earlier heartbeat
/// does not prove that the leader still led at the time of the read (etcd#20418).
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Rounds {
    pub(super) last_number: u64,
    waiting: BTreeSet<(NodeId, ReadContext)>,
    current: Option<Round>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Round {
    number: u64,
    index: Index,
    confirmed_by: BTreeSet<NodeId>,
    reads: BTreeSet<(NodeId, ReadContext)>,
}

impl Rounds {
    /// Returns the number of the round in progress, or zero.
    pub(super) fn current_number(&self) -> u64 {
        self.current.as_ref().map_or(0, |round| round.number)
    }

    fn can_start(&self) -> bool {
        self.current.is_none() && !self.waiting.is_empty()
    }

    /// Returns true if this read is waiting already.
    fn holds(&self, requester: NodeId, context: ReadContext) -> bool {
        let read = (requester, context);
        self.waiting.contains(&read)
            || self.current.as_ref().is_some_and(|round| round.reads.contains(&read))
    }

    fn len(&self) -> usize {
        self.waiting.len() + self.current.as_ref().map_or(0, |round| round.reads.len())
    }
}

impl Raft {
    /// Implements [`Raft::read`].
    pub(super) fn request_read(&mut self, context: ReadContext) -> Result<(), ReadError> {
        let node = self.node;
        let reads_max = limits::PENDING_REQUESTS_MAX;
        match &mut self.state {
            State::Leader(leader) => {
                if leader.rounds.holds(node, context) {
                    return Ok(());
                }
                if leader.rounds.len() >= reads_max {
                    return Err(ReadError::TooMany { reads_max });
                }
                leader.rounds.waiting.insert((node, context));
            }
            State::Follower(follower) => {
                let leader = follower.leader.ok_or(ReadError::NoLeader)?;
                if follower.reads.contains_key(&context) {
                    return Ok(());
                }
                if follower.reads.len() >= reads_max {
                    return Err(ReadError::TooMany { reads_max });
                }
                follower.reads.insert(context, self.now);
                self.send(leader, Body::ReadRequest { context });
            }
            State::Candidate(_) | State::PreCandidate(_) => return Err(ReadError::NoLeader),
        }
        Ok(())
    }

    /// Processes a read request of another member. The request shows that its sender followed this
    /// leader after the read had begun. If both are a quorum, no round is needed. Otherwise the
    /// read waits for one. It is dropped if too many are waiting; the member sends it again.
    pub(super) fn read_request(&mut self, from: NodeId, context: ReadContext) {
        let both = [self.node, from];
        if self.has_committed_in_term()
            && quorum::is_quorum(self.membership(), |voter| both.contains(&voter))
        {
            self.respond_to_read(from, context, self.commit);
            return;
        }
        let State::Leader(leader) = &mut self.state else { return };
        if leader.rounds.len() < limits::PENDING_REQUESTS_MAX && !leader.rounds.holds(from, context)
        {
            leader.rounds.waiting.insert((from, context));
        }
    }

    fn respond_to_read(&mut self, requester: NodeId, context: ReadContext, index: Index) {
        self.expedite(requester, index);
        self.send(requester, Body::ReadResponse { context, index });
    }

    /// Processes the leader's response to a read request of this node.
    pub(super) fn read_response(&mut self, context: ReadContext, index: Index) {
        let State::Follower(follower) = &mut self.state else { return };
        if follower.reads.remove(&context).is_some() {
            self.out.reads.push(ReadState { context, index });
        }
    }

    /// Repeats the read requests that the leader has not responded to for a heartbeat interval,
    /// because a request or a response may have been lost. Called when a heartbeat arrives from
    /// `leader`.
    pub(super) fn repeat_reads(&mut self, leader: NodeId) {
        let now = self.now;
        let interval = self.options.heartbeat_interval;
        let State::Follower(follower) = &mut self.state else { return };
        let mut overdue = Vec::new();
        for (context, requested_at) in &mut follower.reads {
            if now.since(*requested_at) >= interval {
                *requested_at = now;
                overdue.push(*context);
            }
        }
        for context in overdue {
            self.send(leader, Body::ReadRequest { context });
        }
    }

    /// Returns true if reads wait and no round is in progress, unless this leader does not know
    /// yet what earlier leaders committed (etcd#7331).
    pub(super) fn can_start_round(&self) -> bool {
        let State::Leader(leader) = &self.state else { return false };
        mutant!(ReadBeforeOwnCommit, return leader.rounds.can_start());
        leader.rounds.can_start() && self.has_committed_in_term()
    }

    /// Starts a round for all waiting reads, if that is possible.
    pub(super) fn start_round(&mut self) {
        if !self.can_start_round() {
            return;
        }
        let State::Leader(leader) = &mut self.state else { return };
        leader.rounds.last_number += 1;
        let number = leader.rounds.last_number;
        let reads = std::mem::take(&mut leader.rounds.waiting);
        let confirmed_by = BTreeSet::from([self.node]);
        leader.rounds.current = Some(Round { number, index: self.commit, confirmed_by, reads });
        if self.finish_round() {
            return;
        }
        let membership = self.membership();
        let voters: Vec<NodeId> =
            membership.voters().union(membership.outgoing()).copied().collect();
        self.send_heartbeats(&voters, number);
    }

    /// Processes the response of `from` to a heartbeat of round `number`. Only responses to the
    /// round in progress count.
    pub(super) fn record_round_response(&mut self, from: NodeId, number: u64) {
        let State::Leader(leader) = &mut self.state else { return };
        let Some(round) = &mut leader.rounds.current else { return };
        mutant!(ReadByOlderRound, let number = round.number);
        if round.number != number {
            return;
        }
        round.confirmed_by.insert(from);
        self.finish_round();
    }

    /// Aborts all reads that wait for a response, because the role or the leader changes.
    pub(super) fn abort_reads(&mut self) {
        let node = self.node;
        let aborted: Vec<ReadContext> = match &mut self.state {
            State::Follower(follower) => std::mem::take(&mut follower.reads).into_keys().collect(),
            State::Leader(leader) => {
                let rounds = std::mem::take(&mut leader.rounds);
                let started = rounds.current.into_iter().flat_map(|round| round.reads);
                let own = started.chain(rounds.waiting).filter(|(requester, _)| *requester == node);
                own.map(|(_, context)| context).collect()
            }
            State::Candidate(_) | State::PreCandidate(_) => Vec::new(),
        };
        self.out.reads_aborted.extend(aborted);
    }

    /// Completes the reads of the current round if a quorum has confirmed it. Returns true if so.
    pub(super) fn finish_round(&mut self) -> bool {
        let node = self.node;
        let State::Leader(leader) = &mut self.state else { return false };
        let membership = self.configurations.current();
        let Some(round) = leader.rounds.current.take_if(|round| {
            mutant!(ReadWithoutQuorum, return true);
            quorum::is_quorum(membership, |voter| round.confirmed_by.contains(&voter))
        }) else {
            return false;
        };

        let term_start = leader.term_start;
        mutant!(ReadBeforeOwnCommit, let term_start = round.index);
        assert!(
            round.index >= term_start,
            "read index {} is before the leader's term",
            round.index
        );

        for (requester, context) in round.reads {
            if requester == node {
                self.out.reads.push(ReadState { context, index: round.index });
            } else {
                self.respond_to_read(requester, context, round.index);
            }
        }
        true
    }
}
