//! Keeps the steps that an agent has passed on to one candidate, and the length of their lease.

use quorumd_base::{Instant, Span, Token, mutant};

use super::member::CandidateLease;
use crate::replica::leases::deadlines::{on_own_clock, on_slowest_clock};
use crate::replica::leases::ends::processes::{Objection, StepCaller, StepProcesses};
use crate::replica::leases::ends::{End, GrantEnds};
use crate::replica::leases::steps::StepEnd;
use crate::replica::{Step, Worker};
use crate::state::StepBounds;

/// The steps and the open requests under one identity.
#[derive(Debug, Default)]
pub(super) struct AgentSteps {
    kept: Kept,
    /// Unlike `kept.ttl`, this is lowered only when a member has confirmed the shortening.
    longest_ttl: Span,
    /// When the lease expires, unless a further step is granted.
    expires: Instant,
    ends: GrantEnds<StepEnd>,
    processes: StepProcesses,
    /// The end of a step from before the agent's restart.
    inherited: StepEnd,
    /// Until then, the candidate may wait for its turn without a further request.
    waits_until: Instant,
    open_requests: usize,
    /// The lease of the last granted step.
    lease: Option<CandidateLease>,
    /// True if a member may have got the order in `kept.shortening`.
    has_ordered: bool,
}

/// What a restarted agent must know. An earlier value will do for a request if it covers the step,
/// names the shortening that is ordered, and names the processes by the time of the response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Kept {
    /// A time to live that covers all steps.
    pub ttl: Span,
    /// The token and the generation of a lease that a member may still shorten.
    pub shortening: Option<(Token, u64)>,
    /// The length and the processes of the steps.
    pub bounds: StepBounds,
}

impl Kept {
    /// Returns true if a restarted agent would wait for this step.
    pub fn covers(&self, step: Step) -> bool {
        self.ttl >= step.ttl() && self.bounds.length >= step.length()
    }

    /// Returns true if a restarted agent would know each process that `current` names.
    pub fn names_processes_of(&self, current: &Self) -> bool {
        current.bounds.processes.iter().all(|it| self.bounds.processes.contains(it))
    }
}

impl AgentSteps {
    /// The last agent may just have passed on the longest step.
    pub(super) fn resume(kept: Kept, now: Instant) -> Self {
        mutant!(AgentForgetsShortening, let kept = Kept { shortening: None, ..kept });
        let step = on_own_clock(kept.bounds.length).min(kept.ttl);
        let inherited = StepEnd { work: now + step, stays_until: now + kept.ttl };
        mutant!(AgentForgetsStep, let inherited = StepEnd::default());
        Self {
            inherited,
            processes: StepProcesses::inherit(&kept.bounds.processes, step, now),
            has_ordered: kept.shortening.is_some(),
            longest_ttl: kept.ttl,
            kept,
            ..Self::default()
        }
    }

    pub(super) fn forget_inherited(&mut self) {
        self.inherited = StepEnd::default();
        if self.ends.end_without_exit().is_none() {
            self.processes = StepProcesses::default();
        }
    }

    pub(super) fn kept(&self) -> &Kept {
        &self.kept
    }

    pub(super) fn admit(&self, caller: &StepCaller, now: Instant) -> Result<(), Objection> {
        self.processes.admit(caller, now)
    }

    pub(super) fn longest_ttl(&self) -> Span {
        self.longest_ttl
    }

    /// Returns how the member must shorten the lease.
    pub(super) fn begin(
        &mut self,
        caller: &StepCaller,
        step: Step,
        now: Instant,
    ) -> Option<CandidateLease> {
        self.ends.request(caller.worker);
        let (ttl, rest) = (step.ttl(), self.end().work.since(now));
        let granted_ttl = step.ttl_for_earlier(rest);

        // If the first file names the process, the first step needs no further write.
        if self.kept == Kept::default() {
            self.kept.bounds.processes.extend(caller.process.clone());
        }

        // An open request could be granted a long step under the old generation.
        if self.open_requests == 0
            && granted_ttl <= ttl
            && let Some(lease) = self.lease.take_if(|lease| step.wants_less_than(lease.ttl))
        {
            self.kept.ttl = ttl;
            self.kept.bounds.length = on_slowest_clock(rest);
            self.kept.shortening = Some((lease.token, lease.generation));
        }
        self.kept.bounds.length = self.kept.bounds.length.max(step.length());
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
        caller: &StepCaller,
        step: Step,
        lease: Option<CandidateLease>,
        now: Instant,
    ) {
        let end =
            StepEnd { work: now + on_own_clock(step.length()), stays_until: now + step.ttl() };
        self.ends.grant(caller.worker, end);
        self.processes.grant(caller, end.work, now);
        self.kept.bounds.processes = self.processes.names();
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
        let Some(end) = self.ends.end() else { return self.inherited };
        let StepEnd { work, stays_until } = self.inherited.or_later(end);
        // A shortening has taken the spare time of earlier steps.
        StepEnd { work, stays_until: stays_until.min(self.expires).max(work) }
    }
}
