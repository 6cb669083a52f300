//! Serves one request that acquires or extends a timed lock, including a keepalive of its lease.
//!
//! `replica/leases/timed/` makes the decisions.

use std::sync::Arc;

use quorumd_base::{Instant, LeaseId, Span, Token, limits};
use quorumd_engine::replica::{Leeway, NEAR_WAITERS_MAX, RequestError, TimedAction, TimedRequest};
use quorumd_engine::state::{
    IdempotencyKey, Mode, Operation, Outcome, Owner, QueueKind, QueueName, Refusal, queue_key,
};
use tokio::sync::oneshot;

use crate::api::context::Context;
use crate::api::context::views::named_holders;
use crate::api::queues::validity::takeover;
use crate::api::rights::permit::{AccessPermit, Requester};
use crate::node::{Clock, Topic};
use crate::sidecar::http::problem::ApiError;
use crate::sidecar::workers::NamedPid;

const OUTDATED: &str = "the token is from before a restore or a recovery, so the lock is not \
                        extended: release it, and acquire it again";
const REMOVED: &str = "a user has removed this request from the queue, or revoked its lease";
/// The waiters of an agent leave the queue after this silence. With the offer that one of them may
/// just have got, a dead host blocks a lock for at most ten seconds.
const AGENT_SILENCE_MAX: Span = Span::from_secs(3);

/// The token, the time from the arrival of the request, and what an agent may add to that time.
/// `None` if the queue entry is gone.
type Granted = Result<Option<(Token, Span, Leeway)>, ApiError>;

/// One request, from its first write to its response.
struct Attempt {
    context: Arc<Context>,
    queue: QueueName,
    pid: NamedPid,
    permit: AccessPermit,
    timeout: Span,
    /// Is closed when the caller has disconnected.
    caller: oneshot::Sender<Granted>,
}

pub async fn serve(
    context: &Arc<Context>,
    mut request: TimedRequest,
    pid: NamedPid,
    permit: AccessPermit,
    timeout: Span,
) -> Granted {
    request.worker = request.worker.or(pid.worker());
    request.agent = context.agent.as_ref().map(|agent| agent.id);
    if request.agent.is_none() {
        request.owner = Some(Owner { deadline: Some(request.arrived.into()), ..pid.owner() });
    }
    let queue = request.queue().clone();

    // The task outlives a caller that disconnects during a write, and cleans up after it.
    let (caller, response) = oneshot::channel();
    let attempt = Attempt { context: context.clone(), queue, pid, permit, timeout, caller };
    tokio::spawn(attempt.run(request));
    response.await.unwrap_or_else(|_| Err(RequestError::OutcomeUnknown.into()))
}

/// Extends the timed lock that has this lease, because a renewal alone would not keep its daemon
/// from ending it. Returns for how long it is valid, or `None` if no timed lock has the lease.
///
/// The caller has renewed the lease, so this node has applied its claims.
pub async fn extend_renewed(
    context: &Arc<Context>,
    lease: LeaseId,
    permit: AccessPermit,
    timeout: Span,
) -> Result<Option<Span>, ApiError> {
    let Some((queue, token)) = context.node.view().machine.timed_lock_of(lease) else {
        return Ok(None);
    };

    let arrived = Clock.moment();
    let request = TimedRequest::keepalive(queue, token, arrived);
    let granted = serve(context, request, NamedPid::Absent, permit, timeout).await?;
    Ok(granted.map(|(_, until, _)| (arrived.instant + until).since(Clock.instant())))
}

impl Attempt {
    async fn run(mut self, mut request: TimedRequest) {
        let result = self.serve(&mut request).await;
        let Self { context, timeout, caller, .. } = self;

        // A refused caller has left the queue by the time that it reads the response. If this
        // release fails, `Grants::end_locks` repeats it.
        let release =
            context.grants.with_locks(|locks, view, now| locks.finish(request, view, now));
        if let Some(release) = release {
            let _ = context.node.submit(release, None, timeout).await;
        }
        let _ = caller.send(result);
    }

    async fn serve(&mut self, request: &mut TimedRequest) -> Granted {
        let node = self.context.node.clone();
        let started = Clock.instant();
        let mut deadline = started + self.timeout;
        let mut entry_lease = None;
        loop {
            if self.caller.is_closed() {
                return Ok(None);
            }
            node.view().gate.check_not_blocked()?;
            // The lock would be granted without this node knowing, and block all others.
            if let Some(error) = node.status().replica.why_behind() {
                return Err(error.into());
            }

            if let Some((sign, received)) =
                self.context.agent.as_ref().and_then(|it| it.last_sign())
            {
                request.heard(sign, received);
            }

            let now = Clock.instant();
            let grants = &self.context.grants;
            let action = grants.with_locks(|locks, view, now| locks.decide(request, view, now));
            self.pid.check_alive(&**grants)?;
            match action {
                TimedAction::Grant(token, until) => {
                    if !request.is_extension() {
                        let waited = now.since(started).as_duration();
                        self.context.metrics.held(QueueKind::Lock, waited);
                    }
                    return Ok(Some((token, until, request.leeway())));
                }
                TimedAction::NotHeld => return Ok(None),
                TimedAction::Outdated => return Err(ApiError::conflict(OUTDATED)),
                TimedAction::TakenOver(lease) => {
                    let Some(takeover) = takeover(&node, lease) else { return Ok(None) };
                    return Err(ApiError::conflict(format!(
                        "{takeover}, so the lock is not extended: stop the work before the granted \
                         time is over"
                    )));
                }
                TimedAction::Refuse => return Err(self.refusal()),
                TimedAction::Submit(Operation::AcquireTimed { acquire, .. }, _)
                    if entry_lease.is_some_and(|lease| self.was_removed(lease, acquire.mode)) =>
                {
                    return Err(ApiError::not_held(REMOVED));
                }
                TimedAction::Submit(..) if now >= deadline => {
                    return Err(RequestError::OutcomeUnknown.into());
                }
                TimedAction::Submit(operation, idempotency) => {
                    let outcome = self.submit(operation, idempotency, deadline.since(now)).await?;
                    if let Outcome::Acquired { lease, .. } = outcome {
                        entry_lease = Some(lease);
                    }
                    request.applied(&outcome);
                }
                // The wait goes on meanwhile, so that it ends in time even without a leader.
                TimedAction::Renew(lease) => {
                    let node = node.clone();
                    tokio::spawn(
                        async move { node.keepalive(lease, limits::TIMEOUT_DEFAULT).await },
                    );
                }
                TimedAction::ClaimEarly(claim) => self.claim_early(claim),
                TimedAction::Wait(token, until) => {
                    self.wait(token, until, request.is_far_back()).await?;
                    self.check_agent(request)?;
                    deadline = Clock.instant() + self.timeout;
                }
            }
        }
    }

    /// Fails if the host of a waiter may be dead. Agents that name no owner send no signs of life.
    fn check_agent(&self, request: &TimedRequest) -> Result<(), ApiError> {
        match &self.context.agent {
            Some(agent) if request.owner.is_some() && agent.silence() > AGENT_SILENCE_MAX => {
                Err(ApiError::unavailable("the agent was silent: send the request again"))
            }
            _ => Ok(()),
        }
    }

    /// Returns true if a user has ended the queue entry, rather than an expiry or a daemon.
    fn was_removed(&self, lease: LeaseId, mode: Mode) -> bool {
        let key = queue_key(&self.queue, lease, mode);
        let machine = &self.context.node.view().machine;
        let last_change = machine.key_log(&key, machine.revision()).next();
        let deletion = last_change.filter(|change| change.record.is_none());
        deletion.and_then(|change| change.author?.uid).is_some()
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

    /// The wait goes on meanwhile. If this fails, the waiter claims at its turn.
    fn claim_early(&self, claim: Operation) {
        let (context, permit, timeout) = (self.context.clone(), self.permit.clone(), self.timeout);
        tokio::spawn(async move { context.submit(&permit.requester(timeout), None, claim).await });
    }

    async fn wait(&mut self, token: Token, until: Instant, is_far: bool) -> Result<(), ApiError> {
        let (node, queue) = (&self.context.node, &self.queue);
        let topic = if is_far { Topic::Near } else { Topic::Turn };
        let mut turn = node.follow(topic(queue.clone(), token));
        let has_to_wait = match is_far {
            true => node.view().machine.waiters_before(queue, token) > NEAR_WAITERS_MAX,
            false => node.view().machine.is_waiting(queue, token),
        };
        if !has_to_wait {
            return Ok(());
        }

        tokio::select! {
            biased;
            () = self.caller.closed() => Ok(()),
            () = self.context.must_end(&self.permit) => Err(self.context.ending(&self.permit).0),
            () = turn.changed() => Ok(()),
            () = tokio::time::sleep(until.since(Clock.instant()).as_duration()) => Ok(()),
        }
    }

    fn refusal(&self) -> ApiError {
        let status = self.context.node.status();
        ApiError::lock_held(named_holders(&self.context.node.view(), &status, &self.queue))
    }
}
