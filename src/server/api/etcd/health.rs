//! Responds to probes and load balancers: `/health` and its relatives, and `grpc.health.v1`.

use std::time::Duration;

use http::{Response, StatusCode, Uri};
use quorumd_engine::replica::RequestError;
use serde_json::json;
use tonic::Code;
use tonic::body::Body;

use super::alarm;
use super::call::{Call, Requests, ResponseSender, VERSION};
use super::wire::fault::{Fault, STOPPED};
use super::wire::json::json_response;
use super::wire::messages::{HealthCheckRequest, HealthCheckResponse};
use crate::api::rights::gate;
use crate::node::Topic;

const SERVING: i32 = 1;
const NOT_SERVING: i32 = 2;
const SERVICE_UNKNOWN: i32 = 3;
/// The restore that a cluster has waited for wakes no follower of the status.
const RECHECK_EVERY: Duration = Duration::from_secs(1);

/// Serves the paths that clients and probes read with `GET`.
pub(super) fn information(call: &Call, target: &Uri) -> Response<Body> {
    let query = target.query().unwrap_or_default();
    let has = |name, value| query.split('&').any(|it| it.split_once('=') == Some((name, value)));
    let alarm = || {
        let mut names = alarm::raised(call).into_iter().map(|it| alarm::name(&it));
        names.find(|name| !has("exclude", name)).map(|name| format!("ALARM {name}"))
    };
    let trouble = match target.path() {
        "/health" if has("serializable", "true") => alarm(),
        "/health" => why_outdated(call).or_else(alarm),
        "/readyz" if has("exclude", "linearizable_read") => None,
        "/readyz" => why_outdated(call),
        "/livez" => None,
        "/version" => {
            let versions = format!(r#"{{"etcdserver":"{VERSION}","etcdcluster":"3.5.0"}}"#);
            return json_response(StatusCode::OK, versions.into());
        }
        _ => {
            let text = "quorumd does not have this path: see docs/reference/etcd.md\n";
            return json_response(StatusCode::NOT_FOUND, text.into());
        }
    };
    let (status, health) = match trouble {
        None => (StatusCode::OK, "true"),
        Some(_) => (StatusCode::SERVICE_UNAVAILABLE, "false"),
    };
    let response = json!({ "health": health, "reason": trouble.unwrap_or_default() });
    json_response(status, response.to_string().into())
}

fn why_outdated(call: &Call) -> Option<String> {
    if gate::surely_awaits_restore(&call.context.node) {
        return Some(gate::AWAITS_RESTORE.to_owned());
    }
    match call.context.node.status().replica.why_outdated()? {
        RequestError::Unavailable(reason) => Some(reason.to_string()),
        _ => Some("no leader".to_owned()),
    }
}

/// Only the server as a whole has a state, under the empty name, as in etcd.
fn state(call: &Call, request: &HealthCheckRequest) -> i32 {
    match request.service.as_str() {
        "" if why_outdated(call).is_none() => SERVING,
        "" => NOT_SERVING,
        _ => SERVICE_UNKNOWN,
    }
}

pub(super) async fn check(
    call: Call,
    request: HealthCheckRequest,
) -> Result<HealthCheckResponse, Fault> {
    match state(&call, &request) {
        SERVICE_UNKNOWN => Err(Fault { code: Code::NotFound, text: "unknown service".into() }),
        status => Ok(HealthCheckResponse { status }),
    }
}

/// Sends the state, and each change of it.
pub(super) async fn watch(
    call: Call,
    mut requests: Requests<HealthCheckRequest>,
    responses: ResponseSender<HealthCheckResponse>,
) -> Result<(), Fault> {
    let Some(request) = requests.next().await? else { return Ok(()) };
    let _slot = call.context.stream_slot(call.client.caller.uid)?;
    let mut changes = call.context.node.follow(Topic::Status);
    let mut sent = None;
    loop {
        let status = state(&call, &request);
        let is_new = sent.replace(status) != Some(status);
        if is_new && responses.send(HealthCheckResponse { status }).await.is_err() {
            return Ok(());
        }
        tokio::select! {
            () = changes.changed() => {}
            () = tokio::time::sleep(RECHECK_EVERY), if status == NOT_SERVING => {}
            () = call.context.stopped() => return Err(STOPPED),
        }
    }
}
