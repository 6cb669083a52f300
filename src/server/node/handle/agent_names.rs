//! Finds the names of agents' hosts, which `api/agents/names.rs` stores.

use bytes::Bytes;
use quorumd_base::{AGENT_PREFIX, NodeId};
use quorumd_engine::state::{Selection, StateMachine};

/// Returns the key that has the name of an agent's host.
pub(crate) fn name_key(id: NodeId) -> Bytes {
    format!("{AGENT_PREFIX}{:016x}", id.get()).into()
}

/// Returns the name of the host with this id, if it is that of an agent.
pub(crate) fn agent_name(machine: &StateMachine, id: NodeId) -> Option<String> {
    let record = machine.get(&name_key(id), None).ok()??;
    Some(String::from_utf8_lossy(&record.value).into_owned())
}

/// Returns true if any agent has written to this cluster.
pub(crate) fn has_agent_names(machine: &StateMachine) -> bool {
    let all = Selection::Prefix(AGENT_PREFIX.into());
    machine.records(&all, None, machine.revision()).into_iter().flatten().next().is_some()
}
