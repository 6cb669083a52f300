//! Refuses requests that exceed the limits of an access rule, as `host/quota.rs` decides.

use std::sync::Arc;

use quorumd_engine::replica::RequestError;
use quorumd_engine::state::{Fence, Operation, Outcome, Txn};
use tokio::time::{Instant, timeout_at};

use super::permit::Requester;
use crate::api::context::Context;
use crate::api::tables::bound::ReleaseGuard;
use crate::host::{Counted, Quota, QuotaShare, Room};
use crate::sidecar::http::problem::ApiError;

impl Context {
    /// Submits an operation within the requester's quotas and timeout. `author` is recorded for the
    /// changed keys.
    pub fn submit(
        &self,
        requester: &Requester<'_>,
        author: Option<u32>,
        operation: Operation,
    ) -> impl Future<Output = Result<Outcome, ApiError>> {
        self.submit_under(None, requester, author, operation)
    }

    /// Like [`submit`](Self::submit), but the operation is refused unless `fence` holds.
    pub async fn submit_under(
        &self,
        fence: Option<Box<Fence>>,
        requester: &Requester<'_>,
        author: Option<u32>,
        operation: Operation,
    ) -> Result<Outcome, ApiError> {
        let started = Instant::now();
        let shares = self.take_quota_shares(requester, &operation).await?;
        let Requester { idempotency, timeout, .. } = requester.since(started);
        let outcome =
            self.node.submit_under(fence, author, operation, idempotency.cloned(), timeout).await?;
        shares.into_iter().for_each(QuotaShare::finish);
        Ok(outcome)
    }

    /// Like [`submit`](Self::submit), and returns the guard of what the operation has created.
    pub async fn submit_guarded(
        &self,
        requester: &Requester<'_>,
        operation: Operation,
    ) -> Result<(Outcome, ReleaseGuard), ApiError> {
        let started = Instant::now();
        let shares = self.take_quota_shares(requester, &operation).await?;
        let Requester { idempotency, timeout, .. } = requester.since(started);
        let submitted =
            self.bound.submit(self.node.clone(), operation, idempotency.cloned(), timeout).await?;
        shares.into_iter().for_each(QuotaShare::finish);
        Ok(submitted)
    }

    /// Takes room for the leases and bytes that an operation adds. The caller submits the
    /// operation, and finishes the shares when it has the outcome.
    pub async fn take_quota_shares(
        &self,
        requester: &Requester<'_>,
        operation: &Operation,
    ) -> Result<Vec<QuotaShare>, ApiError> {
        // All requests take their shares in the order of the rules, so no two of them wait for each
        // other.
        let mut shares = Vec::new();
        let started = Instant::now();
        for quota in self.services.host.access().quotas_of(requester.subject) {
            shares
                .extend(self.take_quota_share(&quota, &requester.since(started), operation).await?);
        }
        Ok(shares)
    }

    async fn take_quota_share(
        &self,
        quota: &Arc<Quota>,
        requester: &Requester<'_>,
        operation: &Operation,
    ) -> Result<Option<QuotaShare>, ApiError> {
        let node = self.node.owner();
        let uid = requester.subject.uid();
        let started = Instant::now();
        let deadline = started + requester.timeout.as_duration();
        let mut is_newest = false;
        loop {
            let share_ended = quota.share_ended();
            let unsettled = quota.unsettled(uid);
            let room = {
                let view = self.node.view();
                let machine = &view.machine;

                // A repeated request changes nothing, and must get its first response.
                if requester.idempotency.is_some_and(|it| machine.idempotent_outcome(it).is_some())
                {
                    return Ok(None);
                }
                quota.take_share(machine, node, uid, self.priority, operation)
            };

            match room {
                Room::NotNeeded => return Ok(None),
                Room::Taken(share) => return Ok(Some(share)),
                Room::Undecided => {
                    if let Some(mark) = unsettled {
                        self.wait_for_earlier_writes(&requester.since(started)).await?;
                        quota.settle(uid, mark);
                    } else if timeout_at(deadline, share_ended).await.is_err() {
                        let detail = format!("other requests have claimed the rest of `{quota}`");
                        return Err(ApiError::too_many(detail));
                    }
                }
                Room::Exceeded { used } if is_newest => return Err(exceeded(quota, uid, used)),
                Room::Exceeded { .. } => {
                    // The caller may just have made room through another node.
                    self.wait_for_newest(&requester.since(started)).await?;
                    is_newest = true;
                }
            }
        }
    }

    /// Waits until this node's earlier writes are applied or lost, by sending an empty write after
    /// them. A read would not wait for entries that are not committed yet.
    async fn wait_for_earlier_writes(&self, requester: &Requester<'_>) -> Result<(), ApiError> {
        let empty = Txn { compares: Vec::new(), then: Vec::new(), or_else: Vec::new() };
        match self.node.submit(Operation::Txn(empty), None, requester.timeout).await {
            Ok(_) => Ok(()),
            // The caller's own write has not been submitted.
            Err(RequestError::OutcomeUnknown) => Err(ApiError::no_leader()),
            Err(error) => Err(error.into()),
        }
    }
}

/// Uses the same codes as the limits of the whole cluster, which clients already handle.
fn exceeded(quota: &Quota, uid: u32, used: u64) -> ApiError {
    let max = quota.max;
    match quota.counted {
        Counted::Bytes(_) => ApiError::quota_exceeded(format!(
            "this write would exceed `{quota}`, of which {used} of {max} bytes are used ({}): \
             delete keys, or raise the limit",
            quota.counted.patterns().unwrap_or_default()
        )),
        Counted::ElectionValues => ApiError::quota_exceeded(format!(
            "this value would exceed `{quota}`, of which the election values of user {uid} use \
             {used} of {max} bytes: publish smaller values, or raise the limit"
        )),
        Counted::Leases => ApiError::too_many(format!(
            "user {uid} has {used} leases, and `{quota}` is {max}: revoke leases, or raise the \
             limit"
        )),
    }
}
