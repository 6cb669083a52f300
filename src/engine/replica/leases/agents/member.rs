//! Decides an agent's request for a step, from the request and the replicated state alone.

use quorumd_base::{Instant, NodeId, Span, Token, limits};

use crate::replica::{StepAction, StepRequest, View};
use crate::state::{Candidate, Lease};

/// The lease of a candidate in one of its generations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CandidateLease {
    /// The token of its queue entry.
    pub token: Token,
    /// The generation.
    pub generation: u64,
    /// The time to live.
    pub ttl: Span,
}

impl CandidateLease {
    /// Describes a lease for its agent. `None` if something else relies on its length.
    pub fn of(token: Token, lease: &Lease) -> Option<Self> {
        let &Lease { generation, ttl, .. } = lease;
        (!lease.is_shared()).then_some(Self { token, generation, ttl })
    }
}

/// What an agent adds to a [`StepRequest`].
#[derive(Clone, Copy, Debug)]
pub struct AgentStep {
    /// The agent's host.
    pub agent: NodeId,
    /// The generation that must end before the step, and the time to live of the next one.
    pub shorten: Option<CandidateLease>,
}

impl AgentStep {
    /// Decides the next action for a request that no pause forbids.
    pub fn decide(self, request: &mut StepRequest, view: &View, now: Instant) -> StepAction {
        let candidacy = &request.candidacy;
        let machine = &view.machine;
        if machine.has_given_up(candidacy.uid, self.agent, candidacy.owner.as_deref()) {
            return StepAction::Left;
        }
        let found = machine.candidate(self.agent, &candidacy.queue(), &candidacy.identity);
        let Some(candidate) = found else { return request.join(machine) };

        // A node that lacks the named generation has it after the renewal that precedes a step.
        let Candidate { token, lease, .. } = candidate;
        let order =
            self.shorten.filter(|it| it.token == token && it.generation == lease.generation);
        let new_ttl = order.map(|order| order.ttl.clamp(limits::TTL_MIN, lease.ttl));
        request.next_action(&candidate, new_ttl, view, now)
    }
}
