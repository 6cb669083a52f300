//! Tells a load balancer whether this host has the leader of an election.

use bytes::Bytes;
use quorumd_base::{Span, Token, limits};
use quorumd_engine::replica::DeadlineState;
use quorumd_engine::state::{Bind, QueueKind, QueueName};

use super::agent::with_note;
use super::response::{leader, leads};
use crate::api::context::Context;
use crate::api::rights::permit::read_queue;
use crate::node::{Clock, Consistency};
use crate::sidecar::http::problem::{ApiError, ApiResult};
use crate::sidecar::http::request::ApiRequest;
use crate::sidecar::protocol::StepNote;
use crate::sidecar::workers::NamedPid;

/// Shorter than the usual timeouts of health checks, so that they get a response.
const CONFIRM_WITHIN: Span = Span::from_millis(900);
/// How long after a renewal this node relies on its own state. A lease can last for hours.
const TRUST_RENEWAL_FOR: Span = Span::from_secs(10);

/// What this node's own state says about the leader.
enum Leader {
    NotHere,
    /// It is here, and its lease cannot have expired.
    Valid(Token),
    /// It is here, but only the cluster knows whether its lease still exists.
    Unconfirmed(Token),
}

/// `GET /v1/lead/{name}`
pub(crate) async fn get(context: &Context, request: ApiRequest) -> ApiResult {
    if request.has_param("for") {
        return Err(ApiError::invalid("GET only checks this host: use POST to request a step"));
    }
    request.refuse_params()?;
    let queue = request.queue(QueueKind::Election)?;
    context.permit(&request.subject, vec![read_queue(&queue)])?;

    let response = check(context, queue.name.clone()).await;
    response.map_err(|error| error.with_leader(leader(&context.node, &queue)))
}

/// Responds with 200 or 503. The metrics port serves this too, so it reveals no value.
pub(crate) async fn check(context: &Context, name: Bytes) -> ApiResult {
    let node = &context.node;
    let queue = QueueName { kind: QueueKind::Election, name };

    // A valid lease needs no quorum, so an election among the voters takes no backend down.
    let mut found = local_leader(context, &queue);
    if let Leader::Unconfirmed(_) = found {
        node.barrier(Consistency::Linearizable, CONFIRM_WITHIN).await.map_err(|_| {
            ApiError::unavailable(
                "this host cannot know who leads: the cluster does not confirm it",
            )
        })?;
        found = local_leader(context, &queue);
    }

    match found {
        Leader::Valid(token) | Leader::Unconfirmed(token) => {
            let response = leads(node, &queue, token, &NamedPid::Absent);
            if context.agent.is_none() {
                return Ok(response);
            }
            let leader =
                node.view().machine.entry_lease(&queue, token).and_then(|it| it.process.clone());
            Ok(with_note(response, StepNote { leader, ..StepNote::default() }))
        }
        Leader::NotHere => Err(ApiError::unavailable("no program on this host leads the election")),
    }
}

fn local_leader(context: &Context, queue: &QueueName) -> Leader {
    let status = context.node.status();
    let owner = context.node.owner();
    context.grants.with_steps(|steps, view| {
        let Some(entry) = view.machine.listed_holders(queue).next() else { return Leader::NotHere };
        let lease = view.machine.lease(entry.lease).expect("a queue entry ends with its lease");
        let is_here = lease.node == owner;
        if !is_here || lease.awaits_first_step() || steps.is_leaving(lease.id) {
            return Leader::NotHere;
        }

        let lease_deadline = view.deadlines.lease_deadline(lease.id, Clock.instant());
        let is_valid = lease_deadline
            .is_some_and(|lease_deadline| lease_deadline.state != DeadlineState::Lost);
        if !is_valid && lease.bind != Bind::None {
            // Only this daemon could renew the lease, so its holder has been told to stop.
            return Leader::NotHere;
        }

        // A host that is partitioned or applies no entries would not learn of a takeover.
        let full_validity = lease.ttl.less(limits::deadline_margin(lease.ttl));
        let age = full_validity
            .less(lease_deadline.map_or(Span::ZERO, |lease_deadline| lease_deadline.valid_for));
        if is_valid && age < TRUST_RENEWAL_FOR && !status.is_isolated() {
            Leader::Valid(entry.token)
        } else {
            Leader::Unconfirmed(entry.token)
        }
    })
}
