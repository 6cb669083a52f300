//! Decides how long a planned stop waits: for the cluster to accept the announcement of the
//! restart, for the holders of leases to learn of it, and for a majority that has gone.
//!
//! `replica/leases/restart.rs` defines the announcement.

use std::time::Duration;

use tokio::time::sleep;

use super::{Clock, Node};
use crate::base::{LeaseId, NodeId, Span, limits};
use crate::engine::replica::{RequestError, RestartNotice};

/// Longest wait for a slow cluster. The announcement counts from its submission, so a later one
/// would leave too little time for the restart.
const SLOW_CLUSTER_WAIT: Span = limits::RESTART_TTL.divided_by(2);
/// Time between two checks of the leases during a wait.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// An announcement that takes longer than this is repeated, to regain the time that it took.
const LATE: Span = Span::from_millis(250);
/// Once the stop has taken this long, no further delay begins for a holder that polls late.
const SLOW_HOLDER_WAIT: Span = Span::from_secs(2);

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
        let took = Clock.instant().since(began);
        if took > LATE {
            tracing::info!("the cluster was slow, so the restart is announced again");
            self.repeat_and_linger(&notice, took.min(notice.linger)).await;
        } else {
            sleep(notice.linger.as_duration()).await;
        }
        // A holder that got no CPU time during the delay would give up its lease while the daemon
        // is down. Without a new announcement, waiting for it would use up the others' extension.
        while let Some(lease) = self.lease_of_slow_holder(node) {
            if Clock.instant().since(began) >= SLOW_HOLDER_WAIT {
                return tracing::info!(%lease, "stopping although a holder lacks the extension");
            }
            tracing::info!(%lease, "waiting for the holder of a lease to learn of the restart");
            self.repeat_and_linger(&notice, notice.linger).await;
        }
    }

    /// Resolves when leases depend on a quick restart, and the stop would wait for the cluster in
    /// vain. This happens to the last daemons when all hosts restart at once.
    pub(crate) async fn until_stop_is_urgent(&self) {
        while !(self.status().is_isolated() && self.view().awaits_next_boot(Clock.instant())) {
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Repeats the announcement, and gives the holders time to fetch their new deadlines.
    async fn repeat_and_linger(&self, notice: &RestartNotice, within: Span) {
        // The repetition runs within this delay, so it costs nothing if the cluster is slow.
        let mut holders_informed = sleep(notice.linger.as_duration());
        if self.submit(notice.operation.clone(), None, within).await.is_ok() {
            holders_informed = sleep(notice.linger.as_duration());
        }
        holders_informed.await;
    }

    /// Returns a lease of `node` whose holder polls, but has not fetched the extension.
    fn lease_of_slow_holder(&self, node: NodeId) -> Option<LeaseId> {
        let (view, polls) = (self.view(), self.polls());
        let mut leases = polls.unextended(Clock.instant()).filter_map(|id| view.machine.lease(id));
        leases.find(|lease| lease.node == node).map(|lease| lease.id)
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
