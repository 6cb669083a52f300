//! Marks the leases that an operator takes over. Format 9.
//!
//! The holder may still be working, so the mark ends nothing. It only keeps the lease from getting
//! more time: no entry starts the lease again, no later announcement of a restart covers it, and no
//! daemon sends a keepalive for it (`replica/leases/keepalives.rs`). The lease then ends like any
//! other: it expires, its grants are over, its process exits, or its holder releases it.
//!
//! A holder is told of the mark as a risk, and not as a loss, because clients respond to a loss by
//! revoking their lease, without waiting for their work.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorumd_base::{LeaseId, NodeId, Token};

use super::machine::Effects;
use super::{
    Claim, Command, Lease, Operation, Outcome, QueueKind, QueueName, Refusal, StateMachine,
    parse_queue_key,
};

/// Who has taken a lease over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TakenOverBy {
    /// The node or agent that received the request.
    pub node: NodeId,
    /// The user who sent it.
    pub uid: u32,
}

impl Lease {
    /// Returns true if an operator has taken the lease over, so that it gets no more time.
    pub fn is_taken_over(&self) -> bool {
        self.taken_over_by.is_some()
    }
}

impl Command {
    /// Returns who takes over with this command, as the user `uid`.
    pub(super) fn taker(&self, uid: u32) -> TakenOverBy {
        TakenOverBy { node: self.owner().node, uid }
    }
}

impl StateMachine {
    /// Applies `Operation::TakeOverEntry`.
    pub(super) fn take_over_entry(
        &mut self,
        queue: &QueueName,
        token: Token,
        by: TakenOverBy,
        effects: &mut Effects,
    ) -> Outcome {
        let lease = self.entry_lease(queue, token).filter(|lease| !lease.bind.is_of_daemon());
        let Some(lease) = lease else { return Refusal::NotHeld.into() };
        let lease_id = lease.id;
        if self.is_pinned(lease_id) {
            return Refusal::LeasePinned.into();
        }

        // The release of a waiter can end its lease, together with the other keys of that lease.
        let ending_lease = self.lease_ending_with(queue, token);
        if self.is_granted(queue, token, lease) || ending_lease.is_some_and(|it| self.is_in_use(it))
        {
            self.mark_taken_over(lease_id, by, effects);
        } else {
            self.release(queue, token, effects);
        }
        Outcome::Done { revision: self.revision_after(effects) }
    }

    /// Applies `Operation::TakeOverLeases`.
    pub(super) fn take_over_leases(
        &mut self,
        leases: &[LeaseId],
        by: TakenOverBy,
        spares_queues: bool,
        effects: &mut Effects,
    ) -> Outcome {
        // As for a revocation, only a request for one lease is refused with a reason.
        if let &[lease] = leases {
            if self.lease(lease).is_none() {
                return Refusal::LeaseNotFound { lease }.into();
            }
            if self.is_pinned(lease) {
                return Refusal::LeasePinned.into();
            }
        }

        let mut unused = BTreeSet::new();
        for &id in leases {
            let Some(lease) = self.lease(id) else { continue };
            let is_spared = spares_queues && lease.is_in_queue();
            if is_spared || lease.bind.is_of_daemon() || self.is_pinned(id) {
                continue;
            }
            if self.is_in_use(lease) {
                self.mark_taken_over(id, by, effects);
            } else {
                unused.insert(id);
            }
        }

        let leases = self.end_leases(&unused, effects);
        if !leases.is_empty() {
            effects.rest = Some(Operation::TakeOverLeases { leases, by: by.uid, spares_queues });
        }
        Outcome::Done { revision: self.revision_after(effects) }
    }

    fn mark_taken_over(&mut self, id: LeaseId, by: TakenOverBy, effects: &mut Effects) {
        if self.lease(id).is_some_and(|lease| !lease.is_taken_over()) {
            self.change_lease(id, |lease| lease.taken_over_by = Some(by));
            // A node that lags must apply this entry before it relies on another renewal.
            effects.affected.push(id);
        }
    }

    /// Returns true if work may rely on a key of the lease. Any ordinary key can be a lock.
    fn is_in_use(&self, lease: &Lease) -> bool {
        let may_exclude_others = |key: &Bytes| match (parse_queue_key(key), self.keys.content(key))
        {
            (Some((queue, ..)), Some((_, content))) => {
                self.is_granted(&queue, Token(content.create_revision.get()), lease)
            }
            _ => true,
        };
        lease.keys.iter().any(may_exclude_others)
    }

    /// Returns true if a caller may have been told that this queue entry holds.
    fn is_granted(&self, queue: &QueueName, token: Token, lease: &Lease) -> bool {
        // A further lock under the lease of a candidate needs no claim.
        let is_unclaimed = lease.kind().is_claimed()
            && lease.generation == Claim::NONE_YET
            && lease.keys.len() == 1;
        let is_waiter = self.is_waiting(queue, token) || self.is_late_holder(token);
        queue.kind != QueueKind::Barrier && !is_unclaimed && !is_waiter
    }
}
