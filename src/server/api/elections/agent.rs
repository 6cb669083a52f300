//! Reads what an agent says about its candidate, and tells the agent what it must know.
//!
//! Such a candidate has no report of its own, and this node does not remember its steps.

use http::Response;
use quorumd_base::limits;
use quorumd_client::messages::{EndReason, ServiceId, ServiceKind};
use quorumd_engine::replica::{AgentDeparture, Departure};
use quorumd_engine::state::{Candidate, Operation, QueueKind, QueueName, StateMachine};

use crate::api::context::Context;
use crate::api::queues::agent_grants::refuse_pid;
use crate::api::services::agent_reports::history_if_down;
use crate::api::services::applications;
use crate::sidecar::http::problem::ApiError;
use crate::sidecar::http::request::ApiRequest;
use crate::sidecar::http::stream::Body;
use crate::sidecar::protocol::{STEP_HEADER, StepNote, StepOrder, read_header, write_header};

/// Returns `None` for a local caller, whatever headers it sends.
pub(super) fn order_of(
    context: &Context,
    request: &ApiRequest,
) -> Result<Option<StepOrder>, ApiError> {
    if context.agent.is_none() {
        return Ok(None);
    }
    refuse_pid(context, request)?;

    let order: StepOrder = read_header(&request.parts.headers, STEP_HEADER).unwrap_or_default();
    if !(1..=limits::PROCESS_IDENTITY_BYTES_MAX).contains(&order.identity.len())
        || !order.identity.bytes().all(|byte| byte.is_ascii_graphic())
    {
        return Err(ApiError::invalid(format!(
            "an agent must name its candidate in {STEP_HEADER}"
        )));
    }
    Ok(Some(order))
}

/// Returns true if the candidate of an agent's request is in the queue already.
pub(crate) fn is_queued(context: &Context, request: &ApiRequest) -> bool {
    let (Ok(Some(order)), Ok(queue)) =
        (order_of(context, request), request.queue(QueueKind::Election))
    else {
        return false;
    };
    let owner = context.node.owner();
    context.node.view().machine.candidate(owner, &queue, &order.identity).is_some()
}

/// Returns why an agent's candidate may not lead. `None` for a local one.
pub(super) fn obstacle(
    context: &Context,
    service: &ServiceId,
    machine: &StateMachine,
) -> Option<String> {
    applications::obstacle(machine, &context.agent.as_ref()?.name, service)
}

/// Returns the identities of at most `max` candidates of an agent that may not lead.
pub(crate) fn barred_candidates(context: &Context, max: usize) -> Vec<String> {
    let host = context.node.owner();
    let machine = &context.node.view().machine;
    // Many agents can have one name, and would each look at the candidates of all.
    if machine.candidates(host).next().is_none() || !applications::has_pause_or_move(machine) {
        return Vec::new();
    }

    let barred = machine.candidates(host).filter_map(|Candidate { queue, lease, .. }| {
        let name = String::from_utf8_lossy(&queue.name).into_owned();
        obstacle(context, &ServiceId { kind: ServiceKind::Election, name }, machine)?;
        lease.candidate().map(str::to_owned)
    });
    barred.take(max).collect()
}

/// Returns the write for a `DELETE`, or `None` for a shared lease, which is left to expire.
pub(super) fn release(
    context: &Context,
    order: &StepOrder,
    candidate: &Candidate<'_>,
    service: &ServiceId,
    machine: &StateMachine,
) -> Option<Operation> {
    let &Candidate { ref queue, token, lease, .. } = candidate;
    if lease.is_shared() {
        return None;
    }

    let obstacle = obstacle(context, service, machine);
    let departure = match (order.departure, &obstacle) {
        (Some(AgentDeparture::Exited), _) => Departure::Exited,
        (Some(_), Some(obstacle)) => Departure::Obstacle(obstacle),
        (Some(_), None) if machine.is_outdated(token) => Departure::Outdated,
        (Some(AgentDeparture::Silent), None) => Departure::Silent,
        (Some(AgentDeparture::Barred) | None, _) => {
            return Some(Operation::Release { queue: queue.clone(), token, by: Some(lease.uid) });
        }
    };
    Some(departure.revocation(lease, !lease.awaits_first_step()))
}

/// Returns true if a `DELETE` is part of an orderly stop: the candidate has sent it, or a lingering
/// agent dismisses a standby. After any other departure, the application is still expected.
pub(super) fn is_orderly(
    context: &Context,
    order: &StepOrder,
    queue: &QueueName,
    service: &ServiceId,
) -> bool {
    let is_own = order.departure.is_none();
    let is_dismissal = matches!(order.departure, Some(AgentDeparture::Barred))
        && obstacle(context, service, &context.node.view().machine).is_none();
    if !is_own && !is_dismissal {
        return false;
    }

    // A `DELETE` can be late, or be repeated. After a crash, only that of the last leader counts.
    if let Some(history) = history_if_down(&context.node, service) {
        let own_name = context.agent.as_ref().map(|agent| agent.name.as_str());
        return history.first().is_none_or(|last| {
            let has_resigned = last.end == EndReason::Released && last.cause.is_none();
            has_resigned || (is_own && last.node.as_deref() == own_name)
        });
    }

    let host = context.node.owner();
    let machine = &context.node.view().machine;
    let is_standby =
        |it: Candidate<'_>| it.lease.awaits_first_step() && !machine.is_outdated(it.token);
    is_own || machine.candidate(host, queue, &order.identity).is_some_and(is_standby)
}

pub(super) fn with_note(mut response: Response<Body>, note: StepNote) -> Response<Body> {
    write_header(response.headers_mut(), STEP_HEADER, &note);
    response
}
