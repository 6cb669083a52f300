//! The part of a replica that readers see: the applied state, its history, and this node's lease
//! deadlines.

use quorumd_base::LeaseId;

use super::leases::released::ReleasedLeases;
use super::leases::timed::claims::OpenClaims;
use super::{Gate, LeaseDeadlines, Removal};
use crate::state::StateMachine;
use crate::watch::History;

/// The view of a replica: readers see it under a lock. Only the replica's thread changes it.
#[derive(Debug)]
pub struct View {
    /// The applied state: keys, leases and queues.
    pub machine: StateMachine,
    /// Whether that state may be served.
    pub gate: Gate,
    /// The latest revisions, for watches.
    pub history: History,
    /// For each lease: until when its holder on this node may rely on it.
    pub deadlines: LeaseDeadlines,
    /// For each timed lock: which daemons may have unfinished grants.
    pub(crate) claims: OpenClaims,
    /// The leases that have just ended because their queue entry was released.
    pub(crate) released: ReleasedLeases,
    /// Set when this node is no longer a member. Its state no longer changes, and must not be
    /// served.
    pub removed: Option<Removal>,
}

impl View {
    /// Returns the leases of processes that are lost on this node. No later boot may adopt them.
    pub fn lost_by_processes(&self) -> impl Iterator<Item = LeaseId> {
        let outlives_boot =
            |id: &LeaseId| self.machine.lease(*id).is_some_and(|it| it.process.is_some());
        self.deadlines.lost().filter(outlives_boot)
    }
}
