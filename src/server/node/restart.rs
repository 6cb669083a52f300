//! Announces a planned restart, and decides how long the stop waits for the cluster to accept it
//! and for the holders of leases to learn of it.
//!
//! `replica/leases/restart.rs` defines the announcement.

use std::time::Duration;

use tokio::time::sleep;

use super::{Clock, Node};
use crate::base::{Instant, NodeId, Span, limits};
use crate::engine::replica::{RequestError, RestartNotice};

/// Longest wait for a slow cluster. The announcement counts from its submission, so a later one
/// would leave too little time for the restart.
const SLOW_CLUSTER_WAIT: Span = limits::RESTART_TTL.divided_by(2);
/// Time from the start of the stop until it no longer waits for holders that poll late.
const SLOW_HOLDER_WAIT: Span = Span::from_secs(2);
/// Time between two checks of the leases during these waits.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// An announcement that takes longer than this is repeated, to regain the time that it took.
const LATE: Span = Span::from_millis(250);

impl Node {
    /// Announces that this daemon stops, and resolves when the holders of short leases know that
    /// these outlast a restart. Gives up if the cluster does not agree `within` this time, but
    /// waits up to 5 s while none of those leases is at risk.
    pub async fn announce_restart(&self, within: Span) {
        let (node, began) = (self.status().replica.node, Clock.instant());
        let Some(notice) = self.view().restart_notice(node, began) else { return };
        if let Err(reason) = self.submit_restart_notice(&notice, within).await {
            return tracing::warn!(reason, "short leases may not outlast a restart");
        }
        self.polls().extended();
        let RestartNotice { operation, linger } = notice;
        // The repetition runs within this delay, so it costs nothing if the cluster is still slow.
        let mut holders_informed = sleep(linger.as_duration());
        let took = Clock.instant().since(began);
        if took > LATE && self.submit(operation.clone(), None, took.min(linger)).await.is_ok() {
            tracing::info!("the cluster was slow, so the restart was announced again");
            holders_informed = sleep(linger.as_duration());
        }
        holders_informed.await;
        // This wait must not shorten the time that the other holders have for the restart.
        let waited = self.wait_for_slow_holders(node, began + SLOW_HOLDER_WAIT).await;
        if waited > LATE && self.submit(operation, None, waited.min(linger)).await.is_ok() {
            sleep(linger.as_duration()).await;
        }
    }

    /// Waits until every holder that polls has the extended deadline, and returns how long that
    /// took. A holder that got no CPU time during the usual delay would otherwise give up its lease
    /// while the daemon is down.
    async fn wait_for_slow_holders(&self, node: NodeId, until: Instant) -> Span {
        let began = Clock.instant();
        let must_wait = || Clock.instant() < until && self.has_slow_holder(node);
        if must_wait() {
            tracing::info!("waiting for the holders of short leases to learn of the restart");
        }
        while must_wait() {
            sleep(CHECK_INTERVAL).await;
        }
        Clock.instant().since(began)
    }

    fn has_slow_holder(&self, node: NodeId) -> bool {
        let (view, polls) = (self.view(), self.polls());
        let mut leases = polls.unextended(Clock.instant()).filter_map(|id| view.machine.lease(id));
        leases.any(|lease| lease.node == node)
    }

    /// Waits until the cluster has accepted the announcement. The error is a reason for the log.
    async fn submit_restart_notice(
        &self,
        notice: &RestartNotice,
        within: Span,
    ) -> Result<(), String> {
        let node = self.status().replica.node;
        let give_up = async {
            sleep(within.as_duration()).await;
            tracing::info!("the cluster has not accepted the announcement of the restart yet");
            while self.view().restart_notice_can_wait(node, Clock.instant()) {
                sleep(CHECK_INTERVAL).await;
            }
        };
        let submitted = self.submit(notice.operation.clone(), None, within.max(SLOW_CLUSTER_WAIT));
        tokio::select! {
            result = submitted => match result {
                Ok(_) => Ok(()),
                Err(RequestError::OutcomeUnknown) => Err("the cluster has not responded".into()),
                Err(error) => Err(error.to_string()),
            },
            () = give_up => Err("a lease is at risk, and the cluster has not responded".into()),
        }
    }
}
