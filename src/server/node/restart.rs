//! Announces a planned restart, and decides how long the stop waits for the cluster to accept it.
//!
//! `replica/leases/restart.rs` defines the announcement.

use std::time::Duration;

use tokio::time::sleep;

use super::{Clock, Node};
use crate::base::{Span, limits};
use crate::engine::replica::{PromiseState, RequestError};

/// Longest wait for a slow cluster. The announcement counts from its submission, so a later one
/// would leave too little time for the restart.
const SLOW_CLUSTER_WAIT: Span = limits::RESTART_TTL.divided_by(2);
/// Time between two checks of the leases during that wait.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

impl Node {
    /// Announces that this daemon stops, and resolves when the holders of short leases know that
    /// these outlast a restart. Gives up if the cluster does not agree `within` this time, but
    /// waits up to 5 s while none of those leases is at risk.
    pub async fn announce_restart(&self, within: Span) {
        let node = self.status().replica.node;
        let Some(notice) = self.view().restart_notice(node, Clock.instant()) else { return };
        let give_up = async {
            sleep(within.as_duration()).await;
            tracing::info!("the cluster has not accepted the announcement of the restart yet");
            while self.can_wait() {
                sleep(CHECK_INTERVAL).await;
            }
        };
        let reason = tokio::select! {
            result = self.submit(notice.operation, None, within.max(SLOW_CLUSTER_WAIT)) => {
                match result {
                    Ok(_) => return sleep(notice.linger.as_duration()).await,
                    Err(RequestError::OutcomeUnknown) => "the cluster has not responded".to_owned(),
                    Err(error) => error.to_string(),
                }
            }
            () = give_up => "a lease is at risk, and the cluster has not responded".to_owned(),
        };
        tracing::warn!(reason, "short leases may not outlast a restart");
    }

    /// Returns true if a short lease is active and none is at risk. The next start can adopt a
    /// lease only if this daemon has stopped before the lease is lost.
    fn can_wait(&self) -> bool {
        let (view, now) = (self.view(), Clock.instant());
        let short_leases = view.machine.leases().filter(|lease| lease.waits_for_restart());
        let promises = short_leases.filter_map(|lease| view.promises.promise(lease.id, now));
        let states: Vec<PromiseState> = promises.map(|promise| promise.state).collect();
        states.contains(&PromiseState::Active) && !states.contains(&PromiseState::AtRisk)
    }
}
