//! Checks a cluster whose volumes have gone back to snapshots:
//!
//! - Every new holder has a token above all that the lost history has issued.
//! - No revision and no lease id of the lost history is issued again.
//!
//! The entries of the snapshots are part of both histories. Whoever holds after one of them is no
//! new holder. With a slow clock, the same goes for the entries from before all voters have
//! connected.

use std::collections::BTreeSet;

use quorumd_base::{Index, LeaseId, Revision, Term, Token};
use quorumd_engine::state::{Applied, Fence, LeaseChange, StateMachine};

/// What the lost history has issued, and who holds in the snapshots.
#[derive(Debug)]
pub struct RollbackSafe {
    /// The last entry that the snapshots may have.
    last_old: (Term, Index),
    issued: Revision,
    lost_leases: BTreeSet<LeaseId>,
    old_holders: BTreeSet<Token>,
    /// Number of times that a new holder was told its token.
    pub new_holders: u64,
}

impl RollbackSafe {
    /// Begins with the committed state of the snapshots.
    pub fn new(
        machine: &StateMachine,
        last_old: (Term, Index),
        issued: Revision,
        lost_leases: BTreeSet<LeaseId>,
    ) -> Self {
        let old_holders = BTreeSet::new();
        let mut check = Self { last_old, issued, lost_leases, old_holders, new_holders: 0 };
        check.add_to_snapshots(machine);
        check
    }

    /// Checks a committed entry. `machine` is the state after it.
    pub fn applied(&mut self, applied: &Applied, machine: &StateMachine) {
        if (machine.applied_term(), machine.applied_index()) <= self.last_old {
            return self.add_to_snapshots(machine);
        }

        let (revision, issued) = (machine.revision(), self.issued);
        let is_fresh = applied.events.is_none() || revision > issued;
        crate::ensure!(is_fresh, "rollback_safe", "{revision} follows the lost revision {issued}");
        for change in &applied.leases {
            let LeaseChange::Began(lease) = change else { continue };
            // The ids that clients choose have the highest bit.
            let is_fresh = !self.lost_leases.contains(lease) || lease.get() > i64::MAX as u64;
            crate::ensure!(is_fresh, "rollback_safe", "the lost lease {lease} is granted again");
        }
    }

    /// Checks a token with which a caller is told that it holds.
    pub fn granted(&mut self, token: Token) {
        if !self.old_holders.contains(&token) {
            let issued = self.issued;
            let is_fresh = token.get() > issued.get();
            crate::ensure!(is_fresh, "rollback_safe", "a new holder has {token} after {issued}");
            self.new_holders += 1;
        }
    }

    fn add_to_snapshots(&mut self, machine: &StateMachine) {
        for lease in machine.leases() {
            self.lost_leases.remove(&lease.id);
        }
        for queue in machine.queue_names() {
            let first = machine.holders(queue).into_iter().map(|holder| holder.token);
            let holds = |&token: &Token| machine.holds(&Fence { queue: queue.clone(), token });
            self.old_holders.extend(first.filter(holds));
        }
    }
}
