//! Decides the writes of one request for a timed lock, and the time that it is granted.

use quorumd_base::{Instant, LeaseId, NodeId, Span, Token, WallMillis, limits, mutant};

use super::approach::Approach;
use super::remote::{Leeway, SignOfLife};
use super::{GRACE, Moment};
use crate::replica::leases::deadlines::{
    covered_by, on_slowest_clock, reliable_part, ttl_covering,
};
use crate::replica::{View, Worker};
use crate::state::{
    Acquire, Claim, Holder, IdempotencyKey, Lease, Operation, Outcome, Owner, QueueName,
    StateMachine, TimedEnd, WaitPolicy,
};

/// So much of the time that the last write takes counts as waiting. A slower write shortens the
/// time that is left for the work.
const WRITE_ALLOWANCE: Span = Span::from_millis(500);
/// The most that an agent may add to the requested time, for what a member cannot measure.
const SPARE_MAX: Span = Span::from_millis(500);
/// An extension that is this late must still find the lease, however much an agent has added.
const LATE_EXTENSION_MAX: Span = Span::from_millis(500);
/// The longest grant to an agent's request that has waited or is repeated. The agent may have lost
/// this node, and would then never report the end. An agent that needs more extends the offer.
const REMOTE_OFFER_MAX: Span = Span::from_secs(5);
/// How often the lease of a waiter is renewed.
const RENEW_WAITER_EVERY: Span = Span::from_secs(2);

/// Returns the time to live that covers a grant.
fn ttl_for(length: Span) -> Span {
    ttl_covering(length) + WRITE_ALLOWANCE.times(2)
}

/// Returns what a caller may rely on from `now` on, under a claim that was sent at `sent`.
fn covered(lease: &Lease, sent: Instant, now: Instant) -> Span {
    on_slowest_clock((sent + reliable_part(lease.ttl)).since(now))
}

impl Lease {
    /// Returns when a timed lock ends. `None` unless its lease records a claim.
    pub fn timed_end(&self) -> Option<TimedEnd> {
        let claimed = self.last_claim?.at;
        let after = |span: Span| WallMillis(claimed.0.saturating_add(span.as_millis()));
        let length = covered_by(self.ttl.less(ttl_for(Span::ZERO)));
        Some(TimedEnd { ends_at: after(length), expires_at: after(self.ttl) })
    }
}

#[derive(Clone, Debug)]
enum TimedKind {
    Acquire(Box<Acquire>, Option<IdempotencyKey>),
    Extend,
    /// Extend the lock by as much as its lease covers.
    Keepalive,
}

/// One request, from its arrival to its response.
#[derive(Clone, Debug)]
pub struct TimedRequest {
    /// The process that does all the work under this grant.
    pub worker: Option<Worker>,
    /// The host of the caller's agent. Such a caller counts by the clocks of another kernel.
    pub agent: Option<NodeId>,
    /// Who will rely on the grant. Its deadline is the moment from which the granted time counts.
    pub owner: Option<Owner>,
    pub(super) queue: QueueName,
    pub(super) token: Option<Token>,
    /// When the request has reached this node.
    pub arrived: Moment,
    /// The lease among whose open requests `grants.rs` counts this one.
    pub(super) counted_for: Option<LeaseId>,
    kind: TimedKind,
    length: Span,
    wait_ends: Instant,
    is_offer: bool,
    has_written: bool,
    /// What is added to [`WRITE_ALLOWANCE`] after a write that took all of the granted time.
    extra_allowance: Span,
    renewal_due: Instant,
    approach: Approach,
    /// The time from the arrival that the last claim keeps for earlier grants.
    kept: Span,
    /// A time that the agent has counted for this request, and when this node has learned of it.
    counted_by_agent: (Span, Moment),
    leeway: Leeway,
}

/// What to do next for a [`TimedRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TimedAction {
    /// Begin to submit this claim of a waiter, ignore its outcome, and decide again.
    ClaimEarly(Operation),
    /// Respond that the caller holds the lock until this long after it sent the request.
    Grant(Token, Span),
    /// Respond that the queue entry is gone.
    NotHeld,
    /// Respond that the token is from before a restore or a recovery.
    Outdated,
    /// Respond that others hold the lock.
    Refuse,
    /// Begin to renew the lease, and decide again.
    Renew(LeaseId),
    /// Submit the operation, pass its outcome to [`TimedRequest::applied`], and decide again.
    Submit(Operation, Option<IdempotencyKey>),
    /// Respond that an operator has taken the lock over. The earlier grants stay valid.
    TakenOver(LeaseId),
    /// Decide again when the entry with this token stops waiting, or at this time. While the
    /// request [is far back](TimedRequest::is_far_back), also when it comes near its turn.
    Wait(Token, Instant),
}

impl TimedRequest {
    /// Returns a request for a new lock. It sets the time to live and the wait policy of `acquire`.
    pub fn new(
        mut acquire: Acquire,
        idempotency: Option<IdempotencyKey>,
        length: Span,
        wait: Span,
        arrived: Moment,
    ) -> Self {
        acquire.wait_policy = if wait == Span::ZERO { WaitPolicy::Try } else { WaitPolicy::Wait };
        if let Holder::New(lease) = &mut acquire.holder {
            lease.ttl = ttl_for(length);
        }

        let queue = acquire.queue.clone();
        let kind = TimedKind::Acquire(Box::new(acquire), idempotency);
        Self { length, wait_ends: arrived.instant + wait, ..Self::with(kind, queue, arrived) }
    }

    /// Turns this into a request that extends the lock with this token.
    pub fn extending(self, token: Token) -> Self {
        Self { kind: TimedKind::Extend, token: Some(token), ..self }
    }

    /// Returns the extension for which a keepalive of the lock's lease stands.
    pub fn keepalive(queue: QueueName, token: Token, arrived: Moment) -> Self {
        Self { token: Some(token), ..Self::with(TimedKind::Keepalive, queue, arrived) }
    }

    fn with(kind: TimedKind, queue: QueueName, arrived: Moment) -> Self {
        Self {
            worker: None,
            agent: None,
            owner: None,
            queue,
            token: None,
            arrived,
            counted_for: None,
            kind,
            length: Span::ZERO,
            wait_ends: arrived.instant,
            is_offer: false,
            has_written: false,
            extra_allowance: Span::ZERO,
            renewal_due: arrived.instant + RENEW_WAITER_EVERY,
            approach: Approach::default(),
            kept: Span::ZERO,
            counted_by_agent: (Span::ZERO, arrived),
            leeway: Leeway::default(),
        }
    }

    /// Returns the lock.
    pub fn queue(&self) -> &QueueName {
        &self.queue
    }

    /// Returns true if the request extends a lock.
    pub fn is_extension(&self) -> bool {
        !matches!(self.kind, TimedKind::Acquire(..))
    }

    /// Returns true if more than [`NEAR_WAITERS_MAX`](super::approach::NEAR_WAITERS_MAX) others
    /// have waited before this request at its last decision.
    pub fn is_far_back(&self) -> bool {
        matches!(self.approach, Approach::Far(..))
    }

    /// Takes the outcome of a submitted operation.
    pub fn applied(&mut self, outcome: &Outcome) {
        if let Outcome::Acquired { token, .. } = outcome {
            if self.token.replace(*token) != Some(*token) {
                self.approach = Approach::default();
            }
            self.has_written = true;
        }
    }

    /// Takes a sign of life, which this node has received at `received`.
    pub fn heard(&mut self, sign: SignOfLife, received: Moment) {
        let owner = self.owner.as_ref().filter(|owner| owner.sidecar == sign.sidecar);
        let Some(sent) = owner.and_then(|owner| owner.deadline) else { return };

        // A sign from before the request has counted nothing, and must not replace the arrival.
        let counted = Moment::from(sign.now).since(sent.into());
        if counted > self.waited(received) {
            self.counted_by_agent = (counted, received);
        }
    }

    /// Returns what goes with a [`TimedAction::Grant`] to an agent.
    pub fn leeway(&self) -> Leeway {
        self.leeway
    }

    pub(super) fn lease<'a>(&self, machine: &'a StateMachine) -> Option<&'a Lease> {
        machine.entry_lease(&self.queue, self.token?).filter(|lease| lease.is_timed)
    }

    /// Returns the generation up to which the entry may be removed if this daemon grants nothing.
    pub(super) fn dispensable_generation(&self, lease: &Lease) -> Option<u64> {
        match &self.kind {
            // A stored lease may lack the key. Its first claim could then be that of a retry
            // through another daemon.
            TimedKind::Acquire(_, Some(_)) if lease.idempotency.is_none() => Some(Claim::NONE_YET),
            TimedKind::Acquire(..) => Some(Claim::FIRST),
            TimedKind::Extend | TimedKind::Keepalive => None,
        }
    }

    /// Decides the next action. A release may be under way for the generations up to `released`.
    pub(super) fn decide(&mut self, view: &View, released: u64, now: Moment) -> TimedAction {
        let machine = &view.machine;
        let (Some(token), Some(lease)) = (self.token, self.lease(machine)) else {
            return self.enter(machine, now);
        };
        if self.is_given_up(lease.uid, machine) {
            return TimedAction::NotHeld;
        }
        if lease.is_taken_over() {
            return TimedAction::TakenOver(lease.id);
        }
        if machine.is_waiting(&self.queue, token) {
            self.reduce_to_offer();
            return self.wait(lease.id, token, machine, now);
        }

        let queue = self.queue.clone();
        let is_first_grant = lease.generation == Claim::NONE_YET && !self.is_extension();
        if machine.is_outdated(token) || machine.needs_token_for_claim(lease, token) {
            if !is_first_grant {
                return TimedAction::Outdated;
            }
            // The waiter enters again, for a token that databases accept.
            self.token = None;
            let forgo = Operation::Forgo { queue, token, generation: Claim::NONE_YET };
            return TimedAction::Submit(forgo, None);
        }

        // An outcome that an idempotency key has repeated says nothing about the present.
        if let Some(sent) = view.claims.sent(lease)
            && self.has_written
            && sent >= self.arrived.instant
            && lease.generation > released
            // A new claim costs a write, while the time since this one would shorten the grant.
            && !(view.claims.was_early(lease) && now.instant.since(sent) > WRITE_ALLOWANCE)
        {
            let is_admitted = |until: &Span| lease.admits(self.owner_until(*until).as_ref());
            match self.grant(lease, sent, now).filter(is_admitted) {
                Some(until) => {
                    self.leeway = self.leeway_after(until, lease, sent, now);
                    return TimedAction::Grant(token, until);
                }
                None => self.extra_allowance = now.instant.since(sent),
            }
        }

        self.reduce_to_offer();
        let granted = if is_first_grant {
            Span::ZERO
        } else if matches!(self.kind, TimedKind::Keepalive) {
            lease.ttl
        } else {
            view.claims.granted_ttl(lease, now.instant)
        };
        mutant!(ExtensionShortensLock, let granted = Span::ZERO);
        let ttl = ttl_for(self.length + self.extra_allowance).max(granted).min(limits::TTL_MAX);
        // The earlier grants are estimated from the lease, which must still outlast the grace.
        let earlier = covered_by(granted).min(on_slowest_clock(ttl).less(GRACE));
        self.kept = now.since(self.arrived) + earlier;
        let owner = self.claimant(ttl, machine, now);
        let claim = Claim { queue, token, generation: lease.generation, ttl, owner, bounds: None };
        TimedAction::Submit(Operation::Claim(claim), None)
    }

    fn owner_until(&self, until: Span) -> Option<Owner> {
        self.owner.as_ref().map(|owner| owner.prolonged(until))
    }

    /// Returns the owner for a claim, with a deadline that leaves time for the write.
    fn claimant(&self, ttl: Span, machine: &StateMachine, now: Moment) -> Option<Box<Owner>> {
        let waited = now.since(self.arrived).max(self.waited(now));
        machine.storable(self.owner_until(waited + covered_by(ttl)))
    }

    /// Returns a time that both clocks of the caller have counted since it sent the request. The
    /// past needs no margin as far as it was measured on those clocks.
    fn waited(&self, now: Moment) -> Span {
        if self.agent.is_none() {
            return now.since(self.arrived);
        }
        let (counted, learned) = self.counted_by_agent;
        counted + covered_by(now.since(learned))
    }

    fn is_given_up(&self, uid: u32, machine: &StateMachine) -> bool {
        self.agent.is_some_and(|host| machine.has_given_up(uid, host, self.owner.as_ref()))
    }

    fn reduce_to_offer(&mut self) {
        if self.agent.is_some() && !self.is_extension() {
            self.is_offer = true;
            self.length = self.length.min(REMOTE_OFFER_MAX);
        }
    }

    /// Returns a time that covers this request's grant on the clock of another host.
    pub(super) fn remote_time(&self, lease: &Lease) -> Span {
        if self.is_offer { ttl_for(self.length) } else { lease.ttl }
    }

    /// Enters the queue, also again: a waiter's entry expires while its host is paused or cut off.
    fn enter(&self, machine: &StateMachine, now: Moment) -> TimedAction {
        let TimedKind::Acquire(acquire, key) = &self.kind else { return TimedAction::NotHeld };
        let may_enter = match (self.token, key) {
            (None, _) => true,
            (Some(_), None) => now.instant < self.wait_ends,
            // The key still names the entry that has ended only if that may have been granted.
            (Some(ended), Some(key)) => {
                let outcome = machine.idempotent_outcome(key);
                !matches!(outcome, Some(Outcome::Acquired { token, .. }) if token == ended)
            }
        };

        match &acquire.holder {
            Holder::New(lease) if may_enter && !self.is_given_up(lease.uid, machine) => {
                let owner = self.claimant(lease.ttl, machine, now);
                let acquire = Acquire::clone(acquire);
                TimedAction::Submit(Operation::AcquireTimed { acquire, owner }, key.clone())
            }
            _ => TimedAction::NotHeld,
        }
    }

    fn wait(
        &mut self,
        lease: LeaseId,
        token: Token,
        machine: &StateMachine,
        now: Moment,
    ) -> TimedAction {
        let ttl = ttl_for(self.length);
        if self.is_extension() {
            TimedAction::NotHeld
        } else if now.instant >= self.wait_ends {
            TimedAction::Refuse
        } else if now.instant >= self.renewal_due {
            self.renewal_due = now.instant + RENEW_WAITER_EVERY;
            TimedAction::Renew(lease)
        } else if machine.keeps_early_claim(ttl)
            && self.approach.advance(machine.waiters_before(&self.queue, token), now.instant)
        {
            let (queue, owner) = (self.queue.clone(), self.claimant(ttl, machine, now));
            let generation = Claim::NONE_YET;
            let claim = Claim { queue, token, generation, ttl, owner, bounds: None };
            TimedAction::ClaimEarly(Operation::Claim(claim))
        } else {
            TimedAction::Wait(token, self.wait_ends.min(self.renewal_due))
        }
    }

    /// Returns the time to grant, if the lease covers it and some of it is left.
    fn grant(&self, lease: &Lease, sent: Instant, now: Moment) -> Option<Span> {
        let write = now.instant.since(sent);
        let lateness = write.less(WRITE_ALLOWANCE + self.extra_allowance);
        let needed = self.length.less(lateness);

        let kept = if self.is_offer { Span::ZERO } else { self.kept.less(now.since(self.arrived)) };
        let left = needed.max(kept).min(covered(lease, sent, now.instant));

        // An agent also loses the margin for a slow write, which may be all that is left.
        let is_slow_for_agent = self.agent.is_some() && lateness > Span::ZERO;
        let lost = if is_slow_for_agent { write.less(covered_by(write)) } else { Span::ZERO };
        (left >= needed && left > lost).then_some(self.waited(now) + left)
    }

    /// Returns what an agent may add to a grant. The sum is as safe as the grant itself: the lease
    /// and [`remote_time`](Self::remote_time) cover it, and the lease's owner admits it.
    fn leeway_after(&self, until: Span, lease: &Lease, sent: Instant, now: Moment) -> Leeway {
        let write = now.instant.since(sent);
        let left = (self.length + SPARE_MAX)
            .min(covered(lease, sent, now.instant))
            .min(lease.ttl.less(write + LATE_EXTENSION_MAX));
        let mut most = self.waited(now) + left;

        let deadline = |owner: Option<&Owner>| owner?.deadline.map(Moment::from);
        if let (Some(start), Some(end)) =
            (deadline(self.owner.as_ref()), deadline(lease.owner.as_deref()))
        {
            most = most.min(end.since(start));
        }

        Leeway { spare_ms: most.less(until).as_millis() }
    }
}
