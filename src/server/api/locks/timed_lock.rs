//! Handles `POST /v1/locks/{name}?for=DURATION`: a lock in one request, which ends by itself.
//!
//! `timed.rs` serves the request once it is parsed.

use std::sync::Arc;

use bytes::Bytes;
use http::StatusCode;
use quorumd_base::{Span, Token, limits};
use quorumd_client::messages::{AcquireRequest, TimedLockAnswer};
use quorumd_engine::replica::TimedRequest;
use quorumd_engine::state::{
    Acquire, Bind, Claim, Holder, IdempotencyKey, NewLease, QueueKind, QueueName, WaitPolicy,
};

use super::lock::slots_and_mode;
use super::timed::serve;
use crate::api::context::Context;
use crate::api::queues::agent_grants::{
    entry_gone, owner_of, refuse_pid, with_agent_headers, worker_of,
};
use crate::api::queues::new_lease::{listed_pid, new_lease};
use crate::api::rights::permit::{Requester, use_queue};
use crate::host::Caller;
use crate::node::Clock;
use crate::sidecar::http::body;
use crate::sidecar::http::problem::{ApiError, ApiResult};
use crate::sidecar::http::request::ApiRequest;
use crate::sidecar::http::response::{StoreVersion, json};
use crate::sidecar::key_scope::KeyScope;
use crate::sidecar::protocol::LEEWAY_HEADER;

pub(super) async fn acquire(context: &Arc<Context>, request: ApiRequest) -> ApiResult {
    let arrived = Clock.moment();
    let queue = request.queue(QueueKind::Lock)?;
    let params = request.params(&["for", "wait", "token", "pid"])?;
    let length = params.length()?.ok_or_else(|| {
        ApiError::invalid("\"token\" extends a timed lock, and needs a length, as in for=5s")
    })?;
    let wait = params.duration("wait")?.unwrap_or_default();
    if wait > limits::TIMED_WAIT_MAX {
        return Err(ApiError::invalid("\"wait\" must be at most 5m: repeat the request instead"));
    }
    let extended = params.number("token")?.map(Token);
    let timeout = params.timeout()?;
    let idempotency = request.idempotency()?;
    let permit = context.permit(&request.subject, vec![use_queue(&queue)])?;
    refuse_pid(context, &request)?;
    let agents_worker = worker_of(context, &request);
    let agents_owner = owner_of(context, &request);
    // Only an agent asks for that header, which is not meant for its caller.
    let wants_leeway = request.parts.headers.contains_key(LEEWAY_HEADER);
    let pid = context.workers.named_by(&request.caller, &params)?;
    let scope = KeyScope::of_pid(pid.process(), &request.caller, &params);
    let idempotency = idempotency.map(|key| scope.narrow(key));
    let listed_pid = listed_pid(context, &request, &pid);

    let account = request.account();
    let payload = body::json(request.body, context.options.request_bytes_max).await?;
    account.release_body();
    let entry = queue_entry(&request.caller, listed_pid, queue.clone(), payload)?;
    let mut timed = TimedRequest::new(entry, idempotency.clone(), length, wait, arrived);
    timed.worker = agents_worker;
    timed.owner = agents_owner;

    if let Some(token) = extended {
        check_extension(context, &permit.requester(timeout), &queue, token).await?;
        timed = timed.extending(token);
    }
    let may_wait = wait > Span::ZERO && extended.is_none();
    let _slot = may_wait.then(|| context.stream_slot(request.caller.uid)).transpose()?;

    let granted = serve(context, timed, pid.clone(), permit, timeout).await?;
    let Some((token, until, leeway)) = granted else {
        return entry_gone(context, gone(extended, idempotency.as_ref()));
    };
    let version = StoreVersion::of(&context.node.view());
    let name = queue.name.clone();
    let mut answer =
        TimedLockAnswer::new(name, token.get(), until.as_millis(), version.revision.get());
    (answer.watches_pid, answer.pid_ignored) = pid.fields();
    let response = json(StatusCode::OK, &answer, version);
    Ok(with_agent_headers(response, context, &queue, token, wants_leeway.then_some(leeway)))
}

fn queue_entry(
    caller: &Caller,
    pid: Option<u32>,
    queue: QueueName,
    payload: AcquireRequest,
) -> Result<Acquire, ApiError> {
    let (slots, mode) = slots_and_mode(&payload)?;
    let AcquireRequest { lease: None, ttl: None, bind: None, pid: None, wait: None, info, .. } =
        payload
    else {
        return Err(ApiError::invalid(
            "with \"for\", the body takes only \"slots\", \"mode\" and \"info\": the lock needs no \
             lease, and \"wait\" and \"pid\" belong in the query",
        ));
    };

    let lease = NewLease { pid, ..new_lease(caller, None, Bind::None, info, None)? };
    let value = Bytes::from(lease.info.clone());
    let holder = Holder::New(lease);
    Ok(Acquire { queue, holder, slots, mode, value, wait_policy: WaitPolicy::Try })
}

/// Refuses to extend the lock of another user. The lock may just have been granted through another
/// node, so this node must be current before it says that the lock is not held.
async fn check_extension(
    context: &Context,
    requester: &Requester<'_>,
    queue: &QueueName,
    token: Token,
) -> Result<(), ApiError> {
    let generation = context.node.view().machine.entry_lease(queue, token).map(|it| it.generation);
    if generation <= Some(Claim::NONE_YET) {
        context.wait_for_newest(requester).await?;
    }
    context.check_entry_owner(requester, queue, token).await
}

/// Returns the error for a request whose queue entry does not exist.
fn gone(extended: Option<Token>, idempotency: Option<&IdempotencyKey>) -> ApiError {
    if extended.is_some() {
        ApiError::not_held("no timed lock is held with this token: acquire the lock again")
    } else if idempotency.is_some() {
        ApiError::not_held("the lock or the wait of this Idempotency-Key has ended: use a new key")
    } else {
        ApiError::unavailable("the queue entry has expired or was removed: send the request again")
    }
}
