//! Checks that no epoch, lease id, revision or token is given out twice in all lives of a cluster.
//! Tokens are revisions. Only a new cluster may repeat revisions, until a backup is restored.

use std::collections::{BTreeMap, BTreeSet};

use quorumd_base::{Epoch, Index, LeaseId, Revision, Token};
use quorumd_engine::state::{Applied, LeaseChange, StateMachine};

/// All numbers that were given out.
#[derive(Debug, Default)]
pub struct NumbersFresh {
    epoch: Epoch,
    revision: Revision,
    leases: BTreeSet<LeaseId>,
    /// The leases that exist. They begin again when they are adopted.
    living: BTreeSet<LeaseId>,
    /// For each epoch that a restore or a recovery has begun, the greatest token before it.
    before: BTreeMap<Epoch, Revision>,
}

impl NumbersFresh {
    /// Checks the state with which a cluster begins.
    pub fn life_began(&mut self, machine: &StateMachine) {
        self.living = machine.leases().map(|lease| lease.id).collect();
        self.epoch_began(machine);
    }

    /// Checks a committed entry. `machine` is the state after it.
    pub fn applied(&mut self, applied: &Applied, machine: &StateMachine) {
        if machine.epoch() != self.epoch {
            self.epoch_began(machine);
        }
        self.revision = self.revision.max(machine.revision());
        for change in &applied.leases {
            match *change {
                LeaseChange::Began(lease) => {
                    let is_fresh = !self.living.insert(lease) || self.leases.insert(lease);
                    crate::ensure!(is_fresh, "numbers_fresh", "lease {lease} is given out again");
                }
                LeaseChange::Ended(lease) => drop(self.living.remove(&lease)),
            }
        }
    }

    /// Checks a step or a timed lock that a node grants in this epoch.
    pub fn granted(&self, epoch: Epoch, token: Token) {
        let before = self.before.get(&epoch).copied().unwrap_or_default();
        crate::ensure!(
            token.get() > before.get(),
            "token_rises_across_epochs",
            "{token} is granted in epoch {epoch}, and tokens had reached {before}"
        );
    }

    /// Returns the ids of all leases that were granted.
    pub fn leases(&self) -> &BTreeSet<LeaseId> {
        &self.leases
    }

    fn epoch_began(&mut self, machine: &StateMachine) {
        let (epoch, revision) = (machine.epoch(), machine.revision());
        let is_new_cluster = machine.applied_index() == Index(0);
        crate::ensure!(
            epoch > self.epoch && (revision > self.revision || is_new_cluster),
            "numbers_fresh",
            "epoch {epoch} begins at {revision}, after epoch {} and revision {}",
            self.epoch,
            self.revision
        );
        if !is_new_cluster {
            self.before.insert(epoch, self.revision);
        }
        (self.epoch, self.revision) = (epoch, self.revision.max(revision));
    }
}
