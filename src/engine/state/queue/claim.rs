//! Sets the time to live of candidates and timed locks when it is their turn. Format 5.
//!
//! Both wait under a short lease, so that a dead host blocks nobody for long. A *claim* then gives
//! the lease the time that its holder needs. Each claim names the generation of the lease that its
//! sender has seen, and raises it. So a late or repeated claim does nothing, and no candidate
//! relies on a lease that is still in its first generation.

use std::collections::BTreeSet;

use quorumd_base::limits::{TIMED_WAITER_TTL_MAX, TIMED_WAITER_TTL_MIN};
use quorumd_base::{Feature, LeaseId, MOVE_PREFIX, RequestId, Span, Token, mutant};

use super::EntryRecord;
use crate::state::machine::Effects;
use crate::state::{Acquire, Lease, LeaseChange, Outcome, QueueName, Refusal, StateMachine};

/// A request to start the lease of a holder again, with another time to live.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    /// The lock or election.
    pub queue: QueueName,
    /// The token of the queue entry.
    pub token: Token,
    /// The generation that the lease must have.
    pub generation: u64,
    /// The new time to live. The sender makes sure that it covers all that was granted.
    pub ttl: Span,
}

impl Claim {
    /// The generation of a lease that was never claimed.
    pub const NONE_YET: u64 = 1;
}

impl StateMachine {
    /// Applies `Operation::AcquireTimed`. A free lock is claimed in the same entry.
    pub(crate) fn acquire_timed(
        &mut self,
        request: RequestId,
        acquire: &Acquire,
        effects: &mut Effects,
    ) -> Outcome {
        let outcome = self.acquire(request, acquire, effects);
        if let Outcome::Acquired { lease, ahead, .. } = outcome {
            self.change_lease(lease, |lease| {
                lease.is_timed = true;
                match ahead {
                    0 => lease.generation += 1,
                    _ => lease.ttl = lease.ttl.clamp(TIMED_WAITER_TTL_MIN, TIMED_WAITER_TTL_MAX),
                }
            });
        }
        outcome
    }

    /// Applies `Operation::Claim`.
    pub(crate) fn claim(&mut self, claim: &Claim, effects: &mut Effects) -> Outcome {
        let &Claim { ref queue, token, generation, ttl } = claim;
        let is_claimable = |lease: &&Lease| {
            lease.generation == generation && (lease.is_timed || lease.candidate().is_some())
        };
        let Some(lease) = self.entry_lease(queue, token).filter(is_claimable).map(|it| it.id)
        else {
            return Refusal::NotHeld.into();
        };

        // To overtake the waiters would let them lead later, with lower tokens. So they leave, and
        // join again with their next requests. If they are too many, a further claim continues.
        if self.may_skip_waiters(queue, token) {
            let skipped = self.entries_before(queue, token).map(|entry| entry.lease);
            self.end_leases(&BTreeSet::from_iter(skipped), effects);
        }

        if !self.is_waiting(queue, token) {
            self.restart_lease(lease, ttl, effects);
        }
        self.acquired(queue, lease, token, effects)
    }

    /// Applies `Operation::Forgo`.
    pub(crate) fn forgo(
        &mut self,
        queue: &QueueName,
        token: Token,
        generation: u64,
        effects: &mut Effects,
    ) -> Outcome {
        match self.entry_lease(queue, token) {
            Some(lease) if lease.is_timed && lease.generation <= generation => {
                self.release(queue, token, effects)
            }
            _ => Refusal::NotHeld.into(),
        }
    }

    /// Returns true if this queue entry waits only for candidates that were never granted a step.
    pub fn may_skip_waiters(&self, queue: &QueueName, token: Token) -> bool {
        mutant!(SilentWaiterKeepsTurn, return false);
        let is_dispensable = |entry: &EntryRecord| {
            self.lease(entry.lease).is_some_and(|it| it.awaits_first_step() && it.keys.len() == 1)
        };

        // The target of a move keeps its turn, even against a host that has not seen the move yet.
        let move_key = || [MOVE_PREFIX.as_bytes(), &queue.name].concat();
        Feature::Claims.is_in(self.format)
            && self.is_waiting(queue, token)
            && self.entries_before(queue, token).all(is_dispensable)
            && self.keys.content(&move_key()).is_none()
    }

    fn entries_before(
        &self,
        queue: &QueueName,
        token: Token,
    ) -> impl Iterator<Item = &EntryRecord> {
        let entries = self.queues.get(queue).into_iter().flat_map(|queue| &queue.entries);
        entries.take_while(move |entry| entry.token < token)
    }

    /// Starts the time of a lease again. The new generation voids an expiry that is under way.
    pub(super) fn restart_lease(&mut self, lease: LeaseId, ttl: Span, effects: &mut Effects) {
        self.change_lease(lease, |lease| {
            lease.ttl = ttl;
            lease.generation += 1;
        });
        if !effects.leases.contains(&LeaseChange::Began(lease)) {
            effects.leases.push(LeaseChange::Began(lease));
        }
    }
}
