//! Carries out the announcements of a planned restart, as `replica/leases/restart.rs` decides.

use quorumd_base::{Span, limits, log};
use quorumd_engine::replica::{PlannedRestart, RestartAction, StopReason};
use quorumd_engine::state::Sidecar;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::Node;
use crate::node::process::clock::Clock;

/// After this many election timeouts without a leader, a daemon that stops no longer expects one.
const LEADERLESS_TIMEOUTS_MAX: u64 = 4;

impl Node {
    /// Announces that this daemon stops, and resolves when it should. A healthy cluster responds
    /// `within` this time, even if it needs an election.
    pub async fn announce_restart(&self, sidecar: Sidecar, within: Span) -> StopReason {
        let replica = &self.status().replica;
        // The only voter is silent only while its disk is slow, and the next start needs that disk.
        let is_majority = replica.membership.is_quorum(|node| node == replica.node);
        let within = if is_majority && !replica.disk_full { limits::RESTART_TTL } else { within };

        let mut restart =
            PlannedRestart::new(replica.node, replica.boot, sidecar, within, Clock.instant());
        // Dropping the tasks abandons the announcements that are still pending.
        let mut announcements = JoinSet::new();
        let mut last_error = None;

        let stop_reason = loop {
            let status = self.status();
            let is_isolated = || status.is_isolated();
            let step = restart.step(&self.view(), &self.polls(), is_isolated, Clock.moment());
            match step {
                RestartAction::Announce(operation) => {
                    let node = self.clone();
                    let timeout = limits::RESTART_TTL;
                    announcements
                        .spawn(async move { node.submit(*operation, None, timeout).await });
                }
                RestartAction::Wait => {}
                RestartAction::Stop(stop_reason) => break stop_reason,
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
        let mut leader_seen = Clock.instant();
        loop {
            let status = self.status();
            let now = Clock.instant();
            if status.replica.leader.is_some() {
                leader_seen = now;
            }

            // Silent peers keep their links for seconds, but they elect no leader.
            let leaderless_max = status.replica.election_timeout.times(LEADERLESS_TIMEOUTS_MAX);
            let has_no_majority = stop_reason == StopReason::NoMajority
                || status.is_isolated()
                || now.since(leader_seen) >= leaderless_max;
            if has_no_majority && self.view().awaits_next_boot(now) {
                return;
            }
            sleep(PlannedRestart::STEP_EVERY.as_duration()).await;
        }
    }
}
