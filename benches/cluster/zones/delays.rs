//! Judges measured delays, and derives from the time of an operation how many of them it waits for.

use std::fmt;
use std::time::Duration;

/// A measured delay may exceed the requested one by a quarter and by this time, in which the
/// threads on its way wake up.
const WAKE_UPS: Duration = Duration::from_micros(400);

/// The speed of the network and of the disks.
#[derive(Clone, Copy, Debug, Default)]
pub struct Delays {
    pub round_trip: Duration,
    pub fsync: Duration,
}

/// The time of an operation, and the delays that were measured beside it.
#[derive(Clone, Copy)]
pub struct Timing {
    pub took: Duration,
    pub delays: Delays,
}

impl Delays {
    pub const fn millis(round_trip: u64, fsync: u64) -> Self {
        Self { round_trip: Duration::from_millis(round_trip), fsync: Duration::from_millis(fsync) }
    }

    /// Returns true if neither of these measured delays is shorter than requested.
    pub fn reach(self, requested: Self) -> bool {
        self.round_trip >= requested.round_trip && self.fsync >= requested.fsync
    }

    /// Returns true if one of these measured delays is so long that it would distort the results.
    pub fn overshoot(self, requested: Self) -> bool {
        let most = |time: Duration| time + time / 4 + WAKE_UPS;
        self.round_trip > most(requested.round_trip) || self.fsync > most(requested.fsync)
    }
}

impl fmt::Display for Delays {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [round_trip, fsync] = [self.round_trip, self.fsync].map(|it| it.as_secs_f64() * 1e3);
        write!(formatter, "round trips of {round_trip:.2} ms and fsyncs of {fsync:.2} ms")
    }
}

/// Returns the round trips and the fsyncs that an operation waits for one after the other: the time
/// that slow links or slow disks add to it, divided by what they add to a single one.
pub fn count(fast: Timing, slow_links: Timing, slow_disks: Timing) -> (f64, f64) {
    let added = |slow: Timing, part: fn(Delays) -> Duration| {
        let delay = part(slow.delays).saturating_sub(part(fast.delays));
        slow.took.saturating_sub(fast.took).div_duration_f64(delay)
    };
    (added(slow_links, |it| it.round_trip), added(slow_disks, |it| it.fsync))
}
