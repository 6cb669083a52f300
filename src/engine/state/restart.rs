//! Stores the announcement of a restart, and says which leases it prolongs.
//!
//! The announcement is a lease that nobody renews (`replica/leases/restart.rs`). What it covers is
//! fixed by its entry, and never shrinks, because the holders may have heard of their extensions.

use std::collections::BTreeSet;

use quorumd_base::{LeaseId, RequestId, limits, mutant};

use super::machine::Effects;
use super::{Bind, Lease, LeaseKind, NewLease, Outcome, Owner, StateMachine};

impl NewLease {
    /// Returns the lease that announces a restart.
    pub(crate) fn of_restart() -> Self {
        Self {
            ttl: limits::RESTART_TTL,
            bind: Bind::Restart,
            pid: None,
            uid: 0,
            info: "the daemon restarts".to_owned(),
            process: None,
        }
    }
}

impl Lease {
    /// Returns true if an announced restart of its node can prolong this lease.
    pub fn waits_for_restart(&self) -> bool {
        match self.kind() {
            // However long the lease of a candidate is, little of it is left at the end of a step.
            LeaseKind::Candidate => true,
            LeaseKind::Plain | LeaseKind::Process | LeaseKind::StandbyMarker => {
                self.ttl < limits::RESTART_TTL
            }
            LeaseKind::Connection | LeaseKind::Host | LeaseKind::Restart | LeaseKind::Timed => {
                false
            }
        }
    }

    /// Returns true if this announcement prolongs a short lease of its node.
    pub(crate) fn covers(&self, lease: &Lease) -> bool {
        mutant!(RestartCoversAll, return true);
        if !self.covered.is_empty() {
            return self.covered.contains(&lease.id);
        }

        // Up to format 9, an announcement names no leases. No deadline was reported for a lease of
        // a later boot, unless that boot has adopted it.
        lease.boot <= self.boot || lease.bind == Bind::Process
    }
}

impl StateMachine {
    /// Applies `Operation::AnnounceRestart`. The sender may not have known of a takeover yet.
    pub(super) fn announce_restart(
        &mut self,
        request: RequestId,
        leases: &BTreeSet<LeaseId>,
        owner: &Owner,
        effects: &mut Effects,
    ) -> Outcome {
        let may_cover = |lease: &Lease| lease.node == request.node && !lease.is_taken_over();
        let covered = leases.iter().copied().filter(|&id| self.lease(id).is_some_and(may_cover));
        let covered: BTreeSet<LeaseId> = covered.collect();
        if covered.is_empty() {
            return Outcome::Done { revision: self.revision };
        }

        let lease = self.create_lease(request, &NewLease::of_restart(), false, effects);
        self.change_lease(lease, |announcement| {
            announcement.covered = covered;
            announcement.owner = Some(Box::new(owner.clone()));
        });
        Outcome::Granted { lease, revision: self.revision }
    }
}
