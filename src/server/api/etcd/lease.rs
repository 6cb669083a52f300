//! Leases that clients renew by themselves.

use std::collections::BTreeMap;

use quorumd_base::{LeaseId, Span, limits};
use quorumd_engine::replica::{DeadlineState, LeaseDeadline, RequestError, UnavailableReason};
use quorumd_engine::state::{Bind, Lease, NewLease, Operation, Outcome, Refusal};
use quorumd_support::os::random_u64;
use tokio::task::JoinSet;

use super::alarm;
use super::call::{Call, Requests, ResponseSender, lease_id, signed, unsigned};
use super::wire::fault::{
    Fault, LEASE_EXISTS, LEASE_NOT_FOUND, LEASE_TOO_LONG, NO_LEADER, PERMISSION_DENIED, unexpected,
};
use super::wire::messages::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use crate::api::locks::timed::extend_renewed;
use crate::api::queues::new_lease::new_lease;
use crate::host::RequiredRight;
use crate::node::{Consistency, Topic};

/// Maximum number of leases that are renewed at the same time for one stream.
const RENEWALS_MAX: usize = 1_000;
/// Shortest time to live in seconds, as in etcd with its default settings.
const TTL_SECONDS_MIN: i64 = 2;

pub(super) async fn grant(
    call: Call,
    request: LeaseGrantRequest,
) -> Result<LeaseGrantResponse, Fault> {
    call.permit(vec![RequiredRight::Lease])?;
    let chosen = (request.ID != 0).then(|| lease_id(request.ID));
    let seconds = request.TTL.max(TTL_SECONDS_MIN);
    let lease = grant_lease(&call, chosen, seconds).await?;
    let header = Some(call.current());
    let id = lease.get().cast_signed();
    Ok(LeaseGrantResponse { header, ID: id, TTL: seconds, error: String::new() })
}

/// Grants a lease, and returns its id.
pub(super) async fn grant_lease(
    call: &Call,
    chosen: Option<LeaseId>,
    seconds: i64,
) -> Result<LeaseId, Fault> {
    let ttl = Span::from_secs(unsigned(seconds));
    if ttl > limits::STORED_TTL_MAX {
        return Err(LEASE_TOO_LONG);
    }
    alarm::check_growth(call)?;

    let lease = NewLease { ttl, ..new_lease(&call.client.caller, None, Bind::None, None, None)? };
    // Clients may request the same id again after its end, which a numbered lease forbids.
    let id = chosen.unwrap_or_else(|| LeaseId(random_u64() >> 1 | 1));

    match call.outcome_of(Operation::GrantChosenLease { id, lease }).await? {
        Outcome::Granted { lease, .. } => Ok(lease),
        Outcome::Refused(Refusal::PreconditionFailed { .. }) => Err(LEASE_EXISTS),
        Outcome::Refused(refusal) => Err(refusal.into()),
        other => Err(unexpected(&other)),
    }
}

pub(super) async fn revoke(
    call: Call,
    request: LeaseRevokeRequest,
) -> Result<LeaseRevokeResponse, Fault> {
    call.permit(vec![RequiredRight::Lease])?;
    let lease = lease_id(request.ID);
    alarm::check_removal(&call)?;
    call.context.check_revocation(&call.requester(), lease).await?;
    let bind = call.context.node.view().machine.lease(lease).map(|lease| lease.bind);
    if bind.is_some_and(Bind::is_of_daemon) {
        return Err(PERMISSION_DENIED);
    }
    let by = Some(call.client.subject.uid());
    let operation = Operation::RevokeLeases { leases: vec![lease], by };
    match call.submit(operation).await? {
        Outcome::Revoked { revision, .. } => {
            Ok(LeaseRevokeResponse { header: Some(call.header(revision)) })
        }
        other => Err(unexpected(&other)),
    }
}

/// Returns the id of a lease that the caller may use.
async fn own_lease(call: &Call, id: i64) -> Result<LeaseId, Fault> {
    call.permit(vec![RequiredRight::Lease])?;
    let lease = lease_id(id);
    call.context.check_lease_owners(&call.requester(), [lease]).await?;
    Ok(lease)
}

/// Renews a lease for each request. For a lease that has ended, the response has a TTL of zero.
///
/// Clients with thousands of leases send their requests together, and the leases would end if they
/// were renewed one after the other.
pub(super) async fn keep_alive(
    call: Call,
    mut requests: Requests<LeaseKeepAliveRequest>,
    responses: ResponseSender<LeaseKeepAliveResponse>,
) -> Result<(), Fault> {
    let permit = call.permit(vec![RequiredRight::Lease])?;
    let must_end = call.context.must_end(&permit);
    let leader_lost = call.leader_lost();
    tokio::pin!(must_end, leader_lost);

    let mut renewals = JoinSet::new();
    // These can take a whole time to live, so they must not keep other leases from being renewed.
    let mut withheld = JoinSet::new();
    // The number of requests for each lease that is being renewed.
    let mut pending: BTreeMap<i64, usize> = BTreeMap::new();
    let mut has_requests = true;

    while has_requests || !pending.is_empty() {
        let response = tokio::select! {
            request = requests.next(), if has_requests && renewals.len() < RENEWALS_MAX => {
                let Some(LeaseKeepAliveRequest { ID }) = request? else {
                    has_requests = false;
                    continue;
                };
                let count = pending.entry(ID).or_default();
                *count += 1;
                if *count == 1 {
                    renewals.spawn(renewal(call.clone(), ID));
                }
                continue;
            }
            Some(Ok(renewal)) = renewals.join_next() => match renewal? {
                Renewal::Decided(response) => response,
                Renewal::Withheld(id) => {
                    withheld.spawn(until_decidable(call.clone(), id));
                    continue;
                }
            },
            Some(Ok(id)) = withheld.join_next() => {
                renewals.spawn(renewal(call.clone(), id));
                continue;
            }
            () = &mut leader_lost => return Err(NO_LEADER),
            () = &mut must_end => return Err(call.context.ending(&permit).0.into()),
        };

        for _ in 0..pending.remove(&response.ID).unwrap_or(0) {
            if responses.send(response.clone()).await.is_err() {
                return Ok(());
            }
        }
    }
    Ok(())
}

/// What has become of a keepalive.
enum Renewal {
    Decided(LeaseKeepAliveResponse),
    /// The lease was taken over, or belongs to a grant. The client gets no response meanwhile, as
    /// in a partition. An error would end the stream of its other leases, and a TTL of zero would
    /// make it revoke this one.
    Withheld(i64),
}

async fn renewal(call: Call, id: i64) -> Result<Renewal, Fault> {
    // The header must not be newer than the renewal.
    let header = Some(call.current());
    let decided = |ttl| Renewal::Decided(LeaseKeepAliveResponse { header, ID: id, TTL: ttl });
    let lease = match own_lease(&call, id).await {
        Ok(lease) => lease,
        Err(fault) if fault == LEASE_NOT_FOUND => return Ok(decided(0)),
        Err(fault) => return Err(fault.of_read()),
    };

    let is_refused = || async {
        let refuses = call.context.refuses_keepalive(&call.requester(), lease).await;
        refuses.map_err(|error| Fault::from(error).of_read())
    };
    if is_refused().await? {
        return Ok(Renewal::Withheld(id));
    }
    let lease_deadline = match call.context.node.keepalive(lease, call.timeout).await {
        Err(RequestError::Unavailable(UnavailableReason::TakenOver)) => {
            return Ok(Renewal::Withheld(id));
        }
        lease_deadline => lease_deadline.map_err(|error| Fault::from(error).of_read())?,
    };
    // The keepalive may have brought this node a newer state of the lease.
    if is_refused().await? {
        return Ok(Renewal::Withheld(id));
    }

    let ttl = renewed_ttl(&call, lease, lease_deadline).await;
    // A takeover can refuse the extension of a timed lock after its keepalive.
    if call.context.node.view().machine.lease(lease).is_some_and(Lease::is_taken_over) {
        return Ok(Renewal::Withheld(id));
    }
    Ok(decided(ttl?))
}

/// Waits until a lease has ended or takes keepalives, and returns its id.
async fn until_decidable(call: Call, id: i64) -> i64 {
    let (node, lease) = (&call.context.node, lease_id(id));
    let mut changes = node.follow(Topic::Lease(lease));
    let is_withheld = |lease: &Lease| lease.is_taken_over() || !lease.honours_keepalives();
    while node.view().machine.lease(lease).is_some_and(is_withheld) {
        changes.changed().await;
    }
    id
}

/// Returns the time to live in seconds after a keepalive, or zero if the lease has ended.
async fn renewed_ttl(
    call: &Call,
    lease: LeaseId,
    lease_deadline: Option<LeaseDeadline>,
) -> Result<i64, Fault> {
    let is_alive =
        lease_deadline.is_some_and(|lease_deadline| lease_deadline.state != DeadlineState::Lost);

    let permit = call.permit(vec![RequiredRight::Lease])?;
    if let Some(valid_for) = extend_renewed(&call.context, lease, permit, call.timeout).await? {
        return Ok(seconds(valid_for).max(1));
    }
    let ttl = call.context.node.view().machine.lease(lease).map(|lease| lease.ttl);
    Ok(if is_alive { ttl.map_or(0, seconds) } else { 0 })
}

fn seconds(span: Span) -> i64 {
    signed(span.as_millis() / 1_000)
}

pub(super) async fn time_to_live(
    call: Call,
    request: LeaseTimeToLiveRequest,
) -> Result<LeaseTimeToLiveResponse, Fault> {
    let node = &call.context.node;
    call.barrier(Consistency::Linearizable).await?;

    let mut response = LeaseTimeToLiveResponse { ID: request.ID, TTL: -1, ..Default::default() };
    match own_lease(&call, request.ID).await {
        Ok(id) => {
            let left = node.lease_time(id, call.timeout).await;
            let left = left.map_err(|error| Fault::from(error).of_read())?;
            if request.keys {
                let count = node.view().machine.lease(id).map_or(0, |lease| lease.keys.len());
                call.account.reserve_records(count).await?;
            }
            if let Some((left, lease)) = left.zip(node.view().machine.lease(id)) {
                // A timed lock ends before its lease would expire.
                let margin = lease.timed_end().map_or(0, |end| end.expires_at.since(end.ends_at));
                let left = left.min(lease.ttl).less(Span::from_millis(margin));
                (response.TTL, response.grantedTTL) = (seconds(left), seconds(lease.ttl));
                if request.keys {
                    response.keys = call.context.visible_keys(&call.client.subject, lease);
                }
            }
        }
        Err(fault) if fault == LEASE_NOT_FOUND => {}
        Err(fault) => return Err(fault),
    }

    response.header = Some(call.current());
    Ok(response)
}

/// Returns the caller's own leases, and all leases for administrators.
pub(super) async fn leases(
    call: Call,
    _: LeaseLeasesRequest,
) -> Result<LeaseLeasesResponse, Fault> {
    call.permit(vec![RequiredRight::Lease])?;
    let node = &call.context.node;
    call.barrier(Consistency::Linearizable).await?;

    // The id of a lease takes a small part of the memory of a record.
    let count = node.view().machine.lease_count();
    call.account.reserve_records(count / 32).await?;

    let all = call.context.may_use_all_leases(&call.client.subject);
    let mut leases: Vec<_> = {
        let view = node.view();
        let shown =
            view.machine.leases().filter(|lease| all || lease.uid == call.client.caller.uid);
        let shown = shown.filter(|lease| lease.bind == Bind::None);
        shown.map(|lease| (lease.ttl, lease.generation, lease.id)).collect()
    };
    // etcd sorts by expiry, which only the leader knows. The order of the grants comes close.
    leases.sort_unstable();
    let leases = leases.iter().map(|(.., id)| LeaseStatus { ID: id.get().cast_signed() }).collect();
    Ok(LeaseLeasesResponse { header: Some(call.current()), leases })
}
