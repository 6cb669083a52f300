//! Serves `pid` on the request for a lock or an election, and releases the entry after the exit.
//!
//! `sidecar/watched_locks.rs` watches the process, here or in its agent. The release needs the same
//! rights as the caller's own `DELETE`.

use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use quorumd_base::{Token, limits};
use quorumd_engine::state::QueueName;

use super::queue::{Releaser, release_entry};
use crate::api::context::Context;
use crate::api::rights::permit::Requester;
use crate::host::Subject;
use crate::sidecar::http::params::Params;
use crate::sidecar::http::problem::ApiError;
use crate::sidecar::http::request::ApiRequest;
use crate::sidecar::watched_leases::LeaseProcess;
use crate::sidecar::watched_locks::{WatchedEntry, require_stream};

/// The pause between two attempts of the write that follows an exit.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// Opens the process that a request names in `pid`.
pub(super) fn named_process(
    context: &Context,
    request: &ApiRequest,
    params: &Params<'_>,
) -> Result<LeaseProcess, ApiError> {
    if !request.has_param("pid") {
        return Ok(LeaseProcess::Absent);
    }
    require_stream(&request.parts.headers, request.query())?;

    // An agent that can watch the process removes `pid` from the request.
    if context.agent.is_some() {
        return Ok(LeaseProcess::Ignored("this agent is too old to watch the process of a lock"));
    }
    prepare_for_exit(context, &request.subject);
    LeaseProcess::named_by(&request.caller, params)
}

/// Reads what the access rules need to know of a caller. The control group of a process cannot be
/// read after its exit.
pub(in crate::api) fn prepare_for_exit(context: &Context, subject: &Subject) {
    let rules = context.services.host.access();
    if context.agent.is_none() && rules.list().any(|it| it.unit.is_some() || it.cgroup.is_some()) {
        subject.facts();
    }
}

/// Returns the function that releases an entry of this queue in the background.
pub(super) fn release_on_exit(
    context: Arc<Context>,
    subject: Arc<Subject>,
    queue: QueueName,
) -> impl Fn(WatchedEntry) {
    move |entry| {
        let (context, subject, queue) = (context.clone(), subject.clone(), queue.clone());
        tokio::spawn(release_patiently(context, subject, queue, entry.token));
    }
}

/// Repeats the release until it is decided, or the entry has ended otherwise.
async fn release_patiently(
    context: Arc<Context>,
    subject: Arc<Subject>,
    queue: QueueName,
    token: Token,
) {
    let timeout = limits::TIMEOUT_DEFAULT;
    let requester = Requester { subject: &subject, idempotency: None, timeout };
    while context.node.view().machine.entry_lease(&queue, token).is_some() {
        let released = release_entry(&context, &requester, &queue, token, Releaser::Exit).await;
        if !pause_before_retry(released.err()).await {
            return;
        }
    }
}

/// Returns true, after a pause, if the write that follows an exit has failed and may succeed later.
pub(in crate::api) async fn pause_before_retry(error: Option<ApiError>) -> bool {
    let Some(status) = error.map(|it| it.into_response().status()) else { return false };
    if !status.is_server_error() && status != StatusCode::TOO_MANY_REQUESTS {
        return false;
    }
    tokio::time::sleep(RETRY_PAUSE).await;
    true
}
