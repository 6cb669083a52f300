//! Keeps a stopping agent in service for the callers that have grants, and turns new holders away.
//!
//! Steps and timed locks have their own tables. Leases that callers renew themselves are noted
//! here, from the responses that pass by. These notes decide only when the agent exits, how
//! urgently it dials, which revocations it takes over, and which losses it logs.

use std::collections::{HashMap, HashSet};
use std::sync::Mutex;
use std::time::Duration;

use quorumd_base::{LeaseId, lock};
use quorumd_client::messages::HexId;
use serde::Deserialize;
use tokio::sync::{RwLock, watch};
use tokio::time::{Instant, sleep};

use super::forward::Reply;
use super::losses;
use super::uplink::Uplink;
use crate::sidecar::http::problem::ApiError;

/// How often a lingering agent looks whether it is still needed.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// For how long a caller still counts as a holder after its lease has ended. A supervisor withdraws
/// its report only then, and would be missed if the agent had already exited.
const WITHDRAWAL_TIME: Duration = Duration::from_secs(1);

/// The state of `--linger`.
#[derive(Default)]
pub(super) struct Linger {
    has_begun: watch::Sender<bool>,
    /// Until when the caller of each lease needs the agent.
    leases: Mutex<HashMap<LeaseId, Instant>>,
    /// The leases whose revocation the agent is delivering.
    revoking: Mutex<HashSet<LeaseId>>,
    /// Each open request of a holder has this for reading, because a release must not be cut off.
    holder_requests: RwLock<()>,
}

/// What a request means for the grants of its caller.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Intent {
    /// It asks for a first step or a timed lock. The agent cleans up if the request is abandoned.
    AcquireTimed,
    /// It asks for a lease, or for a queue entry under a lease.
    AcquireLeased,
    /// It renews or releases a grant, or reports on the work under it.
    Hold,
    Other,
}

/// The fields of every message that grants or renews a lease, or a lock under a lease.
#[derive(Deserialize)]
struct Validity {
    lease: HexId,
    valid_for_ms: u64,
}

impl Linger {
    /// Begins to linger, and returns when no caller has a grant.
    pub(super) async fn run(
        &self,
        inherited_grants: impl Future<Output = ()>,
        has_timed_grants: impl Fn() -> bool,
    ) {
        self.has_begun.send_replace(true);
        inherited_grants.await;
        while has_timed_grants() || self.has_holders() {
            sleep(LOOK_EVERY).await;
        }
    }

    pub(super) fn has_begun(&self) -> bool {
        *self.has_begun.borrow()
    }

    pub(super) async fn until_begun(&self) {
        // This cannot fail, because `self` owns the sender.
        let _ = self.has_begun.subscribe().wait_for(|has_begun| *has_begun).await;
    }

    /// Serves a request, unless it would make a new holder behind an agent that is stopping. A
    /// wait then ends as if its caller had disconnected.
    pub(super) async fn admit(
        &self,
        intent: Intent,
        response: impl Future<Output = Result<Reply, ApiError>>,
    ) -> Result<Reply, ApiError> {
        match intent {
            Intent::Other => response.await,
            Intent::Hold => {
                let _open = self.holder_requests.read().await;
                response.await
            }
            _ if self.has_begun() => Err(ApiError::shutting_down()),
            Intent::AcquireTimed | Intent::AcquireLeased => tokio::select! {
                biased;
                () = self.until_begun() => Err(match intent {
                    Intent::AcquireTimed => ApiError::shutting_down(),
                    _ => ApiError::outcome_unknown("the agent began to stop during this request"),
                }),
                result = response => result,
            },
        }
    }

    /// Notes the lease in a response or in one message of a stream. Returns false if the message
    /// grants nothing.
    pub(super) fn note_lease(&self, message: &[u8]) -> bool {
        let json = message.strip_prefix(b"data: ").unwrap_or(message);
        let Ok(Validity { lease, valid_for_ms }) = serde_json::from_slice(json) else {
            return false;
        };
        let now = Instant::now();
        let mut leases = lock(&self.leases);
        // The table grows only for valid leases, whose number the rule limits.
        if leases.len() == leases.capacity() {
            leases.retain(|_, deadline| *deadline > now);
        }
        // A response may promise less than an earlier one. With `detach`, it promises nothing.
        let deadline = leases.entry(LeaseId(lease.0)).or_insert(now);
        *deadline = (now + Duration::from_millis(valid_for_ms)).max(*deadline);
        true
    }

    /// Notes that a lease has ended, which is a loss if its deadline has passed.
    pub(super) fn note_end(&self, lease: LeaseId, uplink: &Uplink) {
        let now = Instant::now();
        let mut leases = lock(&self.leases);
        let Some(deadline) = leases.get_mut(&lease) else { return };
        if *deadline > now {
            *deadline = (now + WITHDRAWAL_TIME).min(*deadline);
            return;
        }
        leases.remove(&lease);
        losses::lease_has_run_out(uplink, lease);
    }

    /// Returns true if the agent must deliver the revocation of a lease: a caller was known to have
    /// it, and no delivery is under way. [`end_delivery`](Self::end_delivery) must follow then.
    pub(super) fn begin_delivery(&self, lease: LeaseId) -> bool {
        lock(&self.leases).contains_key(&lease) && lock(&self.revoking).insert(lease)
    }

    pub(super) fn end_delivery(&self, lease: LeaseId) {
        lock(&self.revoking).remove(&lease);
    }

    /// Returns true if a lease is valid, or a renewal or release is open. After a restart, only
    /// such a request shows a holder.
    pub(super) fn has_holders(&self) -> bool {
        let now = Instant::now();
        lock(&self.leases).values().any(|deadline| *deadline > now)
            || self.holder_requests.try_write().is_err()
    }
}
