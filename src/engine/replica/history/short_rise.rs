//! Notices that a rise has followed a slow clock, when a voter that was absent from it connects.
//!
//! The leader then *repairs* the rise with a jump (`epoch.rs`). Its followers notice the same, in
//! case one of them leads by then. So a leader appends even a rise that changes nothing.

use std::collections::BTreeSet;

use quorumd_base::{Instant, Span, WallMillis, mutant};

use super::clocks::{Clocks, reached_by_most};
use crate::raft::Membership;
use crate::replica::Now;
use crate::state::EpochStart;

/// Clocks that differ by less both have the correct date.
const TOLERANCE_MILLIS: u64 = 1_000;

/// Times that no revision stands for, such as those of unset clocks, do not differ.
fn is_ahead(one: WallMillis, other: WallMillis) -> bool {
    let [one, other] = [one, other].map(|it| EpochStart::time_at(EpochStart::revision_at(it)));
    one.0.saturating_sub(other.0) > TOLERANCE_MILLIS
}

fn earlier(time: WallMillis, by: Span) -> WallMillis {
    WallMillis(time.0.saturating_sub(by.as_millis()))
}

/// A rise that has stayed behind a voter's clock. Either that clock is fast, or the rise was short.
#[derive(Debug)]
pub(super) struct DoubtfulRise {
    noted: Instant,
    /// The time from the rise to `noted`.
    lag: Span,
    /// The time that the rise has reached, or a later jump. A later rise repairs nothing, because
    /// it ends no watch.
    reached: WallMillis,
    /// What the known clocks of the voters showed at the rise.
    shown: Vec<WallMillis>,
    /// The other voters of that time. One that has lost its disk returns only with the same name.
    absent: BTreeSet<String>,
}

impl DoubtfulRise {
    /// Returns `None` if there is no doubt about the rise to `to`, which is decided or applied now.
    pub(super) fn of(
        to: WallMillis,
        clocks: &Clocks,
        members: &Membership,
        now: Instant,
    ) -> Option<Self> {
        // A follower applies the rise late, and may know more clocks than the leader did. It has
        // witnessed the rise if the estimate, or else the slowest clock, has passed `to` since the
        // first reading.
        let (estimate, shown) = (clocks.time(members, now)?, clocks.shown(members, now));
        let has_passed = |time: &WallMillis| {
            !is_ahead(earlier(*time, clocks.age(now)), to) && !is_ahead(to, *time)
        };
        let followed = [estimate, *shown.iter().min()?].into_iter().find(has_passed)?;
        let lag = Span::from_millis(followed.0.saturating_sub(to.0));

        let shown = Vec::from_iter(shown.iter().map(|it| earlier(*it, lag)));
        let absent = members.voters().iter().filter(|voter| !clocks.knows(**voter));
        let absent = absent.map(|voter| members.members()[voter].name.clone()).collect();
        let is_doubtful = shown.iter().any(|time| is_ahead(*time, to));
        is_doubtful.then_some(Self { noted: now, lag, reached: to, shown, absent })
    }

    /// Notes the clock in the hello of the member with this name.
    pub(super) fn note_clock(&mut self, name: &str, wall: WallMillis, now: Instant) {
        mutant!(SlowRiseStands, return);
        if self.absent.remove(name) {
            self.shown.push(earlier(wall, self.age(now)));
        }
    }

    fn age(&self, now: Instant) -> Span {
        now.since(self.noted) + self.lag
    }

    pub(super) fn note_jump(&mut self, to: WallMillis) {
        self.reached = self.reached.max(to);
    }

    pub(super) fn is_short(&self) -> bool {
        is_ahead(reached_by_most(&self.shown), self.reached)
    }

    /// Returns the time to jump to: the present, unless this node's own clock is behind.
    pub(super) fn repair(&self, now: Now) -> WallMillis {
        let then = reached_by_most(&self.shown);
        let present = WallMillis(then.0.saturating_add(self.age(now.instant).as_millis()));
        present.min(now.wall).max(then)
    }
}

#[cfg(test)]
mod tests {
    use quorumd_base::NodeId;
    use quorumd_testkit::caught_by;

    use super::*;

    const TRUE_TIME: WallMillis = WallMillis(1_800_000_000_000);
    const SLOW: WallMillis = WallMillis(TRUE_TIME.0 - 60_000);

    /// Returns the doubt about a rise to the slow clock of n1, at which these clocks were known.
    fn rise(walls: &[WallMillis], applied_after: Span) -> Option<DoubtfulRise> {
        let (ids, members) = ([1, 2, 3].map(NodeId), crate::fixtures::voters(3));
        let mut clocks = Clocks::default();
        ids.into_iter().zip(walls).for_each(|(id, wall)| clocks.record(id, *wall, Instant::ZERO));
        DoubtfulRise::of(SLOW, &clocks, &members, Instant::ZERO + applied_after)
    }

    #[test]
    fn one_clock_raises_no_doubt() {
        assert!(rise(&[SLOW], Span::ZERO).is_none());
    }

    #[test]
    fn a_follower_with_a_slow_disk_doubts_only_a_rise_that_it_has_witnessed() {
        let lag = Span::from_secs(5);
        let later = |time: WallMillis| WallMillis(time.0 + lag.as_millis());
        assert!(rise(&[SLOW, TRUE_TIME].map(later), Span::ZERO).is_none());

        for (third, is_short) in [(SLOW, false), (TRUE_TIME, true)] {
            let mut rise = rise(&[SLOW, TRUE_TIME], lag).unwrap();
            rise.note_clock("n3", later(third), Instant::ZERO + lag);
            assert_eq!(rise.is_short(), is_short);
        }
    }

    #[test]
    fn a_follower_that_already_knows_the_third_clock_sees_that_the_rise_is_short() {
        assert!(rise(&[SLOW, TRUE_TIME, TRUE_TIME], Span::ZERO).unwrap().is_short());
        assert!(!rise(&[SLOW, SLOW, TRUE_TIME], Span::ZERO).unwrap().is_short());
    }

    caught_by!(SlowRiseStands, only_a_jump_that_reaches_the_time_of_the_rise_repairs_it());

    #[test]
    fn only_a_jump_that_reaches_the_time_of_the_rise_repairs_it() {
        let mut rise = rise(&[SLOW, TRUE_TIME], Span::ZERO).unwrap();
        rise.note_jump(WallMillis(SLOW.0 + 10_000));
        rise.note_clock("a-learner", TRUE_TIME, Instant::ZERO);
        assert!(!rise.is_short());

        rise.note_clock("n3", WallMillis(TRUE_TIME.0 + 9_000), Instant::ZERO + Span::from_secs(9));
        assert!(rise.is_short());
        rise.note_jump(TRUE_TIME);
        assert!(!rise.is_short());
    }
}
