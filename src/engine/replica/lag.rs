//! Decides whether this node is *behind*: it has stopped applying what the cluster commits.
//!
//! A heartbeat cannot show that, because its commit index ends with what the receiver has
//! acknowledged. So a node that applies nothing *probes*: it requests a read index from the leader.
//!
//! The rule counts responses instead of time. A partition, an election or a pause of this process
//! therefore never makes a node behind, and neither does a cluster that commits nothing.

use quorumd_base::{Index, Instant, ReadContext, Span, log};

use super::{Replica, UnavailableReason};

/// The time without progress before a probe, and between a response and the next probe.
const PROBE_INTERVAL: Span = Span::from_secs(2);
/// A node is behind after this many probes in a row have found entries that it lacks.
const MISSES_MAX: u32 = 3;

/// What this node knows about its progress and that of the cluster.
#[derive(Debug, Default)]
pub(super) struct Lag {
    applied: Index,
    probe_at: Instant,
    /// The probe that has no response yet. Raft repeats it until it is confirmed or aborted.
    probe: Option<ReadContext>,
    /// The number of probes since the last progress that have found missing entries.
    misses: u32,
    /// While this node is behind: the index that it must apply to be current again.
    target: Option<Index>,
}

impl Lag {
    fn note_applied(&mut self, applied: Index, now: Instant) {
        if applied > self.applied {
            self.applied = applied;
            self.misses = 0;
            self.probe_at = now + PROBE_INTERVAL;
        }
        self.target.take_if(|target| *target <= applied);
    }

    fn note_committed(&mut self, committed: Index, now: Instant) {
        self.probe_at = now + PROBE_INTERVAL;
        if committed <= self.applied {
            return;
        }

        // Only a stalled node moves its target, so a busy cluster cannot keep it out of reach.
        self.misses = self.misses.saturating_add(1);
        if self.misses >= MISSES_MAX {
            self.target = Some(committed);
        }
    }

    /// Handles the end of a read index request that has failed.
    pub(super) fn read_aborted(&mut self, context: ReadContext) {
        self.probe.take_if(|probe| *probe == context);
    }
}

impl Replica {
    /// Returns why this node is behind, if it is.
    pub(super) fn behind(&self) -> Option<UnavailableReason> {
        self.lag.target?;
        Some(self.falls_behind().unwrap_or(UnavailableReason::Behind))
    }

    /// Follows this node's progress, and sends a probe if one is due. This needs no timer, because
    /// a node that has a leader receives heartbeats.
    pub(super) fn probe_lag(&mut self, now: Instant) {
        self.update_lag(None, now);
        if self.leadership.leads || self.leadership.leader.is_none() {
            return;
        }

        if self.lag.probe.is_none() && now >= self.lag.probe_at {
            let context = self.next_context();
            self.lag.probe = self.raft.read(now, context).is_ok().then_some(context);
        }
    }

    /// Handles a confirmed read index, which may be the response to a probe.
    pub(super) fn probe_confirmed(&mut self, context: ReadContext, index: Index, now: Instant) {
        if self.lag.probe.take_if(|probe| *probe == context).is_some() {
            self.update_lag(Some(index), now);
        }
    }

    fn update_lag(&mut self, committed: Option<Index>, now: Instant) {
        let was_behind = self.lag.target.is_some();
        let applied = self.view().machine.applied_index();
        self.lag.note_applied(applied, now);
        if let Some(committed) = committed {
            self.lag.note_committed(committed, now);
        }

        if was_behind == self.lag.target.is_some() {
            return;
        }
        self.published.status = true;
        match self.behind() {
            Some(reason) => log::warn!(%applied, %reason, "this node is behind the cluster"),
            None => log::info!(%applied, "this node has caught up with the cluster"),
        }
    }
}

#[cfg(test)]
mod tests {
    use quorumd_base::NodeId;

    use super::*;
    use crate::raft::{Body, Message};
    use crate::replica::Event;
    use crate::replica::tests::cluster::{Cluster, put};
    use crate::wire::PeerMessage;

    const NOTICED_WITHIN: Span = Span::from_secs(8);

    fn behind(cluster: &Cluster, node: NodeId) -> Option<UnavailableReason> {
        cluster.replicas[&node].status().behind
    }

    /// Returns whether a node is behind after each pair of an applied and a committed index.
    fn verdicts<const N: usize>(probes: [(u64, u64); N]) -> [bool; N] {
        let mut lag = Lag::default();
        probes.map(|(applied, committed)| {
            lag.note_applied(Index(applied), Instant::ZERO);
            lag.note_committed(Index(committed), Instant::ZERO);
            lag.target.is_some()
        })
    }

    #[test]
    fn a_node_that_makes_progress_is_not_behind() {
        assert_eq!(verdicts([(1, 10), (1, 20), (2, 30), (2, 40), (3, 50)]), [false; 5]);
    }

    #[test]
    fn a_node_is_behind_until_it_has_applied_what_it_missed() {
        let probes = [(1, 5), (1, 5), (1, 9), (8, 20), (9, 30)];
        assert_eq!(verdicts(probes), [false, false, true, true, false]);
    }

    #[test]
    fn a_full_follower_is_behind_once_the_cluster_goes_on_without_it() {
        let (mut cluster, leader) = Cluster::with_leader();
        let full = cluster.node_other_than(leader);
        cluster.event(full, Event::Disk { full: true });
        cluster.advance(NOTICED_WITHIN);
        assert_eq!(behind(&cluster, full), None);

        cluster.submit(leader, put("k", "v"), NOTICED_WITHIN);
        cluster.advance(NOTICED_WITHIN);
        assert_eq!(behind(&cluster, full), Some(UnavailableReason::OwnDiskFull));

        cluster.event(full, Event::Disk { full: false });
        cluster.advance(Span::from_secs(1));
        assert_eq!(behind(&cluster, full), None);
    }

    #[test]
    fn a_node_with_a_healthy_disk_is_behind_if_only_heartbeats_reach_it() {
        let (mut cluster, leader) = Cluster::with_leader();
        let node = cluster.node_other_than(leader);
        cluster.isolate(node);
        cluster.submit(leader, put("k", "v"), NOTICED_WITHIN);
        cluster.advance(NOTICED_WITHIN);
        assert_eq!(behind(&cluster, node), None, "it is merely partitioned");

        cluster.lose = |message| {
            matches!(message, PeerMessage::Raft(Message { body: Body::AppendRequest { .. }, .. }))
        };
        cluster.heal();
        cluster.advance(NOTICED_WITHIN);
        assert_eq!(behind(&cluster, node), Some(UnavailableReason::Behind));
        assert!(!cluster.replicas[&node].status().ready);
    }

    #[test]
    fn nobody_is_behind_while_all_disks_stall() {
        let (mut cluster, leader) = Cluster::with_leader();
        let nodes = [1, 2, 3].map(NodeId);
        cluster.slow.extend(nodes.map(|node| (node, Span::from_secs(3_600))));
        cluster.submit(leader, put("k", "v"), NOTICED_WITHIN);
        cluster.advance(NOTICED_WITHIN.times(3));
        assert_eq!(nodes.map(|node| behind(&cluster, node)), [None; 3]);
    }
}
