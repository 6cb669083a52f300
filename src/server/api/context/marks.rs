//! Finds the marks of unreachable holders, which `api/health/unreachable.rs` stores.

use bytes::Bytes;
use quorumd_base::LeaseId;
use quorumd_client::messages::Unreachable;
use quorumd_engine::state::StateMachine;

/// Returns the key that has the mark of a lease.
pub(crate) fn mark_key(lease: LeaseId) -> Bytes {
    format!("{}{:016x}", Unreachable::KEY_PREFIX, lease.get()).into()
}

/// Returns the mark of a lease, if the leader cannot reach its host.
pub(crate) fn mark_of(machine: &StateMachine, lease: LeaseId) -> Option<Unreachable> {
    serde_json::from_slice(&machine.get(&mark_key(lease), None).ok()??.value).ok()
}
