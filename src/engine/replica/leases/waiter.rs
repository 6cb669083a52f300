//! Decides what is reported to a caller that waits for a lock, an election or a barrier.
//!
//! `guards.rs` decides what becomes of its lease or queue entry when its request ends.

use quorumd_base::{Instant, LeaseId, Revision, Span, Token};

use crate::replica::{DeadlineState, LeaseDeadline, View};
use crate::state::{Bind, Mode, Operation, QueueName};

/// A holder is informed this long before its lease deadline, so that the message arrives in time.
pub const LOST_MESSAGE_MARGIN: Span = Span::from_millis(25);

/// A request that has an entry in a queue.
#[derive(Clone, Debug)]
pub struct Waiter {
    /// The queue.
    pub queue: QueueName,
    /// The lease of the entry.
    pub lease: LeaseId,
    /// The mode that the caller has requested.
    pub mode: Mode,
    /// The token of the entry.
    pub token: Token,
    /// When the caller stops waiting.
    pub deadline: Option<Instant>,
    /// How the caller learns where it stands.
    pub reporting: Reporting,
}

/// How a caller learns where it stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reporting {
    /// By one response, when it holds the lock. It may renew its lease through any node.
    Once,
    /// By a stream, which ends as soon as this node no longer vouches for the lease.
    Stream,
}

/// Where a caller stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// It holds the lock, and may be told so.
    Held(LeaseDeadline),
    /// Its token is too low to hold with. It continues with the token that [`Waiter::requeue`]
    /// yields, unless it was told that it holds.
    NeedsNewToken,
    /// Its entry is first, but this node must renew the lease before it can say for how long.
    NeedsRenewal,
    /// Its request ends. The caller of [`Waiter::standing`] must abandon an unconfirmed lease.
    Lost(Loss),
    /// Its barrier opened in this revision.
    Ready(Revision),
    /// Its deadline has passed: the entry must leave the queue, unless it holds by then.
    TimedOut,
    /// It waits for this many entries to leave, or to enter the barrier.
    Waiting(u64),
}

/// Why a caller has lost its entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// The lease has ended.
    LeaseEnded,
    /// The entry was released.
    Released,
    /// The lease could not be renewed in time.
    Unconfirmed,
}

impl LeaseDeadline {
    /// Returns true if a holder must be told now that its lease is lost.
    pub fn is_ending(self) -> bool {
        self.state == DeadlineState::Lost || self.valid_for <= LOST_MESSAGE_MARGIN
    }
}

impl Waiter {
    /// Returns where the caller stands in this node's view.
    pub fn standing(&self, view: &View, now: Instant) -> Standing {
        let position = view.machine.place(&self.queue, self.token);

        // An open barrier is a fact of the log, whatever happened to the lease since.
        if let Some(released) = position.and_then(|position| position.released) {
            return Standing::Ready(released);
        }

        // The end of a lease also removes its queue entry, so the lease is checked first.
        let Some(lease) = view.machine.lease(self.lease) else {
            let was_released = view.released.contains(self.lease);
            return Standing::Lost(if was_released { Loss::Released } else { Loss::LeaseEnded });
        };
        let Some(position) = position else {
            // Another request under the same lease may have fetched the new token.
            let is_requeued = view.machine.is_too_low_for_new_holder(self.token)
                && view.machine.is_queued(&self.queue, self.lease, self.mode);
            return if is_requeued {
                Standing::NeedsNewToken
            } else {
                Standing::Lost(Loss::Released)
            };
        };

        // A caller that gets one response may renew an unbound lease through another node, so it
        // loses nothing if this node has no deadline. All other callers depend on this node.
        let needs_deadline = self.reporting == Reporting::Stream || lease.bind != Bind::None;
        let lease_deadline = match view.deadlines.lease_deadline(self.lease, now) {
            Some(deadline) if !deadline.is_ending() => Some(deadline),
            Some(_) if needs_deadline => return Standing::Lost(Loss::Unconfirmed),
            None if needs_deadline => return Standing::Lost(Loss::LeaseEnded),
            Some(_) | None => None,
        };

        if view.machine.is_late_holder(self.token) {
            Standing::NeedsNewToken
        } else if position.ahead == 0 {
            lease_deadline.map_or(Standing::NeedsRenewal, Standing::Held)
        } else if self.deadline.is_some_and(|deadline| deadline <= now) {
            Standing::TimedOut
        } else {
            Standing::Waiting(position.ahead)
        }
    }

    /// Returns the write for [`Standing::NeedsNewToken`].
    pub fn requeue(&self) -> Operation {
        Operation::Requeue { queue: self.queue.clone(), lease: self.lease, mode: self.mode }
    }
}

#[cfg(test)]
mod tests {
    use quorumd_base::{NodeId, Revision, Span};

    use super::{LOST_MESSAGE_MARGIN, Loss, Reporting, Standing, Waiter};
    use crate::replica::tests::cluster::{Cluster, lock};
    use crate::state::{Acquire, Bind, Holder, Mode, Operation, Outcome, QueueKind, Refusal};

    const TTL: Span = Span::from_secs(10);
    const NODE: NodeId = NodeId(1);

    fn enqueue(cluster: &mut Cluster, change: impl FnOnce(&mut Acquire)) -> Waiter {
        let Operation::Acquire(mut acquire) = lock("l", TTL) else { unreachable!() };
        change(&mut acquire);
        let (queue, mode) = (acquire.queue.clone(), acquire.mode);
        let ticket = cluster.submit(NODE, Operation::Acquire(acquire), TTL);
        cluster.settle();
        let Some(&Ok(Outcome::Acquired { lease, token, .. })) = cluster.answer(NODE, ticket) else {
            panic!("the request was not applied");
        };
        Waiter { queue, lease, mode, token, deadline: None, reporting: Reporting::Stream }
    }

    fn standing(cluster: &Cluster, waiter: &Waiter, after: Span) -> Standing {
        waiter.standing(&cluster.replicas[&NODE].view(), cluster.now + after)
    }

    fn elected() -> Cluster {
        let mut cluster = Cluster::new(3);
        cluster.elect();
        cluster
    }

    #[test]
    fn only_a_waiter_times_out() {
        let cluster = &mut elected();
        let deadline = Some(cluster.now + Span::from_secs(1));
        let [holder, waiter] = [(); 2].map(|()| Waiter { deadline, ..enqueue(cluster, |_| {}) });
        assert_eq!(standing(cluster, &waiter, Span::ZERO), Standing::Waiting(1));
        assert_eq!(standing(cluster, &waiter, Span::from_secs(1)), Standing::TimedOut);
        assert!(matches!(standing(cluster, &holder, Span::from_secs(1)), Standing::Held(_)));
    }

    #[test]
    fn a_loss_is_reported_before_the_lease_can_expire() {
        let cluster = &mut elected();
        for caller in [(); 2].map(|()| enqueue(cluster, |_| {})) {
            let valid_for = cluster.lease_deadline(NODE, caller.lease).unwrap().valid_for;
            let last_moment = valid_for.less(LOST_MESSAGE_MARGIN);
            assert_eq!(standing(cluster, &caller, last_moment), Standing::Lost(Loss::Unconfirmed));
        }
    }

    #[test]
    fn a_release_and_the_end_of_the_lease_are_told_apart() {
        let cluster = &mut elected();
        let lease = cluster.grant(NODE, TTL, Bind::None);
        let holder = enqueue(cluster, |acquire| acquire.holder = Holder::Existing(lease));
        let (queue, token) = (holder.queue.clone(), holder.token);
        for (operation, loss) in [
            (Operation::Release { queue, token, by: None }, Loss::Released),
            (Operation::RevokeLeases { leases: vec![lease], by: None }, Loss::LeaseEnded),
        ] {
            cluster.submit(NODE, operation, TTL);
            cluster.settle();
            assert_eq!(standing(cluster, &holder, Span::ZERO), Standing::Lost(loss));
        }
    }

    #[test]
    fn a_waiter_from_before_a_rise_adopts_no_entry_of_the_other_mode() {
        for [first, second] in [[Mode::Exclusive, Mode::Shared], [Mode::Shared, Mode::Exclusive]] {
            let cluster = &mut elected();
            let lease = cluster.grant(NODE, TTL, Bind::None);
            let enter = |cluster: &mut Cluster, mode| {
                enqueue(cluster, |it| (it.holder, it.mode) = (Holder::Existing(lease), mode))
            };
            let waiter = enter(cluster, first);
            let release =
                Operation::Release { queue: waiter.queue.clone(), token: waiter.token, by: None };
            cluster.submit(NODE, Operation::Rise { revision: Revision(1_000) }, TTL);
            cluster.submit(NODE, release, TTL);
            enter(cluster, second);
            assert_eq!(standing(cluster, &waiter, Span::ZERO), Standing::Lost(Loss::Released));

            let late = cluster.submit(NODE, waiter.requeue(), TTL);
            cluster.settle();
            assert_eq!(cluster.answer(NODE, late), Some(&Ok(Refusal::NotHeld.into())));
        }
    }

    #[test]
    fn an_open_barrier_stays_open_when_the_lease_is_lost() {
        let cluster = &mut elected();
        let party = enqueue(cluster, |acquire| acquire.queue.kind = QueueKind::Barrier);
        assert!(matches!(standing(cluster, &party, TTL), Standing::Ready(_)));
    }
}
