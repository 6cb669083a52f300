//! Lists the holders and waiters of a queue as callers are told of them.
//!
//! A late holder (`requeue.rs`) occupies a slot, but has been granted nothing. So it is listed as
//! the first waiter.

use crate::state::{QueueEntry, QueueName, QueueView, StateMachine};

impl StateMachine {
    /// Returns the holders and waiters of a lock or an election. `None` if it has no entries.
    pub fn listed_queue(&self, name: &QueueName) -> Option<QueueView> {
        let mut queue = self.queue(name)?;
        let late = queue.holders.extract_if(.., |holder| self.is_late_holder(holder.token));
        queue.waiters.splice(..0, late);
        Some(queue)
    }

    /// Returns the holders of a lock or an election, oldest first.
    pub fn listed_holders(&self, name: &QueueName) -> impl Iterator<Item = QueueEntry> + use<'_> {
        let queue = self.queues.get(name).into_iter();
        let in_slots = queue.flat_map(|queue| queue.entries.iter().take(queue.holder_count()));
        in_slots.filter(|entry| !self.is_late_holder(entry.token)).map(|entry| self.entry(entry))
    }

    /// Returns the number of holders of a lock or an election, without looking at each of them.
    pub fn holder_count(&self, name: &QueueName) -> usize {
        let Some(queue) = self.queues.get(name) else { return 0 };
        let late = self.late_holders.iter().filter(|&&token| queue.rank(token).is_some());
        queue.holder_count().min(queue.len()) - late.count()
    }

    /// Returns the number of queue entries that were neither granted nor released.
    pub fn waiter_count(&self, name: &QueueName) -> usize {
        let unreleased = self.queues.get(name).map_or(0, |queue| queue.len() - queue.released);
        unreleased - self.holder_count(name)
    }
}
