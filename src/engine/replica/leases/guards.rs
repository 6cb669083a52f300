//! Decides what becomes of a lease or a queue entry when the request that created it ends.
//!
//! A lease whose validity was reported ends at once only if its caller has left. If the daemon ends
//! the request, the caller may still be working, and the lease is left to expire.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use quorumd_base::{Instant, LeaseId, Token, mutant};

use crate::replica::{Event, View};
use crate::state::{Holder, Operation, Outcome, QueueName};

/// What a request must clean up when it ends.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Guarded {
    /// A bound lease that the request has created.
    Lease(LeaseId),
    /// An entry that waits under a lease of the caller.
    Waiter(QueueName, Token),
}

/// What an operation creates for its request.
#[derive(Clone, Debug)]
pub enum Creates {
    /// A bound lease.
    Lease,
    /// An entry in this queue, under an existing lease.
    Waiter(QueueName),
    /// A new token for such an entry.
    Requeued(QueueName),
}

impl Creates {
    /// Returns what an operation creates that grants a bound lease or enters a queue.
    pub fn of(operation: &Operation) -> Self {
        match operation {
            Operation::Acquire(acquire) if matches!(acquire.holder, Holder::Existing(_)) => {
                Self::Waiter(acquire.queue.clone())
            }
            Operation::Requeue { queue, .. } => Self::Requeued(queue.clone()),
            _ => Self::Lease,
        }
    }

    /// Returns what the request must guard after this outcome.
    pub fn guarded(self, outcome: &Outcome, view: &View) -> Option<Guarded> {
        match (self, outcome) {
            // A retry under an idempotency key may name a lease of another node or boot. Its first
            // caller may rely on it, and this node has no lease deadline for it.
            (Self::Lease, Outcome::Acquired { lease, .. } | Outcome::Granted { lease, .. }) => {
                let has_deadline = view.deadlines.lease_deadline(*lease, Instant::ZERO).is_some();
                has_deadline.then_some(Guarded::Lease(*lease))
            }
            // An entry that holds at once ends with its lease. The request may be a repeated one,
            // and the first caller relies on the entry.
            (Self::Waiter(queue), Outcome::Acquired { token, ahead: 1.., .. })
            | (Self::Requeued(queue), Outcome::Acquired { token, .. }) => {
                Some(Guarded::Waiter(queue, *token))
            }
            _ => None,
        }
    }
}

/// How a request ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestEnd {
    /// The caller has closed its connection.
    CallerLeft,
    /// The daemon has ended the response or closed the connection.
    ByDaemon,
    /// The caller is about to learn that it holds, and keeps the lock beyond the request.
    HandedOver,
}

/// The requests of one node that guard something. Requests with the same lease or the same
/// idempotency key guard the same thing, and the last of them cleans up.
#[derive(Debug, Default)]
pub struct Guards {
    open: BTreeMap<Guarded, Requests>,
}

#[derive(Debug, Default)]
struct Requests {
    count: usize,
    is_reported: bool,
    is_handed_over: bool,
}

impl Guards {
    /// Adds a request.
    pub fn begin(&mut self, guarded: Guarded) {
        self.open.entry(guarded).or_default().count += 1;
    }

    /// Notes that a caller is about to learn for how long its lease is valid.
    pub fn report(&mut self, guarded: &Guarded) {
        if let Some(requests) = self.open.get_mut(guarded) {
            requests.is_reported = true;
        }
    }

    /// Removes a request. Returns the event for the replica if it was the last one.
    pub fn end(&mut self, guarded: Guarded, end: RequestEnd) -> Option<Event> {
        let Entry::Occupied(mut entry) = self.open.entry(guarded) else { return None };
        let requests = entry.get_mut();
        requests.count -= 1;
        requests.is_handed_over |= end == RequestEnd::HandedOver;
        if requests.count > 0 {
            return None;
        }

        let (guarded, requests) = entry.remove_entry();
        mutant!(DaemonEndsReportedLease, let end = RequestEnd::CallerLeft);
        match guarded {
            _ if requests.is_handed_over => None,
            // The caller may work until the deadline that it was told, so the lease must expire.
            Guarded::Lease(lease) if requests.is_reported && end == RequestEnd::ByDaemon => {
                Some(Event::AbandonLease(lease))
            }
            Guarded::Lease(lease) => Some(Event::EndLeases(vec![lease])),
            Guarded::Waiter(queue, token) => Some(Event::LeaveQueue { queue, token }),
        }
    }
}
