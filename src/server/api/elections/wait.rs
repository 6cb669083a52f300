//! Delays the refusal of a step until it is worth repeating the request.

use std::time::Duration;

use quorumd_base::{LeaseId, Span, Token};
use tokio::time::sleep;

use super::campaign::{Campaign, Origin, Reason};
use super::turn::{until_turn, until_turn_is_missed};
use crate::api::services::applications::CHECK_OBSTACLE_EVERY;
use crate::node::Clock;
use crate::sidecar::candidate::repeat_now;
use crate::sidecar::http::problem::{ApiError, ApiResult};

/// A third of the shortest lease that a waiter can have.
const RENEW_WAITER_EVERY: Duration = Duration::from_secs(1);

impl Campaign<'_> {
    pub(super) async fn refuse_later(&self, origin: &impl Origin, reason: Reason) -> ApiResult {
        let is_worth_repeating = self.until_worth_repeating(origin, reason);
        self.refuse_unless(is_worth_repeating, || self.refusal(origin, reason)).await
    }

    /// Serves `wait`. This never grants a step, which the wait would already have used up.
    pub(super) async fn refuse_unless(
        &self,
        is_worth_repeating: impl Future<Output = Result<(), ApiError>>,
        refusal: impl FnOnce() -> ApiError,
    ) -> ApiResult {
        if self.wait == Span::ZERO {
            return Err(refusal());
        }
        let _slot = self.context.stream_slot(self.caller.uid)?;
        tokio::select! {
            result = is_worth_repeating => result.map(|()| repeat_now()),
            () = sleep(self.wait.as_duration()) => Err(refusal()),
            () = self.context.must_end(&self.permit) => Err(self.context.ending(&self.permit).0),
        }
    }

    async fn until_worth_repeating(
        &self,
        origin: &impl Origin,
        reason: Reason,
    ) -> Result<(), ApiError> {
        let node = &self.context.node;
        let queue = &self.candidate.queue;
        match reason {
            Reason::Queued(lease, token) => tokio::select! {
                () = until_turn(node, queue, token) => {}
                () = until_turn_is_missed(node, queue, token), if self.step.has_chosen_ttl() => {}
                result = self.keep_entry(origin, lease, token) => result?,
            },
            Reason::Outdated(end) => sleep(end.since(Clock.instant()).as_duration()).await,
            Reason::Barred => {}
        }

        let mut marked_at = Clock.instant();
        while origin.obstacle().is_some() {
            if Clock.instant().since(marked_at).as_duration() >= RENEW_WAITER_EVERY {
                origin.while_waiting().await;
                marked_at = Clock.instant();
            }
            sleep(CHECK_OBSTACLE_EVERY.as_duration()).await;
        }
        Ok(())
    }

    /// Renews the lease of a waiter until it has ended, or until nobody leads. The first waiter is
    /// woken at once instead, so it usually keeps its turn.
    async fn keep_entry(
        &self,
        origin: &impl Origin,
        lease: LeaseId,
        token: Token,
    ) -> Result<(), ApiError> {
        let node = &self.context.node;
        loop {
            sleep(RENEW_WAITER_EVERY).await;
            self.context.grants.with_steps(|steps, _| steps.keep_waiting(lease, Clock.instant()));
            let has_ended = node.keepalive(lease, self.timeout).await?.is_none();
            if has_ended || node.view().machine.may_skip_waiters(&self.candidate.queue, token) {
                return Ok(());
            }
            origin.while_waiting().await;
        }
    }
}
