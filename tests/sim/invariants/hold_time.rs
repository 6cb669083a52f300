//! Checks that a lock is shown as taken when the leader's wall clock says so, also after a night
//! without entries. A leader that gets a new token keeps its time.

use std::collections::BTreeMap;

use quorumd_base::{Index, LeaseId, Term, WallMillis};
use quorumd_engine::raft::Entry;
use quorumd_engine::state::{Applied, Outcome, QueueKind, StateMachine};
use quorumd_engine::storage::LogBatch;

/// The wall clock of the first node that wrote each entry, which is its leader.
#[derive(Debug, Default)]
pub struct HoldTime {
    appended: BTreeMap<(Index, Term), WallMillis>,
    /// Since when each candidate has been shown as the leader.
    leads_since: BTreeMap<LeaseId, WallMillis>,
}

impl HoldTime {
    /// Records the entries that a node writes while its wall clock shows `wall`.
    pub fn writes(&mut self, batch: &LogBatch, wall: WallMillis) {
        for entry in batch.entries.iter().flatten() {
            self.appended.entry((entry.index, entry.term)).or_insert(wall);
        }
    }

    /// Checks a committed entry. `machine` is the state after it.
    pub fn applied(&mut self, entry: &Entry, applied: &Applied, machine: &StateMachine) {
        // A candidate that gets a new token before its first step has not led under the old one.
        if let Outcome::Acquired { token, lease, .. } = applied.outcome
            && applied.events.as_ref().is_some_and(|events| events.revision.get() == token.get())
            && machine.lease(lease).is_some_and(|lease| lease.awaits_first_step())
        {
            self.leads_since.remove(&lease);
        }

        if let Outcome::Acquired { token, lease, .. } = applied.outcome
            && !self.leads_since.contains_key(&lease)
            && applied.events.as_ref().is_some_and(|events| events.revision.get() == token.get())
            && let Some(hold) = machine.hold(token)
            && let Some(wall) = self.appended.get(&(entry.index, entry.term))
        {
            let is_close = hold.since.0.abs_diff(wall.0) < 1_000;
            crate::ensure!(is_close, "hold_time", "{hold:?} began at {wall:?}");
        }

        let elections = applied.queues.iter().filter(|queue| queue.kind == QueueKind::Election);
        for leader in elections.flat_map(|queue| machine.holders(queue)) {
            if machine.lease(leader.lease).is_some_and(|lease| lease.candidate().is_some())
                && let Some(hold) = machine.hold(leader.token)
            {
                let since = *self.leads_since.entry(leader.lease).or_insert(hold.since);
                crate::ensure!(hold.since == since, "hold_time", "{hold:?} began at {since:?}");
            }
        }
    }
}
