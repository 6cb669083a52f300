//! Finds the names of agents' hosts, which `api/agents/names.rs` stores.

use bytes::Bytes;
use quorumd_base::{AGENT_PREFIX, NodeId};
use quorumd_engine::state::StateMachine;

/// Returns the key that has the name of an agent's host.
pub(crate) fn name_key(id: NodeId) -> Bytes {
    format!("{AGENT_PREFIX}{:016x}", id.get()).into()
}

/// Returns the name of the host with this id, if it is that of an agent.
pub(super) fn agent_name(machine: &StateMachine, id: NodeId) -> Option<String> {
    let record = machine.get(&name_key(id), None).ok()??;
    Some(String::from_utf8_lossy(&record.value).into_owned())
}
