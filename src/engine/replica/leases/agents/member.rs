//! Decides an agent's request for a step, from the request and the replicated state alone.

use quorumd_base::{Instant, NodeId, Span, Token, limits};

use crate::replica::leases::promises::on_own_clock;
use crate::replica::{StepAction, StepRequest, View};
use crate::state::{Candidacy, Candidate, Claim, Lease, Operation};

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
        (lease.keys.len() == 1).then_some(Self { token, generation, ttl })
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
        let lead =
            |ttl| StepAction::Submit(Operation::Lead(Candidacy { ttl, ..candidacy.clone() }));

        let found = machine.candidate(self.agent, &candidacy.queue(), &candidacy.identity);
        let Some(Candidate { queue, token, lease, value: published }) = found else {
            return lead(candidacy.ttl.min(limits::WAITING_CANDIDATE_TTL));
        };
        let generation = lease.generation;
        let claim = |ttl| {
            StepAction::Submit(Operation::Claim(Claim {
                queue: queue.clone(),
                token,
                generation,
                ttl,
            }))
        };

        if machine.may_renew_token(&queue, token) {
            return claim(lease.ttl);
        }
        if machine.is_outdated(token) {
            // Only the agent knows when the steps end.
            return StepAction::Outdated(now);
        }
        if let Some(value) = request.value.take().filter(|value| value != published) {
            return StepAction::Submit(Operation::Proclaim { name: queue.name, token, value });
        }

        if machine.may_skip_waiters(&queue, token) {
            return claim(candidacy.ttl);
        }

        let deadline = view.promises.deadline_if_renewed_since(lease.id, request.arrived);
        if machine.is_waiting(&queue, token) {
            return deadline
                .map_or(StepAction::Renew(lease.id), |_| StepAction::Refuse(lease.id, token));
        }
        // A node that lacks the named generation has it after the renewal below.
        if let Some(order) =
            self.shorten.filter(|it| it.token == token && it.generation == generation)
        {
            let is_shared = lease.keys.len() > 1;
            return claim(if is_shared {
                lease.ttl
            } else {
                order.ttl.clamp(limits::TTL_MIN, lease.ttl)
            });
        }
        if !lease.covers_steps(candidacy.ttl) {
            return lead(candidacy.ttl);
        }

        let end = request.arrived + on_own_clock(request.step);
        if deadline.is_none_or(|deadline| deadline < end.max(now)) {
            return StepAction::Renew(lease.id);
        }
        StepAction::Grant(token)
    }
}
