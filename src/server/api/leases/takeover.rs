//! Handles `/v1/takeover`: takes a lock, an election or leases from a holder that may still work.
//!
//! `state/takeover.rs` explains why this is safe. The request has a path of its own, so that no
//! older daemon or agent can mistake it for a release.

use http::StatusCode;
use quorumd_base::{Feature, LeaseId, Span, Token, limits};
use quorumd_client::messages::{RevokeLeasesAnswer, TakeoverAnswer};
use quorumd_engine::state::{Lease, Operation, Outcome, QueueKind, QueueName};

use super::lease::refuse_host_lease;
use super::user_leases::{self, Ending};
use crate::api::context::Context;
use crate::api::queues::queue::token;
use crate::api::rights::permit::{AccessPermit, Requester, use_queue};
use crate::api::services::leaders;
use crate::host::RequiredRight;
use crate::node::Consistency;
use crate::sidecar::http::body;
use crate::sidecar::http::params::Params;
use crate::sidecar::http::problem::{ApiError, ApiResult, idempotency_conflict};
use crate::sidecar::http::request::ApiRequest;
use crate::sidecar::http::response::{StoreVersion, json};

const PARAMETERS: &[&str] = &["election", "lease", "lock", "locks", "token", "uid"];
const UPGRADE_UNFINISHED: &str = "the cluster cannot wait for the holder until all its members \
    are upgraded, so nothing was changed: stop the holder, and then use --now";

/// What a request takes over.
enum Target {
    Entry(QueueName, Token),
    Lease(LeaseId),
    User { uid: u32, includes_locks: bool },
}

impl Target {
    fn of(params: &Params<'_>) -> Result<Self, ApiError> {
        let entry = |kind, name: bytes::Bytes| {
            if !(1..=limits::NAME_BYTES_MAX).contains(&name.len()) {
                let max = limits::NAME_BYTES_MAX;
                return Err(ApiError::invalid(format!("the name must have 1 to {max} bytes")));
            }
            Ok(Self::Entry(QueueName { kind, name }, token(params, "token")?))
        };

        let has_token = params.bytes("token").is_some();
        let includes_locks = params.flag("locks")?;
        let (lock, election) = (params.bytes("lock"), params.bytes("election"));
        match (lock, election, params.lease("lease")?, params.number("uid")?) {
            (Some(name), None, None, None) if !includes_locks => entry(QueueKind::Lock, name),
            (None, Some(name), None, None) if !includes_locks => entry(QueueKind::Election, name),
            (None, None, Some(lease), None) if !includes_locks && !has_token => {
                Ok(Self::Lease(lease))
            }
            (None, None, None, Some(uid)) if !has_token => {
                let uid = uid.try_into().map_err(|_| ApiError::invalid("\"uid\" is too large"))?;
                Ok(Self::User { uid, includes_locks })
            }
            _ => Err(ApiError::invalid(
                "pass either \"lock\" or \"election\" with \"token\", or \"lease\", or \"uid\" \
                 with an optional \"locks\"",
            )),
        }
    }

    fn permit(&self, context: &Context, request: &ApiRequest) -> Result<AccessPermit, ApiError> {
        let right = match self {
            Self::Entry(queue, _) => use_queue(queue),
            Self::Lease(_) => RequiredRight::Lease,
            Self::User { .. } => RequiredRight::Admin,
        };
        context.permit(&request.subject, vec![right])
    }
}

/// `POST /v1/takeover`
pub(crate) async fn begin(context: &Context, request: ApiRequest) -> ApiResult {
    let params = request.params(PARAMETERS)?;
    let (target, timeout) = (Target::of(&params)?, params.timeout()?);
    let idempotency = request.idempotency()?;
    let permit = target.permit(context, &request)?;
    let requester =
        Requester { subject: &request.subject, idempotency: idempotency.as_ref(), timeout };

    let text = body::read(request.body, context.options.request_bytes_max, "the body").await?;
    if !matches!(text.trim_ascii(), b"" | b"{}") {
        return Err(ApiError::invalid("this request has no body: put its parameters in the query"));
    }

    context.wait_for_newest(&requester).await?;
    if !Feature::Takeovers.is_in(context.node.view().machine.format()) {
        return Err(ApiError::conflict(UPGRADE_UNFINISHED));
    }

    let by = request.subject.uid();
    let operation = match target {
        Target::Entry(ref queue, token) => {
            context.check_entry_takeover(&requester, queue, token).await?;
            let lease = context.node.view().machine.entry_lease(queue, token).map(|it| it.id);
            lease.map(|lease| refuse_failed_stop(context, lease)).transpose()?;
            Operation::TakeOverEntry { queue: queue.clone(), token, by }
        }
        Target::Lease(lease) => {
            context.check_revocation(&requester, lease).await?;
            refuse_host_lease(context, lease)?;
            refuse_failed_stop(context, lease)?;
            Operation::TakeOverLeases { leases: vec![lease], by, spares_queues: false }
        }
        Target::User { uid, includes_locks } => {
            let counts =
                user_leases::end(context, &requester, uid, includes_locks, Ending::Takeover);
            return progress(context, &target, Some(counts.await?), timeout).await;
        }
    };

    let outcome = context.node.submit_as(Some(by), operation, idempotency, timeout).await;
    let outcome = outcome.map_err(|error| context.name_reservation(&permit, error))?;
    match context.accepted_outcome(outcome)? {
        Outcome::Done { .. } => progress(context, &target, None, timeout).await,
        other => Err(idempotency_conflict(&other)),
    }
}

/// Refuses a holder that is known not to stop at its deadline.
fn refuse_failed_stop(context: &Context, lease: LeaseId) -> Result<(), ApiError> {
    let status = context.node.status();
    let Some(cause) = leaders::failed_stop(&context.node.view().machine, &status, lease) else {
        return Ok(());
    };
    Err(ApiError::conflict(format!(
        "{cause}; it would run twice, so nothing was changed: stop it by hand, and then use --now"
    )))
}

/// `GET /v1/takeover`
pub(crate) async fn get(context: &Context, request: ApiRequest) -> ApiResult {
    let params = request.params(PARAMETERS)?;
    let (target, timeout) = (Target::of(&params)?, params.timeout()?);
    target.permit(context, &request)?;
    context.node.barrier(Consistency::Linearizable, timeout).await?;

    if let Target::Lease(lease) = target {
        let owner = context.node.view().machine.lease(lease).map(|lease| lease.uid);
        owner.map(|owner| context.permit_lease(&request.subject, owner)).transpose()?;
    }
    progress(context, &target, None, timeout).await
}

/// Responds with what is left of a takeover.
async fn progress(
    context: &Context,
    target: &Target,
    counts: Option<RevokeLeasesAnswer>,
    timeout: Span,
) -> ApiResult {
    let (remaining, version) = {
        let view = context.node.view();
        let machine = &view.machine;
        let leases: Vec<&Lease> = match *target {
            Target::Entry(ref queue, token) => Vec::from_iter(machine.entry_lease(queue, token)),
            Target::Lease(lease) => Vec::from_iter(machine.lease(lease)),
            Target::User { uid, .. } => machine.leases().filter(|it| it.uid == uid).collect(),
        };
        let remaining = leases.into_iter().filter(|lease| lease.is_taken_over());
        (Vec::from_iter(remaining.map(|lease| (lease.id, lease.ttl))), StoreVersion::of(&view))
    };

    // Only the leader knows the last renewal. It is not asked about each of thousands of leases.
    let longest_ttl = remaining.iter().map(|&(_, ttl)| ttl).max().unwrap_or_default();
    let time_left = match remaining[..] {
        [(lease, _)] => match context.node.lease_time(lease, timeout).await {
            Ok(time_left) => time_left.unwrap_or_default(),
            Err(_) => longest_ttl,
        },
        _ => longest_ttl,
    };

    let revision = version.revision.get();
    let mut response = TakeoverAnswer::new(remaining.len() as u64, time_left.as_millis(), revision);
    response.user = counts;
    Ok(json(StatusCode::OK, &response, version))
}
