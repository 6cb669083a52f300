//! Refuses requests that exceed the limits of an access rule, as `host/quota.rs` decides.

use std::sync::Arc;

use quorumd_engine::state::Operation;
use tokio::time::{Instant, timeout_at};

use super::context::Context;
use super::permit::Requester;
use crate::api::http::problem::ApiError;
use crate::host::{Claim, Counted, Quota, Room};

impl Context {
    /// Claims room for the leases and bytes that an operation adds. The caller submits the
    /// operation, and keeps the claims until it has the outcome.
    pub async fn claim_quotas(
        &self,
        requester: &Requester<'_>,
        operation: &Operation,
    ) -> Result<Vec<Claim>, ApiError> {
        // All requests claim in the order of the rules, so no two of them wait for each other.
        let mut claims = Vec::new();
        for quota in self.services.host.access().quotas_of(requester.subject) {
            claims.extend(self.claim_quota(&quota, requester, operation).await?);
        }
        Ok(claims)
    }

    async fn claim_quota(
        &self,
        quota: &Arc<Quota>,
        requester: &Requester<'_>,
        operation: &Operation,
    ) -> Result<Option<Claim>, ApiError> {
        let node = self.node.status().replica.node;
        let uid = requester.subject.uid();
        let deadline = Instant::now() + requester.timeout.as_duration();
        let mut is_newest = false;
        loop {
            let claim_ended = quota.claim_ended();
            let room = {
                let view = self.node.view();
                let machine = &view.machine;

                // A repeated request changes nothing, and must get its first response.
                if requester.idempotency.is_some_and(|it| machine.idempotent_outcome(it).is_some())
                {
                    return Ok(None);
                }
                quota.claim(machine, node, uid, self.priority, operation)
            };

            match room {
                Room::NotNeeded => return Ok(None),
                Room::Claimed(claim) => return Ok(Some(claim)),
                Room::Undecided => {
                    if timeout_at(deadline, claim_ended).await.is_err() {
                        let detail = format!("other requests have claimed the rest of `{quota}`");
                        return Err(ApiError::too_many(detail));
                    }
                }
                Room::Exceeded { used } if is_newest => return Err(exceeded(quota, uid, used)),
                Room::Exceeded { .. } => {
                    // The caller may just have made room through another node.
                    self.wait_for_newest(requester).await?;
                    is_newest = true;
                }
            }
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
