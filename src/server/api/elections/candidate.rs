//! Identifies the candidate of a request, and lets it leave.

use http::StatusCode;
use quorumd_base::{Instant, Span, limits};
use quorumd_client::messages::{LeaveAnswer, ServiceId, ServiceKind};
use quorumd_engine::replica::StepCaller;
use quorumd_engine::state::{Operation, Outcome, QueueKind, QueueName, StateMachine};

use super::agent;
use crate::api::context::Context;
use crate::api::queues::agent_grants::{owner_of, settle};
use crate::api::rights::permit::{Requester, use_queue};
use crate::api::services::agent_reports::OwnRecord;
use crate::api::services::applications;
use crate::host::Caller;
use crate::node::{Clock, Consistency};
use crate::sidecar::candidate::{PARAMETERS, identity};
use crate::sidecar::http::params::Params;
use crate::sidecar::http::problem::{ApiError, ApiResult};
use crate::sidecar::http::request::ApiRequest;
use crate::sidecar::http::response::{StoreVersion, json};
use crate::sidecar::id_in_use;
use crate::sidecar::protocol::StepOrder;

/// Who campaigns, and for which election.
pub(super) struct NamedCandidate {
    pub(super) queue: QueueName,
    /// The election as the list of services has it.
    pub(super) service: ServiceId,
    /// The parameter `id`, for lists. An agent's own releases lack it.
    pub(super) id: Option<String>,
    /// What the lease stores, to be found again by a restarted daemon.
    pub(super) identity: String,
}

impl NamedCandidate {
    /// Also returns what an agent has added to the request.
    pub(super) fn of(
        context: &Context,
        request: &ApiRequest,
        params: &Params<'_>,
    ) -> Result<(Self, Option<StepOrder>), ApiError> {
        let queue = request.queue(QueueKind::Election)?;
        let name = text(&queue.name, "the name")?;
        let id = params.bytes("id").map(|id| text(&id, "\"id\"")).transpose()?;

        let max = limits::CANDIDATE_ID_BYTES_MAX;
        if id.as_ref().is_some_and(|id| id.is_empty() || id.len() > max) {
            return Err(ApiError::invalid(format!("\"id\" must have 1 to {max} bytes")));
        }

        let order = agent::order_of(context, request)?;
        let identity = match &order {
            Some(order) => order.identity.clone(),
            None => identity(&request.caller, &name, id.as_deref())?,
        };
        let service = ServiceId { kind: ServiceKind::Election, name };
        Ok((Self { queue, service, id, identity }, order))
    }
}

fn text(bytes: &[u8], what: &str) -> Result<String, ApiError> {
    String::from_utf8(bytes.to_vec()).map_err(|_| ApiError::invalid(format!("{what} is not UTF-8")))
}

/// `DELETE /v1/lead/{name}`
pub(crate) async fn leave(context: &Context, request: ApiRequest) -> ApiResult {
    let arrived = Clock.instant();
    let params = request.params(PARAMETERS)?;
    let timeout = params.timeout()?;
    let (NamedCandidate { queue, service, identity, .. }, order) =
        NamedCandidate::of(context, &request, &params)?;
    context.permit(&request.subject, vec![use_queue(&queue)])?;

    // A daemon that has just started may not know the entry yet, nor may an agent's new member.
    let node = &context.node;
    let own = node.owner();
    let token = || Some(node.view().machine.candidate(own, &queue, &identity)?.token);
    let is_current = || context.grants.with_steps(|steps, view| steps.has_written(&view.machine));
    if order.is_some() || token().is_none() || !is_current() {
        node.barrier(Consistency::Linearizable, timeout).await?;
    }
    if let Some(token) = token() {
        let requester = Requester { subject: &request.subject, idempotency: None, timeout };
        context.check_release(&requester, &queue, token).await?;
    }

    let released = if let Some(order) = &order {
        let number = owner_of(context, &request).and_then(|owner| owner.number);
        let release = |machine: &StateMachine| {
            let candidate = machine.candidate(own, &queue, &identity)?;
            agent::release(context, order, &candidate, &service, machine)
        };
        let is_orderly = agent::is_orderly(context, order, &queue, &service);
        let released = settle(context, &request, number, timeout, release).await?;
        if is_orderly && let Some(record) = OwnRecord::of(context, &service, timeout) {
            record.unlist_if_last().await?;
        }
        released
    } else {
        let release = end_steps(context, &request.caller, &queue, &identity, arrived)?;
        let released = submit_release(context, release, timeout).await?;
        applications::unlist_if_last(node, request.caller.uid, &service, timeout).await?;
        released
    };

    let version = StoreVersion::of(&node.view());
    Ok(json(StatusCode::OK, &LeaveAnswer::new(released, version.revision.get()), version))
}

/// Ends the steps and the open requests of a candidate on this host, unless another process has a
/// step. Returns the release to submit.
fn end_steps(
    context: &Context,
    caller: &Caller,
    queue: &QueueName,
    identity: &str,
    arrived: Instant,
) -> Result<Option<Operation>, ApiError> {
    let own = context.node.owner();
    let ended = id_in_use::admit(caller, &mut StepCaller::default(), |known| {
        context.grants.with_steps(|steps, view| {
            let candidate = view.machine.candidate(own, queue, identity);
            if let Some(candidate) = &candidate {
                steps.admit(candidate, known, Clock.instant())?;
            }
            context.grants.open_steps.leave(identity, arrived);
            Ok(candidate.and_then(|candidate| steps.leave(&candidate, arrived)))
        })
    });
    ended.map_err(|in_use| in_use.refusal())
}

/// Releases the entry of a candidate on this host, whose `DELETE` arrived at `left_at`. Returns
/// true if this has ended the entry.
pub(super) async fn release_entry(
    context: &Context,
    queue: &QueueName,
    identity: &str,
    left_at: Instant,
    timeout: Span,
) -> Result<bool, ApiError> {
    let own = context.node.owner();
    let release = context.grants.with_steps(|steps, view| {
        steps.leave(&view.machine.candidate(own, queue, identity)?, left_at)
    });
    submit_release(context, release, timeout).await
}

async fn submit_release(
    context: &Context,
    release: Option<Operation>,
    timeout: Span,
) -> Result<bool, ApiError> {
    let Some(release) = release else { return Ok(false) };
    Ok(matches!(context.node.submit(release, None, timeout).await?, Outcome::Released { .. }))
}
