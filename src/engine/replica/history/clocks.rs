//! Estimates the true time from the wall clocks in the voters' hellos.
//!
//! The estimate is the latest time that most of the known clocks have reached, so one fast clock
//! among several never counts. But of two clocks it follows the slower one.

use std::collections::{BTreeMap, BTreeSet};

use quorumd_base::{Instant, NodeId, Span, WallMillis};

use crate::raft::Membership;

/// A reading of some members' clocks, and when each was taken.
///
/// A clock may be corrected or stand still after its reading, so none is kept for a later rise.
#[derive(Clone, Debug, Default)]
pub(super) struct Clocks {
    readings: BTreeMap<NodeId, (WallMillis, Instant)>,
}

impl Clocks {
    pub(super) fn record(&mut self, node: NodeId, wall: WallMillis, now: Instant) {
        self.readings.insert(node, (wall, now));
    }

    pub(super) fn knows(&self, node: NodeId) -> bool {
        self.readings.contains_key(&node)
    }

    pub(super) fn keep_only(&mut self, nodes: &BTreeSet<NodeId>) {
        self.readings.retain(|node, _| nodes.contains(node));
    }

    /// Returns the time since the oldest reading.
    pub(super) fn age(&self, now: Instant) -> Span {
        self.readings.values().map(|(_, at)| now.since(*at)).max().unwrap_or(Span::ZERO)
    }

    /// Returns what the known clocks of the voters show.
    pub(super) fn shown(&self, members: &Membership, now: Instant) -> Vec<WallMillis> {
        let of_voters = self.readings.iter().filter(|(node, _)| members.is_voter(**node));
        of_voters
            .map(|(_, (wall, at))| WallMillis(wall.0.saturating_add(now.since(*at).as_millis())))
            .collect()
    }

    /// Returns the estimate, or `None` if only one of several voters' clocks is known.
    pub(super) fn time(&self, members: &Membership, now: Instant) -> Option<WallMillis> {
        let times = self.shown(members, now);
        let is_enough = times.len() > 1 || members.is_quorum(|voter| self.knows(voter));
        is_enough.then(|| reached_by_most(&times))
    }
}

/// Returns the latest time that most of these have reached. There must be at least one.
pub(super) fn reached_by_most(times: &[WallMillis]) -> WallMillis {
    *times.to_vec().select_nth_unstable((times.len() - 1) / 2).1
}
