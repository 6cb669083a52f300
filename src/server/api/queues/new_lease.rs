//! Describes the lease that a request specifies, and binds it to its process.

use std::sync::Arc;

use quorumd_base::{LeaseId, Span, limits};
use quorumd_client::messages::Bind as BindView;
use quorumd_engine::replica::RequestEnd;
use quorumd_engine::state::{
    Bind, IdempotencyKey, LeaseKind, NewLease, QueueName, parse_queue_key,
};

use crate::api::context::Context;
use crate::api::tables::bound::ReleaseGuard;
use crate::host::{Caller, Process, ProcessIdentity, TargetError};
use crate::sidecar::http::problem::ApiError;
use crate::sidecar::http::request::ApiRequest;
use crate::sidecar::key_scope::KeyScope;
use crate::sidecar::protocol::{PID_HEADER, read_header};
use crate::sidecar::workers::NamedPid;

/// Returns the process to bind a lease to. `None` if the lease is not bound to a process.
pub fn target(
    caller: &Caller,
    bind: Bind,
    pid: Option<u32>,
) -> Result<Option<Arc<Process>>, ApiError> {
    if bind != Bind::Process {
        return Ok(None);
    }
    let refused = |error: TargetError| match error {
        TargetError::Foreign(_) => ApiError::forbidden(error.to_string()),
        _ => ApiError::invalid(error.to_string()),
    };
    caller.target(pid).map(Some).map_err(refused)
}

/// Binds the lease to the process instead of the guard of the request.
pub fn follow_process(
    context: &Context,
    lease: LeaseId,
    process: &Arc<Process>,
    mut guard: ReleaseGuard,
) -> Result<(), ApiError> {
    let status = context.node.status();
    let this_boot = (status.replica.node, status.replica.boot);
    let is_own_lease = {
        let view = context.node.view();
        let lease = view.machine.lease(lease).ok_or_else(ApiError::lease_not_found)?;
        (lease.node, lease.boot) == this_boot && lease.pid.unwrap_or(0) == process.pid()
    };

    // A repeated request may return a lease of another process or node. That lease is bound
    // already.
    if is_own_lease {
        let bindings = context.services.host.bindings();
        bindings.bind_with_priority(lease, process, context.priority).map_err(|error| {
            ApiError::too_many(format!("this node cannot watch any more processes: {error}"))
        })?;
    }

    guard.end(RequestEnd::HandedOver);
    Ok(())
}

/// Converts `bind` of a request. Refuses values that only responses may have.
pub fn bind(context: &Context, bind: BindView, pid: Option<u32>) -> Result<Bind, ApiError> {
    match bind {
        BindView::Connection | BindView::Process if context.agent.is_some() => {
            Err(ApiError::invalid(
                "an agent binds no lease to a connection or a process: use a lock with \"for\", \
             /v1/lead, or a lease that you renew and pass in \"lease\"",
            ))
        }
        BindView::Process => Ok(Bind::Process),
        BindView::Node => Err(ApiError::invalid("\"bind\": only the daemon uses \"node\"")),
        _ if pid.is_some() => Err(ApiError::invalid("\"pid\" requires \"bind\": \"process\"")),
        BindView::Connection => Ok(Bind::Connection),
        BindView::None => Ok(Bind::None),
    }
}

/// Returns the lease to grant to a caller.
pub fn new_lease(
    caller: &Caller,
    ttl: Option<Span>,
    bind: Bind,
    info: Option<String>,
    process: Option<&Process>,
) -> Result<NewLease, ApiError> {
    let ttl = ttl.unwrap_or(limits::TTL_DEFAULT);
    if ttl < limits::TTL_MIN || ttl > limits::TTL_MAX {
        return Err(ApiError::invalid("\"ttl\" must be from 1s to 24h"));
    }
    let info = info.unwrap_or_default();
    check_info(&info)?;

    let pid = match process {
        Some(process) => Some(process.pid()).filter(|pid| *pid > 0),
        None => caller.pid,
    };
    let identity = process.map(Process::identity).filter(|identity| identity.is_comparable());
    let process = identity.map(ProcessIdentity::to_string);
    Ok(NewLease { ttl, bind, pid, uid: caller.uid, info, process })
}

/// Returns the idempotency key under which a new, bound lease is granted.
///
/// `process` is the result of [`target`]. Without one, the lease ends with its connection, so a
/// request on another connection is no retry, and would be a second holder.
pub fn key_of_bound_lease(
    key: Option<IdempotencyKey>,
    process: Option<&Process>,
) -> Option<IdempotencyKey> {
    Some(KeyScope::Process(process?).narrow(key?))
}

/// Returns true if a request with `"bind": "none"` has created this lease for its entry in this
/// queue, and the lease is in no other queue.
pub fn is_renewed_for(context: &Context, lease: LeaseId, queue: &QueueName) -> bool {
    let view = context.node.view();
    let Some(lease) = view.machine.lease(lease) else { return false };
    let queues = lease.keys.iter().filter_map(|key| Some(parse_queue_key(key)?.0));
    lease.owned_by_place && lease.kind() == LeaseKind::Plain && queues.eq([queue.clone()])
}

/// Returns the process that lists show for a request. Nothing else may rely on it, because an agent
/// can name any number.
pub fn listed_pid(context: &Context, request: &ApiRequest, named: &NamedPid) -> Option<u32> {
    match context.agent {
        Some(_) => read_header(&request.parts.headers, PID_HEADER),
        None => named.or_caller(&request.caller),
    }
}

/// Refuses a description that is too long.
pub fn check_info(info: &str) -> Result<(), ApiError> {
    let max = limits::INFO_BYTES_MAX;
    if info.len() > max { Err(ApiError::too_large("\"info\"", max, "bytes")) } else { Ok(()) }
}
