//! Words the responses of `/v1/lead`.

use http::{Response, StatusCode};
use quorumd_base::Token;
use quorumd_client::messages::{LeadAnswer, Place};
use quorumd_engine::state::QueueName;

use super::campaign::{Campaign, Origin, Reason};
use crate::api::context::views::entry_view;
use crate::api::queues::validity::takeover;
use crate::node::Node;
use crate::sidecar::http::problem::ApiError;
use crate::sidecar::http::response::{StoreVersion, json};
use crate::sidecar::http::stream::Body;
use crate::sidecar::workers::NamedPid;

/// Also covers a lease that was taken over, and has ended since the decision.
const OUTDATED: &str =
    "the token is from before a restore or a recovery, or an operator has taken it over";

impl Campaign<'_> {
    pub(super) fn grant(&self, token: Token) -> Response<Body> {
        leads(&self.context.node, &self.candidate.queue, token, &self.pid)
    }

    pub(super) fn with_leader(&self, error: ApiError) -> ApiError {
        error.with_leader(leader(&self.context.node, &self.candidate.queue))
    }

    pub(super) fn refusal(&self, origin: &impl Origin, reason: Reason) -> ApiError {
        if let Some(obstacle) = origin.obstacle() {
            return ApiError::step_refused(obstacle);
        }
        if let Reason::Outdated(_) = reason {
            let node = &self.context.node;
            let (host, queue) = (node.owner(), &self.candidate.queue);
            let identity = &self.candidate.identity;
            let lease = node.view().machine.candidate(host, queue, identity).map(|it| it.lease.id);
            let takeover = lease.and_then(|lease| takeover(node, lease));
            let why = takeover.as_deref().unwrap_or(OUTDATED);
            return ApiError::step_refused(format!(
                "{why}: the candidate gets a new token when its steps have ended, or after DELETE. \
                 If its lease has a further lock or key, release that first"
            ));
        }

        let Some(Place { node: Some(host), .. }) =
            leader(&self.context.node, &self.candidate.queue)
        else {
            return ApiError::step_refused("it is not this candidate's turn");
        };
        ApiError::step_refused(format!("another candidate is first in the queue, on {host}"))
    }
}

/// Returns the leader of an election, as far as this node knows.
pub(super) fn leader(node: &Node, queue: &QueueName) -> Option<Place> {
    let status = node.status();
    if status.replica.behind.is_some() {
        return None;
    }

    let view = node.view();
    let holder = view.machine.listed_holders(queue).next()?;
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
