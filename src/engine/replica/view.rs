//! The part of a replica that readers see: the applied state, its history, and this node's lease
//! deadlines.

use quorumd_base::{DRAINED_KEY, LeaseId};

use super::leases::released::ReleasedLeases;
use super::leases::timed::claims::OpenClaims;
use super::{Promises, Removal, RequestError, UnavailableReason};
use crate::state::StateMachine;
use crate::watch::History;

/// The view of a replica: readers see it under a lock. Only the replica's thread changes it.
#[derive(Debug)]
pub struct View {
    /// The applied state: keys, leases and queues.
    pub machine: StateMachine,
    /// The latest revisions, for watches.
    pub history: History,
    /// For each lease: until when its holder on this node may rely on it.
    pub promises: Promises,
    /// For each timed lock: which daemons may have unfinished grants.
    pub(crate) claims: OpenClaims,
    /// The leases that have just ended because their queue entry was released.
    pub(crate) released: ReleasedLeases,
    /// Set when this node is no longer a member. Its state no longer changes, and must not be
    /// served.
    pub removed: Option<Removal>,
}

impl View {
    /// Fails if this cluster has blocked itself, because another one grants the same names.
    pub fn check_not_blocked(&self) -> Result<(), RequestError> {
        /// The part of the record that `server/enroll/members/split.rs` sets.
        #[derive(serde::Deserialize)]
        struct Drained {
            split: Option<String>,
        }

        let Ok(Some(record)) = self.machine.get(DRAINED_KEY.as_bytes(), None) else {
            return Ok(());
        };
        match serde_json::from_slice(&record.value) {
            Ok(Drained { split: Some(_) }) => {
                Err(RequestError::Unavailable(UnavailableReason::Blocked))
            }
            _ => Ok(()),
        }
    }

    /// Returns the leases of processes that are lost on this node. No later boot may adopt them.
    pub fn lost_by_processes(&self) -> impl Iterator<Item = LeaseId> {
        let outlives_boot =
            |id: &LeaseId| self.machine.lease(*id).is_some_and(|it| it.process.is_some());
        self.promises.lost().filter(outlives_boot)
    }
}
