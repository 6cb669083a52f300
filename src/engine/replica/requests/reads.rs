//! Keeps the reads that wait: for a read index from the leader, for that index to be applied, or
//! for a revision.
//!
//! All linearizable reads that wait share one read index request to the leader, which a quorum
//! confirms (`raft/`). A read completes once its read index is applied. Its caller then reads the
//! view.
//!
//! Raft repeats a request under the same context until it is confirmed or aborted. A timer that
//! replaced the request here would starve all reads while the leader is slower than the timer.

use std::collections::BTreeMap;

use quorumd_base::{Index, ReadContext, Revision, mutant};

use super::callers::Callers;
use crate::replica::Ticket;

/// Reads that have not completed yet. Some of their callers may have left.
///
/// Invariants:
/// - A context is never used twice within a boot.
#[derive(Debug, Default)]
pub(crate) struct Reads {
    unsent: Vec<Ticket>,
    /// Each with the index that was applied at the time of the request.
    requested: BTreeMap<ReadContext, (Index, Vec<Ticket>)>,
    confirmed: BTreeMap<Index, Vec<Ticket>>,
    revisions: BTreeMap<Revision, Vec<Ticket>>,
}

impl Reads {
    /// Adds a linearizable read: it must see everything that was committed before now.
    pub(crate) fn queue(&mut self, ticket: Ticket) {
        self.unsent.push(ticket);
    }

    /// Adds a read that needs `revision` or a later one in this node's own state.
    pub(crate) fn wait_for(&mut self, ticket: Ticket, revision: Revision) {
        self.revisions.entry(revision).or_default().push(ticket);
    }

    /// Returns true if a read index request has to be sent.
    pub(crate) fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    /// Notes that a read index request with `context` was sent for all reads that needed one.
    pub(crate) fn requested(&mut self, context: ReadContext, applied: Index) {
        let tickets = std::mem::take(&mut self.unsent);
        let earlier = self.requested.insert(context, (applied, tickets));
        assert!(earlier.is_none(), "read context {context} was used twice");
    }

    /// Notes that the leader confirmed `context`: its reads complete once `index` is applied.
    /// Fails with an index that was applied before the request, if the leader has not reached it.
    pub(crate) fn confirmed(&mut self, context: ReadContext, index: Index) -> Result<(), Index> {
        let Some((applied, tickets)) = self.requested.remove(&context) else { return Ok(()) };
        if index < applied {
            return Err(applied);
        }
        self.confirmed.entry(index).or_default().extend(tickets);
        Ok(())
    }

    /// Queues the reads of `context` again, because their read index request failed.
    pub(crate) fn aborted(&mut self, context: ReadContext) {
        if let Some((_, tickets)) = self.requested.remove(&context) {
            self.unsent.extend(tickets);
        }
    }

    /// Queues all unconfirmed reads again, because the leader or the connection to it has changed.
    pub(crate) fn restart(&mut self) {
        let requested = std::mem::take(&mut self.requested).into_values();
        self.unsent.extend(requested.flat_map(|(_, tickets)| tickets));
    }

    /// Forgets the callers that have left.
    pub(crate) fn retain(&mut self, callers: &Callers) {
        self.unsent.retain(|&ticket| callers.contains(ticket));
        let keep = |tickets: &mut Vec<Ticket>| {
            tickets.retain(|&ticket| callers.contains(ticket));
            !tickets.is_empty()
        };
        self.requested.retain(|_, (_, tickets)| keep(tickets));
        self.confirmed.retain(|_, tickets| keep(tickets));
        self.revisions.retain(|_, tickets| keep(tickets));
    }

    /// Returns the reads that need an entry after `index`.
    pub(crate) fn waiting_beyond(&self, index: Index) -> impl Iterator<Item = Ticket> {
        self.confirmed.range(index.next()..).flat_map(|(_, tickets)| tickets).copied()
    }

    /// Removes and returns the reads that can complete, given what the view now holds.
    pub(crate) fn take_served(&mut self, applied: Index, revision: Revision) -> Vec<Ticket> {
        mutant!(ReadBeforeApplied, let applied = Index(u64::MAX));
        mutant!(RevisionWaitIgnored, let revision = Revision(u64::MAX));
        let mut served = Vec::new();
        while let Some(entry) = self.confirmed.first_entry()
            && *entry.key() <= applied
        {
            served.append(&mut entry.remove());
        }
        while let Some(entry) = self.revisions.first_entry()
            && *entry.key() <= revision
        {
            served.append(&mut entry.remove());
        }
        served
    }
}

#[cfg(test)]
mod tests {
    use quorumd_base::{Index, Instant, ReadContext, Revision, Span};

    use super::Reads;
    use crate::replica::Ticket;
    use crate::replica::requests::callers::Callers;

    fn at(millis: u64) -> Instant {
        Instant::ZERO + Span::from_millis(millis)
    }

    #[test]
    fn a_read_waits_for_its_index_and_not_for_another() {
        let mut reads = Reads::default();
        reads.queue(Ticket(1));
        reads.requested(ReadContext(1), Index(0));
        reads.queue(Ticket(2));
        reads.requested(ReadContext(2), Index(0));
        reads.confirmed(ReadContext(2), Index(9)).unwrap();
        reads.confirmed(ReadContext(1), Index(5)).unwrap();
        assert_eq!(reads.take_served(Index(4), Revision(1)), vec![]);
        assert_eq!(reads.take_served(Index(5), Revision(1)), vec![Ticket(1)]);
        assert_eq!(reads.take_served(Index(9), Revision(1)), vec![Ticket(2)]);
    }

    #[test]
    fn a_lost_request_is_sent_again_for_the_callers_that_still_wait() {
        let (mut reads, mut callers) = (Reads::default(), Callers::default());
        callers.add(Ticket(2), at(100));
        reads.queue(Ticket(1));
        reads.queue(Ticket(2));
        reads.wait_for(Ticket(3), Revision(7));
        reads.requested(ReadContext(1), Index(0));
        reads.retain(&callers);
        assert!(!reads.has_unsent(), "it may still be answered");
        reads.restart();
        reads.confirmed(ReadContext(1), Index(5)).unwrap();
        assert_eq!(reads.take_served(Index(9), Revision(9)), vec![], "a late answer is ignored");
        reads.requested(ReadContext(2), Index(0));
        reads.confirmed(ReadContext(2), Index(5)).unwrap();
        assert_eq!(reads.take_served(Index(9), Revision(9)), vec![Ticket(2)]);
    }
}
