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
    at: Instant,
    clocks: Clocks,
    /// The voters of that time whose clocks are still unknown.
    absent: BTreeSet<NodeId>,
    shortfall: Option<Shortfall>,
}

/// Shows that a rise may have been too short.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shortfall {
    /// The rise was too short unless the numbers have reached this time.
    pub(super) least: WallMillis,
    /// When the absent voter connected, which was after the end of any lost history.
    pub(super) time: WallMillis,
}

impl LastRise {
    pub(super) fn new(clocks: Clocks, members: &Membership, at: Instant) -> Self {
        let absent =
            members.voters().iter().copied().filter(|voter| !clocks.knows(*voter)).collect();
        Self { at, clocks, absent, shortfall: None }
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

        let earliest = WallMillis(time.0.saturating_sub(TOLERANCE_MILLIS));
        if Some(earliest) > before {
            let least = WallMillis(earliest.0.saturating_sub(now.since(self.at).as_millis()));
            self.shortfall = Some(Shortfall { least, time });
        }
    }

    pub(super) fn shortfall(&self) -> Option<Shortfall> {
        self.shortfall
    }
}
