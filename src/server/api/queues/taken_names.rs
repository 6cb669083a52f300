//! Tells an application that a service has taken the name of its lock or election.

use quorumd_base::LeaseId;
use quorumd_client::messages::Code;
use quorumd_engine::state::{Mode, QueueName, StateMachine, parse_queue_key};

use crate::node::Node;
use crate::sidecar::http::problem::ApiError;

const SERVICE_ENTRIES: &[u8] = b"_elections/service%2F";

/// Adds the service to a refusal that its entry in `queue` has caused.
pub fn name_service(node: &Node, queue: &QueueName, error: ApiError) -> ApiError {
    // A conflict is about the number of slots.
    if !matches!(error.code(), Code::Conflict | Code::LockHeld) {
        return error;
    }

    let view = node.view();
    let mut entries = view.machine.holders(queue);
    // A shared request is refused because of a waiter.
    if entries.first().is_some_and(|holder| holder.mode == Mode::Shared) {
        entries.extend(view.machine.queue(queue).into_iter().flat_map(|it| it.waiters).take(1));
    }

    let election = entries.iter().find_map(|entry| service_election(&view.machine, entry.lease));
    let advice = election.filter(|election| election != queue).map(|election| {
        let service = String::from_utf8_lossy(&election.name["service/".len()..]);
        format!("the service {service:?} takes this name while it runs: choose another name")
    });
    error.with_advice(advice.as_deref())
}

/// Returns the election `service/NAME` in which a lease takes part.
fn service_election(machine: &StateMachine, lease: LeaseId) -> Option<QueueName> {
    let mut keys = machine.lease(lease)?.keys.range(bytes::Bytes::from_static(SERVICE_ENTRIES)..);
    let key = keys.next().filter(|key| key.starts_with(SERVICE_ENTRIES))?;
    parse_queue_key(key).map(|(queue, ..)| queue)
}
