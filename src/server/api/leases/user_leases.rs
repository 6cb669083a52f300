//! Revokes or takes over the leases of one user, except those of supervised work.
//!
//! A lease is judged by its keys, so the supervisors of all versions are recognized.

use std::collections::BTreeSet;
use std::time::Duration;

use http::StatusCode;
use quorumd_base::{LeaseId, is_reserved, limits};
use quorumd_client::messages::RevokeLeasesAnswer;
use quorumd_engine::state::{Lease, LeaseKind, Operation, QueueName, parse_queue_key};

use crate::api::context::Context;
use crate::api::rights::permit::Requester;
use crate::api::services::listed_queues;
use crate::host::is_agent_uid;
use crate::sidecar::http::problem::{ApiError, ApiResult};
use crate::sidecar::http::request::ApiRequest;
use crate::sidecar::http::response::{StoreVersion, json};

/// A supervisor's lease has no key until its next request. Leases are revoked only if they are at
/// least this old.
const AGE_MIN: Duration = Duration::from_secs(2);
/// Begins the keys and locks of jobs, reboots and the nightly backup.
const OWN_PREFIX: &[u8] = b"quorumd-";
/// Begin the names of queues that are supervised even if their reports are missing.
const SUPERVISED_PREFIXES: [&[u8]; 2] = [OWN_PREFIX, b"service/"];

/// How the leases end.
#[derive(Clone, Copy)]
pub(super) enum Ending {
    /// At once.
    Revocation,
    /// When their holders no longer rely on them.
    Takeover,
}

/// `DELETE /v1/users/{uid}/leases`
pub(crate) async fn revoke(context: &Context, request: ApiRequest) -> ApiResult {
    let params = request.params(&["locks"])?;
    let timeout = params.timeout()?;
    let includes_locks = params.flag("locks")?;
    let uid: u32 = request.rest.parse().map_err(|_| ApiError::invalid("the user is not a uid"))?;
    let requester = Requester { subject: &request.subject, idempotency: None, timeout };

    let response = end(context, &requester, uid, includes_locks, Ending::Revocation).await?;
    Ok(json(StatusCode::OK, &response, StoreVersion::of(&context.node.view())))
}

/// Ends the leases of the user `uid`, and counts them.
pub(super) async fn end(
    context: &Context,
    requester: &Requester<'_>,
    uid: u32,
    includes_locks: bool,
    ending: Ending,
) -> Result<RevokeLeasesAnswer, ApiError> {
    let node = &context.node;
    context.wait_for_newest(requester).await?;
    let is_of_user = |lease: &&Lease| lease.uid == uid && !lease.bind.is_of_daemon();
    let owned: Vec<LeaseId> =
        node.view().machine.leases().filter(is_of_user).map(|lease| lease.id).collect();
    if !owned.is_empty() {
        tokio::time::sleep(AGE_MIN).await;
        context.wait_for_newest(requester).await?;
    }

    let spared = match includes_locks {
        true if is_agent_uid(uid) => Spared::Nothing,
        true => Spared::Listed(BTreeSet::from_iter(listed_queues(node))),
        false => Spared::All,
    };
    let mut response = RevokeLeasesAnswer::new(0, 0);
    for batch in owned.chunks(limits::BOUND_LEASES_BATCH_MAX) {
        let mut leases = Vec::new();
        for id in batch {
            match node.view().machine.lease(*id).filter(is_of_user) {
                Some(lease) if spared.contains(lease) => response.kept += 1,
                Some(_) => leases.push(*id),
                None => {}
            }
        }
        if leases.is_empty() {
            continue;
        }

        // The state machine refuses only a single lease that has ended meanwhile.
        let by = requester.subject.uid();
        let operation = match ending {
            Ending::Revocation if includes_locks => {
                Operation::RevokeLeases { leases: leases.clone(), by: Some(by) }
            }
            Ending::Revocation => Operation::RevokeIdle { leases: leases.clone(), by },
            Ending::Takeover => {
                let spares_queues = !includes_locks;
                Operation::TakeOverLeases { leases: leases.clone(), by, spares_queues }
            }
        };
        match node.submit_as(Some(by), operation, None, requester.timeout).await {
            Ok(_) => {
                let view = node.view();
                let left = leases.iter().filter_map(|id| view.machine.lease(*id));
                let kept = left.filter(|lease| !lease.is_taken_over()).count();
                response.kept += kept as u64;
                response.revoked += (leases.len() - kept) as u64;
            }
            Err(error) if response.revoked == 0 => return Err(error.into()),
            Err(error) => {
                let revoked = response.revoked;
                let detail = format!("stopped after revoking {revoked} leases: {error}");
                return Err(ApiError::partly_applied(detail));
            }
        }
    }

    Ok(response)
}

/// The queues whose holders and waiters keep their leases.
enum Spared {
    All,
    /// These queues, and those whose names show that they are supervised.
    Listed(BTreeSet<QueueName>),
    /// A compromised agent must not keep a lock by posing as a supervisor.
    Nothing,
}

impl Spared {
    fn contains(&self, lease: &Lease) -> bool {
        if matches!(self, Self::All) && lease.is_in_queue() {
            return true;
        }

        // A supervisor renews its lease itself, so that the lease outlives its process.
        let may_supervise = lease.kind() == LeaseKind::Plain;
        lease.keys.iter().any(|key| match (parse_queue_key(key), self) {
            (_, Self::Nothing) => false,
            (None, _) => is_reserved(key) || key.starts_with(OWN_PREFIX),
            (Some(_), Self::All) => true,
            (Some((queue, ..)), Self::Listed(listed)) => {
                let has_prefix = SUPERVISED_PREFIXES.iter().any(|it| queue.name.starts_with(it));
                may_supervise && (has_prefix || listed.contains(&queue))
            }
        })
    }
}
