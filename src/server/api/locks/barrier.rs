//! `/v1/barriers`: participants wait until their number is complete.
//!
//! `state/` decides when a barrier opens. `queues/waiter.rs` waits for it.

use std::sync::Arc;

use bytes::Bytes;
use http::StatusCode;
use quorumd_base::limits;
use quorumd_client::messages::{BarrierLeaveAnswer, BarrierRequest, BarrierView, BarriersAnswer};
use quorumd_engine::replica::View;
use quorumd_engine::state::{Mode, QueueEntry, QueueKind, QueueName};

use crate::api::context::Context;
use crate::api::context::views::{JoinTimes, entry_view};
use crate::api::queues::new_lease::check_info;
use crate::api::queues::queue::{self, names, requested_queue};
use crate::api::queues::waiter::{self, Head, QueueRequest};
use crate::api::rights::permit::use_queue;
use crate::node::NodeStatus;
use crate::sidecar::http::body;
use crate::sidecar::http::problem::{ApiError, ApiResult};
use crate::sidecar::http::request::ApiRequest;
use crate::sidecar::http::response::json;
use crate::sidecar::http::room::in_turn;

/// `POST /v1/barriers/{name}`
pub(crate) async fn enter(context: &Arc<Context>, request: ApiRequest) -> ApiResult {
    let queue = request.queue(QueueKind::Barrier)?;
    let head = Head::of(context, &request, QueueKind::Barrier)?;
    let permit = context.permit(&request.subject, vec![use_queue(&queue)])?;
    let payload: BarrierRequest =
        body::json(request.body, context.options.request_bytes_max).await?;
    if let Some(info) = &payload.info {
        check_info(info)?;
    }
    let payload = QueueRequest {
        queue,
        slots: count(payload.count)?,
        mode: Mode::Exclusive,
        value: Bytes::new(),
        lease: payload.lease,
        ttl: payload.ttl,
        bind: payload.bind,
        pid: payload.pid,
        info: payload.info,
        wait: payload.wait,
    };
    waiter::acquire(context, head, payload, permit).await
}

fn count(wanted: u32) -> Result<u32, ApiError> {
    match (1..=limits::BARRIER_COUNT_MAX).contains(&wanted) {
        true => Ok(wanted),
        false => {
            Err(ApiError::invalid(format!("\"count\" is not in 1..={}", limits::BARRIER_COUNT_MAX)))
        }
    }
}

/// `GET /v1/barriers/{name}`
pub(crate) async fn get(context: &Context, request: ApiRequest) -> ApiResult {
    let account = request.account();
    let (queue, times, _turn) = requested_queue(context, request, QueueKind::Barrier).await?;
    let encode = || context.render(|view, status| barrier_view(view, status, &queue, times));
    Ok(in_turn(&account, encode).await)
}

/// `GET /v1/barriers`
pub(crate) async fn list(context: &Context, request: ApiRequest) -> ApiResult {
    let account = request.account();
    let (names, more, times, _turn) = names(context, request, QueueKind::Barrier).await?;
    let encode = || {
        context.render(|view, status| {
            let all = names.iter().map(|name| barrier_view(view, status, name, times)).collect();
            BarriersAnswer::new(all, more, view.machine.revision().get())
        })
    };
    Ok(in_turn(&account, encode).await)
}

fn barrier_view(
    view: &View,
    status: &NodeStatus,
    name: &QueueName,
    times: JoinTimes,
) -> BarrierView {
    let mut barrier = BarrierView::empty(name.name.clone(), view.machine.revision().get());
    if let Some(queue) = view.machine.queue(name) {
        let render =
            |it: &QueueEntry| times.describe(view, name, entry_view(view, status, name.kind, it));
        barrier.count = Some(queue.slots);
        barrier.waiting = queue.waiters.iter().map(render).collect();
        barrier.ready = queue.holders.iter().map(render).collect();
    }
    barrier
}

/// `DELETE /v1/barriers/{name}?place=N`
pub(crate) async fn remove_place(context: &Context, request: ApiRequest) -> ApiResult {
    let (place, revision) =
        queue::remove_place(context, &request, QueueKind::Barrier, "place").await?;
    let response = BarrierLeaveAnswer { place: place.get(), revision: revision.get() };
    Ok(json(StatusCode::OK, &response, context.stamp(revision)))
}
