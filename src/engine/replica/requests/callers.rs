//! Tracks the callers of this node that wait for a response, and the time at which each one times
//! out.
//!
//! All requests, reads, keepalives and membership changes are in this one table. So a caller gets
//! at most one response, and other tables may still name a caller that has left.

use std::collections::{BTreeMap, BTreeSet};

use quorumd_base::Instant;

use crate::replica::Ticket;

/// The callers that wait.
///
/// Invariants:
/// - `deadlines` and `due` contain the same callers.
#[derive(Debug, Default)]
pub(crate) struct Callers {
    deadlines: BTreeMap<Ticket, Instant>,
    due: BTreeSet<(Instant, Ticket)>,
}

impl Callers {
    /// Adds a caller, which times out at `deadline`.
    pub(crate) fn add(&mut self, ticket: Ticket, deadline: Instant) {
        self.deadlines.insert(ticket, deadline);
        self.due.insert((deadline, ticket));
    }

    /// Removes a caller. Returns false if it did not wait.
    pub(crate) fn remove(&mut self, ticket: Ticket) -> bool {
        let Some(deadline) = self.deadlines.remove(&ticket) else { return false };
        self.due.remove(&(deadline, ticket))
    }

    /// Returns true if this caller waits.
    pub(crate) fn contains(&self, ticket: Ticket) -> bool {
        self.deadlines.contains_key(&ticket)
    }

    /// Returns the number of waiting callers.
    pub(crate) fn len(&self) -> usize {
        self.deadlines.len()
    }

    /// Returns the callers that time out at `now` or earlier.
    pub(crate) fn overdue(&self, now: Instant) -> Vec<Ticket> {
        let overdue = self.due.iter().take_while(|(deadline, _)| *deadline <= now);
        overdue.map(|&(_, ticket)| ticket).collect()
    }

    /// Returns when the next caller times out.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.due.first().map(|&(deadline, _)| deadline)
    }
}

#[cfg(test)]
mod tests {
    use quorumd_base::{Instant, Span};

    use super::Callers;
    use crate::replica::tests::cluster::{Cluster, lock};
    use crate::replica::{Event, Ticket};
    use crate::state::Bind;

    #[test]
    fn each_caller_times_out_at_its_own_deadline() {
        let at = |millis| Instant::ZERO + Span::from_millis(millis);
        let mut callers = Callers::default();
        callers.add(Ticket(1), at(20));
        callers.add(Ticket(2), at(10));
        assert_eq!((callers.next_deadline(), callers.overdue(at(9))), (Some(at(10)), vec![]));
        assert_eq!(callers.overdue(at(20)), [Ticket(2), Ticket(1)]);
        assert!(callers.remove(Ticket(2)) && !callers.remove(Ticket(2)));
        assert_eq!((callers.next_deadline(), callers.len()), (Some(at(20)), 1));
    }

    /// The caller leaves while its request for a lock is on the way to the leader. Nobody would
    /// ever release the lock, so the node revokes its lease.
    #[test]
    fn lock_is_released_if_its_caller_has_left() {
        let mut cluster = Cluster::new(3);
        let leader = cluster.elect();
        let node = cluster.node_other_than(leader);
        let ticket = cluster.submit(node, lock("l", Span::from_secs(60)), Span::from_secs(5));
        cluster.deliver_some(1);
        cluster.event(node, Event::Abandon(ticket));
        cluster.advance(Span::from_secs(1));
        assert_eq!(cluster.answer(node, ticket), None);
        let view = cluster.replicas[&node].shared_view();
        let view = view.read().expect("no test panics while it reads");
        assert!(view.machine.revision().get() > 0, "the request was applied");
        assert!(
            view.machine.leases().all(|lease| lease.bind == Bind::Node),
            "the lease is revoked"
        );
    }
}
