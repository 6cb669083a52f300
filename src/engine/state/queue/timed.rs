//! Creates and removes the queue entries of timed locks. `claim.rs` extends them, and
//! `replica/leases/timed/` decides when they are granted and when they end.

use quorumd_base::limits::{TIMED_WAITER_TTL_MAX, TIMED_WAITER_TTL_MIN};
use quorumd_base::{Boot, Feature, LeaseId, NodeId, RequestId, Token, WallMillis};

use crate::state::machine::Effects;
use crate::state::{
    Acquire, Claim, Command, EndReason, Holder, Lease, Outcome, Owner, QueueName, Refusal,
    StateMachine,
};

/// Which daemon has last claimed a timed lock, and when.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LastClaim {
    /// The node.
    pub node: NodeId,
    /// The boot of that node.
    pub boot: Boot,
    /// The leader's wall clock, which only people are shown.
    pub at: WallMillis,
    /// True if another daemon may have granted the lock before.
    pub follows_others: bool,
}

/// When a timed lock ends unless it is extended, by the leader's wall clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimedEnd {
    /// When the granted time is over, to within a second.
    pub ends_at: WallMillis,
    /// When the lease expires, if a granting daemon has failed.
    pub expires_at: WallMillis,
}

impl Lease {
    /// Returns true if `Forgo` with this generation, from this daemon, removes the queue entry.
    pub(crate) fn may_be_forgone(&self, daemon: (NodeId, Boot), generation: u64) -> bool {
        self.is_timed
            && self.generation <= generation
            && self.last_claim.is_none_or(|claim| (claim.node, claim.boot) == daemon)
    }
}

impl StateMachine {
    /// Applies `Operation::AcquireTimed`. A free lock is claimed in the same entry, and a waiter
    /// leaves an early claim.
    pub(crate) fn acquire_timed(
        &mut self,
        command: &Command,
        acquire: &Acquire,
        owner: Option<&Owner>,
        effects: &mut Effects,
    ) -> Outcome {
        let host = command.owner().node;
        if matches!(&acquire.holder, Holder::New(new) if self.has_given_up(new.uid, host, owner)) {
            return Refusal::NotHeld.into();
        }

        let outcome = self.acquire(command.owner(), acquire, effects);
        let Outcome::Acquired { lease, ahead, .. } = outcome else { return outcome };

        let claim = self.claim_by(command.request, effects);
        let idempotency =
            command.idempotency.clone().filter(|_| Feature::Lapses.is_in(self.format));
        self.change_lease(lease, |lease| {
            lease.is_timed = true;
            lease.idempotency = idempotency;
            lease.add_owner(host, owner);
            if ahead == 0 {
                lease.generation = Claim::FIRST;
                lease.last_claim = claim;
            } else {
                lease.ttl = lease.ttl.clamp(TIMED_WAITER_TTL_MIN, TIMED_WAITER_TTL_MAX);
            }
        });
        if let (1.., Holder::New(new)) = (ahead, &acquire.holder) {
            self.keep_early_claim(command, lease, new.ttl, owner);
        }
        outcome
    }

    /// Stores who has claimed a lease, if it is that of a timed lock.
    pub(super) fn record_claim(&mut self, request: RequestId, lease: LeaseId, effects: &Effects) {
        if self.lease(lease).is_some_and(|lease| lease.is_timed) {
            let claim = self.claim_by(request, effects);
            self.change_lease(lease, |lease| {
                let follows_others = (lease.node, lease.boot) != (request.node, request.boot)
                    || lease
                        .last_claim
                        .map_or(lease.generation > Claim::FIRST, |it| it.follows_others);
                lease.last_claim = claim.map(|claim| LastClaim { follows_others, ..claim });
            });
        }
    }

    fn claim_by(&self, request: RequestId, effects: &Effects) -> Option<LastClaim> {
        let at = effects.wall.unwrap_or(self.wall);
        let claim = LastClaim { node: request.node, boot: request.boot, at, follows_others: false };
        Feature::Lapses.is_in(self.format).then_some(claim)
    }

    /// Applies `Operation::Forgo`.
    pub(crate) fn forgo(
        &mut self,
        request: RequestId,
        queue: &QueueName,
        token: Token,
        generation: u64,
        effects: &mut Effects,
    ) -> Outcome {
        let daemon = (request.node, request.boot);
        let lease = self.entry_lease(queue, token);
        let Some(lease) = lease.filter(|lease| lease.may_be_forgone(daemon, generation)) else {
            return Refusal::NotHeld.into();
        };

        if let Some(key) = lease.idempotency.clone() {
            self.forget_attempt(&key, lease.id);
        }
        self.release(queue, token, effects)
    }

    /// Applies `Operation::Lapse`.
    pub(crate) fn lapse(
        &mut self,
        queue: &QueueName,
        token: Token,
        generation: u64,
        effects: &mut Effects,
    ) -> Outcome {
        effects.stated_end = Some((EndReason::Expired, "ended on time".to_owned()));
        match self.entry_lease(queue, token) {
            Some(lease) if lease.is_timed && lease.generation == generation => {
                self.release(queue, token, effects)
            }
            _ => Refusal::NotHeld.into(),
        }
    }

    /// Returns the lock and the token, if this is the lease of a timed lock that was claimed.
    pub fn timed_lock_of(&self, lease: LeaseId) -> Option<(QueueName, Token)> {
        let lease = self.lease(lease).filter(|it| it.is_timed && it.generation >= Claim::FIRST)?;
        self.candidate_of(lease).map(|entry| (entry.queue, entry.token))
    }
}
