//! Simulates a rolling upgrade: from some moment on, each start of a process uses the next version,
//! which can read the newest format. Nodes of the old version stop if they find the new format
//! (`Action::Fatal`), which fails the run.
//!
//! Half of these runs begin with a state in a format that is only replayed. `recorded/` has logs
//! that were written in those formats.

use quorumd_base::Rng;
use quorumd_engine::wire::{FORMAT, FORMAT_MIN, Genesis};

use crate::cluster::{Cluster, SimEvent};

/// The upgrade of one run.
#[derive(Debug, PartialEq)]
pub struct Upgrade {
    /// True time from which on processes start with the next version. `None`: all have it.
    begins: Option<u64>,
    /// The newest format that the old version can read.
    from: u32,
    /// The format of the first state, if it is only replayed.
    old_data: Option<u32>,
}

impl Upgrade {
    /// All hosts have the next version from their first start on.
    pub const DONE: Self = Self { begins: None, from: FORMAT, old_data: None };

    /// Draws whether a run has an upgrade. Draws from a copy, so that other runs do not change.
    pub fn draw(rng: &Rng) -> Self {
        let mut rng = rng.clone();
        // The oldest format has a share of its own, because only in that one can leases be shared.
        let from = match rng.below(5) {
            3 => FORMAT_MIN,
            1 => FORMAT - 1,
            _ => return Self::DONE,
        };
        let begins = Some(rng.below(5_000_000));
        let old_data = rng.chance(1, 2).then(|| rng.between(1, u64::from(FORMAT_MIN) - 1) as u32);
        Self { begins, from, old_data }
    }

    /// Changes a genesis to what a version with only the old format would have written.
    pub fn backdate(&self, genesis: &mut Genesis) {
        let Some(format) = self.old_data else { return };
        genesis.epoch = genesis.epoch.filter(|_| format >= 2);
        genesis.format = (format >= 3).then_some(format);
        genesis.revision = genesis.revision.filter(|_| format >= 5);
    }
}

impl Cluster {
    /// Plans the restart of all nodes, one after the other.
    pub(crate) fn plan_upgrade(&mut self) {
        let Some(begins) = self.upgrade.begins else { return };
        for node in 0..self.nodes.len() {
            let after = begins + 300_000 * (node as u64 + 1);
            self.plan(after, SimEvent::Upgrade(node));
        }
    }

    /// Returns the newest format that a process can read if it starts now.
    pub(crate) fn readable_format(&self) -> u32 {
        let is_old = self.upgrade.begins.is_some_and(|begins| self.now < begins);
        if is_old { self.upgrade.from } else { FORMAT }
    }

    /// Restarts a node with the next version, unless it runs that already.
    pub(crate) fn upgrade(&mut self, node: usize) {
        let is_old =
            |profile: quorumd_engine::wire::Profile| profile.format < self.readable_format();
        if self.nodes[node].process.is_some() && is_old(self.known_peers(node).profile()) {
            self.log(|| format!("n{} is upgraded", self.nodes[node].id));
            self.stop(node);
        }
    }
}
