//! Shows how this host and the cluster are: `/healthz`, `/readyz`, the status, the metrics, the
//! list of agents, and warnings in the journal.
//!
//! Start at `status.rs`. `symptoms.rs` observes this host, `relay.rs` adds the faults of other
//! members, and `client/messages/health/` makes the list of problems.

pub(super) mod agent_list;
mod agent_report;
pub(super) mod agent_rules;
pub(super) mod cluster;
mod headroom;
mod holder_notes;
mod identity;
pub(super) mod journal;
pub(super) mod metrics;
pub(super) mod relay;
pub(super) mod rivals;
pub(super) mod status;
mod supervisors;
mod symptoms;
pub(super) mod unreachable;

use http::{HeaderValue, Response};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use quorumd_client::messages::health::HealthProblem;
use quorumd_engine::replica::{Gate, RequestError, UnavailableReason};

use crate::api::context::Context;
use crate::api::rights::gate::{self, Purpose};
use crate::node::{Node, NodeStatus};
use crate::sidecar::http::problem::{ApiError, ApiResult};
use crate::sidecar::http::request::ApiRequest;
use crate::sidecar::http::response::text;
use crate::sidecar::http::stream::Body;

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
    check_ready(&context.node.status())?;
    gate::check(context, Purpose::Grant).await?;
    Ok(text("ready\n", HeaderValue::from_static("text/plain; charset=utf-8")))
}

/// Returns true if applications get keys and locks from this node.
pub(super) fn serves(node: &Node, status: &NodeStatus) -> bool {
    check_ready(status).is_ok() && node.gate() == Gate::Open
}

/// Decides readiness for `/readyz`, the status and the metrics.
pub(super) fn check_ready(status: &NodeStatus) -> Result<(), ApiError> {
    if status.draining {
        return Err(RequestError::Unavailable(UnavailableReason::ShuttingDown).into());
    }
    if status.replica.lost_entry.is_some() {
        return Err(RequestError::Unavailable(UnavailableReason::HistoryLost).into());
    }
    if let Some(removal) = status.replica.removed {
        return Err(removal.into());
    }
    // A disk that hangs can be the reason why no election succeeds.
    if status.replica.leader.is_none() && !status.replica.disk_hangs {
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
    Ok(())
}

pub(super) fn register_metrics(problems: &[HealthProblem], registry: &mut Registry) {
    let counts = Family::<[(&str, String); 2], Gauge>::default();
    for HealthProblem { code, severity, .. } in problems {
        let labels = [("code", code.kind().name.to_owned()), ("severity", severity.to_string())];
        counts.get_or_create(&labels).inc();
    }
    registry.register("problems", "Problems of this host and of all services", counts);
}
