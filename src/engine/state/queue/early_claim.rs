//! Keeps the claim of a waiter for a timed lock, and applies it in the entry that brings its turn.
//! Format 10.
//!
//! A hand-over then takes one write instead of two. The result is the same as if the network had
//! delayed the claim until just after that entry, so no other code needs to know the difference.
//! A stale claim stays unused, because its daemon may be dead, and could not grant under it anyway.

use quorumd_base::{Feature, LeaseId, RequestId, Span, Term, Token, WallMillis, limits};

use crate::state::machine::Effects;
use crate::state::{Claim, Command, Outcome, Owner, QueueName, StateMachine};

/// The first claim of a timed lock, which has reached the log before the lock's turn.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EarlyClaim {
    /// The request that has brought it.
    pub request: RequestId,
    /// The term of its entry. The clock of the log stands still between two leaders.
    pub term: Term,
    /// The clock of the log at its entry.
    pub at: WallMillis,
    /// As in [`Claim`].
    pub ttl: Span,
    /// As in [`Claim`].
    pub owner: Option<Box<Owner>>,
}

impl StateMachine {
    /// Returns true if a waiter's claim with this time to live is kept for its turn.
    pub(crate) fn keeps_early_claim(&self, ttl: Span) -> bool {
        Feature::EarlyClaims.is_in(self.format) && ttl <= limits::EARLY_CLAIM_TTL_MAX
    }

    /// Keeps the claim of a waiter, in place of an earlier one.
    pub(super) fn keep_early_claim(
        &mut self,
        command: &Command,
        lease: LeaseId,
        ttl: Span,
        owner: Option<&Owner>,
    ) {
        let host = command.owner().node;
        let is_own_waiter = self.lease(lease).is_some_and(|it| it.is_timed && it.node == host);
        if is_own_waiter && self.keeps_early_claim(ttl) {
            let (request, term, at) = (command.request, self.applied_term, self.wall);
            let claim = EarlyClaim { request, term, at, ttl, owner: owner.cloned().map(Box::new) };
            self.change_lease(lease, |lease| lease.early_claim = Some(Box::new(claim)));
        }
    }

    /// Applies the early claims of the waiters whose turn has come in this entry.
    pub(crate) fn apply_early_claims(&mut self, effects: &mut Effects) {
        for (queue, token) in std::mem::take(&mut effects.turns) {
            if effects.have_room_for_lease(0) {
                self.apply_early_claim(queue, token, effects);
            }
        }
    }

    fn apply_early_claim(&mut self, queue: QueueName, token: Token, effects: &mut Effects) {
        let Some(lease) = self.entry_lease(&queue, token) else { return };
        let Some(early) = lease.early_claim.as_deref().filter(|it| self.is_fresh(it)) else {
            return;
        };

        let (request, host) = (early.request, lease.node);
        let (generation, ttl, owner) = (Claim::NONE_YET, early.ttl, early.owner.clone());
        let claim = Claim { queue, token, generation, ttl, owner, bounds: None };
        if let Outcome::Acquired { lease, .. } = self.claim_for(request, host, &claim, effects) {
            effects.early_claims.push((lease, request));
        }
    }

    fn is_fresh(&self, claim: &EarlyClaim) -> bool {
        let newest_boot = self.requests.get(&claim.request.node).map(|requests| requests.boot);
        claim.term == self.applied_term
            && self.wall.since(claim.at) <= limits::EARLY_CLAIM_AGE_MAX.as_millis()
            && newest_boot == Some(claim.request.boot)
    }
}
