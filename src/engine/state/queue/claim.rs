//! Sets the time to live of candidates and timed locks when it is their turn. Format 5.
//!
//! Both wait under a short lease, so that a dead host blocks nobody for long. A *claim* then gives
//! the lease the time that its holder needs. Each claim names the generation of the lease that its
//! sender has seen, and raises it. So a late or repeated claim does nothing, and no candidate
//! relies on a lease that is still in its first generation.

use std::collections::BTreeSet;

use quorumd_base::{Feature, LeaseId, MOVE_PREFIX, NodeId, RequestId, Span, Token, mutant};

use super::EntryRecord;
use crate::state::machine::Effects;
use crate::state::{
    Command, Lease, LeaseChange, Outcome, Owner, QueueName, Refusal, StateMachine, StepBounds,
};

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
    /// Who will rely on this claim. Format 7.
    pub owner: Option<Box<Owner>>,
    /// The new bounds of a candidate's steps, which cover the earlier ones too. Format 9.
    pub bounds: Option<Box<StepBounds>>,
}

impl Claim {
    /// The generation of a lease that was never claimed.
    pub const NONE_YET: u64 = 1;
    /// The generation after the first claim.
    pub const FIRST: u64 = 2;
}

impl StateMachine {
    /// Applies `Operation::Claim`.
    pub(crate) fn claim(
        &mut self,
        command: &Command,
        claim: &Claim,
        effects: &mut Effects,
    ) -> Outcome {
        let outcome = self.claim_for(command.request, command.owner().node, claim, effects);
        if let Outcome::Acquired { lease, ahead: 1.., .. } = outcome {
            self.keep_early_claim(command, lease, claim.ttl, claim.owner.as_deref());
        }
        outcome
    }

    /// Applies a claim that `request` has made for a caller on `host`.
    pub(super) fn claim_for(
        &mut self,
        request: RequestId,
        host: NodeId,
        claim: &Claim,
        effects: &mut Effects,
    ) -> Outcome {
        let &Claim { ref queue, mut token, generation, ttl, ref owner, ref bounds } = claim;
        let owner = owner.as_deref();
        let is_claimable = |lease: &&Lease| {
            lease.generation == generation
                && lease.kind().is_claimed()
                && !lease.is_taken_over()
                && !self.has_given_up(lease.uid, host, owner)
                && !self.needs_token_for_claim(lease, token)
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
        } else if self.may_renew_token(queue, token) {
            token = self.renew_token(queue, token, effects);
        }

        if !self.is_waiting(queue, token) {
            self.change_lease(lease, |lease| lease.bounds.clone_from(bounds));
            self.restart_lease(lease, ttl, host, owner, effects);
            self.record_claim(request, lease, effects);
        }
        self.acquired(queue, lease, token, effects)
    }

    /// Returns true if this queue entry waits only for candidates that were never granted a step.
    pub fn may_skip_waiters(&self, queue: &QueueName, token: Token) -> bool {
        mutant!(SilentWaiterKeepsTurn, return false);
        let is_dispensable = |entry: &EntryRecord| {
            self.lease(entry.lease).is_some_and(|it| it.awaits_first_step() && it.keys.len() == 1)
        };

        // The target of a move keeps its turn, even against a host that has not seen the move yet.
        let move_key = || [MOVE_PREFIX.as_bytes(), &queue.name].concat();
        let are_of_same_host = || {
            let host = self.entry_lease(queue, token).map(|lease| lease.node);
            let is_here = |entry: &EntryRecord| self.lease(entry.lease).map(|it| it.node) == host;
            Feature::SkipsDuringMove.is_in(self.format)
                && self.entries_before(queue, token).all(is_here)
        };
        Feature::Claims.is_in(self.format)
            && self.is_waiting(queue, token)
            && self.entries_before(queue, token).all(is_dispensable)
            && (self.keys.content(&move_key()).is_none() || are_of_same_host())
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
    pub(super) fn restart_lease(
        &mut self,
        lease: LeaseId,
        ttl: Span,
        host: NodeId,
        owner: Option<&Owner>,
        effects: &mut Effects,
    ) {
        let protects_other_keys = Feature::CandidateTtls.is_in(self.format);
        self.change_lease(lease, |lease| {
            let keeps_ttl = protects_other_keys && lease.is_shared();
            lease.ttl = if keeps_ttl { ttl.max(lease.ttl) } else { ttl };
            lease.add_owner(host, owner);
            lease.early_claim = None;
            lease.generation += 1;
        });
        if !effects.leases.contains(&LeaseChange::Began(lease)) {
            effects.leases.push(LeaseChange::Began(lease));
        }
    }
}
