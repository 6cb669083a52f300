//! Handles `/v1/locks`, for locks and semaphores.

use std::sync::Arc;

use bytes::Bytes;
use quorumd_client::messages::{AcquireRequest, LockView, LocksAnswer, Mode as ModeView};
use quorumd_engine::replica::View;
use quorumd_engine::state::{Mode, QueueEntry, QueueKind, QueueName};

use crate::api::context::Context;
use crate::api::context::views::{JoinTimes, entry_view, past_holders};
use crate::api::queues::new_lease::check_info;
use crate::api::queues::queue::{names, release_place, requested_queue};
use crate::api::queues::waiter::{self, Head, QueueRequest};
use crate::api::rights::permit::use_queue;
use crate::node::NodeStatus;
use crate::sidecar::http::body;
use crate::sidecar::http::problem::{ApiError, ApiResult};
use crate::sidecar::http::request::ApiRequest;
use crate::sidecar::http::room::in_turn;

/// `POST /v1/locks/{name}`
pub(crate) async fn acquire(context: &Arc<Context>, request: ApiRequest) -> ApiResult {
    if request.has_param("for") || request.has_param("token") {
        return super::timed_lock::acquire(context, request).await;
    }

    let queue = request.queue(QueueKind::Lock)?;
    let head = Head::of(context, &request, QueueKind::Lock)?;
    let permit = context.permit(&request.subject, vec![use_queue(&queue)])?;

    let payload: AcquireRequest =
        body::json(request.body, context.options.request_bytes_max).await?;
    let info = payload.info.clone().unwrap_or_default();
    check_info(&info)?;
    let (slots, mode) = slots_and_mode(&payload)?;

    // Locks, elections and barriers share everything from here on.
    let queue_request = QueueRequest {
        queue,
        slots,
        mode,
        value: Bytes::from(info),
        lease: payload.lease,
        ttl: payload.ttl,
        bind: payload.bind,
        pid: payload.pid,
        info: payload.info,
        wait: payload.wait,
    };
    waiter::acquire(context, head, queue_request, permit).await
}

/// Checks how a request wants to share its lock.
pub(super) fn slots_and_mode(request: &AcquireRequest) -> Result<(u32, Mode), ApiError> {
    match (waiter::slots(request.slots)?, request.mode.unwrap_or_default()) {
        (slots, ModeView::Exclusive) => Ok((slots, Mode::Exclusive)),
        (1, ModeView::Shared) => Ok((1, Mode::Shared)),
        (_, ModeView::Shared) => {
            Err(ApiError::invalid("\"slots\" above 1 and \"mode\": \"shared\" exclude each other"))
        }
    }
}

/// `GET /v1/locks/{name}`
pub(crate) async fn get(context: &Context, request: ApiRequest) -> ApiResult {
    let account = request.account();
    let (queue, times, _turn) = requested_queue(context, request, QueueKind::Lock).await?;
    let encode = || {
        context.render(|view, status| {
            let mut lock = lock_view(view, status, &queue, times);
            lock.history = Some(past_holders(view, status, &queue));
            lock
        })
    };
    Ok(in_turn(&account, encode).await)
}

fn lock_view(view: &View, status: &NodeStatus, name: &QueueName, times: JoinTimes) -> LockView {
    let mut lock = LockView::free(name.name.clone(), view.machine.revision().get());
    // The state has no queue for a lock without holders or waiters.
    if let Some(queue) = view.machine.listed_queue(name) {
        let render =
            |it: &QueueEntry| times.describe(view, name, entry_view(view, status, name.kind, it));
        lock.slots = queue.slots;
        lock.holders = queue.holders.iter().map(render).collect();
        lock.waiters = queue.waiters.iter().map(render).collect();
    }
    lock
}

/// `GET /v1/locks`
pub(crate) async fn list(context: &Context, request: ApiRequest) -> ApiResult {
    let account = request.account();
    let (names, more, times, _turn) = names(context, request, QueueKind::Lock).await?;
    let encode = || {
        context.render(|view, status| {
            let locks = names.iter().map(|name| lock_view(view, status, name, times)).collect();
            LocksAnswer::new(locks, more, view.machine.revision().get())
        })
    };
    Ok(in_turn(&account, encode).await)
}

/// `DELETE /v1/locks/{name}?token=N`
pub(crate) async fn release(context: &Context, request: ApiRequest) -> ApiResult {
    release_place(context, request, QueueKind::Lock).await
}
