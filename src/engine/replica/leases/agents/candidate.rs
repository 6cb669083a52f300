//! Keeps the steps that an agent has passed on to one candidate, and decides when it leaves.

use quorumd_base::{Instant, Span, Token, limits, mutant};
use serde::{Deserialize, Serialize};

use super::member::CandidateLease;
use crate::replica::leases::ends::{End, GrantEnds};
use crate::replica::leases::promises::on_own_clock;
use crate::replica::leases::steps::StepEnd;
use crate::replica::{Step, Worker};

/// One candidate under one identity.
#[derive(Debug, Default)]
pub struct AgentCandidate {
    kept: Kept,
    /// Unlike `kept.ttl`, this is lowered only when a member has confirmed the shortening.
    longest_ttl: Span,
    /// When the lease expires, unless a further step is granted.
    expires: Instant,
    ends: GrantEnds<StepEnd>,
    /// Until then, a step from before the agent's restart may last.
    inherited_until: Instant,
    is_resumed: bool,
    /// Until then, the candidate may wait for its turn without a further request.
    waits_until: Instant,
    open_requests: usize,
    /// The lease of the last granted step.
    lease: Option<CandidateLease>,
    must_leave: bool,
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

/// What an agent has to do about a candidate between requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AgentDuty {
    /// Give up the identity, and then release the queue entry.
    Leave(AgentDeparture),
    /// Decide again at this time, or after a request or an exit.
    Stay(Option<Instant>),
}

/// Why an agent takes a candidate out of its queue. Agents send these names to members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AgentDeparture {
    /// A member has said that it must leave.
    Barred,
    /// The process that it has named has exited.
    Exited,
    /// It has stopped calling.
    Silent,
}

impl AgentCandidate {
    /// Continues after a restart of the agent, which may just have passed on the longest step.
    pub fn resume(kept: Kept, now: Instant) -> Self {
        mutant!(AgentForgetsShortening, let kept = Kept { shortening: None, ..kept });
        let end = now + kept.ttl;
        mutant!(AgentForgetsStep, let end = now);
        let has_ordered = kept.shortening.is_some();
        let new = Self { kept, longest_ttl: kept.ttl, ..Self::default() };
        Self { inherited_until: end, is_resumed: true, has_ordered, ..new }
    }

    /// Returns true until a member has responded after a restart of the agent.
    pub fn is_resumed(&self) -> bool {
        self.is_resumed
    }

    /// Notes that a member has seen, after the restart, that no step relies on the queue entry.
    pub fn has_not_led(&mut self) {
        self.inherited_until = Instant::ZERO;
    }

    /// Returns what must outlast a restart of the agent.
    pub fn kept(&self) -> Kept {
        self.kept
    }

    /// Returns for how long the lease can outlast the last request.
    pub fn lease_lasts(&self) -> Span {
        self.longest_ttl.max(limits::WAITING_CANDIDATE_TTL_MIN)
    }

    /// Begins a request, which must end with [`finish`](Self::finish). Returns how the member must
    /// shorten the lease, which would otherwise delay the failover after the loss of this host.
    pub fn begin(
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

    /// Returns true if an open request must carry the order that [`begin`](Self::begin) returned.
    /// `is_stored` says that a restarted agent would know of the shortening. If not, it is called
    /// off, because this request could be granted a step under the old generation.
    pub fn orders_shortening(&mut self, is_stored: bool) -> bool {
        self.has_ordered |= is_stored && self.kept.shortening.is_some();
        if !self.has_ordered {
            self.kept.shortening = None;
        }
        self.has_ordered
    }

    /// Notes that an open request was granted its step, before the caller learns of that.
    pub fn granted(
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
        self.is_resumed = false;
        self.kept.shortening = None;
        self.has_ordered = false;
        self.lease = lease;
        self.must_leave = false;
    }

    /// Notes that a member has refused a request, and whether the candidate may stay in the queue.
    pub fn refused(&mut self, must_leave: bool) {
        self.must_leave = must_leave;
        self.is_resumed = false;
    }

    /// Ends a request, whatever has become of it.
    pub fn finish(&mut self, step: Step, now: Instant) {
        self.open_requests -= 1;
        self.waits_until = self.waits_until.max(now + step.waiting_ttl());
    }

    /// Ends the steps of a process that has exited.
    pub fn worker_exited(&mut self, worker: Worker) {
        self.ends.exited(worker);
    }

    /// Returns true if the exit of this process would end a step or a wait.
    pub fn depends_on(&self, worker: Worker) -> bool {
        self.ends.worker() == Some(worker)
    }

    /// Decides whether the candidate stays in its queue.
    pub fn duty(&self, now: Instant) -> AgentDuty {
        let end = self.end();
        let (at, departure) = if self.must_leave {
            (end.work, AgentDeparture::Barred)
        } else if self.ends.has_exited() {
            (end.stays_until, AgentDeparture::Exited)
        } else if self.open_requests > 0 {
            return AgentDuty::Stay(None);
        } else {
            (end.stays_until.max(self.waits_until), AgentDeparture::Silent)
        };
        if now >= at { AgentDuty::Leave(departure) } else { AgentDuty::Stay(Some(at)) }
    }

    fn end(&self) -> StepEnd {
        let inherited = StepEnd { work: self.inherited_until, stays_until: self.inherited_until };
        let Some(StepEnd { work, stays_until }) = self.ends.end() else { return inherited };
        // A shortening has taken the spare time of earlier steps.
        inherited.or_later(StepEnd { work, stays_until: stays_until.min(self.expires).max(work) })
    }
}
