//! Decides when a busy leader appends the requests that it has accepted.
//!
//! An append costs each voter messages, wake-ups and a sync, which is as much as a dozen entries
//! cost. After a group of several entries, their callers are likely to write again, so the leader
//! waits until this group is committed and the next one is as large. Under light load nobody waits.
//!
//! The exception are the waiters of a contended timed lock. Their writes are not urgent, but a sync
//! for one of them would delay the release that all are waiting for. So they share the next append.

use quorumd_base::{Instant, Span};

use crate::replica::Replica;
use crate::state::{Operation, StateMachine, WaitPolicy};

/// Longest time from one group to the next, so that a slow link or disk has several under way, and
/// callers that do not return cost little.
const WAIT_MAX: Span = Span::from_millis(2);
/// Longest time for which the write of a waiter waits for another append.
const WAITER_PATIENCE: Span = Span::from_millis(10);
/// With this many waiters, the queue does not run empty while their writes wait.
const BUSY_QUEUE_WAITERS_MIN: usize = 3;

/// Returns for how long an operation may wait for another one, if it delays nobody meanwhile.
pub(super) fn patience(operation: &Operation, machine: &StateMachine) -> Option<Span> {
    let queue = match operation {
        Operation::AcquireTimed { acquire, .. } if acquire.wait_policy == WaitPolicy::Wait => {
            &acquire.queue
        }
        Operation::Claim(claim)
            if machine.is_waiting(&claim.queue, claim.token)
                && machine.entry_lease(&claim.queue, claim.token)?.is_timed =>
        {
            &claim.queue
        }
        _ => return None,
    };
    (machine.waiter_count(queue) >= BUSY_QUEUE_WAITERS_MIN).then_some(WAITER_PATIENCE)
}

/// The entries that a leader has appended together.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Group {
    pub(crate) entries: usize,
    pub(crate) at: Instant,
}

impl Replica {
    /// Returns until when the accepted requests wait for others, or `None` if none of them waits.
    pub(crate) fn group_deadline(&self) -> Option<Instant> {
        self.waiters_deadline().max(self.busy_deadline()).filter(|&deadline| self.now < deadline)
    }

    fn waiters_deadline(&self) -> Option<Instant> {
        let accepted = self.admission.accepted();
        let all_may_wait = accepted.iter().all(|request| request.waits_until.is_some());
        accepted.first()?.waits_until.filter(|_| all_may_wait)
    }

    fn busy_deadline(&self) -> Option<Instant> {
        let last = self.admission.last_group()?;
        let accepted = self.admission.accepted().len();
        let is_busy = last.entries >= self.options.busy_group_entries;
        let is_complete = accepted >= last.entries && self.raft.commit() == self.raft.last_index();
        (accepted > 0 && is_busy && !is_complete).then_some(last.at + WAIT_MAX)
    }
}

#[cfg(test)]
mod tests {
    use quorumd_base::{NodeId, Span};

    use super::WAIT_MAX;
    use crate::replica::Event;
    use crate::replica::tests::cluster::{Cluster, put};

    const TIMEOUT: Span = Span::from_secs(5);

    /// Returns a cluster whose leader has just appended this number of entries at once.
    fn after_a_group_of(entries: u64) -> (Cluster, NodeId) {
        let mut cluster = Cluster::new(3);
        let leader = cluster.elect();
        cluster.advance(Span::from_secs(1));
        for _ in 0..entries {
            cluster.submit(leader, put("a", "1"), TIMEOUT);
        }
        cluster.deliver_some(0);
        (cluster, leader)
    }

    /// Submits a write, and returns the number of entries that this has appended.
    fn write(cluster: &mut Cluster, leader: NodeId) -> u64 {
        let before = cluster.replicas[&leader].raft.last_index();
        cluster.submit(leader, put("b", "1"), TIMEOUT);
        cluster.deliver_some(0);
        cluster.replicas[&leader].raft.last_index().since(before)
    }

    #[test]
    fn under_light_load_nobody_waits() {
        let (mut cluster, leader) = after_a_group_of(3);
        assert_eq!([(); 3].map(|()| write(&mut cluster, leader)), [1, 1, 1]);
    }

    #[test]
    fn a_group_leaves_when_it_is_as_large_as_the_last_and_that_is_committed() {
        let (mut cluster, leader) = after_a_group_of(4);
        cluster.settle();
        assert_eq!([(); 9].map(|()| write(&mut cluster, leader)), [0, 0, 0, 4, 0, 0, 0, 0, 0]);
        cluster.settle();
        assert_eq!(cluster.replicas[&leader].status().pending, 0);
    }

    #[test]
    fn callers_that_do_not_return_are_awaited_once() {
        let (mut cluster, leader) = after_a_group_of(50);
        assert_eq!(write(&mut cluster, leader), 0);
        assert_eq!(cluster.replicas[&leader].next_deadline(), Some(cluster.now + WAIT_MAX));
        cluster.advance(WAIT_MAX);
        assert_eq!(cluster.replicas[&leader].status().pending, 0);
        assert_eq!(write(&mut cluster, leader), 1);
    }

    #[test]
    fn a_request_that_waits_is_handed_to_the_next_leader() {
        let (mut cluster, leader) = after_a_group_of(4);
        let ticket = cluster.submit(leader, put("b", "1"), TIMEOUT);
        cluster.deliver_some(0);
        cluster.event(leader, Event::TransferLeadership);
        cluster.advance(Span::from_millis(100));
        assert_ne!(cluster.leader(), Some(leader));
        assert!(matches!(cluster.answer(leader, ticket), Some(Ok(_))));
    }
}
