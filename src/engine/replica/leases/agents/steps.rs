//! Keeps the steps that an agent has passed on to one candidate, and the length of their lease.

use quorumd_base::{Instant, Span, Token, mutant};

use super::member::CandidateLease;
use crate::replica::leases::ends::{End, GrantEnds};
use crate::replica::leases::promises::on_own_clock;
use crate::replica::leases::steps::StepEnd;
use crate::replica::{Step, Worker};

/// The steps and the open requests under one identity.
#[derive(Debug, Default)]
pub(super) struct AgentSteps {
    kept: Kept,
    /// Unlike `kept.ttl`, this is lowered only when a member has confirmed the shortening.
    longest_ttl: Span,
    /// When the lease expires, unless a further step is granted.
    expires: Instant,
    ends: GrantEnds<StepEnd>,
    /// Until then, a step from before the agent's restart may last.
    inherited_until: Instant,
    /// Until then, the candidate may wait for its turn without a further request.
    waits_until: Instant,
    open_requests: usize,
    /// The lease of the last granted step.
    lease: Option<CandidateLease>,
    /// True if a member may have got the order in `kept.shortening`.
    has_ordered: bool,
}

/// What a restarted agent must know. An earlier value will do for a request if its `ttl` covers
/// the step, and it names the shortening that is ordered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Kept {
    /// A time to live that covers all steps.
    pub ttl: Span,
    /// The token and the generation of a lease that a member may still shorten.
    pub shortening: Option<(Token, u64)>,
}

impl AgentSteps {
    /// The last agent may just have passed on the longest step.
    pub(super) fn resume(kept: Kept, now: Instant) -> Self {
        mutant!(AgentForgetsShortening, let kept = Kept { shortening: None, ..kept });
        let end = now + kept.ttl;
        mutant!(AgentForgetsStep, let end = now);
        let has_ordered = kept.shortening.is_some();
        let new = Self { kept, longest_ttl: kept.ttl, ..Self::default() };
        Self { inherited_until: end, has_ordered, ..new }
    }

    pub(super) fn forget_inherited(&mut self) {
        self.inherited_until = Instant::ZERO;
    }

    pub(super) fn kept(&self) -> Kept {
        self.kept
    }

    pub(super) fn longest_ttl(&self) -> Span {
        self.longest_ttl
    }

    /// Returns how the member must shorten the lease.
    pub(super) fn begin(
        &mut self,
        worker: Option<Worker>,
        step: Step,
        now: Instant,
    ) -> Option<CandidateLease> {
        self.ends.request(worker);
        let ttl = step.ttl();
        let granted_ttl = step.ttl_for_earlier(self.end().work.since(now));

        // An open request could be granted a long step under the old generation.
        if self.open_requests == 0
            && granted_ttl <= ttl
            && let Some(lease) = self.lease.take_if(|lease| step.wants_less_than(lease.ttl))
        {
            self.kept = Kept { ttl, shortening: Some((lease.token, lease.generation)) };
        }
        self.kept.ttl = self.kept.ttl.max(ttl);
        self.longest_ttl = self.longest_ttl.max(ttl);
        self.open_requests += 1;

        let (token, generation) = self.kept.shortening?;
        Some(CandidateLease { token, generation, ttl: ttl.max(granted_ttl) })
    }

    /// A shortening that a restarted agent would not know of is called off, because this request
    /// could be granted a step under the old generation.
    pub(super) fn orders_shortening(&mut self, is_stored: bool) -> bool {
        self.has_ordered |= is_stored && self.kept.shortening.is_some();
        if !self.has_ordered {
            self.kept.shortening = None;
        }
        self.has_ordered
    }

    pub(super) fn granted(
        &mut self,
        worker: Option<Worker>,
        step: Step,
        lease: Option<CandidateLease>,
        now: Instant,
    ) {
        let end =
            StepEnd { work: now + on_own_clock(step.length()), stays_until: now + step.ttl() };
        self.ends.grant(worker, end);
        if let Some(lease) = lease.filter(|_| self.open_requests == 1) {
            self.longest_ttl = lease.ttl;
        }
        self.expires = now + self.longest_ttl;
        self.kept.shortening = None;
        self.has_ordered = false;
        self.lease = lease;
    }

    pub(super) fn finish(&mut self, step: Step, now: Instant) {
        self.open_requests -= 1;
        self.waits_until = self.waits_until.max(now + step.waiting_ttl());
    }

    /// Returns `None` while a request is open.
    pub(super) fn waits_until(&self) -> Option<Instant> {
        (self.open_requests == 0).then_some(self.waits_until)
    }

    pub(super) fn worker_exited(&mut self, worker: Worker) {
        self.ends.exited(worker);
    }

    pub(super) fn has_exited(&self) -> bool {
        self.ends.has_exited()
    }

    pub(super) fn depends_on(&self, worker: Worker) -> bool {
        self.ends.worker() == Some(worker)
    }

    /// Returns when all steps are over.
    pub(super) fn end(&self) -> StepEnd {
        let inherited = StepEnd { work: self.inherited_until, stays_until: self.inherited_until };
        let Some(StepEnd { work, stays_until }) = self.ends.end() else { return inherited };
        // A shortening has taken the spare time of earlier steps.
        inherited.or_later(StepEnd { work, stays_until: stays_until.min(self.expires).max(work) })
    }
}
