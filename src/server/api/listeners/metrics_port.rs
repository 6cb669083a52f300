//! Serves the metrics port, whose callers are anonymous and may be on other hosts.

use std::sync::Arc;

use http::Method;

use crate::api::context::Context;
use crate::api::routes::route;
use crate::api::{elections, health};
use crate::sidecar::http::params::path_bytes;
use crate::sidecar::http::problem::{ApiError, ApiResult};
use crate::sidecar::http::request::ApiRequest;

/// Handles a request for the metrics or a health check, and refuses all others.
pub async fn respond(context: &Arc<Context>, request: ApiRequest) -> ApiResult {
    if request.parts.method == Method::GET && request.parts.uri.path() == "/metrics" {
        return Ok(route::respond(context, request).await);
    }

    // HAProxy checks with OPTIONS by default.
    let is_check = matches!(request.parts.method, Method::GET | Method::HEAD | Method::OPTIONS);
    if is_check && request.parts.uri.path() == "/healthz" {
        return Ok(health::alive());
    }
    if is_check && request.parts.uri.path() == "/readyz" {
        // The reason may name members and their addresses.
        let response = health::readyz(context, request).await;
        return response.map_err(|_| ApiError::unavailable("this node is not ready"));
    }

    if is_check
        && let Some(encoded_name) = request.parts.uri.path().strip_prefix("/v1/lead/")
        && let Ok(name) = path_bytes(encoded_name, "name")
        && context.options.metrics_elections.iter().any(|listed| name == listed.as_bytes())
    {
        return elections::check(context, name).await;
    }

    Err(ApiError::forbidden(
        "this port serves only GET /metrics, /healthz, /readyz, and /v1/lead/NAME for the names in \
         `metrics.elections`",
    ))
}
