//! Handles `/healthz` and `/readyz`, which are for supervisors.

use http::{HeaderValue, Response};
use quorumd_engine::replica::{RequestError, UnavailableReason};

use super::http::problem::{ApiError, ApiResult};
use super::http::request::ApiRequest;
use super::http::response::text;
use super::http::stream::Body;
use super::shared::context::Context;

/// `GET /healthz`
pub(super) async fn healthz(_context: &Context, _: ApiRequest) -> ApiResult {
    Ok(alive())
}

/// Returns the response of a running process.
pub(super) fn alive() -> Response<Body> {
    text("ok\n", HeaderValue::from_static("text/plain; charset=utf-8"))
}

/// `GET /readyz`: succeeds if there is a leader and this node has caught up with it.
pub(super) async fn readyz(context: &Context, _: ApiRequest) -> ApiResult {
    let status = context.node.status();
    if status.draining {
        return Err(RequestError::Unavailable(UnavailableReason::ShuttingDown).into());
    }
    if let Some(removal) = status.replica.removed {
        return Err(removal.into());
    }
    if status.replica.leader.is_none() {
        return Err(ApiError::no_leader());
    }
    if let Some(error) = status.replica.why_behind() {
        return Err(error.into());
    }
    if status.replica.disk_hangs {
        return Err(RequestError::Unavailable(UnavailableReason::OwnDiskHangs).into());
    }
    if !status.replica.ready || status.replaces_voter() {
        return Err(RequestError::NotReady.into());
    }
    super::shared::split::check_not_split(context).await?;
    Ok(text("ready\n", HeaderValue::from_static("text/plain; charset=utf-8")))
}
