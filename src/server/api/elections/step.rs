//! Serves a request for a step.

use std::sync::Arc;
use std::time::Duration;

use http::header::RETRY_AFTER;
use http::{HeaderValue, Response, StatusCode};
use quorumd_base::{Instant, LeaseId, Span, Token};
use quorumd_client::messages::{LeadAnswer, Place};
use quorumd_engine::replica::{
    AgentStep, CandidateLease, RequestError, Step, StepAction, StepRequest,
};
use quorumd_engine::state::{Candidacy, Lease, Outcome, QueueName, Refusal};
use tokio::time::sleep;

use super::agent;
use super::candidate::{NamedCandidate, release_entry};
use super::turn::{until_turn, until_turn_is_missed};
use crate::api::context::Context;
use crate::api::context::views::entry_view;
use crate::api::queues::agent_grants::owner_of;
use crate::api::queues::new_lease::listed_pid;
use crate::api::rights::permit::{AccessPermit, use_queue};
use crate::api::rights::split::check_not_split;
use crate::api::services::agent_reports::OwnRecord;
use crate::api::services::{applications, standby};
use crate::api::tables::open_steps::OpenStep;
use crate::host::{Caller, Process};
use crate::node::{Clock, Consistency, Node};
use crate::sidecar::candidate::{PARAMETERS, requested_step};
use crate::sidecar::http::body;
use crate::sidecar::http::params::Params;
use crate::sidecar::http::problem::{ApiError, ApiResult};
use crate::sidecar::http::request::ApiRequest;
use crate::sidecar::http::response::{StoreVersion, json};
use crate::sidecar::http::stream::Body;
use crate::sidecar::protocol::{STEP_HEADER, StepNote, StepOrder, read_header};
use crate::sidecar::workers::NamedPid;

/// A third of the shortest lease that a waiter can have.
const RENEW_WAITER_EVERY: Duration = Duration::from_secs(1);
/// A pause or a drain is refused even without a quorum, and that must not take long.
const MARK_WITHIN: Span = Span::from_secs(2);
const LEFT: &str = "the candidate has left the queue meanwhile";

/// One request, from its arrival to its response.
struct Campaign<'a> {
    context: &'a Arc<Context>,
    candidate: NamedCandidate,
    origin: Origin<'a>,
    uid: u32,
    process: Option<Arc<Process>>,
    pid: NamedPid,
    step: Step,
    permit: AccessPermit,
    timeout: Span,
    wait: Span,
}

/// Where the candidate runs.
enum Origin<'a> {
    /// On this host. This daemon remembers its steps and open requests, and reports on it.
    Local(OpenStep<'a>),
    /// Behind an agent, which remembers the steps and the open requests itself.
    Agent(StepOrder),
}

enum Decision {
    Granted(Token),
    Refused(Reason),
}

/// Why no step is granted.
#[derive(Clone, Copy)]
enum Reason {
    /// Another candidate leads, and this one waits with this lease and token.
    Queued(LeaseId, Token),
    /// A pause, a drain or a move keeps the election from this host.
    Barred,
    /// The candidate gets a new token when its steps end, at this time.
    Outdated(Instant),
}

/// `POST /v1/lead/{name}?for=DURATION`
pub(crate) async fn request_step(context: &Arc<Context>, request: ApiRequest) -> ApiResult {
    let params = request.params(PARAMETERS)?;
    let (candidate, order) = NamedCandidate::of(context, &request, &params)?;
    let permit = context.permit(&request.subject, vec![use_queue(&candidate.queue)])?;
    let mut step = step_request(&request.caller, &candidate, &params)?;
    let pid = context.workers.named_by(&request.caller, &params)?;
    step.worker = pid.worker();
    step.candidacy.pid = listed_pid(context, &request, &pid);
    let owner = step.worker.map(|_| pid.owner()).or_else(|| owner_of(context, &request));
    step.candidacy.owner = owner.map(Box::new);
    context.check_value(&step.candidacy.value)?;
    let origin = match order {
        Some(order) => Origin::Agent(order),
        None => Origin::Local(context.grants.open_steps.open(&candidate.identity, step.arrived)),
    };
    let campaign = Campaign {
        context,
        candidate,
        origin,
        uid: request.caller.uid,
        process: request.caller.process.clone(),
        pid,
        step: step.step,
        permit,
        timeout: params.timeout()?,
        wait: params.duration("wait")?.unwrap_or_default(),
    };

    // An `id` in a body must not be ignored, because two threads would then be one candidate.
    let body = body::read(request.body, context.options.request_bytes_max, "the body").await?;
    if !matches!(body.trim_ascii(), b"" | b"{}") {
        return Err(ApiError::invalid("this request has no body: put its parameters in the query"));
    }

    let response = campaign.serve(step).await;
    response.map_err(|error| error.with_leader(leader(&context.node, &campaign.candidate.queue)))
}

fn step_request(
    caller: &Caller,
    candidate: &NamedCandidate,
    params: &Params<'_>,
) -> Result<StepRequest, ApiError> {
    let step = requested_step(params)?;
    let info = candidate.id.as_ref().map(|id| format!("id={id}")).unwrap_or_default();
    let value = params.bytes("value");
    let candidacy = Candidacy {
        name: candidate.queue.name.clone(),
        identity: candidate.identity.clone(),
        ttl: step.ttl(),
        pid: None,
        uid: caller.uid,
        info,
        value: value.clone().unwrap_or_default(),
        owner: None,
    };
    Ok(StepRequest { candidacy, step, arrived: Clock.instant(), value, worker: None })
}

impl Campaign<'_> {
    async fn serve(&self, request: StepRequest) -> ApiResult {
        check_not_split(self.context).await?;
        match &self.origin {
            Origin::Local(_) => self.serve_local(request).await,
            Origin::Agent(order) if order.is_resumed => self.serve_resumed(request).await,
            Origin::Agent(_) => self.serve_agent(request).await,
        }
    }

    async fn serve_local(&self, request: StepRequest) -> ApiResult {
        let node = &self.context.node;
        applications::check_room(self.context, self.uid, &self.candidate.service)?;

        let decision = self.decide(request).await?;
        applications::list(node, self.uid, &self.candidate.service, self.timeout).await?;
        if let Decision::Refused(_) = decision {
            self.mark_as_standby().await;
        }
        match decision {
            Decision::Granted(token) => {
                if let (Some(_), Some(process)) = (&self.candidate.id, &self.process) {
                    self.context.services.host.shared_ids().granted(token, process);
                }
                Ok(leads(node, &self.candidate.queue, token, &self.pid))
            }
            Decision::Refused(reason) => self.refuse_later(reason).await,
        }
    }

    /// Also tells a restarted agent if its candidate was only a standby, as a daemon would see.
    async fn serve_resumed(&self, request: StepRequest) -> ApiResult {
        let node = &self.context.node;
        let NamedCandidate { queue, identity, .. } = &self.candidate;
        let host = node.owner();
        let is_standby = || {
            let machine = &node.view().machine;
            machine.candidate(host, queue, identity).is_none_or(|it| it.lease.awaits_first_step())
        };
        if is_standby() {
            self.context.wait_for_newest(&self.permit.requester(self.timeout)).await?;
            if is_standby() {
                let response = self.serve_agent(request).await.unwrap_or_else(|error| {
                    error.with_leader(leader(node, queue)).with_applied().into_response()
                });
                let note = read_header(response.headers(), STEP_HEADER).unwrap_or_default();
                return Ok(agent::with_note(response, StepNote { has_not_led: true, ..note }));
            }
        }
        self.serve_agent(request).await
    }

    async fn serve_agent(&self, request: StepRequest) -> ApiResult {
        let node = &self.context.node;
        let NamedCandidate { queue, identity, .. } = &self.candidate;
        let owner = node.owner();
        let is_queued = || node.view().machine.candidate(owner, queue, identity).is_some();

        let decision = self.decide(request).await?;
        if let Decision::Refused(_) = decision {
            self.list_rule().await;
        }
        match decision {
            Decision::Granted(token) => {
                let describe = |lease: &Lease| CandidateLease::of(token, lease).map(Into::into);
                let lease = node.view().machine.entry_lease(queue, token).and_then(describe);
                let note = StepNote { lease, ..StepNote::default() };
                self.list_rule().await;
                Ok(agent::with_note(leads(node, queue, token, &self.pid), note))
            }
            // The agent must learn this soon, however long its caller would wait.
            Decision::Refused(reason @ (Reason::Barred | Reason::Outdated(_))) if is_queued() => {
                let refusal = self.refusal(reason).with_leader(leader(node, queue)).with_applied();
                sleep(self.wait.min(applications::CHECK_OBSTACLE_EVERY).as_duration()).await;
                let note = StepNote { must_leave: true, ..StepNote::default() };
                Ok(agent::with_note(refusal.into_response(), note))
            }
            Decision::Refused(reason) => self.refuse_later(reason).await,
        }
    }

    async fn list_rule(&self) {
        let timeout = self.timeout.min(MARK_WITHIN);
        if let Some(record) = OwnRecord::of(self.context, &self.candidate.service, timeout) {
            record.list().await;
        }
    }

    fn next_action(&self, request: &mut StepRequest, now: Instant) -> StepAction {
        let Context { node, grants, .. } = &**self.context;
        match &self.origin {
            Origin::Agent(order) => {
                let step =
                    AgentStep { agent: node.owner(), shorten: order.shorten.map(Into::into) };
                step.decide(request, &node.view(), now)
            }
            Origin::Local(_) => grants.with_steps(|steps, view| steps.decide(request, view, now)),
        }
    }

    async fn decide(&self, mut request: StepRequest) -> Result<Decision, ApiError> {
        let node = &self.context.node;
        let deadline = request.arrived + self.timeout;
        let mut joined = None;
        loop {
            // To join again would undo a `DELETE` from another thread of the caller.
            if let Origin::Local(open) = &self.origin
                && let Some(left_at) = open.left_at()
            {
                // That `DELETE` may have overtaken this request's write.
                if joined.is_some() {
                    let NamedCandidate { queue, identity, service, .. } = &self.candidate;
                    let timeout = deadline.since(Clock.instant());
                    release_entry(self.context, queue, identity, left_at, timeout).await?;
                    applications::unlist_if_last(node, self.uid, service, timeout).await?;
                }
                return Err(ApiError::step_refused(LEFT));
            }
            if joined.is_some_and(|lease| node.view().machine.lease(lease).is_none()) {
                return Err(ApiError::step_refused(LEFT));
            }
            if self.obstacle().is_some() {
                return Ok(Decision::Refused(Reason::Barred));
            }

            let now = Clock.instant();
            let left = deadline.since(now);
            let grants = &self.context.grants;
            let action = self.next_action(&mut request, now);
            self.pid.check_alive(&**grants)?;
            match action {
                StepAction::Grant(token) => return Ok(Decision::Granted(token)),
                StepAction::Refuse(lease, token) => {
                    return Ok(Decision::Refused(Reason::Queued(lease, token)));
                }
                StepAction::Outdated(end) => return Ok(Decision::Refused(Reason::Outdated(end))),
                StepAction::Left => return Err(ApiError::step_refused(LEFT)),
                _ if left == Span::ZERO => return Err(RequestError::Timeout.into()),
                StepAction::Renew(lease) => {
                    // The lease has ended. This node must apply that before it joins again.
                    if node.keepalive(lease, left).await?.is_none() {
                        node.barrier(Consistency::Linearizable, left).await?;
                    }
                }
                StepAction::Submit(operation) => {
                    let requester = self.permit.requester(left);
                    match self.context.submit(&requester, None, operation).await? {
                        // The entry has changed meanwhile, which the next decision sees.
                        Outcome::Refused(Refusal::NotHeld | Refusal::LeaseNotFound { .. }) => {}
                        Outcome::Acquired { lease, .. } => joined = Some(lease),
                        outcome => drop(self.context.accepted_outcome(outcome)?),
                    }
                    if let Origin::Local(open) = &self.origin
                        && open.left_at().is_none()
                    {
                        grants.candidate_joined.notify_one();

                        // The report precedes the first step, so that no drain overlooks a leader.
                        applications::list(node, self.uid, &self.candidate.service, left).await?;
                    }
                }
            }
        }
    }

    /// Serves `wait`. This never grants a step, which the wait would already have used up.
    async fn refuse_later(&self, reason: Reason) -> ApiResult {
        if self.wait == Span::ZERO {
            return Err(self.refusal(reason));
        }
        let _slot = self.context.stream_slot(self.uid)?;
        tokio::select! {
            result = self.until_worth_repeating(reason) => result?,
            () = sleep(self.wait.as_duration()) => return Err(self.refusal(reason)),
            () = self.context.must_end(&self.permit) => {
                return Err(self.context.ending(&self.permit).0);
            }
        }

        let refusal = ApiError::step_refused("the wait is over: send the request again now");
        let mut response = refusal.with_applied().into_response();
        response.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("0"));
        Ok(response)
    }

    async fn until_worth_repeating(&self, reason: Reason) -> Result<(), ApiError> {
        let node = &self.context.node;
        let queue = &self.candidate.queue;
        match reason {
            Reason::Queued(lease, token) => tokio::select! {
                () = until_turn(node, queue, token) => {}
                () = until_turn_is_missed(node, queue, token), if self.step.has_chosen_ttl() => {}
                result = self.keep_entry(lease, token) => result?,
            },
            Reason::Outdated(end) => sleep(end.since(Clock.instant()).as_duration()).await,
            Reason::Barred => {}
        }

        let mut marked_at = Clock.instant();
        while self.obstacle().is_some() {
            if Clock.instant().since(marked_at).as_duration() >= RENEW_WAITER_EVERY {
                self.mark_as_standby().await;
                marked_at = Clock.instant();
            }
            sleep(applications::CHECK_OBSTACLE_EVERY.as_duration()).await;
        }
        Ok(())
    }

    /// Renews the lease of a waiter until it has ended, or until nobody leads. The first waiter is
    /// woken at once instead, so it usually keeps its turn.
    async fn keep_entry(&self, lease: LeaseId, token: Token) -> Result<(), ApiError> {
        let node = &self.context.node;
        loop {
            sleep(RENEW_WAITER_EVERY).await;
            self.context.grants.with_steps(|steps, _| steps.keep_waiting(lease, Clock.instant()));
            let has_ended = node.keepalive(lease, self.timeout).await?.is_none();
            if has_ended || node.view().machine.may_skip_waiters(&self.candidate.queue, token) {
                return Ok(());
            }
            self.mark_as_standby().await;
        }
    }

    async fn mark_as_standby(&self) {
        if let Origin::Local(_) = self.origin {
            let timeout = self.timeout.min(MARK_WITHIN);
            // A short `ttl` must not hide a host between two requests, and a long one must not
            // list a dead host.
            let lasts = self.step.default_ttl();
            standby::mark(&self.context.node, &self.candidate.service, lasts, timeout).await;
        }
    }

    fn obstacle(&self) -> Option<String> {
        let node = &self.context.node;
        if let Origin::Agent(_) = self.origin {
            return agent::obstacle(self.context, &self.candidate.service, &node.view().machine);
        }
        let status = node.status();
        applications::obstacle(&node.view().machine, &status.name, &self.candidate.service)
            .or_else(|| self.context.handovers.order_for(&self.candidate.service))
    }

    fn refusal(&self, reason: Reason) -> ApiError {
        if let Some(obstacle) = self.obstacle() {
            return ApiError::step_refused(obstacle);
        }
        if let Reason::Outdated(_) = reason {
            return ApiError::step_refused(
                "the token is from before a restore or a recovery, or an operator has taken it \
                 over: the candidate gets a new one when its steps have ended, or after DELETE. If \
                 its lease has a further lock or key, release that first",
            );
        }

        let node = &self.context.node;
        let Some(Place { node: Some(host), uid, pid, info, .. }) =
            leader(node, &self.candidate.queue)
        else {
            return ApiError::step_refused("it is not this candidate's turn");
        };
        let mut detail = format!("another candidate is first in the queue, on {host}");
        let are_processes =
            self.candidate.id.is_none() && pid.is_some() && !info.starts_with("id=");
        if are_processes && host == node.status().name && uid == Some(self.uid) {
            detail += "; each process is a candidate, so a script that runs curl needs \"id\"";
        }
        ApiError::step_refused(detail)
    }
}

/// Returns the leader of an election, as far as this node knows.
pub(super) fn leader(node: &Node, queue: &QueueName) -> Option<Place> {
    let status = node.status();
    if status.replica.behind.is_some() {
        return None;
    }

    let view = node.view();
    let holder = view.machine.holders(queue).pop()?;
    Some(entry_view(&view, &status, queue.kind, &holder))
}

/// Returns the response for the leader that has this token.
pub(super) fn leads(
    node: &Node,
    queue: &QueueName,
    token: Token,
    pid: &NamedPid,
) -> Response<Body> {
    let version = StoreVersion::of(&node.view());
    let revision = version.revision.get();
    let mut response = LeadAnswer::new(queue.name.clone(), token.get(), revision);
    (response.watches_pid, response.pid_ignored) = pid.fields();
    json(StatusCode::OK, &response, version)
}
