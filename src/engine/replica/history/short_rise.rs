//! Notices that a rise has followed a slow clock, when a voter that was absent from it connects.
//!
//! The leader then *repairs* the rise with a jump (`epoch.rs`). Its followers notice the same, in
//! case one of them leads by then. So a leader appends even a rise that changes nothing.

use std::collections::BTreeSet;

use quorumd_base::{Instant, NodeId, WallMillis, mutant};

use super::clocks::Clocks;
use crate::raft::Membership;

/// Clocks that differ by less both have the correct date.
const TOLERANCE_MILLIS: u64 = 1_000;

/// What this node knew about the clocks at the last rise, and has learned since.
#[derive(Debug)]
pub(super) struct LastRise {
    /// The time that the leader has chosen, unless it knew too few clocks.
    to: Option<WallMillis>,
    at: Instant,
    clocks: Clocks,
    /// The voters of that time whose clocks are still unknown.
    absent: BTreeSet<NodeId>,
    repair: Option<WallMillis>,
}

impl LastRise {
    pub(super) fn new(
        to: Option<WallMillis>,
        clocks: Clocks,
        members: &Membership,
        at: Instant,
    ) -> Self {
        let absent =
            members.voters().iter().copied().filter(|voter| !clocks.knows(*voter)).collect();
        Self { to, at, clocks, absent, repair: None }
    }

    /// Notes the clock in a member's hello.
    pub(super) fn note_clock(
        &mut self,
        peer: NodeId,
        wall: WallMillis,
        members: &Membership,
        now: Instant,
    ) {
        mutant!(SlowRiseStands, return);
        if !self.absent.remove(&peer) {
            return;
        }
        let before = self.clocks.time(members, now);
        self.clocks.record(peer, wall, now);
        let Some(time) = self.clocks.time(members, now) else { return };

        // A follower may have known fewer clocks than the leader, so the rise itself counts too.
        let earliest = WallMillis(time.0.saturating_sub(TOLERANCE_MILLIS));
        let at_rise = WallMillis(earliest.0.saturating_sub(now.since(self.at).as_millis()));
        if Some(earliest) > before && Some(at_rise) > self.to {
            self.repair = Some(time);
        }
    }

    /// Returns the time at which an absent voter has shown that the rise was too short.
    pub(super) fn repair(&self) -> Option<WallMillis> {
        self.repair
    }
}
