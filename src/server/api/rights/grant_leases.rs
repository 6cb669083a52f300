//! Refuses callers the lease of a step or a timed lock, for both APIs (`state/queue/sharing.rs`).
//!
//! The state machine refuses a further lock or key only from format 9 on. Before that, the lease
//! could get one while its release is already under way, so this node does not submit any.

use quorumd_base::{Feature, LeaseId, Token};
use quorumd_engine::state::{Lease, QueueName};
use tokio::time::Instant;

use super::permit::Requester;
use crate::api::context::Context;
use crate::sidecar::http::problem::ApiError;

impl Context {
    /// Refuses the request unless the caller may attach keys and queue entries to these leases.
    pub async fn check_attachable(
        &self,
        requester: &Requester<'_>,
        leases: impl IntoIterator<Item = LeaseId>,
    ) -> Result<(), ApiError> {
        let started = Instant::now();
        for lease in leases {
            self.check_lease_owners(&requester.since(started), [lease]).await?;
            let is_unchecked = {
                let machine = &self.node.view().machine;
                machine.lease(lease).is_none() && !Feature::UnsharedLeases.is_in(machine.format())
            };
            if is_unchecked {
                self.wait_for_newest(&requester.since(started)).await?;
            }
            if self.is_now(&requester.since(started), lease, Lease::is_only_for_grant).await? {
                return Err(ApiError::lease_of_grant());
            }
        }
        Ok(())
    }

    /// Refuses to release the entry of a candidate if its shared lease would end with it. Libraries
    /// send this release by themselves, while others may still work under the lease.
    pub fn check_not_shared(&self, queue: &QueueName, token: Token) -> Result<(), ApiError> {
        if self.node.view().machine.lease_ending_with(queue, token).is_some_and(Lease::is_shared) {
            return Err(ApiError::conflict(
                "the lease of this candidate has a further lock or key: release that first, or \
                 let the lease expire",
            ));
        }
        Ok(())
    }

    /// Returns true if a keepalive of this lease would promise more than its sidecar honours.
    ///
    /// Call this before the renewal, which would keep a silent leader in its queue. Call it again
    /// afterwards, because this node may only then know the lease.
    pub async fn refuses_keepalive(
        &self,
        requester: &Requester<'_>,
        lease: LeaseId,
    ) -> Result<bool, ApiError> {
        self.is_now(requester, lease, |lease| !lease.honours_keepalives()).await
    }

    /// Confirms a reason for a refusal in the newest state. Other requests wait for nothing.
    async fn is_now(
        &self,
        requester: &Requester<'_>,
        lease: LeaseId,
        condition: fn(&Lease) -> bool,
    ) -> Result<bool, ApiError> {
        let holds = || self.node.view().machine.lease(lease).is_some_and(condition);
        if !holds() {
            return Ok(false);
        }
        self.wait_for_newest(requester).await?;
        Ok(holds())
    }
}
