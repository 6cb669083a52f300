//! Reads the clocks of the process. No other file reads real time for a node.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;

use nix::time::{ClockId, clock_gettime};
use quorumd_base::{Instant, KernelClocks, Span, WallMillis};
use quorumd_engine::replica::{Moment, Now};
use quorumd_support::os::millis_since_1970;

/// The longest suspension that any reading has shown, in microseconds. A single reading is too
/// short by the time between two calls, and would let the result jump back.
static SUSPENDED: AtomicU64 = AtomicU64::new(0);

/// The clocks of this process.
#[derive(Clone, Copy, Debug, Default)]
pub struct Clock;

impl Clock {
    /// Returns this host's monotonic time: see [`KernelClocks::instant`].
    pub fn instant(self) -> Instant {
        self.moment().instant
    }

    /// Returns that time together with the one that NTP slews, by which most callers count.
    pub(crate) fn moment(self) -> Moment {
        let read = |clock| {
            let time = clock_gettime(clock).expect("Linux has had these clocks since 2.6.39");
            Span::from_duration(time.into())
        };
        // In this order, a pause between two calls never looks like a suspension.
        let boottime = read(ClockId::CLOCK_BOOTTIME);
        let monotonic = read(ClockId::CLOCK_MONOTONIC);
        let clocks = KernelClocks { raw: read(ClockId::CLOCK_MONOTONIC_RAW), monotonic, boottime };
        let seen = clocks.suspended().as_micros();
        let mut suspended = SUSPENDED.load(Ordering::Relaxed);
        if seen > suspended {
            suspended = SUSPENDED.fetch_max(seen, Ordering::Relaxed).max(seen);
        }
        let instant = clocks.instant(Span::from_micros(suspended));
        Moment { instant, slewed: Instant::ZERO + monotonic }
    }

    /// Returns the time of both clocks.
    pub fn now(self) -> Now {
        let wall = WallMillis(millis_since_1970(SystemTime::now()));
        Now { instant: self.instant(), wall }
    }
}
