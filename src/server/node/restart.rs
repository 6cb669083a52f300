//! Carries out the announcements of a planned restart, as `replica/leases/restart.rs` decides.

use quorumd_base::{Span, limits, log};
use quorumd_engine::replica::{PlannedRestart, RestartStep, StopReason};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::{Clock, Node};

impl Node {
    /// Announces that this daemon stops, and resolves when it should. A healthy cluster responds
    /// `within` this time, even if it needs an election.
    pub async fn announce_restart(&self, within: Span) -> StopReason {
        let replica = &self.status().replica;
        let mut restart = PlannedRestart::new(replica.node, replica.boot, within, Clock.instant());
        // Dropping the tasks abandons the announcements that are still pending.
        let mut announcements = JoinSet::new();
        let mut last_error = None;

        let stop_reason = loop {
            let status = self.status();
            let is_isolated = || status.is_isolated();
            let step = restart.step(&self.view(), &self.polls(), is_isolated, Clock.instant());
            match step {
                RestartStep::Announce(operation) => {
                    let node = self.clone();
                    let timeout = limits::RESTART_TTL;
                    announcements
                        .spawn(async move { node.submit(*operation, None, timeout).await });
                }
                RestartStep::Wait => {}
                RestartStep::Stop(stop_reason) => break stop_reason,
            }

            // The time for the holders begins with the step that sees the first acceptance.
            tokio::select! {
                Some(Ok(result)) = announcements.join_next() => {
                    last_error = result.err().or(last_error);
                }
                () = sleep(PlannedRestart::STEP_EVERY.as_duration()) => {}
            }
        };

        let reason = match stop_reason {
            StopReason::Ready => return stop_reason,
            StopReason::NoMajority => "no majority responds",
            StopReason::TimedOut => "the cluster or the holder of a lease was too slow",
        };
        let error = last_error.map(log::display);
        log::warn!(reason, error, "short leases may not outlast a restart");
        stop_reason
    }

    /// Resolves when leases depend on a quick restart, and the stop would wait for the cluster in
    /// vain. This happens to the last daemons when all hosts restart at once.
    pub(crate) async fn until_stop_is_urgent(&self, stop_reason: StopReason) {
        // Silent peers keep their links for seconds, so only the announcement has noticed them.
        let has_no_majority =
            || stop_reason == StopReason::NoMajority || self.status().is_isolated();
        while !(has_no_majority() && self.view().awaits_next_boot(Clock.instant())) {
            sleep(PlannedRestart::STEP_EVERY.as_duration()).await;
        }
    }
}
