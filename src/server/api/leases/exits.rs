//! Serves `pid` on the grant or keepalive of a lease, and revokes the lease after the exit.
//!
//! `sidecar/watched_leases.rs` watches the process, here or in its agent. The revocation needs the
//! same rights as the caller's own `DELETE`, because anybody who may renew a lease can send `pid`.

use std::sync::Arc;

use http::Response;
use quorumd_base::{LeaseId, Span, limits};
use quorumd_engine::state::{Bind, Operation};

use crate::api::context::Context;
use crate::api::queues::exits::{pause_before_retry, prepare_for_exit};
use crate::api::rights::permit::Requester;
use crate::host::{Process, RequiredRight, Subject};
use crate::sidecar::http::params::Params;
use crate::sidecar::http::problem::{ApiError, ApiResult};
use crate::sidecar::http::request::ApiRequest;
use crate::sidecar::http::stream::Body;
use crate::sidecar::protocol::{LEASE_PID_HEADER, PidFields, read_header};
use crate::sidecar::watched_leases::LeaseProcess;

const IN_QUEUE: &str = "a lock, an election or a barrier uses the lease, or one of its keys ends \
                        with its id, as the locks of etcd's clients do";

/// The `pid` of one request.
pub(super) struct PidRequest {
    /// Is absent if the request has come through an agent.
    process: LeaseProcess,
    fields: PidFields,
    subject: Arc<Subject>,
}

impl PidRequest {
    pub(super) fn of(
        context: &Context,
        request: &ApiRequest,
        params: &Params<'_>,
    ) -> Result<Self, ApiError> {
        let subject = request.subject.clone();
        if context.agent.is_none() {
            let process = LeaseProcess::named_by(&request.caller, params)?;
            return Ok(Self { fields: process.fields(), process, subject });
        }

        let fields = match params.bytes("pid") {
            Some(_) => PidFields::ignored("a member watches no process behind an agent"),
            None => read_header(&request.parts.headers, LEASE_PID_HEADER).unwrap_or_default(),
        };
        Ok(Self { process: LeaseProcess::Absent, fields, subject })
    }

    pub(super) fn is_given(&self) -> bool {
        self.fields.watches_pid.is_some()
    }

    pub(super) fn process(&self) -> Option<&Process> {
        self.process.process()
    }

    /// Returns the process that lists show in place of the caller.
    pub(super) fn pid(&self) -> Option<u32> {
        self.process.pid()
    }

    /// Lets the exit of the process end a lease that was just granted or renewed. Returns the
    /// fields of the response.
    pub(super) fn watch(self, context: &Arc<Context>, lease: LeaseId) -> PidFields {
        let Self { process, fields, subject } = self;
        if fields.watches_pid != Some(true) {
            return fields;
        }
        let ttl = match context.node.view().machine.lease(lease) {
            None => return PidFields::ignored("the lease has ended"),
            Some(found) if found.bind != Bind::None => {
                return PidFields::ignored("the lease is bound already");
            }
            Some(found) if found.is_in_queue() => return PidFields::ignored(IN_QUEUE),
            Some(found) => found.ttl,
        };

        prepare_for_exit(context, &subject);
        let revocation = revoke_patiently(context.clone(), subject, lease);
        let on_exit = move || drop(tokio::spawn(revocation));
        context.watched_leases.watch(lease, ttl.as_duration(), process, on_exit);
        fields
    }
}

/// Serves an agent's report that the process of a lease has exited. Only status 200 says that
/// the lease has ended.
pub(in crate::api) async fn report(context: &Context, request: ApiRequest) -> ApiResult {
    let timeout = request.params(&[])?.timeout()?;
    let lease = request.lease()?;
    revoke_idle(context, &request.subject, lease, timeout).await?;
    if context.node.view().machine.lease(lease).is_some() {
        return Err(ApiError::conflict(IN_QUEUE));
    }
    Ok(Response::new(Body::empty()))
}

/// Repeats the revocation until it is decided, or the lease has ended otherwise.
async fn revoke_patiently(context: Arc<Context>, subject: Arc<Subject>, lease: LeaseId) {
    let exists = || context.node.view().machine.lease(lease).is_some();
    while exists() {
        let revoked = revoke_idle(&context, &subject, lease, limits::TIMEOUT_DEFAULT).await;
        if !pause_before_retry(revoked.err()).await {
            return;
        }
    }
}

/// Revokes a lease, unless it has a queue entry when the revocation is applied.
async fn revoke_idle(
    context: &Context,
    subject: &Arc<Subject>,
    lease: LeaseId,
    timeout: Span,
) -> Result<(), ApiError> {
    context.permit(subject, vec![RequiredRight::Lease])?;
    context.check_revocation(&Requester { subject, idempotency: None, timeout }, lease).await?;

    let by = subject.uid();
    let revocation = Operation::RevokeIdle { leases: vec![lease], by };
    let outcome = context.node.submit_as(None, revocation, None, timeout).await?;
    context.accepted_outcome(outcome).map(drop)
}
