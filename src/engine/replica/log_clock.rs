//! The clock of the log: the time with which a leader stamps its entries.
//!
//! Idempotency keys and history are kept for a certain time on this clock. So the clock must not
//! jump when somebody sets the wall clock of a leader wrong, and must not stay wrong afterwards. It
//! continues from the newest stamp in the log at the rate of the leader's monotonic clock. At the
//! same time it approaches the leader's wall clock, by at most a tenth of the time that passes.
//! Only the first entry of a cluster uses the wall clock as it is.
//!
//! The clock does not advance while there is no leader, or under a leader that writes no entry.
//! Keys and history are then kept a little longer. After an idle night and a change of the leader
//! it is hours behind, so entries then carry the wall clock too, for the times that people see.

use quorumd_base::{Instant, Span, WallMillis, mutant};

use super::Now;
use crate::state::Stamp;

/// After this time, the clock continues from a new base. A wrong wall clock can therefore move it
/// at once by only a tenth of this time.
const REBASE_AFTER: Span = Span::from_secs(1);

/// Difference in milliseconds up to which the clock of the log stands for the wall clock.
const AGREES_WITHIN_MILLIS: u64 = 100;

/// Returns the stamp of an entry, given both clocks.
pub(super) fn stamp(log: WallMillis, wall: WallMillis) -> Stamp {
    let differs = log.0.abs_diff(wall.0) > AGREES_WITHIN_MILLIS;
    Stamp { log, wall: differs.then_some(wall) }
}

/// The clock of one leader. Each new leader starts with a new one.
#[derive(Debug, Default)]
pub(super) struct LogClock {
    /// A stamp, and the monotonic time to which it belongs.
    base: Option<(WallMillis, Instant)>,
}

impl LogClock {
    /// Returns the current time without reading the wall clock.
    pub(super) fn steady(&self, newest: WallMillis, now: Instant) -> WallMillis {
        let Some((stamp, at)) = self.base else { return newest };
        WallMillis(stamp.0.saturating_add(now.since(at).as_millis()))
    }

    /// Returns the current time. `newest` is the newest stamp in the log, or zero if there is none.
    pub(super) fn read(&mut self, newest: WallMillis, now: Now) -> WallMillis {
        mutant!(LogClockJumps, return now.wall);
        let (_, at) = *self.base.get_or_insert_with(|| {
            let first = if newest == WallMillis(0) { now.wall } else { newest };
            (first, now.instant)
        });
        let passed = now.instant.since(at);
        let steady = self.steady(newest, now.instant).0;
        let most = passed.as_millis() / 10;
        if newest.0 > steady.saturating_add(most) {
            // More entries of earlier leaders were applied since the last call.
            self.base = Some((newest, now.instant));
            return newest;
        }
        let read = now.wall.0.clamp(steady.saturating_sub(most), steady.saturating_add(most));
        if passed >= REBASE_AFTER {
            self.base = Some((WallMillis(read), now.instant));
        }
        WallMillis(read)
    }
}

#[cfg(test)]
mod tests {
    use quorumd_base::{Instant, WallMillis};
    use quorumd_testkit::caught_by;

    use super::LogClock;
    use crate::replica::Now;

    const YEAR: u64 = 365 * 24 * 3_600 * 1_000;
    const BEGIN: u64 = 56 * YEAR;

    /// Returns a leader's clocks `millis` after its start. Its wall clock is `ahead` milliseconds
    /// fast.
    fn now(millis: u64, ahead: u64) -> Now {
        let instant = Instant::from_micros((7_000 + millis) * 1_000);
        Now { instant, wall: WallMillis(BEGIN + millis + ahead) }
    }

    #[test]
    fn wrong_wall_clock_moves_the_log_clock_only_by_seconds() {
        let mut clock = LogClock::default();
        let mut last = WallMillis(0);
        for millis in (0..200_000).step_by(7) {
            let ahead = if (10_000..70_000).contains(&millis) { 10 * YEAR } else { 0 };
            let read = clock.read(last, now(millis, ahead));
            assert!(read.since(last) <= 200 || last.0 == 0, "a jump from {last:?} to {read:?}");
            last = last.max(read);
            assert!(last.0 <= BEGIN + millis + 7_000, "{last:?} after {millis} ms");
        }
        assert_eq!(last.0, BEGIN + 199_997, "the log follows the corrected wall clock");
    }

    caught_by!(LogClockJumps, wrong_wall_clock_moves_the_log_clock_only_by_seconds());

    #[test]
    fn new_leader_continues_from_the_newest_stamp() {
        let newest = WallMillis(BEGIN);
        let mut clock = LogClock::default();
        let older = WallMillis(BEGIN - 50_000);
        assert_eq!(clock.read(older, now(59_999, 0)), older, "newer entries are not applied yet");
        assert_eq!(clock.read(newest, now(60_000, 0)), newest, "the cluster was down for a minute");
        for millis in (60_000..700_000).step_by(500) {
            clock.read(newest, now(millis, 0));
        }
        assert_eq!(clock.read(newest, now(700_000, 0)), WallMillis(BEGIN + 700_000));
    }
}
