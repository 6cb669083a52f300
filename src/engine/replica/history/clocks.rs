//! Estimates the true time from the wall clocks of the voters.
//!
//! The estimate is the latest time that a quorum of the clocks has reached, so no minority can push
//! it ahead. But it follows a slow clock until enough other clocks are known.

use std::collections::BTreeMap;

use quorumd_base::{Instant, NodeId, Span, WallMillis};

use crate::raft::Membership;

/// An older reading may have drifted, or its clock may have been corrected since.
const RECENT: Span = Span::from_secs(60);

/// The last reading of each member's clock, and when it was taken. A learner may become a voter
/// without another hello.
#[derive(Debug, Default)]
pub(super) struct Clocks {
    readings: BTreeMap<NodeId, (WallMillis, Instant)>,
}

impl Clocks {
    pub(super) fn record(&mut self, node: NodeId, wall: WallMillis, now: Instant) {
        self.readings.insert(node, (wall, now));
    }

    pub(super) fn retain(&mut self, is_known: impl Fn(&NodeId) -> bool) {
        self.readings.retain(|node, _| is_known(node));
    }

    pub(super) fn knows_all(&self, members: &Membership) -> bool {
        members.voters().iter().all(|voter| self.readings.contains_key(voter))
    }

    /// Returns the estimate, or `None` if the known clocks are no quorum.
    pub(super) fn time(&self, members: &Membership, now: Instant) -> Option<WallMillis> {
        let shown = |&(wall, at): &(WallMillis, Instant)| {
            WallMillis(wall.0.saturating_add(now.since(at).as_millis()))
        };
        let is_reached = |time: &WallMillis| {
            members.is_quorum(|voter| self.readings.get(&voter).map(shown) >= Some(*time))
        };
        let of_voters = self.readings.iter().filter(|(node, _)| members.is_voter(**node));
        let of_voters = Vec::from_iter(of_voters.map(|(_, reading)| reading));
        let time = of_voters.iter().copied().map(shown).filter(is_reached).max()?;

        // Old readings only decide between recent ones.
        let recent = of_voters.into_iter().filter(|(_, at)| now.since(*at) <= RECENT);
        let mut recent = Vec::from_iter(recent.map(shown));
        recent.sort_unstable();
        match recent[..] {
            [slowest, .., fastest] => Some(time.clamp(slowest, fastest)),
            _ => Some(time),
        }
    }
}
