//! Decides what a caller that has asked for a lock, an election or a barrier is told.
//!
//! `guards.rs` decides what becomes of its lease or queue entry when its request ends.

use crate::base::{Instant, LeaseId, Revision, Span, Token};
use crate::replica::{Promise, PromiseState, View};
use crate::state::{Bind, QueueName};

/// A holder is informed this long before its promise ends, so that the message arrives in time.
pub const LOST_MESSAGE_MARGIN: Span = Span::from_millis(25);

/// A request that has an entry in a queue.
#[derive(Clone, Debug)]
pub struct Waiter {
    /// The queue.
    pub queue: QueueName,
    /// The lease of the entry.
    pub lease: LeaseId,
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
    Held(Promise),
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

impl Promise {
    /// Returns true if a holder must be told now that its lease is lost.
    pub fn is_ending(self) -> bool {
        self.state == PromiseState::Lost || self.valid_for <= LOST_MESSAGE_MARGIN
    }
}

impl Waiter {
    /// Returns where the caller stands in this node's view.
    pub fn standing(&self, view: &View, now: Instant) -> Standing {
        let place = view.machine.place(&self.queue, self.token);
        // An open barrier is a fact of the log, whatever happened to the lease since.
        if let Some(released) = place.and_then(|place| place.released) {
            return Standing::Ready(released);
        }
        let Some(lease) = view.machine.lease(self.lease) else {
            return Standing::Lost(Loss::LeaseEnded);
        };
        let Some(place) = place else { return Standing::Lost(Loss::Released) };
        let needs_promise = self.reporting == Reporting::Stream || lease.bind != Bind::None;
        let promise = match view.promises.promise(self.lease, now) {
            Some(promise) if !promise.is_ending() => Some(promise),
            Some(_) if needs_promise => return Standing::Lost(Loss::Unconfirmed),
            None if needs_promise => return Standing::Lost(Loss::LeaseEnded),
            Some(_) | None => None,
        };
        if place.ahead == 0 {
            promise.map_or(Standing::NeedsRenewal, Standing::Held)
        } else if self.deadline.is_some_and(|deadline| deadline <= now) {
            Standing::TimedOut
        } else {
            Standing::Waiting(place.ahead)
        }
    }
}
