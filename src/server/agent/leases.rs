//! Forwards the grants and keepalives of leases, and reports the exit of the process in `pid`.

use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use http_body_util::Either;
use quorumd_base::{LeaseId, Span};
use quorumd_client::messages::HexId;
use serde::Deserialize;

use super::Grants;
use super::forward::{Call, Reply};
use super::uplink::Uplink;
use crate::host::Caller;
use crate::sidecar::http::problem::ApiError;
use crate::sidecar::http::stream::Body;
use crate::sidecar::protocol::{EXITS_PATH, LEASE_PID_HEADER, write_header};

/// The fields that the responses to a grant and to a keepalive with `pid` share.
#[derive(Deserialize)]
struct Renewed {
    lease: HexId,
    ttl_ms: u64,
    watches_pid: bool,
}

/// `POST /v1/leases` and `POST /v1/leases/{id}/keepalive`
pub(super) async fn forward(
    grants: &Arc<Grants>,
    uplink: &Arc<Uplink>,
    caller: &Caller,
    mut call: Call,
) -> Result<Reply, ApiError> {
    let process = call.resolve_process(caller)?;
    if call.param("pid").is_some() {
        call.set_param("pid", None);
        write_header(&mut call.headers, LEASE_PID_HEADER, &process.fields());
    }

    let (reply, _) = uplink.forward(&call).await?;
    if let Either::Left(Body::Full(json)) = reply.body()
        && let Ok(Renewed { lease, ttl_ms, watches_pid: true }) = serde_json::from_slice(json)
    {
        let (lease, ttl) = (LeaseId(lease.0), Duration::from_millis(ttl_ms));
        let (own_grants, uplink) = (grants.clone(), uplink.clone());
        let on_exit = move || report_exit(own_grants, &uplink, lease, ttl);
        grants.watched_leases.watch(lease, ttl, process, on_exit);
    }
    Ok(reply)
}

/// Any member can serve the report, and a stopping agent still delivers it.
fn report_exit(grants: Arc<Grants>, uplink: &Arc<Uplink>, lease: LeaseId, ttl: Duration) {
    let report = Call::delete(format!("{EXITS_PATH}/{}", HexId(lease.get())));
    let delivery = uplink.clone().release(report, Span::from_duration(ttl));
    uplink.owe(async move {
        // A lease that has a lock stays, and its holder still needs this agent.
        if delivery.await == Some(StatusCode::OK) {
            grants.linger.note_end(lease, &grants.candidates.uplink);
        }
    });
}
