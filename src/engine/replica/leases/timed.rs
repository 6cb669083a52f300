//! Decides when a request for a timed lock (`POST /v1/locks/{name}?for=5s`) is granted.
//!
//! A grant is safe because the queue entry outlasts it:
//!
//! - A grant follows a write that this node has sent after the request arrived, and that has
//!   started the lease again for long enough. Nobody needs to renew the lease afterwards.
//! - Such a claim also covers all earlier grants, and is void if another one came in between
//!   (`state/queue/claim.rs`).
//! - A waiter needs no such write if its last renewal covers the grant, and its lease ends no later
//!   than a claim would make it.
//! - A request that gives up removes the entry only if no other request has claimed it.

use quorumd_base::{Instant, LeaseId, Span, Token, limits, mutant};

use super::promises::{covered_by, on_own_clock, reliable_part, ttl_covering};
use crate::replica::View;
use crate::state::{Acquire, Claim, Holder, IdempotencyKey, Lease, Operation, Outcome, WaitPolicy};

/// So much of the time that the last write takes counts as waiting. A slower write shortens the
/// time that is left for the work.
const WRITE_ALLOWANCE: Span = Span::from_millis(500);
/// How often the lease of a waiter is renewed.
const RENEW_WAITER_EVERY: Span = Span::from_secs(2);

/// Returns the time to live that covers a grant after this wait. The caller counts from the start
/// of its request, on a clock that may be slow, so the wait needs a margin too.
fn ttl_for(length: Span, waited: Span) -> Span {
    mutant!(TimedLockIgnoresWait, let waited = Span::ZERO);
    ttl_covering(length) + waited.divided_by(7) + WRITE_ALLOWANCE.times(2)
}

/// One request, from its arrival to its response.
#[derive(Clone, Debug)]
pub struct TimedRequest {
    acquire: Acquire,
    idempotency: Option<IdempotencyKey>,
    length: Span,
    arrived: Instant,
    wait_ends: Instant,
    is_extension: bool,
    token: Option<Token>,
    /// The newest generation of the lease that this request may have written.
    generation: u64,
    has_written: bool,
    /// What is added to [`WRITE_ALLOWANCE`] after a write that took all of the granted time.
    extra_allowance: Span,
    renewal_due: Instant,
    /// The time that the last claim keeps for earlier grants. The response repeats it.
    kept: Span,
}

/// What to do next for a [`TimedRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TimedAction {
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
    /// Decide again when the entry with this token stops waiting, or at this time.
    Wait(Token, Instant),
}

impl TimedRequest {
    /// Returns a request for a new lock. It sets the time to live and the wait policy of `acquire`.
    pub fn new(
        mut acquire: Acquire,
        idempotency: Option<IdempotencyKey>,
        length: Span,
        wait: Span,
        arrived: Instant,
    ) -> Self {
        acquire.wait_policy = if wait == Span::ZERO { WaitPolicy::Try } else { WaitPolicy::Wait };
        if let Holder::New(lease) = &mut acquire.holder {
            lease.ttl = ttl_for(length, Span::ZERO);
        }
        Self {
            acquire,
            idempotency,
            length,
            arrived,
            wait_ends: arrived + wait,
            is_extension: false,
            token: None,
            generation: Claim::NONE_YET + 1,
            has_written: false,
            extra_allowance: Span::ZERO,
            renewal_due: arrived + RENEW_WAITER_EVERY,
            kept: Span::ZERO,
        }
    }

    /// Turns this into a request that extends the lock with this token.
    pub fn extending(self, token: Token) -> Self {
        Self { is_extension: true, token: Some(token), ..self }
    }

    /// Returns true if the request extends a lock.
    pub fn is_extension(&self) -> bool {
        self.is_extension
    }

    /// Returns true if other requests may name the same queue entry by its idempotency key.
    pub fn has_idempotency_key(&self) -> bool {
        self.idempotency.is_some()
    }

    /// Decides the next action.
    pub fn decide(&mut self, view: &View, now: Instant) -> TimedAction {
        let Some(token) = self.token else { return self.enter() };
        let machine = &view.machine;
        let queue = self.acquire.queue.clone();
        let Some(lease) = machine.entry_lease(&queue, token).filter(|it| it.is_timed) else {
            // A waiter's entry expires while its host is paused or cut off. A key would only repeat
            // the first outcome.
            let may_enter = !self.is_extension && !self.has_idempotency_key();
            return if may_enter && now < self.wait_ends {
                self.enter()
            } else {
                TimedAction::NotHeld
            };
        };

        if machine.is_waiting(&queue, token) {
            return self.wait(lease.id, token, now);
        }

        let is_unclaimed = lease.generation == Claim::NONE_YET;
        let is_first_grant = is_unclaimed && !self.is_extension;
        if machine.is_outdated(token) {
            if !is_first_grant {
                return TimedAction::Outdated;
            }
            // The waiter enters again, for a token that databases accept.
            self.token = None;
            let forgo = Operation::Forgo { queue, token, generation: Claim::NONE_YET };
            return TimedAction::Submit(forgo, None);
        }

        if is_first_grant && let Some(until) = self.grant_as_waiter(view, lease, now) {
            return TimedAction::Grant(token, until);
        }

        let claimed_at = view.promises.claimed_at(lease).filter(|_| !is_unclaimed);
        // An outcome that an idempotency key has repeated says nothing about the present.
        let own_claim = claimed_at.filter(|since| self.has_written && *since >= self.arrived);
        if let Some(since) = own_claim {
            match self.grant(lease, since, now) {
                Some(until) => return TimedAction::Grant(token, until),
                None => self.extra_allowance = now.since(since),
            }
        }

        // Another node, an earlier boot or a waiter may have granted all that the lease covers.
        let granted = match claimed_at {
            _ if is_first_grant => Span::ZERO,
            Some(since) => lease.ttl.less(now.since(since)),
            None => lease.ttl,
        };
        mutant!(ExtensionShortensLock, let granted = Span::ZERO);
        self.kept = covered_by(granted);
        let needed = ttl_for(self.length + self.extra_allowance, now.since(self.arrived));
        let ttl = needed.max(granted).min(limits::TTL_MAX);
        if lease.generation == self.generation {
            self.generation += 1;
        }
        let claim = Claim { queue, token, generation: lease.generation, ttl };
        TimedAction::Submit(Operation::Claim(claim), None)
    }

    /// Takes the outcome of a submitted operation.
    pub fn applied(&mut self, outcome: &Outcome) {
        if let Outcome::Acquired { token, .. } = outcome {
            self.token = Some(*token);
            self.has_written = true;
        }
    }

    /// Returns the operation to submit if the caller will not learn of a grant.
    pub fn give_up(self) -> Option<Operation> {
        let token = self.token.filter(|_| !self.is_extension)?;

        // Another request with the same key may have been granted the lock, or may yet look for it.
        let generation = if self.has_idempotency_key() { Claim::NONE_YET } else { self.generation };
        Some(Operation::Forgo { queue: self.acquire.queue, token, generation })
    }

    fn enter(&self) -> TimedAction {
        TimedAction::Submit(Operation::AcquireTimed(self.acquire.clone()), self.idempotency.clone())
    }

    fn wait(&mut self, lease: LeaseId, token: Token, now: Instant) -> TimedAction {
        if self.is_extension {
            TimedAction::NotHeld
        } else if now >= self.wait_ends {
            TimedAction::Refuse
        } else if now >= self.renewal_due {
            self.renewal_due = now + RENEW_WAITER_EVERY;
            TimedAction::Renew(lease)
        } else {
            TimedAction::Wait(token, self.wait_ends.min(self.renewal_due))
        }
    }

    /// Returns the time to grant, if the lease of the waiter covers it and is not too long.
    fn grant_as_waiter(&self, view: &View, lease: &Lease, now: Instant) -> Option<Span> {
        // A request with the same key could take the entry for a waiter's, and give it up.
        if self.has_idempotency_key() {
            return None;
        }

        let waited = now.since(self.arrived);
        let until = waited + self.length;
        let valid_for = view.promises.promise(lease.id, now)?.valid_for;
        let is_covered = self.arrived + on_own_clock(until) <= now + valid_for;
        (is_covered && lease.ttl <= ttl_for(self.length, waited)).then_some(until)
    }

    /// Returns the time to grant, if the lease covers it and some of it is left.
    fn grant(&self, lease: &Lease, since: Instant, now: Instant) -> Option<Span> {
        let start = now.min(since + WRITE_ALLOWANCE + self.extra_allowance);
        let until = self.kept.max(start.since(self.arrived) + self.length);
        let is_covered = self.arrived + on_own_clock(until) <= since + reliable_part(lease.ttl);
        mutant!(TimedLockIgnoresWait, let is_covered = true);
        (is_covered && now < self.arrived + until).then_some(until)
    }
}
