//! Keeps the steps that an agent has passed on to one candidate, and decides when it leaves.

use std::collections::BTreeMap;

use quorumd_base::{Instant, Span, Token, limits, mutant};
use serde::{Deserialize, Serialize};

use super::member::CandidateLease;
use crate::replica::leases::promises::on_own_clock;
use crate::replica::leases::steps::WORTH_SHORTENING;
use crate::replica::{Worker, ttl_for_step};

/// One candidate under one identity.
#[derive(Debug, Default)]
pub struct AgentCandidate {
    kept: Kept,
    /// The processes that requests have named. `None` stands for all others.
    callers: BTreeMap<Option<Worker>, Reliance>,
    open_requests: usize,
    /// The lease of the last granted step.
    lease: Option<CandidateLease>,
    must_leave: bool,
    has_exited: bool,
}

/// What a restarted agent must know. It is stored before each request is sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Kept {
    /// A time to live that covers all steps.
    pub ttl: Span,
    /// The token and the generation of a lease that a member may still shorten.
    pub shortening: Option<(Token, u64)>,
}

/// For how long one process relies on the queue entry.
#[derive(Clone, Copy, Debug, Default)]
struct Reliance {
    open_requests: usize,
    /// When its steps have ended.
    end: Instant,
    /// When their margins and the time until its next request are over too.
    stays_until: Instant,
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
        let callers = [(None, Reliance { open_requests: 0, end, stays_until: end })].into();
        Self { kept, callers, ..Self::default() }
    }

    /// Returns what must outlast a restart of the agent.
    pub fn kept(&self) -> Kept {
        self.kept
    }

    /// Begins a request, which must end with [`finish`](Self::finish). Returns how the member must
    /// shorten the lease, which would otherwise delay the failover after the loss of this host.
    pub fn begin(
        &mut self,
        worker: Option<Worker>,
        step: Span,
        now: Instant,
    ) -> Option<CandidateLease> {
        self.callers.retain(|_, it| it.open_requests > 0 || it.stays_until > now);
        let ttl = ttl_for_step(step);
        let granted_ttl = self.latest(|it| it.stays_until).since(now);

        // An open request could be granted a long step under the old generation.
        if self.open_requests == 0
            && granted_ttl <= ttl
            && let Some(lease) = self.lease.take_if(|lease| lease.ttl > ttl + WORTH_SHORTENING)
        {
            self.kept = Kept { ttl, shortening: Some((lease.token, lease.generation)) };
        }
        self.kept.ttl = self.kept.ttl.max(ttl);
        self.open_requests += 1;
        self.has_exited = false;
        self.callers.entry(worker).or_default().open_requests += 1;

        let (token, generation) = self.kept.shortening?;
        Some(CandidateLease { token, generation, ttl: ttl.max(granted_ttl) })
    }

    /// Notes that an open request was granted its step, before the caller learns of that.
    pub fn granted(
        &mut self,
        worker: Option<Worker>,
        step: Span,
        lease: Option<CandidateLease>,
        now: Instant,
    ) {
        if let Some(caller) = self.callers.get_mut(&worker) {
            caller.end = caller.end.max(now + on_own_clock(step));
            caller.stays_until = caller.stays_until.max(now + ttl_for_step(step));
        }
        self.kept.shortening = None;
        self.lease = lease;
        self.must_leave = false;
    }

    /// Notes that a member has refused a request, and whether the candidate may stay in the queue.
    pub fn refused(&mut self, must_leave: bool) {
        self.must_leave = must_leave;
    }

    /// Ends a request, whatever has become of it.
    pub fn finish(&mut self, worker: Option<Worker>, step: Span, now: Instant) {
        self.open_requests -= 1;
        if let Some(caller) = self.callers.get_mut(&worker) {
            let waits_for = ttl_for_step(step).min(limits::WAITING_CANDIDATE_TTL);
            caller.open_requests = caller.open_requests.saturating_sub(1);
            caller.stays_until = caller.stays_until.max(now + waits_for);
        }
    }

    /// Ends the steps of a process that has exited.
    pub fn worker_exited(&mut self, worker: Worker) {
        self.has_exited |= self.callers.remove(&Some(worker)).is_some();
    }

    /// Returns true if a recent request has named this process.
    pub fn depends_on(&self, worker: Worker) -> bool {
        self.callers.contains_key(&Some(worker))
    }

    /// Decides whether the candidate stays in its queue.
    pub fn duty(&self, now: Instant) -> AgentDuty {
        let (at, departure) = if self.must_leave {
            (self.latest(|it| it.end), AgentDeparture::Barred)
        } else if self.callers.values().any(|caller| caller.open_requests > 0) {
            return AgentDuty::Stay(None);
        } else if self.has_exited {
            (self.latest(|it| it.stays_until), AgentDeparture::Exited)
        } else {
            (self.latest(|it| it.stays_until), AgentDeparture::Silent)
        };
        if now >= at { AgentDuty::Leave(departure) } else { AgentDuty::Stay(Some(at)) }
    }

    fn latest(&self, time: impl Fn(&Reliance) -> Instant) -> Instant {
        self.callers.values().map(time).max().unwrap_or_default()
    }
}
