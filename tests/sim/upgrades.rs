//! Simulates a rolling upgrade: from some moment on, each start of a process uses the next version,
//! which can read the newest format. Nodes of the old version stop if they find the new format
//! (`Action::Fatal`), which fails the run.

use quorumd_base::{Feature, Priority, Rng};
use quorumd_engine::wire::{FORMAT, PeerMessage};

use crate::cluster::{Cluster, SimEvent};

/// The upgrade of one run.
#[derive(Debug, PartialEq)]
pub struct Upgrade {
    /// True time from which on processes start with the next version. `None`: all have it.
    begins: Option<u64>,
    /// The newest format that the old version can read.
    from: u32,
}

impl Upgrade {
    /// All hosts have the next version from their first start on.
    pub const DONE: Self = Self { begins: None, from: FORMAT };

    /// Returns true if the members have written the newest format from the beginning.
    pub fn is_done(&self) -> bool {
        *self == Self::DONE
    }

    /// Draws whether a run has an upgrade. Draws from a copy, so that other runs do not change.
    pub fn draw(rng: &Rng) -> Self {
        let mut rng = rng.clone();
        if rng.below(5) != 3 {
            return Self::DONE;
        }
        let begins = Some(rng.below(5_000_000));
        Self { begins, from: rng.between(1, u64::from(FORMAT) - 1) as u32 }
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

    /// Checks that a node sends no priority and no difference that its peer may be unable to read.
    pub(crate) fn check_readable(&self, node: usize, message: &PeerMessage) {
        if let PeerMessage::Forward { commands, .. } = message
            && let Some(process) = &self.nodes[node].process
            && commands.iter().any(|command| command.priority != Priority::Application)
        {
            let format = process.replica.status().format;
            assert!(Feature::Priorities.is_in(format), "a priority was sent in format {format}");
        }
        if let PeerMessage::WithChanges { .. } = message
            && let Some(process) = &self.nodes[node].process
        {
            let format = process.replica.status().format;
            assert!(Feature::LearnerChanges.is_in(format), "changes were sent in format {format}");
        }
    }

    /// Restarts a node with the next version, unless it runs that already.
    pub(crate) fn upgrade(&mut self, node: usize) {
        let is_old = |claim: quorumd_engine::wire::Claim| claim.format < self.readable_format();
        if self.nodes[node].process.is_some() && is_old(self.known_peers(node).claim()) {
            self.log(|| format!("n{} is upgraded", self.nodes[node].id));
            self.stop(node);
        }
    }
}
