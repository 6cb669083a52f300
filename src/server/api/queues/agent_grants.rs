//! Lets an agent end the grants of its callers, whose clocks and processes only it can see.
//!
//! The agent gives each lock a number. Any member ends a lease that this number still owns. For a
//! lock that others have used too, the number takes the place of a local caller's process on the
//! member that has granted it.

use http::Response;
use quorumd_base::{Span, Token};
use quorumd_engine::replica::{GivenUp, Leeway, Worker, with_tombstone};
use quorumd_engine::state::{
    IdempotencyKey, Operation, Outcome, Owner, QueueKind, QueueName, Refusal, StateMachine,
};

use crate::api::context::Context;
use crate::api::rights::permit::use_queue;
use crate::api::tables::budget::idempotency_keys_max;
use crate::node::Consistency;
use crate::sidecar::http::problem::{ApiError, ApiResult};
use crate::sidecar::http::request::ApiRequest;
use crate::sidecar::http::stream::Body;
use crate::sidecar::protocol::{
    GENERATION_HEADER, GIVEN_UP_HEADER, GONE_HEADER, GRANT_HEADER, LEEWAY_HEADER, OWNER_HEADER,
    SURVEY_HEADER, read_header, short_hash, write_header,
};

/// Bounds the writes of one report, each of which a late claim can void.
const SETTLING_WRITES_MAX: usize = 8;
const UNSETTLED: &str = "some grants have not ended yet: send the request again";

/// Returns who relies on the grant to an agent's request. Without an owner, it only lasts longer.
pub(in crate::api) fn owner_of(context: &Context, request: &ApiRequest) -> Option<Owner> {
    context.agent.as_ref()?;
    read_header(&request.parts.headers, OWNER_HEADER).filter(Owner::is_valid)
}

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

/// Tells an agent what it may add to the grant that it gets, and whether anybody else has extended
/// the lock.
pub(in crate::api) fn with_agent_headers(
    mut response: Response<Body>,
    context: &Context,
    queue: &QueueName,
    token: Token,
    leeway: Option<Leeway>,
) -> Response<Body> {
    if context.agent.is_some()
        && let Some(lease) = context.node.view().machine.entry_lease(queue, token)
    {
        write_header(response.headers_mut(), GENERATION_HEADER, &lease.generation);
        if let Some(leeway) = leeway {
            write_header(response.headers_mut(), LEEWAY_HEADER, &leeway);
        }
    }
    response
}

/// Returns the error that a timed lock has ended, after which an agent may queue again.
pub(in crate::api) fn entry_gone(context: &Context, error: ApiError) -> ApiResult {
    if context.agent.is_none() {
        return Err(error);
    }
    let mut response = error.with_applied().into_response();
    write_header(response.headers_mut(), GONE_HEADER, &true);
    Ok(response)
}

/// `DELETE /agent/grants/{name}`
pub(in crate::api) async fn end(context: &Context, request: ApiRequest) -> ApiResult {
    let (host, headers) = (context.node.owner(), &request.parts.headers);
    if let Some(survey) = read_header(headers, SURVEY_HEADER) {
        let found = context.grants.clone().survey(context.node.clone(), survey).await;
        let found = found.ok_or_else(|| ApiError::outcome_unknown(UNSETTLED))?;
        return Ok(context.render(|_, _| found));
    }

    let queue = request.queue(QueueKind::Lock)?;
    let params = request.params(&["exited", "generation", "token"])?;
    let (has_exited, timeout) = (params.flag("exited")?, params.timeout()?);
    let (token, generation) = (params.number("token")?.map(Token), params.number("generation")?);
    let report = read_header::<GivenUp>(headers, GIVEN_UP_HEADER);
    let worker = worker_of(context, &request).filter(|_| token.is_some() || report.is_some());
    let Some(worker) = worker else {
        return Err(ApiError::invalid(format!("\"token\" or {GRANT_HEADER} is missing")));
    };
    let _own_grants = OwnGrants { context, worker, has_exited };

    if let Some(report) = report {
        let number = report.has_unanswered.then_some(report.number);
        settle(context, &request, number, timeout, |it| report.release(host, it)).await?;
    }

    // A lease without an owner can still end if the agent has made all its claims.
    if let (Some(token), Some(generation)) = (token, generation)
        && (report.is_none() || context.node.view().machine.place(&queue, token).is_some())
    {
        let permit = context.permit(&request.subject, vec![use_queue(&queue)])?;
        let requester = permit.requester(timeout);
        context.check_entry_owner(&requester, &queue, token).await?;

        // Any later claim voids this release.
        let lapse = Operation::Lapse { queue, token, generation, has_exited };
        context.submit(&requester, None, lapse).await?;
    }
    Ok(Response::new(Body::empty()))
}

/// Ends this member's own record of an agent's grants when it is dropped. Doing that before the
/// release would cause a second one.
struct OwnGrants<'a> {
    context: &'a Context,
    worker: Worker,
    has_exited: bool,
}

impl Drop for OwnGrants<'_> {
    fn drop(&mut self) {
        let Self { context, worker, has_exited } = *self;
        context.grants.with_locks(|locks, _, now| locks.end_grants(worker, has_exited, now));
    }
}

/// Submits releases until a current state needs none, and leaves a tombstone for `number`. Returns
/// true if a queue entry was released.
pub(in crate::api) async fn settle(
    context: &Context,
    request: &ApiRequest,
    number: Option<u64>,
    timeout: Span,
    release: impl Fn(&StateMachine) -> Option<Operation>,
) -> Result<bool, ApiError> {
    let node = &context.node;
    let tombstone = number.and_then(|number| tombstone(context, request, number));
    let next_write = || {
        let machine = &node.view().machine;
        with_tombstone(release(machine), tombstone.clone(), machine)
    };
    if next_write().is_none() {
        node.barrier(Consistency::Linearizable, timeout).await?;
    }

    let mut has_released = false;
    for _ in 0..SETTLING_WRITES_MAX {
        let Some((write, key)) = next_write() else { return Ok(has_released) };
        match node.submit(write, key, timeout).await? {
            Outcome::Released { .. } | Outcome::Revoked { .. } => has_released = true,
            Outcome::Refused(Refusal::LeasePinned) => return Ok(false),
            _ => {}
        }
    }
    Err(ApiError::outcome_unknown(UNSETTLED))
}

/// Returns `None` at the limit of idempotency keys, which must not prevent a release.
fn tombstone(context: &Context, request: &ApiRequest, number: u64) -> Option<IdempotencyKey> {
    let rules = context.services.host.access();
    let rule = rules.agent_rule(&request.subject)?;
    let key = IdempotencyKey::tombstone(request.caller.uid, context.node.owner(), number);
    let machine = &context.node.view().machine;
    let has_room = machine.idempotency_keys_of(key.uid) < idempotency_keys_max(rule)
        && machine.has_room_for(&key, context.priority, machine.wall());
    has_room.then_some(key)
}
