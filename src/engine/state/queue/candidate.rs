//! Keeps the queue entries of the candidates that lead in steps (`POST /v1/lead`). Format 4.
//!
//! Such a candidate knows neither a lease nor a token, so its lease stores its identity. A request
//! whose outcome was lost, and a restarted daemon, find the same queue entry by that identity.
//! `replica/leases/steps.rs` decides when a step is granted.

use bytes::Bytes;
use quorumd_base::{Feature, NodeId, RequestId, Span, Token, limits, mutant};

use crate::state::machine::Effects;
use crate::state::{
    Acquire, Bind, Claim, Holder, Lease, Mode, NewLease, Outcome, Owner, QueueKind, QueueName,
    Refusal, StateMachine, WaitPolicy, parse_queue_key,
};

/// A candidate that wants to lead an election.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidacy {
    /// The name of the election.
    pub name: Bytes,
    /// Distinguishes the candidate from all others of its node. Only that node understands it.
    pub identity: String,
    /// The time to live that the lease needs while the candidate leads.
    pub ttl: Span,
    /// The process that lists show.
    pub pid: Option<u32>,
    /// The user that sent the request.
    pub uid: u32,
    /// Free text for people.
    pub info: String,
    /// The value of a new queue entry.
    pub value: Bytes,
    /// Who will rely on the step. Format 7.
    pub owner: Option<Box<Owner>>,
    /// What is true of the step. Format 9.
    pub bounds: Option<Box<StepBounds>>,
}

/// What a restarted sidecar must assume about the steps that it may just have granted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StepBounds {
    /// No step is longer.
    pub length: Span,
    /// The watched processes that have steps, in a form that only their sidecar understands.
    pub processes: Vec<String>,
}

/// The queue entry of a candidate.
#[derive(Clone, Debug)]
pub struct Candidate<'a> {
    /// The election.
    pub queue: QueueName,
    /// The fencing token.
    pub token: Token,
    /// The lease, which ends with the queue entry.
    pub lease: &'a Lease,
    /// The value that the candidate has published.
    pub value: &'a Bytes,
}

impl Candidacy {
    /// Returns the queue of the election.
    pub fn queue(&self) -> QueueName {
        QueueName { kind: QueueKind::Election, name: self.name.clone() }
    }

    /// A waiter gets a short lease, so that a dead one cannot block the election for a whole step.
    fn as_waiter(&self, format: u32) -> Acquire {
        let mut ttl = self.ttl.min(limits::WAITING_CANDIDATE_TTL);
        if Feature::CandidateTtls.is_in(format) {
            ttl = ttl.max(limits::WAITING_CANDIDATE_TTL_MIN);
        }
        let lease = NewLease {
            ttl,
            bind: Bind::None,
            pid: self.pid,
            uid: self.uid,
            info: self.info.clone(),
            process: None,
        };
        Acquire {
            queue: self.queue(),
            holder: Holder::New(lease),
            slots: 1,
            mode: Mode::Exclusive,
            value: self.value.clone(),
            wait_policy: WaitPolicy::Wait,
        }
    }
}

impl Lease {
    /// Returns the identity of the candidate, if this is the lease of one.
    pub fn candidate(&self) -> Option<&str> {
        if self.bind == Bind::None { self.process.as_deref() } else { None }
    }

    /// Returns true if this is the lease of a candidate that cannot have been granted a step yet.
    pub fn awaits_first_step(&self) -> bool {
        self.candidate().is_some() && self.generation == Claim::NONE_YET
    }

    /// Returns true if steps that need this time to live can be granted without a write.
    pub fn covers_steps(&self, ttl: Span) -> bool {
        !self.awaits_first_step() && self.ttl >= ttl
    }

    /// Adds the step of a `Lead`. Unlike a claim, that write may be late, so it takes nothing away.
    fn widen_bounds(&mut self, step: Option<&StepBounds>) {
        if self.awaits_first_step() {
            self.bounds = step.cloned().map(Box::new);
        } else if let (Some(bounds), Some(step)) = (&mut self.bounds, step) {
            bounds.length = bounds.length.max(step.length);
        }
    }
}

impl StateMachine {
    /// Applies `Operation::Lead`.
    pub(crate) fn lead(
        &mut self,
        request: RequestId,
        candidacy: &Candidacy,
        effects: &mut Effects,
    ) -> Outcome {
        let owner = candidacy.owner.as_deref();
        if self.has_given_up(candidacy.uid, request.node, owner) {
            return Refusal::NotHeld.into();
        }

        let queue = candidacy.queue();
        let (lease, token) = match self.candidate(request.node, &queue, &candidacy.identity) {
            Some(candidate) => (candidate.lease.id, candidate.token),
            None => match self.acquire(request, &candidacy.as_waiter(self.format), effects) {
                Outcome::Acquired { lease, token, .. } => {
                    self.change_lease(lease, |new| new.process = Some(candidacy.identity.clone()));
                    (lease, token)
                }
                refused => return refused,
            },
        };

        // A repetition must renew nothing. A node that applies no entries repeats this for ever.
        let is_prepared = self.lease(lease).is_some_and(|lease| lease.covers_steps(candidacy.ttl));
        mutant!(ShortStepShortensLease, let is_prepared = false);
        let needs_token = self.lease(lease).is_some_and(|it| self.needs_token_for_claim(it, token));
        let is_taken_over = self.lease(lease).is_some_and(Lease::is_taken_over);
        if !is_prepared && !needs_token && !is_taken_over && !self.is_waiting(&queue, token) {
            // No step relies on the lease of a waiter, which may be longer than the leader wants.
            let may_shorten = Feature::CandidateTtls.is_in(self.format);
            let earlier = self.lease(lease).filter(|it| !(may_shorten && it.awaits_first_step()));
            let ttl = earlier.map_or(candidacy.ttl, |it| it.ttl.max(candidacy.ttl));
            mutant!(ShortStepShortensLease, let ttl = candidacy.ttl);
            self.change_lease(lease, |lease| lease.widen_bounds(candidacy.bounds.as_deref()));
            self.restart_lease(lease, ttl, request.node, owner, effects);
        }
        self.acquired(&queue, lease, token, effects)
    }

    /// Returns the queue entry of the candidate that has this identity on `node`.
    pub fn candidate(
        &self,
        node: NodeId,
        queue: &QueueName,
        identity: &str,
    ) -> Option<Candidate<'_>> {
        self.leases
            .candidates_from(node, identity)
            .take_while(|lease| lease.candidate() == Some(identity))
            .filter_map(|lease| self.candidate_of(lease))
            .find(|candidate| candidate.queue == *queue)
    }

    /// Returns the queue entries of all candidates on `node`.
    pub fn candidates(&self, node: NodeId) -> impl Iterator<Item = Candidate<'_>> {
        self.leases.candidates_from(node, "").filter_map(|lease| self.candidate_of(lease))
    }

    /// Returns the candidate's own queue entry: the oldest of its lease.
    pub fn candidate_of<'a>(&'a self, lease: &'a Lease) -> Option<Candidate<'a>> {
        let entries = lease.keys.iter().filter_map(|key| {
            let (queue, ..) = parse_queue_key(key)?;
            let (_, content) = self.keys.content(key)?;
            let token = Token(content.create_revision.get());
            Some(Candidate { queue, token, lease, value: &content.value })
        });

        // A shared lease has later ones.
        entries.min_by_key(|entry| entry.token)
    }
}
