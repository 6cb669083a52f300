//! Checks that an announced restart prolongs no lease that was taken over before, and none for
//! which the stopping boot has had no request. So no loop of restarts keeps a dead holder.

use std::collections::BTreeSet;

use quorumd_base::{Boot, LeaseId, NodeId};
use quorumd_engine::state::{Applied, Command, LeaseChange, Operation, Outcome, StateMachine};

/// The leases that each boot of a daemon was asked to grant, adopt or renew.
#[derive(Debug, Default)]
pub struct RestartCovers(BTreeSet<(NodeId, Boot, LeaseId)>);

impl RestartCovers {
    /// Records that a holder has sent a keepalive to this boot.
    pub fn requested(&mut self, node: NodeId, boot: Boot, lease: LeaseId) {
        self.0.insert((node, boot, lease));
    }

    /// Checks a committed entry. An announcement of format 9 covers all short leases.
    pub fn applied(&mut self, command: &Command, applied: &Applied, machine: &StateMachine) {
        let (node, boot) = (command.request.node, command.request.boot);
        for change in &applied.leases {
            if let LeaseChange::Began(lease) = *change {
                self.requested(node, boot, lease);
            }
        }

        let Operation::AnnounceRestart { .. } = command.operation else { return };
        let Outcome::Granted { lease: announcement, .. } = applied.outcome else { return };
        let is_covered = |lease| machine.restarts_before(lease).any(|it| it == announcement);
        for lease in machine.leases().filter(|lease| is_covered(lease.id)) {
            crate::ensure!(
                !lease.is_taken_over() && self.0.contains(&(node, boot, lease.id)),
                "restart_covers",
                "boot {boot} of n{node} has prolonged {lease:?}"
            );
        }
    }
}
