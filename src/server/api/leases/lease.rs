//! Handles `/v1/leases`: grants, renews and revokes leases, and streams their states.
//!
//! `replica/` computes the lease deadline: the time until which the holder may rely on the lease.

use std::sync::Arc;

use http::StatusCode;
use quorumd_base::{LeaseId, Revision, Span, limits};
use quorumd_client::messages::{
    Bind as BindView, GrantLeaseRequest, HexId, KeepaliveAnswer, LeaseAnswer, LeaseMessage,
    LeaseState, RevokeAnswer,
};
use quorumd_engine::replica::{
    DeadlineState, LeaseDeadline, RequestEnd, RequestError, UnavailableReason,
};
use quorumd_engine::state::{Bind, Lease, Operation, Outcome};
use tokio::time::Instant;

use super::exits::PidRequest;
use crate::api::context::Context;
use crate::api::locks::timed::extend_renewed;
use crate::api::queues::changes::Changes;
use crate::api::queues::new_lease::{
    bind, follow_process, key_of_bound_lease, listed_pid, new_lease, target,
};
use crate::api::queues::queue::release_entries;
use crate::api::queues::validity::{
    ENDED, LeaseReport, report_due, takeover, valid_for, wait_for_deadline,
};
use crate::api::rights::permit::{AccessPermit, Requester};
use crate::host::RequiredRight;
use crate::node::Node;
use crate::sidecar::http::connection::{Activity, Phase};
use crate::sidecar::http::problem::{ApiError, ApiResult, idempotency_conflict};
use crate::sidecar::http::request::ApiRequest;
use crate::sidecar::http::response::{StoreVersion, json, stamp};
use crate::sidecar::http::stream::{Body, Framing, MessageSender};
use crate::sidecar::http::{body, params};
use crate::sidecar::key_scope::KeyScope;
use crate::sidecar::protocol::PidFields;
use crate::sidecar::workers::NamedPid;

/// `POST /v1/leases`
pub(crate) async fn grant(context: &Arc<Context>, request: ApiRequest) -> ApiResult {
    let query = request.params(&["pid"])?;
    let timeout = query.timeout()?;
    let idempotency = request.idempotency()?;
    let framing = Framing::of(&request.parts.headers);
    let permit = context.permit(&request.subject, vec![RequiredRight::Lease])?;

    let named = PidRequest::of(context, &request, &query)?;
    let pid = named.pid().or(listed_pid(context, &request, &NamedPid::Absent));
    let scope = KeyScope::of_pid(named.process(), &request.caller, &query);
    let payload: GrantLeaseRequest =
        body::json(request.body, context.options.request_bytes_max).await?;
    let bind = bind(context, payload.bind.unwrap_or(BindView::None), payload.pid)?;
    if bind != Bind::None && named.is_given() {
        return Err(ApiError::invalid(
            "the query parameter \"pid\" is for a lease that you renew: leave out \"bind\"",
        ));
    }
    let target = target(&request.caller, bind, payload.pid)?;
    let ttl = payload.ttl.map(params::span);
    let mut lease = new_lease(&request.caller, ttl, bind, payload.info, target.as_deref())?;
    if target.is_none() {
        lease.pid = pid;
    }
    let ttl = lease.ttl;

    let idempotency = match bind {
        Bind::None => idempotency.map(|key| scope.narrow(key)),
        _ => key_of_bound_lease(idempotency, target.as_deref()),
    };
    let operation = Operation::GrantLease(lease);
    let requester =
        Requester { subject: &request.subject, idempotency: idempotency.as_ref(), timeout };

    let created = |lease: LeaseId, revision: Revision, bind: BindView, fields: PidFields| {
        let body = LeaseAnswer {
            lease: HexId(lease.get()),
            ttl_ms: ttl.as_millis(),
            valid_for_ms: valid_for(context.node.lease_deadline(lease)),
            bind,
            revision: revision.get(),
            watches_pid: fields.watches_pid,
            pid_ignored: fields.pid_ignored,
        };
        json(StatusCode::CREATED, &body, context.stamp(revision))
    };

    if bind == Bind::None {
        let outcome = context.submit(&requester, None, operation).await?;
        let (lease, revision) = granted(context.accepted_outcome(outcome)?)?;
        return Ok(created(lease, revision, BindView::None, named.watch(context, lease)));
    }

    if let Some(process) = target {
        let (outcome, guard) = context.submit_guarded(&requester, operation).await?;
        let (lease, revision) = granted(context.accepted_outcome(outcome)?)?;
        follow_process(context, lease, &process, guard)?;
        return Ok(created(lease, revision, BindView::Process, PidFields::default()));
    }

    // The lease is bound to the connection, so the response is a stream that stays open.
    let slot = context.stream_slot(request.caller.uid)?;
    let (outcome, mut guard) = context.submit_guarded(&requester, operation).await?;
    let (lease, revision) = granted(context.accepted_outcome(outcome)?)?;
    guard.report_to(&request.connection);

    let first = first_message(context, lease, ttl, revision);
    let stream =
        LeaseStates::new(context, lease, framing, Some(first), RenewedBy::ThisNode, permit);
    let body = Body::stream(|sender| async move {
        let _slot = slot;
        stream.run(&sender).await;
        guard.end(RequestEnd::ByDaemon);
    });

    let mut response = framing.response(StatusCode::CREATED, body);
    stamp(response.headers_mut(), context.stamp(revision));
    Ok(response)
}

/// Returns the message with which the stream of a new lease begins.
fn first_message(context: &Context, lease: LeaseId, ttl: Span, revision: Revision) -> LeaseMessage {
    LeaseMessage {
        ttl_ms: Some(ttl.as_millis()),
        bind: Some(BindView::Connection),
        revision: Some(revision.get()),
        ..message(lease, LeaseState::Active, context.node.lease_deadline(lease), None)
    }
}

fn granted(outcome: Outcome) -> Result<(LeaseId, Revision), ApiError> {
    match outcome {
        Outcome::Granted { lease, revision } => Ok((lease, revision)),
        other => Err(idempotency_conflict(&other)),
    }
}

/// `POST /v1/leases/{id}/keepalive`
pub(crate) async fn keepalive(context: &Arc<Context>, request: ApiRequest) -> ApiResult {
    let lease = request.lease()?;
    let params = request.params(&["pid"])?;
    let timeout = params.timeout()?;
    let permit = context.permit(&request.subject, vec![RequiredRight::Lease])?;
    let named = PidRequest::of(context, &request, &params)?;
    let text = body::read(request.body, context.options.request_bytes_max, "the request").await?;
    if !text.is_empty() && text.as_ref() != b"{}" {
        return Err(ApiError::invalid("a keepalive has no body"));
    }

    let requester = Requester { subject: &request.subject, idempotency: None, timeout };
    let started = Instant::now();
    context.check_lease_owners(&requester, [lease]).await?;
    if context.refuses_keepalive(&requester.since(started), lease).await? {
        return Err(ApiError::lease_of_grant());
    }
    let timeout = requester.since(started).timeout;
    let renewal = context.node.keepalive(lease, timeout).await;
    if renewal == Err(RequestError::Unavailable(UnavailableReason::TakenOver))
        && let Some(takeover) = takeover(&context.node, lease)
    {
        return Err(ApiError::unavailable(format!(
            "{takeover}, so it is not renewed: stop the work before the lease deadline"
        )));
    }
    let lease_deadline = renewal?;
    if context.refuses_keepalive(&requester.since(started), lease).await? {
        return Err(ApiError::lease_of_grant());
    }
    let lease_deadline = lease_deadline.ok_or_else(ApiError::lease_not_found)?;
    if lease_deadline.state == DeadlineState::Lost {
        return Err(ApiError::lease_not_found());
    }
    let extended = extend_renewed(context, lease, permit, requester.since(started).timeout).await?;
    let lease_deadline = context.node.deadline_for_holder(lease).unwrap_or(lease_deadline);
    let ttl = context.node.view().machine.lease(lease).map(|lease| lease.ttl);
    let PidFields { watches_pid, pid_ignored } = named.watch(context, lease);
    let response = KeepaliveAnswer {
        lease: HexId(lease.get()),
        ttl_ms: ttl.ok_or_else(ApiError::lease_not_found)?.as_millis(),
        valid_for_ms: extended.unwrap_or(lease_deadline.valid_for).as_millis(),
        watches_pid,
        pid_ignored,
    };
    let store_version = StoreVersion::of(&context.node.view());
    Ok(json(StatusCode::OK, &response, store_version))
}

/// `DELETE /v1/leases/{id}`
pub(crate) async fn revoke(context: &Context, request: ApiRequest) -> ApiResult {
    let lease = request.lease()?;
    let params = request.params(&["cause", "failed"])?;
    let timeout = params.timeout()?;
    let has_failed = params.flag("failed")?;
    let cause = String::from_utf8_lossy(&params.bytes("cause").unwrap_or_default()).into_owned();
    if cause.len() > limits::INFO_BYTES_MAX {
        return Err(ApiError::too_large("the cause", limits::INFO_BYTES_MAX, "bytes"));
    }
    let idempotency = request.idempotency()?;
    context.permit(&request.subject, vec![RequiredRight::Lease])?;
    let requester =
        Requester { subject: &request.subject, idempotency: idempotency.as_ref(), timeout };

    // A host that is behind cannot check the rights for all keys of the lease. It can still release
    // the locks, for which other hosts wait.
    if context.node.status().replica.behind.is_some()
        && !context.may_use_all_leases(&request.subject)
        && release_entries(context, &requester, lease).await?
    {
        return Err(RequestError::OutcomeUnknown.into());
    }

    let started = Instant::now();
    context.check_revocation(&requester, lease).await?;
    let timeout = requester.since(started).timeout;

    refuse_host_lease(context, lease)?;
    let by = request.subject.uid();
    let has_cause = has_failed || !cause.is_empty();
    let operation = if has_cause {
        Operation::RevokeWithCause { lease, by, cause, has_failed }
    } else {
        Operation::RevokeLeases { leases: vec![lease], by: Some(by) }
    };
    let outcome =
        context.node.submit_as(request.takeover_by(), operation, idempotency, timeout).await?;
    match context.accepted_outcome(outcome)? {
        Outcome::Revoked { revoked: 0, .. } => Err(ApiError::lease_not_found()),
        Outcome::Revoked { revision, .. } => {
            context.watched_leases.forget(lease);
            context.watched_locks.forget_lease(lease);
            let response = RevokeAnswer { lease: HexId(lease.get()), revision: revision.get() };
            Ok(json(StatusCode::OK, &response, context.stamp(revision)))
        }
        other => Err(idempotency_conflict(&other)),
    }
}

/// Refuses to end a lease that belongs to a daemon itself.
pub(super) fn refuse_host_lease(context: &Context, lease: LeaseId) -> Result<(), ApiError> {
    let bind = context.node.view().machine.lease(lease).map(|lease| lease.bind);
    if bind.is_some_and(Bind::is_of_daemon) {
        let detail = "this is the lease of a whole host, and ends with its daemon";
        return Err(ApiError::forbidden(detail));
    }
    Ok(())
}

/// `GET /v1/leases/{id}/events`
pub(crate) async fn events(context: &Arc<Context>, request: ApiRequest) -> ApiResult {
    stream_states(context, request, OnClose::KeepLease).await
}

/// `POST /v1/leases/{id}/tether`
pub(crate) async fn tether(context: &Arc<Context>, request: ApiRequest) -> ApiResult {
    stream_states(context, request, OnClose::EndLease).await
}

/// What happens when the caller closes a stream of states.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OnClose {
    EndLease,
    KeepLease,
}

/// Ends a lease when its process closes the connection, as `exec` does.
struct Tether {
    node: Node,
    /// `None` once the daemon has ended the stream.
    lease: Option<LeaseId>,
    connection: Arc<Activity>,
}

impl Tether {
    /// Needs no rights for the keys of the lease, because the process can also end it by exiting.
    fn new(context: &Context, request: &ApiRequest, lease: LeaseId) -> Result<Self, ApiError> {
        let bindings = context.services.host.bindings();
        let process = &request.caller.process;
        let own = &context.node.status().replica;
        let awaits_adoption =
            |it: &Lease| it.bind == Bind::Process && it.node == own.node && it.boot < own.boot;
        if context.node.view().machine.lease(lease).is_some_and(awaits_adoption) {
            return Err(ApiError::unavailable(
                "the daemon has restarted, and has not found the process of this lease yet",
            ));
        }
        if !process.as_ref().is_some_and(|process| bindings.is_bound_to(lease, process)) {
            return Err(ApiError::conflict("the lease is not bound to the calling process"));
        }
        let node = context.node.clone();
        let connection = request.connection.clone();
        connection.enter(Phase::Holding);
        Ok(Self { node, lease: Some(lease), connection })
    }
}

impl Drop for Tether {
    fn drop(&mut self) {
        let Some(lease) = self.lease else { return };
        let exists = self.node.view().machine.lease(lease).is_some();
        if exists && !self.connection.is_dropped_by_daemon() {
            self.node.end_leases(vec![lease]);
        }
    }
}

async fn stream_states(context: &Arc<Context>, request: ApiRequest, close: OnClose) -> ApiResult {
    let lease = request.lease()?;
    let params = request.params(&["consistency", "min_revision"])?;
    let framing = Framing::of(&request.parts.headers);
    context.permit(&request.subject, vec![RequiredRight::Lease])?;
    context.wait_until_fresh(params.consistency()?, params.timeout()?).await?;

    let slot = context.stream_slot(request.caller.uid)?;
    let (owner, store_version) = {
        let view = context.node.view();
        let found = view.machine.lease(lease).ok_or_else(ApiError::lease_not_found)?;
        (found.uid, StoreVersion::of(&view))
    };
    let permit = context.permit_lease(&request.subject, owner)?;

    let tether = (close == OnClose::EndLease).then(|| Tether::new(context, &request, lease));
    let mut tether = tether.transpose()?;
    let renewed_by = match context.node.lease_deadline(lease) {
        Some(_) => RenewedBy::ThisNode,
        None => RenewedBy::OtherNode,
    };

    let stream = LeaseStates::new(context, lease, framing, None, renewed_by, permit);
    let body = Body::stream(|sender| async move {
        let _slot = slot;
        stream.run(&sender).await;

        // The daemon has ended the stream, not the process, so the tether must not end the lease.
        if let Some(tether) = &mut tether {
            tether.lease = None;
        }
    });

    let mut response = framing.response(StatusCode::OK, body);
    stamp(response.headers_mut(), store_version);
    Ok(response)
}

/// The node through which a lease is renewed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RenewedBy {
    /// Another node. This node has no lease deadline, and only knows that the lease exists.
    OtherNode,
    /// This node, which tracks the lease deadline. If the deadline is missing, the lease has ended.
    ThisNode,
}

/// A stream with the states of one lease.
struct LeaseStates {
    context: Arc<Context>,
    lease: LeaseId,
    framing: Framing,
    first: Option<LeaseMessage>,
    renewed_by: RenewedBy,
    changes: Changes,
    /// True if the lease ends with this stream.
    ends_with_stream: bool,
}

impl LeaseStates {
    fn new(
        context: &Arc<Context>,
        lease: LeaseId,
        framing: Framing,
        first: Option<LeaseMessage>,
        renewed_by: RenewedBy,
        permit: AccessPermit,
    ) -> Self {
        let changes = Changes::of_lease(context, lease, &permit);
        let ends_with_stream = first.is_some();
        Self {
            context: context.clone(),
            lease,
            framing,
            first,
            renewed_by,
            changes,
            ends_with_stream,
        }
    }

    async fn run(mut self, sender: &MessageSender) {
        let mut reported = None;
        let mut taken_over = None;
        loop {
            if taken_over.is_none() {
                taken_over = takeover(&self.context.node, self.lease);
                // A holder that is already at risk must learn the new reason too.
                reported = reported.filter(|_| taken_over.is_none());
            }
            let lease_report = self.current_report().after(taken_over.clone());
            let now = Instant::now();
            if lease_report.state == LeaseState::Lost {
                self.context.node.abandon_lease(self.lease);
            }

            let (due, next) = report_due(reported, lease_report.state, lease_report.valid_for, now);
            if due {
                let mut message = lease_report.message(self.lease);
                if lease_report.state == LeaseState::Active
                    && let Some(first) = self.first.take()
                {
                    message = LeaseMessage { ttl_ms: first.ttl_ms, bind: first.bind, ..message };
                    message.revision = first.revision;
                }
                let valid_for = Span::from_millis(message.valid_for_ms).as_duration();
                reported = Some((lease_report.state, now, valid_for));
                sender.send(self.framing.encode(None, &message)).await;
            }
            if lease_report.state == LeaseState::Lost {
                return;
            }

            if let Err(ending) = self.changes.next(next).await {
                let message = message(self.lease, LeaseState::Error, None, Some(ending.reason));
                sender.send(self.framing.encode(None, &message)).await;
                if self.ends_with_stream {
                    wait_for_deadline(&self.context.node, self.lease).await;
                }
                return;
            }
        }
    }

    fn current_report(&self) -> LeaseReport {
        let exists = self.context.node.view().machine.lease(self.lease).is_some();
        match (exists, self.context.node.lease_deadline(self.lease), self.renewed_by) {
            (false, ..) => LeaseReport::lost(ENDED),
            (true, None, RenewedBy::OtherNode) => LeaseReport {
                state: LeaseState::Active,
                valid_for: None,
                reason: Some("the lease is renewed through another node".to_owned()),
            },
            (true, None, RenewedBy::ThisNode) => LeaseReport::lost(ENDED),
            (true, Some(lease_deadline), _) => self.within_grants(lease_deadline),
        }
    }

    /// A step or a timed lock ends with its grants, before the deadline of its lease.
    fn within_grants(&self, lease_deadline: LeaseDeadline) -> LeaseReport {
        let unknown = LeaseReport { state: LeaseState::Active, valid_for: None, reason: None };
        if !self.context.node.view().machine.lease(self.lease).is_none_or(Lease::honours_keepalives)
        {
            return unknown;
        }
        if self.context.node.view().machine.timed_lock_of(self.lease).is_none() {
            return LeaseReport::of(lease_deadline);
        }
        let left = self.context.grants.with_locks(|locks, _, now| locks.time_left(self.lease, now));
        // An agent ends its grants at times that this node does not know.
        match left.filter(|_| self.context.agent.is_none()) {
            Some(left) => LeaseReport::of(LeaseDeadline {
                valid_for: lease_deadline.valid_for.min(left),
                ..lease_deadline
            }),
            None => unknown,
        }
    }
}

fn message(
    lease: LeaseId,
    state: LeaseState,
    lease_deadline: Option<LeaseDeadline>,
    reason: Option<&str>,
) -> LeaseMessage {
    LeaseMessage {
        state,
        lease: HexId(lease.get()),
        valid_for_ms: valid_for(lease_deadline),
        ttl_ms: None,
        bind: None,
        revision: None,
        reason: reason.map(str::to_owned),
    }
}
