//! Announces a planned restart, and decides how long the stop waits for the cluster to accept it
//! and for the holders of leases to learn of it.
//!
//! `replica/leases/restart.rs` defines the announcement.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::sleep;

use super::{Clock, Node};
use crate::base::{Instant, LeaseId, NodeId, Span, limits};
use crate::engine::replica::{PromiseState, RequestError, RestartNotice};

/// Longest wait for a slow cluster. The announcement counts from its submission, so a later one
/// would leave too little time for the restart.
const SLOW_CLUSTER_WAIT: Span = limits::RESTART_TTL.divided_by(2);
/// Time from the start of the stop until it no longer waits for slow holders. The longest short
/// lease delays every stop by as much, so the other holders keep enough time for the restart.
const SLOW_HOLDER_WAIT: Span = limits::RESTART_TTL.divided_by(5);
/// Time between two checks of the leases during these waits.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// An announcement that takes longer than this is repeated, to regain the time that it took.
const LATE: Span = Span::from_millis(250);

/// The leases whose holders have not received the extended deadline yet, each with the longest
/// validity that an ordinary renewal gives. Empty until the daemon stops.
#[derive(Debug, Default)]
pub(super) struct UninformedHolders(Mutex<BTreeMap<LeaseId, Span>>);

impl UninformedHolders {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<LeaseId, Span>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Node {
    /// Announces that this daemon stops, and resolves when the holders of short leases know that
    /// these outlast a restart. Gives up if the cluster does not agree `within` this time, but
    /// waits up to 5 s while none of those leases is at risk.
    pub async fn announce_restart(&self, within: Span) {
        let (node, began) = (self.status().replica.node, Clock.instant());
        let Some(notice) = self.view().restart_notice(node, began) else { return };
        // Before the submission, because streams report the extension as soon as it is applied.
        self.track_holders(node);
        if let Err(reason) = self.submit_restart_notice(&notice, within).await {
            return tracing::warn!(reason, "short leases may not outlast a restart");
        }
        let RestartNotice { operation, linger } = notice;
        // The repetition runs within this delay, so it costs nothing if the cluster is still slow.
        let mut holders_informed = sleep(linger.as_duration());
        let took = Clock.instant().since(began);
        if took > LATE && self.submit(operation, None, took.min(linger)).await.is_ok() {
            tracing::info!("the cluster was slow, so the restart was announced again");
            holders_informed = sleep(linger.as_duration());
        }
        holders_informed.await;
        self.wait_for_slow_holders(began + SLOW_HOLDER_WAIT).await;
    }

    /// Notes that the holder of `lease` is being told that the lease is valid for this time.
    pub(crate) fn validity_reported(&self, lease: LeaseId, valid_for: Span) {
        let mut uninformed = self.shared.uninformed_holders.lock();
        if uninformed.get(&lease).is_some_and(|&ordinary| valid_for > ordinary) {
            uninformed.remove(&lease);
        }
    }

    fn track_holders(&self, node: NodeId) {
        let view = self.view();
        let short = view.machine.leases().filter(|it| it.node == node && it.waits_for_restart());
        *self.shared.uninformed_holders.lock() =
            short.map(|it| (it.id, it.ttl.less(limits::promise_margin(it.ttl)))).collect();
    }

    /// Keeps serving until every holder has the extended deadline. A holder that got no CPU time
    /// during the usual delay would otherwise give up its lease while the daemon is down.
    async fn wait_for_slow_holders(&self, until: Instant) {
        let must_wait = || Clock.instant() < until && self.has_uninformed_holder();
        if must_wait() {
            tracing::info!("waiting for the holders of short leases to learn of the restart");
        }
        while must_wait() {
            sleep(CHECK_INTERVAL.min(until.since(Clock.instant()).as_duration())).await;
        }
    }

    fn has_uninformed_holder(&self) -> bool {
        let (view, now) = (self.view(), Clock.instant());
        self.shared.uninformed_holders.lock().keys().any(|&lease| {
            view.promises.promise(lease, now).is_some_and(|it| it.state != PromiseState::Lost)
        })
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
