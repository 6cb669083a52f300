//! Handles `POST /v1/locks/{name}?for=DURATION`: a lock in one request, which ends by itself.
//!
//! `replica/leases/timed.rs` makes the decisions.

use std::sync::Arc;

use bytes::Bytes;
use http::{Response, StatusCode};
use quorumd_base::{Feature, Instant, Span, Token, limits};
use quorumd_client::messages::{AcquireRequest, TimedLockAnswer};
use quorumd_engine::replica::{RequestError, TimedAction, TimedRequest};
use quorumd_engine::state::{
    Acquire, Bind, Claim, Holder, IdempotencyKey, Operation, Outcome, QueueKind, QueueName,
    Refusal, WaitPolicy,
};
use tokio::sync::oneshot;

use super::http::body;
use super::http::problem::{ApiError, ApiResult};
use super::http::request::ApiRequest;
use super::http::response::{StoreVersion, json};
use super::http::stream::Body;
use super::lock::slots_and_mode;
use super::shared::context::Context;
use super::shared::new_lease::new_lease;
use super::shared::permit::{AccessPermit, Requester, use_queue};
use super::shared::split::check_not_split;
use super::shared::views::entry_view;
use crate::host::Caller;
use crate::node::{Clock, Topic};

const OUTDATED: &str = "the token is from before a restore or a recovery, so the lock is not \
                        extended: release it, and acquire it again";

/// One request, from its first write to its response.
struct Attempt {
    context: Arc<Context>,
    queue: QueueName,
    permit: AccessPermit,
    timeout: Span,
    /// Is closed when the caller has disconnected.
    caller: oneshot::Sender<ApiResult>,
}

pub(super) async fn acquire(context: &Arc<Context>, request: ApiRequest) -> ApiResult {
    let arrived = Clock.instant();
    let queue = request.queue(QueueKind::Lock)?;
    let params = request.params(&["for", "wait", "token"])?;
    let length = params.length()?.ok_or_else(|| {
        ApiError::invalid("\"token\" extends a timed lock, and needs a length, as in for=5s")
    })?;
    let wait = params.duration("wait")?.unwrap_or_default();
    if wait > limits::TIMED_WAIT_MAX {
        return Err(ApiError::invalid("\"wait\" must be at most 5m: repeat the request instead"));
    }
    let extended = params.number("token")?.map(Token);
    let timeout = params.timeout()?;
    let idempotency = request.idempotency()?;
    let permit = context.permit(&request.subject, vec![use_queue(&queue)])?;

    let account = request.account();
    let payload = body::json(request.body, context.options.request_bytes_max).await?;
    account.release_body();
    let entry = queue_entry(&request.caller, queue.clone(), payload)?;
    let mut timed = TimedRequest::new(entry, idempotency, length, wait, arrived);

    check_not_split(context).await?;
    context.require(Feature::Claims, "a lock with \"for\"", timeout).await?;
    if let Some(token) = extended {
        check_extension(context, &permit.requester(timeout), &queue, token).await?;
        timed = timed.extending(token);
    }
    let _slot = (wait > Span::ZERO).then(|| context.stream_slot(request.caller.uid)).transpose()?;

    // The task outlives a caller that disconnects during a write, and cleans up after it.
    let (caller, response) = oneshot::channel();
    tokio::spawn(Attempt { context: context.clone(), queue, permit, timeout, caller }.run(timed));
    response.await.unwrap_or_else(|_| Err(RequestError::OutcomeUnknown.into()))
}

fn queue_entry(
    caller: &Caller,
    queue: QueueName,
    payload: AcquireRequest,
) -> Result<Acquire, ApiError> {
    let (slots, mode) = slots_and_mode(&payload)?;
    let AcquireRequest { lease: None, ttl: None, bind: None, pid: None, wait: None, info, .. } =
        payload
    else {
        return Err(ApiError::invalid(
            "with \"for\", the body takes only \"slots\", \"mode\" and \"info\": the lock needs no \
             lease, and \"wait\" belongs in the query",
        ));
    };

    let lease = new_lease(caller, None, Bind::None, info, None)?;
    let value = Bytes::from(lease.info.clone());
    let holder = Holder::New(lease);
    Ok(Acquire { queue, holder, slots, mode, value, wait_policy: WaitPolicy::Try })
}

/// Refuses to extend the lock of another user. The lock may just have been granted through another
/// node, so this node must be current before it says that the lock is not held.
async fn check_extension(
    context: &Context,
    requester: &Requester<'_>,
    queue: &QueueName,
    token: Token,
) -> Result<(), ApiError> {
    let generation = context.node.view().machine.entry_lease(queue, token).map(|it| it.generation);
    if generation <= Some(Claim::NONE_YET) {
        context.wait_for_newest(requester).await?;
    }
    context.check_entry_owner(requester, queue, token).await
}

/// Returns the error for a request whose queue entry does not exist.
fn gone(request: &TimedRequest) -> ApiError {
    if request.is_extension() {
        ApiError::not_held("no timed lock is held with this token: acquire the lock again")
    } else if request.has_idempotency_key() {
        ApiError::not_held("the lock or the wait of this Idempotency-Key has ended: use a new key")
    } else {
        ApiError::unavailable("the queue entry has expired or was removed: send the request again")
    }
}

impl Attempt {
    async fn run(mut self, mut request: TimedRequest) {
        let result = self.serve(&mut request).await;
        let Self { context, timeout, caller, .. } = self;
        let give_up = async {
            // If this fails, the lease expires.
            if let Some(forgo) = request.give_up() {
                let _ = context.node.submit(forgo, None, timeout).await;
            }
        };

        // A refused caller has left the queue by the time that it reads the response.
        if result.is_err() {
            give_up.await;
            let _ = caller.send(result);
        } else if caller.send(result).is_err() {
            give_up.await;
        }
    }

    async fn serve(&mut self, request: &mut TimedRequest) -> ApiResult {
        let node = self.context.node.clone();
        let started = Clock.instant();
        let mut deadline = started + self.timeout;
        loop {
            // The lock would be granted without this node knowing, and block all others.
            if let Some(error) = node.status().replica.why_behind() {
                return Err(error.into());
            }

            let now = Clock.instant();
            let action = request.decide(&node.view(), now);
            match action {
                TimedAction::Grant(token, until) => {
                    if !request.is_extension() {
                        let waited = now.since(started).as_duration();
                        self.context.metrics.held(QueueKind::Lock, waited);
                    }
                    return Ok(self.granted(token, until));
                }
                TimedAction::NotHeld => return Err(gone(request)),
                TimedAction::Outdated => return Err(ApiError::conflict(OUTDATED)),
                TimedAction::Refuse => return Err(self.refusal()),
                TimedAction::Submit(..) if now >= deadline => {
                    return Err(RequestError::OutcomeUnknown.into());
                }
                TimedAction::Submit(operation, idempotency) => {
                    request
                        .applied(&self.submit(operation, idempotency, deadline.since(now)).await?);
                }
                // The wait goes on meanwhile, so that it ends in time even without a leader.
                TimedAction::Renew(lease) => {
                    let node = node.clone();
                    tokio::spawn(
                        async move { node.keepalive(lease, limits::TIMEOUT_DEFAULT).await },
                    );
                }
                TimedAction::Wait(token, until) => {
                    self.wait(token, until).await?;
                    deadline = Clock.instant() + self.timeout;
                }
            }
        }
    }

    async fn submit(
        &self,
        operation: Operation,
        idempotency: Option<IdempotencyKey>,
        timeout: Span,
    ) -> Result<Outcome, ApiError> {
        let requester =
            Requester { idempotency: idempotency.as_ref(), ..self.permit.requester(timeout) };
        let outcome = self.context.submit(&requester, None, operation).await;
        match outcome.map_err(|error| self.context.name_reservation(&self.permit, error))? {
            // The entry has changed meanwhile, which the next decision sees.
            outcome @ Outcome::Refused(Refusal::NotHeld) => Ok(outcome),
            outcome => self.context.accepted_outcome(outcome),
        }
    }

    async fn wait(&mut self, token: Token, until: Instant) -> Result<(), ApiError> {
        let node = &self.context.node;
        let mut turn = node.follow(Topic::Turn(self.queue.clone(), token));
        if !node.view().machine.is_waiting(&self.queue, token) {
            return Ok(());
        }

        tokio::select! {
            biased;
            () = self.caller.closed() => Err(ApiError::not_held("the caller has disconnected")),
            () = self.context.must_end(&self.permit) => Err(self.context.ending(&self.permit).0),
            () = turn.changed() => Ok(()),
            () = tokio::time::sleep(until.since(Clock.instant()).as_duration()) => Ok(()),
        }
    }

    fn granted(&self, token: Token, until: Span) -> Response<Body> {
        let version = StoreVersion::of(&self.context.node.view());
        let name = self.queue.name.clone();
        let answer =
            TimedLockAnswer::new(name, token.get(), until.as_millis(), version.revision.get());
        json(StatusCode::OK, &answer, version)
    }

    fn refusal(&self) -> ApiError {
        let status = self.context.node.status();
        let view = self.context.node.view();
        let holders = view.machine.holders(&self.queue);
        ApiError::lock_held(
            holders.iter().map(|it| entry_view(&view, &status, QueueKind::Lock, it)).collect(),
        )
    }
}
