//! Handles `POST /v1/bootstrap`, the only write that a node accepts before it has a cluster.
//!
//! `node/identity/bootstrap.rs` executes it.

use std::os::fd::OwnedFd;
use std::sync::Arc;

use http::{Request, Response, StatusCode};
use quorumd_engine::bootstrap::Beginning;

use crate::api::context::Context;
use crate::node::{BootstrapOutcome, Starting};
use crate::sidecar::http::body::RequestBody;
use crate::sidecar::http::params::Params;
use crate::sidecar::http::problem::{ApiError, ApiResult};
use crate::sidecar::http::request::ApiRequest;
use crate::sidecar::http::stream::Body;

const PARAMS: &[&str] = &["restore"];

/// Responds on a node that has a cluster.
pub(crate) async fn on_member(context: &Context, request: ApiRequest) -> ApiResult {
    let params = request.params(PARAMS)?;
    params.timeout()?;
    let wanted = beginning(&params, &request.body)?;
    let awaits_restore = context.node.view().machine.awaits_restore();
    let found = if awaits_restore { Beginning::Backup } else { Beginning::Empty };
    respond(wanted, BootstrapOutcome::Exists(found))
}

/// Responds on a node that is still starting. The caller on `connection` is an administrator.
pub(crate) async fn while_starting(
    starting: &Starting,
    request: Request<RequestBody>,
    connection: Arc<OwnedFd>,
) -> ApiResult {
    let params = Params::parse(request.uri().query(), PARAMS)?;
    let wanted = beginning(&params, request.body())?;
    let timeout = params.timeout()?.as_duration();
    respond(wanted, starting.requests.submit(wanted, connection, timeout).await)
}

fn beginning(params: &Params<'_>, body: &RequestBody) -> Result<Beginning, ApiError> {
    if !body.is_empty() {
        return Err(ApiError::invalid("this request has no body"));
    }
    Ok(if params.flag("restore")? { Beginning::Backup } else { Beginning::Empty })
}

fn respond(wanted: Beginning, outcome: BootstrapOutcome) -> ApiResult {
    match outcome {
        BootstrapOutcome::Created => Ok(accepted()),
        // A restore that was interrupted has created this cluster.
        BootstrapOutcome::Exists(Beginning::Backup) if wanted == Beginning::Backup => {
            Ok(accepted())
        }
        BootstrapOutcome::Exists(Beginning::Backup) => Err(ApiError::conflict(
            "nothing was changed, because this node already belongs to a cluster that a restore is \
             starting from a backup: see `quorumctl status`",
        )),
        BootstrapOutcome::Exists(Beginning::Empty) => Err(ApiError::conflict(
            "nothing was changed, because this node already belongs to a cluster: see `quorumctl \
             status`",
        )),
        BootstrapOutcome::Refused(refusal) => {
            Err(ApiError::conflict(format!("no cluster was created, because {refusal}")))
        }
        BootstrapOutcome::TimedOut(missing) => {
            Err(ApiError::unavailable(format!("no cluster was created in time: {missing}")))
        }
    }
}

fn accepted() -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::ACCEPTED;
    response
}
