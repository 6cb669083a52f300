//! Carries out the decisions about one request for a step, wherever its candidate runs.

use std::sync::Arc;

use quorumd_base::{Instant, LeaseId, Span, Token};
use quorumd_engine::replica::{RequestError, Step, StepAction, StepRequest};
use quorumd_engine::state::{Outcome, Refusal};

use super::candidate::NamedCandidate;
use crate::api::context::Context;
use crate::api::rights::permit::AccessPermit;
use crate::host::Caller;
use crate::node::{Clock, Consistency};
use crate::sidecar::http::problem::ApiError;
use crate::sidecar::id_in_use::{self, IdInUse};
use crate::sidecar::workers::NamedPid;

pub(super) const LEFT: &str = "the candidate has left the queue meanwhile";

/// One request, from its arrival to its response.
pub(super) struct Campaign<'a> {
    pub(super) context: &'a Arc<Context>,
    pub(super) candidate: NamedCandidate,
    pub(super) caller: Caller,
    pub(super) pid: NamedPid,
    pub(super) step: Step,
    pub(super) permit: AccessPermit,
    pub(super) timeout: Span,
    pub(super) wait: Span,
}

/// What depends on where the candidate runs.
pub(super) trait Origin {
    /// Returns why the candidate may not lead there.
    fn obstacle(&self) -> Option<String>;

    fn next_action(&self, request: &mut StepRequest, now: Instant) -> StepAction;

    /// Precedes each decision. `joined` is the lease that this request has entered the queue with.
    async fn check_stays(&self, _joined: Option<LeaseId>, _until: Instant) -> Result<(), ApiError> {
        Ok(())
    }

    /// Follows each write.
    async fn after_write(&self, _timeout: Span) -> Result<(), ApiError> {
        Ok(())
    }

    /// Is repeated while a refused request stays open.
    async fn while_waiting(&self) {}
}

pub(super) enum Decision {
    Granted(Token),
    Refused(Reason),
    /// Another process has a step under the same `id`.
    InUse(IdInUse),
}

/// Why no step is granted.
#[derive(Clone, Copy)]
pub(super) enum Reason {
    /// Another candidate leads, and this one waits with this lease and token.
    Queued(LeaseId, Token),
    /// A pause, a drain or a move keeps the election from this host.
    Barred,
    /// The candidate gets a new token when its steps end, at this time.
    Outdated(Instant),
}

impl Campaign<'_> {
    pub(super) async fn decide(
        &self,
        origin: &impl Origin,
        mut request: StepRequest,
    ) -> Result<Decision, ApiError> {
        let node = &self.context.node;
        let deadline = request.arrived + self.timeout;
        let mut joined = None;
        loop {
            self.context.node.view().gate.check_not_blocked()?;
            origin.check_stays(joined, deadline).await?;
            if joined.is_some_and(|lease| node.view().machine.lease(lease).is_none()) {
                return Err(ApiError::step_refused(LEFT));
            }
            if origin.obstacle().is_some() {
                return Ok(Decision::Refused(Reason::Barred));
            }

            let now = Clock.instant();
            let left = deadline.since(now);
            let action = origin.next_action(&mut request, now);
            self.pid.check_alive(&*self.context.grants)?;
            match action {
                StepAction::Grant(token) => return Ok(Decision::Granted(token)),
                StepAction::Refuse(lease, token) => {
                    return Ok(Decision::Refused(Reason::Queued(lease, token)));
                }
                StepAction::Outdated(end) => return Ok(Decision::Refused(Reason::Outdated(end))),
                StepAction::Left => return Err(ApiError::step_refused(LEFT)),
                StepAction::Object(objection) => {
                    if let Err(in_use) =
                        id_in_use::resolve(objection, &self.caller, &mut request.caller)
                    {
                        return Ok(Decision::InUse(in_use));
                    }
                }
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
                    origin.after_write(left).await?;
                }
            }
        }
    }
}
