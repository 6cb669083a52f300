//! Chooses the tokens that writes name: those of holders, of waiters, and of former holders.
//! `invariants/lock_order.rs` checks which of these writes are applied.

use quorumd_engine::state::{Fence, QueueKind};

use crate::cluster::Cluster;
use crate::workload::read;

impl Cluster {
    /// Returns a fence for half of the writes, in a quarter of the runs.
    pub(crate) fn draw_fence(&mut self, node: usize) -> Option<Fence> {
        if self.plan.seed % 4 != 1 || self.rng.chance(1, 2) {
            return None;
        }
        let view = read(&self.nodes[node].process.as_ref()?.view);
        let machine = &view.machine;

        let mut fences = Vec::from_iter(self.workload.fences.values().next_back().cloned());
        for queue in machine.queues(QueueKind::Lock).chain(machine.queues(QueueKind::Election)) {
            let entries = machine.queue(&queue)?;
            for entry in entries.holders.iter().chain(entries.waiters.first()) {
                fences.push(Fence { queue: queue.clone(), token: entry.token });
            }
        }
        let chosen = self.rng.below(fences.len().max(1) as u64);
        fences.into_iter().nth(chosen as usize)
    }
}
