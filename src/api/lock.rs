//! Handles `/v1/locks`, for locks and semaphores. Elections and barriers use some of its functions.

use std::sync::Arc;

use bytes::Bytes;
use http::{Response, StatusCode};

use crate::base::{Revision, Token};
use crate::messages::{AcquireRequest, LockView, LocksAnswer, Mode as ModeView, ReleaseAnswer};
use crate::node::NodeStatus;
use crate::replica::View;
use crate::state::{Mode, Operation, Outcome, QueueKind, QueueName, QueueView};

use super::context::{ApiRequest, Context, place_view};
use super::history::past_holders;
use super::http::answer::json;
use super::http::body;
use super::http::params::Params;
use super::http::problem::ApiError;
use super::http::stream::Body;
use super::kv::{idempotency_conflict, limit};
use super::lease::check_info;
use super::permit::{Requester, read_queue, read_queues, use_queue};
use super::place::{self, Head, PlaceRequest};

/// `POST /v1/locks/{name}`
pub(super) async fn acquire(
    context: &Arc<Context>,
    ask: ApiRequest,
) -> Result<Response<Body>, ApiError> {
    let (queue, head) = (ask.queue(QueueKind::Lock)?, Head::of(&ask)?);
    let permit = context.permit(&ask.subject, vec![use_queue(&queue)])?;
    let request: AcquireRequest = body::json(ask.body, context.options.request_bytes_max).await?;
    let info = request.info.clone().unwrap_or_default();
    check_info(&info)?;
    let (slots, mode) = (place::slots(request.slots)?, mode(request.mode));
    if mode == Mode::Shared && slots != 1 {
        return Err(ApiError::invalid(
            "\"slots\" above 1 and \"mode\": \"shared\" exclude each other",
        ));
    }
    let request = PlaceRequest {
        queue,
        slots,
        mode,
        value: Bytes::from(info),
        lease: request.lease,
        ttl: request.ttl,
        bind: request.bind,
        pid: request.pid,
        info: request.info,
        wait: request.wait,
    };
    place::acquire(context, head, request, permit).await
}

fn mode(wanted: Option<ModeView>) -> Mode {
    match wanted.unwrap_or_default() {
        ModeView::Exclusive => Mode::Exclusive,
        ModeView::Shared => Mode::Shared,
    }
}

/// `GET /v1/locks/{name}`
pub(super) async fn get(context: &Context, ask: ApiRequest) -> Result<Response<Body>, ApiError> {
    let queue = requested_queue(context, ask, QueueKind::Lock).await?;
    Ok(context.render(|view, status| LockView {
        history: Some(past_holders(view, status, &queue)),
        ..lock_view(view, status, &queue)
    }))
}

fn lock_view(view: &View, status: &NodeStatus, name: &QueueName) -> LockView {
    let queue = view.machine.queue(name).unwrap_or_else(|| QueueView {
        queue: name.clone(),
        slots: 1,
        holders: Vec::new(),
        waiters: Vec::new(),
    });
    let places = |entries: &[crate::state::QueueEntry]| {
        entries.iter().map(|entry| place_view(view, status, name.kind, entry)).collect()
    };
    LockView {
        name: name.name.clone(),
        slots: queue.slots,
        holders: places(&queue.holders),
        waiters: places(&queue.waiters),
        history: None,
        revision: view.machine.revision().get(),
    }
}

/// `GET /v1/locks`
pub(super) async fn list(context: &Context, ask: ApiRequest) -> Result<Response<Body>, ApiError> {
    let (names, more) = names(context, ask, QueueKind::Lock).await?;
    Ok(context.render(|view, status| LocksAnswer {
        locks: names.iter().map(|name| lock_view(view, status, name)).collect(),
        more,
        revision: view.machine.revision().get(),
    }))
}

/// Waits until the state is as new as the request requires, and returns the queue to show.
pub(super) async fn requested_queue(
    context: &Context,
    ask: ApiRequest,
    kind: QueueKind,
) -> Result<QueueName, ApiError> {
    let queue = ask.queue(kind)?;
    let params = ask.params(&["consistency", "min_revision"])?;
    context.permit(&ask.subject, vec![read_queue(&queue)])?;
    context.wait_until_fresh(params.consistency()?, params.timeout()?).await?;
    Ok(queue)
}

/// Returns the names of a page of queues, and true if more follow.
pub(super) async fn names(
    context: &Context,
    ask: ApiRequest,
    kind: QueueKind,
) -> Result<(Vec<QueueName>, bool), ApiError> {
    let params = ask.params(&["consistency", "min_revision", "limit", "start_after"])?;
    let (limit, after) = (limit(&params)?, params.bytes("start_after"));
    context.permit(&ask.subject, vec![read_queues(kind)])?;
    context.wait_until_fresh(params.consistency()?, params.timeout()?).await?;
    let view = context.node.view();
    let later = view.machine.queues(kind).filter(|name| Some(&name.name) > after.as_ref());
    let mut names: Vec<QueueName> = later.take(limit + 1).collect();
    let more = names.len() > limit;
    names.truncate(limit);
    Ok((names, more))
}

/// `DELETE /v1/locks/{name}?token=N`
pub(super) async fn release(
    context: &Context,
    ask: ApiRequest,
) -> Result<Response<Body>, ApiError> {
    release_place(context, ask, QueueKind::Lock).await
}

/// Releases the place with the requested token, in a lock or an election.
pub(super) async fn release_place(
    context: &Context,
    ask: ApiRequest,
    kind: QueueKind,
) -> Result<Response<Body>, ApiError> {
    let (token, revision) = remove_place(context, &ask, kind, "token").await?;
    let answer = ReleaseAnswer { token: token.get(), revision: revision.get() };
    Ok(json(StatusCode::OK, &answer, context.stamp(revision)))
}

/// Removes a place from its queue. The query contains the place's token in `parameter`. Returns
/// this token and the store's revision afterwards.
pub(super) async fn remove_place(
    context: &Context,
    ask: &ApiRequest,
    kind: QueueKind,
    parameter: &str,
) -> Result<(Token, Revision), ApiError> {
    let queue = ask.queue(kind)?;
    let params = ask.params(&[parameter])?;
    let (token, timeout) = (token(&params, parameter)?, params.timeout()?);
    let idempotency = ask.idempotency()?;
    context.permit(&ask.subject, vec![use_queue(&queue)])?;
    let requester = Requester { subject: &ask.subject, idempotency: idempotency.as_ref(), timeout };
    context.check_release(&requester, &queue, token).await?;
    let operation = Operation::Release { queue, token, by: Some(ask.subject.uid()) };
    let outcome = context.node.submit(operation, idempotency, timeout).await?;
    match context.accepted_outcome(outcome)? {
        Outcome::Released { revision } => Ok((token, revision)),
        other => Err(idempotency_conflict(&other)),
    }
}

/// Returns the token in a parameter of the query.
pub(super) fn token(params: &Params<'_>, parameter: &str) -> Result<Token, ApiError> {
    let token = params.number(parameter)?;
    token.map(Token).ok_or_else(|| ApiError::invalid(format!("\"{parameter}\" is missing")))
}
