//! Finds, lists and removes queue entries, in the same way for locks, elections and barriers.

use std::collections::BTreeSet;

use bytes::Bytes;
use http::StatusCode;
use quorumd_base::{KeyRange, LeaseId, Revision, Token};
use quorumd_client::messages::ReleaseAnswer;
use quorumd_engine::state::{Operation, Outcome, QueueKind, QueueName, parse_queue_key};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::api::context::Context;
use crate::api::context::page::limit;
use crate::api::context::scans::{Extent, ScanTurn};
use crate::api::context::views::JoinTimes;
use crate::api::rights::permit::{Requester, read_queue, read_queues, use_queue};
use crate::sidecar::http::params::Params;
use crate::sidecar::http::problem::{ApiError, ApiResult, idempotency_conflict};
use crate::sidecar::http::request::ApiRequest;
use crate::sidecar::http::response::json;
use crate::sidecar::protocol::EXITED_HEADER;

/// Waits until the state is as new as the request requires, and returns the queue to show.
pub async fn requested_queue(
    context: &Context,
    request: ApiRequest,
    kind: QueueKind,
) -> Result<(QueueName, JoinTimes, Option<ScanTurn>), ApiError> {
    let queue = request.queue(kind)?;
    let params = request.params(&["consistency", "min_revision", "joined"])?;
    let times = JoinTimes::of(&params)?;
    context.permit(&request.subject, vec![read_queue(&queue)])?;
    context.wait_until_fresh(params.consistency()?, params.timeout()?).await?;
    let turn = context.scan_turn(Extent::Queue(&queue), params.timeout()?).await?;
    Ok((queue, times, turn))
}

/// Returns the names of a page of queues, and true if more follow. An agent gets those of its rule.
pub async fn names(
    context: &Context,
    request: ApiRequest,
    kind: QueueKind,
) -> Result<(Vec<QueueName>, bool, JoinTimes, Option<ScanTurn>), ApiError> {
    let params =
        request.params(&["consistency", "min_revision", "limit", "start_after", "joined"])?;
    let times = JoinTimes::of(&params)?;
    let limit = limit(&params)?;
    let after = params.bytes("start_after");
    let all = KeyRange::Prefix(Bytes::new());
    let ranges = match context.services.host.access().agent_rule(&request.subject) {
        Some(rule) => rule.readable_queues(kind).iter().filter_map(|it| it.part_of(&all)).collect(),
        None => {
            context.permit(&request.subject, vec![read_queues(kind)])?;
            vec![all]
        }
    };
    context.wait_until_fresh(params.consistency()?, params.timeout()?).await?;
    let turn = context.scan_turn(Extent::Unknown, params.timeout()?).await?;

    // Filtering all queues would delay writes, however few of them the caller may read.
    let mut names = BTreeSet::new();
    for range in &ranges {
        let (KeyRange::Key(start) | KeyRange::Prefix(start)) = range;
        let first = QueueName { kind, name: after.clone().unwrap_or_default().max(start.clone()) };
        let view = context.node.view();
        let within = view.machine.queues_from(first).take_while(|queue| match range {
            KeyRange::Key(name) => queue.name == *name,
            KeyRange::Prefix(prefix) => queue.name.starts_with(prefix),
        });
        names.extend(within.filter(|queue| Some(&queue.name) > after.as_ref()).take(limit + 1));
    }
    let more = names.len() > limit;
    Ok((names.into_iter().take(limit).collect(), more, times, turn))
}

/// Releases the queue entry with the requested token, in a lock or an election.
pub async fn release_place(context: &Context, request: ApiRequest, kind: QueueKind) -> ApiResult {
    let (token, revision) = remove_place(context, &request, kind, "token").await?;
    let response = ReleaseAnswer { token: token.get(), revision: revision.get() };
    Ok(json(StatusCode::OK, &response, context.stamp(revision)))
}

/// Removes an entry from its queue. The query contains the entry's token in `parameter`. Returns
/// this token and the store's revision afterwards.
pub async fn remove_place(
    context: &Context,
    request: &ApiRequest,
    kind: QueueKind,
    parameter: &str,
) -> Result<(Token, Revision), ApiError> {
    let queue = request.queue(kind)?;
    let params = request.params(&[parameter])?;
    let token = token(&params, parameter)?;
    let timeout = params.timeout()?;
    let idempotency = request.idempotency()?;
    let requester =
        Requester { subject: &request.subject, idempotency: idempotency.as_ref(), timeout };

    let releaser = if context.agent.is_some() && request.parts.headers.contains_key(EXITED_HEADER) {
        Releaser::Exit
    } else if request.takeover_by().is_some() {
        Releaser::Operator
    } else {
        Releaser::Caller
    };
    Ok((token, release_entry(context, &requester, &queue, token, releaser).await?))
}

/// Who releases a queue entry. All need the same rights.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Releaser {
    Caller,
    /// A caller that says that it ends the entry of another program.
    Operator,
    /// A sidecar, after the exit of the process in `pid`.
    Exit,
}

/// Removes an entry from its queue, and returns the store's revision afterwards.
pub(super) async fn release_entry(
    context: &Context,
    requester: &Requester<'_>,
    queue: &QueueName,
    token: Token,
    releaser: Releaser,
) -> Result<Revision, ApiError> {
    let permit = context.permit(requester.subject, vec![use_queue(queue)])?;
    let started = Instant::now();
    context.check_release(requester, queue, token).await?;
    if releaser != Releaser::Operator {
        context.check_not_shared(queue, token)?;
    }
    let Requester { subject, idempotency, timeout } = requester.since(started);

    let by = (releaser != Releaser::Exit).then(|| subject.uid());
    let operator = by.filter(|_| releaser == Releaser::Operator);
    let operation = Operation::Release { queue: queue.clone(), token, by };
    let outcome = context.node.submit_as(operator, operation, idempotency.cloned(), timeout).await;
    let outcome = outcome.map_err(|error| context.name_reservation(&permit, error))?;
    match context.accepted_outcome(outcome)? {
        Outcome::Released { revision } => {
            context.watched_locks.forget_token(token);
            Ok(revision)
        }
        other => Err(idempotency_conflict(&other)),
    }
}

/// Releases all queue entries of a lease, with the rights that each release needs. Returns false if
/// the lease has none.
pub async fn release_entries(
    context: &Context,
    requester: &Requester<'_>,
    lease: LeaseId,
) -> Result<bool, ApiError> {
    let entries: Vec<(QueueName, Token)> = {
        let machine = &context.node.view().machine;
        let keys = machine.lease(lease).into_iter().flat_map(|lease| &lease.keys);
        keys.filter_map(|key| {
            let (queue, ..) = parse_queue_key(key)?;
            Some((queue, Token(machine.get(key, None).ok()??.create_revision.get())))
        })
        .collect()
    };
    for (queue, token) in &entries {
        context.permit(requester.subject, vec![use_queue(queue)])?;
        context.check_release(requester, queue, *token).await?;
    }

    let mut releases = JoinSet::new();
    for (queue, token) in entries {
        let release = Operation::Release { queue, token, by: Some(requester.subject.uid()) };
        let node = context.node.clone();
        let timeout = requester.timeout;
        releases.spawn(async move { node.submit(release, None, timeout).await });
    }
    Ok(!releases.join_all().await.is_empty())
}

/// Returns the token in a parameter of the query.
pub fn token(params: &Params<'_>, parameter: &str) -> Result<Token, ApiError> {
    let token = params.number(parameter)?;
    token.map(Token).ok_or_else(|| ApiError::invalid(format!("\"{parameter}\" is missing")))
}
