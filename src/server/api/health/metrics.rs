//! Handles `GET /metrics`. `telemetry/` renders the metrics of the node.

use http::HeaderValue;
use prometheus_client::metrics::gauge::ConstGauge;
use quorumd_client::messages::health::problems;

use super::headroom;
use super::status::own_status;
use super::symptoms::Observations;
use crate::api::context::Context;
use crate::api::{health, services};
use crate::enroll::has_left;
use crate::node::NodeStatus;
use crate::sidecar::http::params::prefers;
use crate::sidecar::http::problem::ApiResult;
use crate::sidecar::http::request::ApiRequest;
use crate::sidecar::http::response::text;
use crate::telemetry::{METRICS_CONTENT_TYPE, render, text_format};

/// `GET /metrics`: returns the metrics as text for Prometheus.
pub(crate) async fn metrics(context: &Context, request: ApiRequest) -> ApiResult {
    let node = &context.node;
    let observations = Observations::of(&context.services).await;
    let mut status = NodeStatus::clone(&node.status());
    let own = own_status(&context.services, &observations);
    let views = services::views(node);
    status.replica.ready = own.ready;
    // The lag of a learner that has left would raise an alert.
    let members = status.replica.members.iter_mut().filter(|it| it.progress.is_some());
    members.filter(|it| has_left(node, it.node)).for_each(|member| member.progress = None);

    let body = render(&status, node.timings(), |registry| {
        context.metrics.register(registry);
        observations.reboots.register(registry);
        health::register_metrics(&problems(&own, &views), registry);
        services::register_metrics(views, own.time_ms, registry);
        observations.agents.register(registry);
        let limits = observations.limits.into_iter().chain(observations.agents.readings());
        headroom::register_metrics(limits, registry);
        for (name, help, value) in [
            (
                "bound_processes",
                "Processes on this host that have a lease bound to them",
                context.services.host.bindings().processes(),
            ),
            (
                "connections_max",
                "Maximum number of connections; further connections are refused",
                context.options.connections_max,
            ),
            (
                "streams",
                "Open streams of watches, waiters and lock holders",
                context.open_streams(),
            ),
            (
                "streams_max",
                "Maximum number of streams; further streams are refused",
                context.options.streams_max(),
            ),
        ] {
            registry.register(name, help, ConstGauge::new(value as u64));
        }
    });

    let headers = &request.parts.headers;
    let (body, media_type) = if prefers(headers, "application/openmetrics-text", "text/plain") {
        (body, METRICS_CONTENT_TYPE)
    } else {
        (text_format::from_openmetrics(&body), text_format::CONTENT_TYPE)
    };
    Ok(text(body, HeaderValue::from_static(media_type)))
}
