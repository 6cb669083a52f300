//! Joins the queue of a lock, an election or a barrier, waits there, and serves the holder.
//!
//! `state/` decides who the holders are, and `replica/leases/waiter.rs` what a caller is told.
//!
//! | the caller | receives | a granted queue entry |
//! |---|---|---|
//! | by default | a stream, from the grant on | ends with the connection |
//! | binds to its process | one response | outlives the request |
//! | names a lease, as the supervisor does | one response, or a stream by `Accept` | outlives it |
//! | names a lease, with `detach` | one response at once | outlives it, as does a waiting one |
//! | renews a new lease (`"bind": "none"`) | a stream | outlives it, as does a waiting one |
//!
//! Many callers take status 200 for the grant. So the stream of a lock or an election begins while
//! its caller waits only if that caller has named a stream in `Accept`.

use std::sync::Arc;

use bytes::Bytes;
use http::StatusCode;
use quorumd_base::{LeaseId, Revision, Span, Token, limits};
use quorumd_client::messages::{
    BarrierReadyAnswer, Bind as BindView, Code, DurationText, HeldAnswer, HexId,
};
use quorumd_engine::replica::{
    DeadlineState, LeaseDeadline, Loss, Reporting, RequestEnd, RequestError, Standing, Waiter,
};
use quorumd_engine::state::{
    Acquire, Bind, Holder, IdempotencyKey, Mode, NewLease, Operation, Outcome, QueueKind,
    QueueName, Refusal, WaitPolicy,
};
use tokio::time::Instant;

use super::changes::Changes;
use super::exits::{named_process, release_on_exit};
use super::new_lease::{
    bind, follow_process, is_renewed_for, key_of_bound_lease, listed_pid, new_lease, target,
};
use super::validity::valid_for;
use crate::api::context::Context;
use crate::api::context::views::named_holders;
use crate::api::rights::permit::{AccessPermit, Requester};
use crate::api::tables::bound::ReleaseGuard;
use crate::host::{Caller, Process, Subject};
use crate::node::{Clock, Consistency, Topic};
use crate::sidecar::http::connection::Activity;
use crate::sidecar::http::memory::Account;
use crate::sidecar::http::params;
use crate::sidecar::http::problem::{ApiError, ApiResult, NamedHolders, idempotency_conflict};
use crate::sidecar::http::request::ApiRequest;
use crate::sidecar::http::response::{StoreVersion, json, stamp};
use crate::sidecar::http::stream::{Body, Framing};
use crate::sidecar::key_scope::KeyScope;
use crate::sidecar::watched_leases::LeaseProcess;
use crate::sidecar::workers::NamedPid;

/// The longest time for which a request sleeps without looking at its queue entry.
const SLEEP_MAX: Span = Span::from_secs(3_600);
/// The reason for a queue entry that is gone while its lease lives.
pub(super) const RELEASED: &str = quorumd_client::messages::PlaceMessage::RELEASED;

/// The queue entry that a caller requests.
pub struct QueueRequest {
    pub queue: QueueName,
    /// How many may hold at once. For a barrier: how many participants it waits for.
    pub slots: u32,
    /// Exclusive or shared.
    pub mode: Mode,
    /// The value of the queue entry.
    pub value: Bytes,
    /// An existing lease for the queue entry. The next four fields describe a new lease instead.
    pub lease: Option<HexId>,
    pub ttl: Option<DurationText>,
    pub bind: Option<BindView>,
    pub pid: Option<u32>,
    pub info: Option<String>,
    /// How long to wait for the request to be granted. `None`: without limit.
    pub wait: Option<DurationText>,
}

/// The caller, and what the head of its request says.
pub struct Head {
    caller: Caller,
    subject: Arc<Subject>,
    /// How long each step of the request may take, apart from waiting in the queue.
    timeout: Span,
    idempotency: Option<IdempotencyKey>,
    framing: Framing,
    /// True if the caller requested a stream by its media type. Then the stream reports the wait,
    /// and a request under an existing lease gets a stream too.
    wants_stream: bool,
    /// True if the queue entry waits without its request.
    is_detached: bool,
    /// The process in the query parameter `pid`, whose exit releases the queue entry.
    watched: LeaseProcess,
    /// The process that lists show for a new lease that the caller renews.
    listed_pid: Option<u32>,
    connection: Arc<Activity>,
    account: Account,
}

impl Head {
    /// Reads the head of a request.
    pub fn of(context: &Context, request: &ApiRequest, kind: QueueKind) -> Result<Self, ApiError> {
        let params = match kind {
            QueueKind::Barrier => request.params(&["detach"])?,
            QueueKind::Election | QueueKind::Lock => request.params(&["detach", "pid"])?,
        };
        let watched = named_process(context, request, &params)?;
        let scope = KeyScope::of_pid(watched.process(), &request.caller, &params);
        Ok(Self {
            caller: request.caller.clone(),
            subject: request.subject.clone(),
            timeout: params.timeout()?,
            is_detached: params.flag("detach")?,
            idempotency: request.idempotency()?.map(|key| scope.narrow(key)),
            listed_pid: watched.pid().or(listed_pid(context, request, &NamedPid::Absent)),
            watched,
            framing: Framing::of(&request.parts.headers),
            wants_stream: Framing::is_stream_requested(&request.parts.headers),
            connection: request.connection.clone(),
            account: request.account(),
        })
    }
}

/// Joins a queue, waits until the request is granted, and responds.
pub async fn acquire(
    context: &Arc<Context>,
    mut head: Head,
    request: QueueRequest,
    permit: AccessPermit,
) -> ApiResult {
    if head.is_detached {
        return enter_detached(context, head, request, permit).await;
    }

    let watched = std::mem::replace(&mut head.watched, LeaseProcess::Absent);
    let is_bound = request.lease.is_none() && request.bind != Some(BindView::None);
    if is_bound && !matches!(watched, LeaseProcess::Absent) {
        return Err(ApiError::invalid(
            "the query parameter \"pid\" is for a lease that you renew: send \"bind\": \"none\" or \
             \"lease\"",
        ));
    }
    let on_exit = release_on_exit(context.clone(), head.subject.clone(), request.queue.clone());
    let own_context = context.clone();
    let response = async move { enter_and_respond(&own_context, head, request, permit).await };
    context.watched_locks.serve(watched, response, |body| body, on_exit).await
}

/// Responds with a stream, or once when the request is granted.
async fn enter_and_respond(
    context: &Arc<Context>,
    head: Head,
    request: QueueRequest,
    permit: AccessPermit,
) -> ApiResult {
    let slot = context.stream_slot(head.caller.uid)?;
    let framing = head.framing;
    let connection = head.connection.clone();
    let reports_wait = head.wants_stream || request.queue.kind == QueueKind::Barrier;

    let (mut waiting, mut guard, mut revision) = enter(context, head, request, permit).await?;
    if waiting.waiter.reporting == Reporting::Once {
        return waiting.respond_once(guard).await;
    }
    if !reports_wait {
        waiting.until_turn(&mut guard).await?;
        // The guard must know first, because the caller may start to work at the status.
        guard.report_to(&connection);
        revision = context.node.view().machine.revision();
    }

    // The body owns the slot and the guard. If the caller disconnects, the body is dropped, and the
    // guard cleans up.
    let body = Body::stream(|sender| async move {
        let _slot = slot;
        waiting.stream(&sender, framing, &connection, &mut guard).await;
        // Only the daemon ends a stream here. A disconnect continues in `ReleaseGuard::drop`.
        guard.end(RequestEnd::ByDaemon);
    });
    let mut response = framing.response(StatusCode::OK, body);
    stamp(response.headers_mut(), context.stamp(revision));
    Ok(response)
}

/// Joins a queue, and responds at once with no time for which the caller may rely on holding.
async fn enter_detached(
    context: &Arc<Context>,
    head: Head,
    request: QueueRequest,
    permit: AccessPermit,
) -> ApiResult {
    let is_barrier = request.queue.kind == QueueKind::Barrier;
    let (Some(lease), None, false) = (request.lease, request.wait, is_barrier) else {
        return Err(ApiError::invalid(
            "\"detach\" is for a lock or an election, with \"lease\" and without \"wait\"",
        ));
    };

    let name = request.queue.name.clone();
    let (mut waiting, mut guard, mut revision) = enter(context, head, request, permit).await?;
    // The request repeats one from before a rise, and the entry's turn has come since.
    if context.node.view().machine.is_late_holder(waiting.waiter.token) {
        waiting.requeue(&mut guard).await?;
        revision = context.node.view().machine.revision();
    }
    guard.end(RequestEnd::HandedOver);

    let token = waiting.waiter.token.get();
    let response = HeldAnswer { name, token, lease, valid_for_ms: 0, revision: revision.get() };
    Ok(json(StatusCode::OK, &response, context.stamp(revision)))
}

/// Who waits in [`hold`], and on which connection.
pub struct Contender {
    pub caller: Caller,
    pub subject: Arc<Subject>,
    pub connection: Arc<Activity>,
    pub account: Account,
}

/// Joins a queue under an existing lease, and waits until the request is granted. Returns the
/// token.
pub async fn hold(
    context: &Arc<Context>,
    contender: Contender,
    timeout: Span,
    request: QueueRequest,
    permit: AccessPermit,
) -> Result<Token, ApiError> {
    let Contender { caller, subject, connection, account } = contender;
    let head = Head {
        caller,
        subject,
        timeout,
        idempotency: None,
        framing: Framing::Ndjson,
        wants_stream: false,
        is_detached: false,
        watched: LeaseProcess::Absent,
        listed_pid: None,
        connection,
        account,
    };

    let _slot = context.stream_slot(head.caller.uid)?;
    let (mut waiting, guard, _) = enter(context, head, request, permit).await?;
    waiting.until_held(guard).await?;
    waiting.lease_deadline().await?;
    Ok(waiting.waiter.token)
}

/// Joins a queue. Returns the queue entry, its guard, and the revision of the outcome.
async fn enter(
    context: &Arc<Context>,
    head: Head,
    request: QueueRequest,
    permit: AccessPermit,
) -> Result<(Waiting, ReleaseGuard, Revision), ApiError> {
    let named = request.lease.map(|lease| LeaseId(lease.0));
    let started = Instant::now();
    let (holder, process) = holder(context, &head, &request)?;

    // A barrier has no holder, and must not count a participant again for its retry.
    let key = match &holder {
        Holder::New(new) if new.bind != Bind::None && request.queue.kind != QueueKind::Barrier => {
            key_of_bound_lease(head.idempotency, process.as_deref())
        }
        Holder::New(_) | Holder::Existing(_) => head.idempotency,
    };
    let requester =
        Requester { subject: &head.subject, idempotency: key.as_ref(), timeout: head.timeout };
    context.check_attachable(&requester, named).await?;

    // A confirmation renews the lease, so it comes after all checks of the request.
    let may_be_bound = |id: &LeaseId| {
        context.node.view().machine.lease(*id).is_none_or(|lease| lease.bind != Bind::None)
    };
    if let Some(lease) = named
        && (head.wants_stream || may_be_bound(&lease))
    {
        confirm(context, lease, &request.queue, requester.since(started).timeout).await?;
    }

    let tenure = Tenure::of(context, &holder, &request.queue);
    let is_stream = tenure == Tenure::Request || (head.wants_stream && process.is_none());

    let requested_at = Instant::now();
    let wait = request.wait.map(|wait| wait.0);
    let wait_policy = match wait {
        Some(wait) if wait.is_zero() => WaitPolicy::Try,
        _ => WaitPolicy::Wait,
    };
    let QueueRequest { queue, slots, mode, value, .. } = request;
    let acquire = Acquire { queue: queue.clone(), holder, slots, mode, value, wait_policy };
    let Entered { lease, token, revision, guard } =
        submit(context, &requester.since(started), &permit, acquire, tenure).await?;

    let waiter = Waiter {
        queue,
        lease,
        mode,
        token,
        deadline: wait.map(|wait| Clock.instant() + Span::from_duration(wait)),
        reporting: if is_stream { Reporting::Stream } else { Reporting::Once },
    };

    // The wait may have no limit, so it must not occupy the memory of the request body.
    head.account.release_body();
    let waiting = Waiting {
        account: head.account,
        context: context.clone(),
        permit,
        waiter,
        slots,
        requested_at,
        timeout: head.timeout,
        process,
        tenure,
    };
    Ok((waiting, guard, revision))
}

/// For how long a queue entry stays, unless it is released or its lease ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tenure {
    /// It ends with its request, because only the open connection keeps its lease.
    Request,
    /// A waiter leaves when its request ends, and a holder stays.
    OnceGranted,
    /// A waiter stays too. Its lease was created for this entry, and expires unless the caller
    /// renews it. A retry through any node may rely on the entry, so no request cleans up.
    Lease,
}

impl Tenure {
    fn of(context: &Context, holder: &Holder, queue: &QueueName) -> Self {
        match holder {
            Holder::Existing(lease) if is_renewed_for(context, *lease, queue) => Self::Lease,
            Holder::New(new) if new.bind == Bind::None => Self::Lease,
            Holder::New(new) if new.bind == Bind::Connection => Self::Request,
            Holder::Existing(_) | Holder::New(_) => Self::OnceGranted,
        }
    }
}

/// The outcome of the write that joins a queue.
struct Entered {
    lease: LeaseId,
    token: Token,
    revision: Revision,
    guard: ReleaseGuard,
}

/// Submits the write that joins a queue.
async fn submit(
    context: &Context,
    requester: &Requester<'_>,
    permit: &AccessPermit,
    acquire: Acquire,
    tenure: Tenure,
) -> Result<Entered, ApiError> {
    let started = Instant::now();
    let (queue, slots) = (acquire.queue.clone(), acquire.slots);
    let has_new_lease = matches!(acquire.holder, Holder::New(_));
    let operation = Operation::Acquire(acquire);
    let submitted = if tenure == Tenure::Lease {
        context.submit(requester, None, operation).await.map(|it| (it, context.bound.idle()))
    } else {
        context.submit_guarded(requester, operation).await
    };

    let (outcome, guard) = submitted.map_err(|error| context.name_reservation(permit, error))?;
    if let (QueueKind::Barrier, Outcome::Refused(Refusal::LockHeld { holders })) =
        (queue.kind, &outcome)
    {
        return Err(ApiError::barrier_incomplete(holders.len() as u64, slots));
    }
    let outcome = context.accepted_outcome(outcome)?;
    let Outcome::Acquired { lease, token, revision, .. } = outcome else {
        return Err(idempotency_conflict(&outcome));
    };

    // A retry gets the lease of the first request, which may have gone to another node. The request
    // for a timed lock has the same fingerprint.
    if tenure == Tenure::Lease && has_new_lease {
        if context.node.view().machine.lease(lease).is_some_and(|it| it.is_timed) {
            return Err(idempotency_conflict(&outcome));
        }
        let confirmed = confirm(context, lease, &queue, requester.since(started).timeout).await;
        confirmed.map_err(|error| match error.code() {
            Code::LeaseNotFound => error,
            _ => ApiError::outcome_unknown(
                "the request is in the queue, but its lease could not be confirmed: retry with the \
                 same Idempotency-Key",
            ),
        })?;
    }
    Ok(Entered { lease, token, revision, guard })
}

/// Confirms a lease for which this node has no deadline yet. Without a deadline, the caller cannot
/// be told how long its queue entry is valid. Fails for a lease that is bound on another host.
async fn confirm(
    context: &Context,
    lease: LeaseId,
    queue: &QueueName,
    timeout: Span,
) -> Result<(), ApiError> {
    let is_current = |it: LeaseDeadline| match context.agent {
        // An agent may have renewed the lease through other members since it last used this one.
        Some(_) => it.state == DeadlineState::Active,
        // After an outage, a waiter renews its lease only once it has a stream again.
        None => !it.is_ending() || !is_renewed_for(context, lease, queue),
    };
    if context.node.lease_deadline(lease).is_some_and(is_current)
        || context.node.keepalive(lease, timeout).await?.is_some()
    {
        return Ok(());
    }

    // The caller needs a new lease if this one has ended, which a node that was away may not have
    // applied yet.
    context.node.barrier(Consistency::Linearizable, timeout).await?;
    if context.node.view().machine.lease(lease).is_none() {
        return Err(ApiError::lease_not_found());
    }
    Err(ApiError::unavailable(
        "this daemon does not keep this lease alive: if it was started a moment ago, try again; if \
         the lease is bound to a process of another host, send the request on that host",
    ))
}

/// Reports that the request was granted but its lease could not be confirmed. The status is 504,
/// because 503 would say that nothing is held.
fn unconfirmed(error: RequestError) -> ApiError {
    ApiError::outcome_unknown(format!(
        "the request was granted, but its lease could not be confirmed ({error}): retry with the \
         same lease"
    ))
}

/// Returns the lease for the queue entry, and the process that the queue entry is bound to, if
/// there is one.
fn holder(
    context: &Context,
    head: &Head,
    request: &QueueRequest,
) -> Result<(Holder, Option<Arc<Process>>), ApiError> {
    if let Some(lease) = request.lease {
        if request.ttl.is_some() || request.bind.is_some() || request.pid.is_some() {
            let detail =
                "\"ttl\", \"bind\" and \"pid\" belong to the lease: leave them out, or \"lease\"";
            return Err(ApiError::invalid(detail));
        }
        if request.queue.kind != QueueKind::Lock && request.info.is_some() {
            return Err(ApiError::invalid(
                "\"info\" belongs to the lease: leave it out, or \"lease\"",
            ));
        }
        return Ok((Holder::Existing(LeaseId(lease.0)), None));
    }

    let bind = bind(context, request.bind.unwrap_or(BindView::Connection), request.pid)?;
    let process = target(&head.caller, bind, request.pid)?;
    let ttl = request.ttl.map(params::span);
    let lease = new_lease(&head.caller, ttl, bind, request.info.clone(), process.as_deref())?;
    if bind != Bind::None {
        return Ok((Holder::New(lease), process));
    }

    if request.queue.kind == QueueKind::Barrier {
        return Err(ApiError::invalid(
            "\"bind\": to use keepalives, create a lease first and pass it in \"lease\"",
        ));
    }
    // Only a stream can tell a waiter which lease it must renew.
    if !head.wants_stream {
        return Err(ApiError::invalid(
            "\"bind\": \"none\" needs a stream: send \"Accept: application/x-ndjson\", or create a \
             lease first and pass it in \"lease\"",
        ));
    }
    Ok((Holder::New(NewLease { pid: head.listed_pid, ..lease }), None))
}

/// A queue entry, and the request that waits for it.
pub(super) struct Waiting {
    pub(super) account: Account,
    pub(super) context: Arc<Context>,
    permit: AccessPermit,
    pub(super) waiter: Waiter,
    /// As in [`QueueRequest`].
    pub(super) slots: u32,
    /// When the caller requested the queue entry.
    pub(super) requested_at: Instant,
    timeout: Span,
    /// The process that the lease is bound to.
    process: Option<Arc<Process>>,
    pub(super) tenure: Tenure,
}

impl Waiting {
    /// Sends one response when the request is granted.
    async fn respond_once(mut self, guard: ReleaseGuard) -> ApiResult {
        let released = self.until_held(guard).await?;
        let node = &self.context.node;

        // A barrier has no holder, so its response needs no lease deadline.
        if let Some(released) = released {
            let seen = StoreVersion::of(&node.view());
            let response = BarrierReadyAnswer {
                name: self.waiter.queue.name.clone(),
                token: released.get(),
                count: self.slots,
                place: self.waiter.token.get(),
                lease: HexId(self.waiter.lease.get()),
                revision: seen.revision.get(),
            };
            return Ok(json(StatusCode::OK, &response, seen));
        }

        let deadline = self.lease_deadline().await?;
        let seen = StoreVersion::of(&node.view());
        let response = HeldAnswer {
            name: self.waiter.queue.name.clone(),
            token: self.waiter.token.get(),
            lease: HexId(self.waiter.lease.get()),
            valid_for_ms: valid_for(node.lease_deadline(self.waiter.lease).or(Some(deadline))),
            revision: seen.revision.get(),
        };
        Ok(json(StatusCode::OK, &response, seen))
    }

    /// Waits until the queue entry is granted, and then keeps it. At a barrier, returns the
    /// revision that has released the queue entry.
    async fn until_held(&mut self, mut guard: ReleaseGuard) -> Result<Option<Revision>, ApiError> {
        let released = self.until_turn(&mut guard).await?;
        self.context.metrics.held(self.waiter.queue.kind, self.requested_at.elapsed());
        self.hand_over(guard).await?;
        Ok(released)
    }

    /// Like [`until_held`](Self::until_held), but the queue entry still ends with its request.
    async fn until_turn(&mut self, guard: &mut ReleaseGuard) -> Result<Option<Revision>, ApiError> {
        let mut changes: Option<Changes> = None;
        loop {
            let seen = self.observe();
            self.context.node.view().gate.check_not_blocked()?;
            match seen.standing {
                Standing::Held(_) | Standing::NeedsRenewal => return Ok(None),
                Standing::Lost(Loss::Released) => return Err(ApiError::not_held(RELEASED)),
                Standing::Lost(_) => return Err(ApiError::lease_not_found()),
                Standing::NeedsNewToken => {
                    self.requeue(guard).await?;
                    changes = None;
                    continue;
                }
                Standing::Ready(revision) => return Ok(Some(revision)),
                Standing::TimedOut => {
                    self.check_not_behind()?;
                    self.cancel().await?;
                    continue;
                }
                Standing::Waiting(_) => self.check_not_behind()?,
            }

            // Most requests are granted immediately. The others subscribe, and then look again.
            let Some(changes) = &mut changes else {
                changes = Some(self.subscribe_to_turn());
                continue;
            };
            let latest = Instant::now() + seen.wait_left.as_duration();
            changes.next(latest).await.map_err(|ending| ending.failure)?;
        }
    }

    /// Returns the lease deadline of a holder. If another node keeps the lease alive, this node
    /// must confirm it first.
    async fn lease_deadline(&self) -> Result<LeaseDeadline, ApiError> {
        let mut standing = self.observe().standing;
        if standing == Standing::NeedsRenewal {
            self.context
                .node
                .keepalive(self.waiter.lease, self.timeout)
                .await
                .map_err(unconfirmed)?;
            standing = self.observe().standing;
        }

        match standing {
            Standing::Held(deadline) => Ok(deadline),
            Standing::Lost(Loss::Released) | Standing::NeedsNewToken => {
                Err(ApiError::not_held(RELEASED))
            }
            _ => Err(ApiError::lease_not_found()),
        }
    }

    /// Continues with a new token, because the old one is too low for a new holder.
    pub(super) async fn requeue(&mut self, guard: &mut ReleaseGuard) -> Result<(), ApiError> {
        let (requester, operation) = (self.permit.requester(self.timeout), self.waiter.requeue());

        // Under the caller's own lease, the guard names the token instead of the lease.
        let outcome = if self.tenure == Tenure::OnceGranted && self.process.is_none() {
            let (outcome, renewed) = self.context.submit_guarded(&requester, operation).await?;
            std::mem::replace(guard, renewed).end(RequestEnd::HandedOver);
            outcome
        } else {
            self.context.submit(&requester, None, operation).await?
        };

        match outcome {
            Outcome::Acquired { token, .. } => self.waiter.token = token,
            // The queue entry is gone, which the caller sees next.
            Outcome::Refused(Refusal::NotHeld) => {}
            outcome => drop(self.context.accepted_outcome(outcome)?),
        }
        Ok(())
    }

    /// Ends a wait on a node that receives no changes. The queue entry would be granted without its
    /// caller knowing, and block all others until its lease expires. A barrier would open with a
    /// participant that never learns of it.
    pub(super) fn check_not_behind(&self) -> Result<(), ApiError> {
        match self.context.node.status().replica.why_behind() {
            Some(error) => Err(error.into()),
            None => Ok(()),
        }
    }

    /// Subscribes to the entry's turn, to the lease, and to everything that ends the request early.
    pub(super) fn subscribe_to_turn(&self) -> Changes {
        Changes::of_lease(&self.context, self.waiter.lease, &self.permit)
            .and_queue(&self.context, Topic::Turn(self.waiter.queue.clone(), self.waiter.token))
            .and_process(self.process.clone())
    }

    /// Keeps the queue entry when the request ends. The caller is about to learn that the request
    /// was granted.
    async fn hand_over(&self, mut guard: ReleaseGuard) -> Result<(), ApiError> {
        match &self.process {
            Some(process) => {
                self.bind_to(process).await?;
                follow_process(&self.context, self.waiter.lease, process, guard)
            }
            None => {
                guard.end(RequestEnd::HandedOver);
                Ok(())
            }
        }
    }

    /// Binds the lease of a former waiter to its process. Until now the lease was bound to this run
    /// of the daemon: after a restart nobody would have told the caller that the request was
    /// granted.
    async fn bind_to(&self, process: &Process) -> Result<(), ApiError> {
        let identity = process.identity();
        let lease = self.waiter.lease;
        let is_bound_or_gone = {
            let view = self.context.node.view();
            view.machine.lease(lease).is_none_or(|lease| lease.process.is_some())
        };
        if is_bound_or_gone || !identity.is_comparable() {
            return Ok(());
        }

        let operation = Operation::BindLease { lease, process: identity.to_string() };
        let outcome = self.context.node.submit(operation, None, self.timeout).await?;
        self.context.accepted_outcome(outcome).map(drop)
    }

    /// Leaves the queue because the wait timed out, and returns the error for the caller. Returns
    /// `Ok` if there is nothing to leave: the queue entry was granted a moment ago, or was
    /// released.
    pub(super) async fn cancel(&self) -> Result<(), ApiError> {
        // The error describes the queue at the timeout. The caller is still in it, and does not
        // count itself as a participant.
        let timed_out = match self.waiter.queue.kind {
            QueueKind::Barrier => {
                ApiError::barrier_incomplete(self.participant_count().saturating_sub(1), self.slots)
            }
            QueueKind::Election | QueueKind::Lock => ApiError::lock_held(self.holders()),
        };

        let operation =
            Operation::CancelWait { queue: self.waiter.queue.clone(), token: self.waiter.token };
        // If the outcome is unknown, the guard of the queue entry makes sure that it leaves the
        // queue.
        match self.context.node.submit(operation, None, self.timeout).await? {
            Outcome::Released { .. } => Err(timed_out),
            _ => Ok(()),
        }
    }

    /// Returns the queue entry as this node's state has it.
    pub(super) fn observe(&self) -> Observed {
        let view = self.context.node.view();
        let now = Clock.instant();
        let standing = self.waiter.standing(&view, now);

        // The caller is about to be told of the loss, so a bound lease must not be renewed again.
        if standing == Standing::Lost(Loss::Unconfirmed) {
            self.context.node.abandon_lease(self.waiter.lease);
        }

        let lease_deadline = view.deadlines.lease_deadline(self.waiter.lease, now);
        Observed {
            standing,
            ttl: view.machine.lease(self.waiter.lease).map_or(Span::ZERO, |lease| lease.ttl),
            valid_for: lease_deadline.map_or(Span::ZERO, |deadline| deadline.valid_for),
            wait_left: self
                .waiter
                .deadline
                .map_or(SLEEP_MAX, |deadline| deadline.since(now).min(SLEEP_MAX)),
            revision: view.machine.revision(),
        }
    }

    pub(super) fn holders(&self) -> NamedHolders {
        let status = self.context.node.status();
        named_holders(&self.context.node.view(), &status, &self.waiter.queue)
    }

    /// Returns how many participants wait at the barrier.
    fn participant_count(&self) -> u64 {
        self.context.node.view().machine.waiter_count(&self.waiter.queue) as u64
    }
}

/// A queue entry as this node's state has it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Observed {
    pub(super) standing: Standing,
    /// The time to live of the lease.
    pub(super) ttl: Span,
    /// The lease deadline on this node.
    pub(super) valid_for: Span,
    /// The time until the caller stops waiting, or `SLEEP_MAX`.
    pub(super) wait_left: Span,
    pub(super) revision: Revision,
}

/// Checks the number of slots of a lock. A lock has one slot unless the caller names another
/// number.
pub fn slots(wanted: Option<u32>) -> Result<u32, ApiError> {
    let slots = wanted.unwrap_or(1);
    if !(1..=limits::SLOTS_MAX).contains(&slots) {
        return Err(ApiError::invalid(format!("\"slots\" is not in 1..={}", limits::SLOTS_MAX)));
    }
    Ok(slots)
}

#[cfg(test)]
mod tests {
    use quorumd_client::messages::Applied;

    use super::*;

    /// With 503 `applied: no`, the caller would hold the lock without knowing it.
    #[test]
    fn an_unconfirmed_lease_is_not_reported_as_not_applied() {
        let problem = unconfirmed(RequestError::NoLeader).with_applied().into_problem();
        assert_eq!((problem.status, problem.applied), (504, Some(Applied::Maybe)));
    }
}
