//! Lets an agent end the timed locks of its callers, whose clocks and processes only it can see.
//!
//! The agent gives each lock a number, which takes the place of a local caller's process.
//! After a failover, the member knows nothing of the earlier grants. It can still end the lock if
//! the agent has made all its claims, and names the last one. Otherwise the lease expires.

use http::Response;
use quorumd_base::Token;
use quorumd_engine::replica::Worker;
use quorumd_engine::state::{Operation, QueueKind, QueueName};

use super::protocol::{GENERATION_HEADER, GRANT_HEADER, read_header, write_header};
use crate::api::http::problem::{ApiError, ApiResult};
use crate::api::http::request::ApiRequest;
use crate::api::http::stream::Body;
use crate::api::shared::agent::short_hash;
use crate::api::shared::context::Context;
use crate::api::shared::permit::use_queue;

/// Returns what stands for the process in an agent's request for a timed lock. Local processes are
/// counted from zero, so the highest bit keeps agents from naming one.
pub(in crate::api) fn worker_of(context: &Context, request: &ApiRequest) -> Option<Worker> {
    let agent = context.agent.as_ref()?;
    let number: u64 = read_header(&request.parts.headers, GRANT_HEADER)?;
    Some(Worker(short_hash(&format!("{} {number}", agent.name)) | 1 << 63))
}

/// Refuses a `pid` from an agent, which would name a process of another kernel.
pub(in crate::api) fn refuse_pid(context: &Context, request: &ApiRequest) -> Result<(), ApiError> {
    if context.agent.is_some() && request.has_param("pid") {
        return Err(ApiError::invalid("a member accepts no \"pid\" from an agent"));
    }
    Ok(())
}

/// Lets an agent see whether anybody else has extended the lock that it was just granted.
pub(in crate::api) fn with_generation(
    mut response: Response<Body>,
    context: &Context,
    queue: &QueueName,
    token: Token,
) -> Response<Body> {
    if context.agent.is_some()
        && let Some(lease) = context.node.view().machine.entry_lease(queue, token)
    {
        write_header(response.headers_mut(), GENERATION_HEADER, &lease.generation);
    }
    response
}

/// `DELETE /agent/grants/{name}?token=N&exited=BOOL`, perhaps with `generation=N`
pub(in crate::api) async fn end(context: &Context, request: ApiRequest) -> ApiResult {
    let queue = request.queue(QueueKind::Lock)?;
    let params = request.params(&["exited", "generation", "token"])?;
    let (has_exited, timeout) = (params.flag("exited")?, params.timeout()?);
    let generation = params.number("generation")?;
    let (Some(worker), Some(token)) = (worker_of(context, &request), params.number("token")?)
    else {
        return Err(ApiError::invalid(format!("\"token\" or {GRANT_HEADER} is missing")));
    };
    let token = Token(token);

    let knows_all_grants = context.grants.with_locks(|locks, view, now| {
        let last_claim = view.machine.entry_lease(&queue, token).and_then(|it| it.last_claim);
        let has_granted = locks.depends_on(worker, &view.machine);
        locks.end_grants(worker, has_exited, now);
        has_granted && last_claim.is_some_and(|claim| !claim.follows_others)
    });
    if let Some(generation) = generation.filter(|_| !knows_all_grants) {
        let permit = context.permit(&request.subject, vec![use_queue(&queue)])?;
        let requester = permit.requester(timeout);
        context.check_entry_owner(&requester, &queue, token).await?;

        // Any later claim voids this release.
        let lapse = Operation::Lapse { queue, token, generation, has_exited };
        context.submit(&requester, None, lapse).await?;
    }
    Ok(Response::new(Body::empty()))
}
