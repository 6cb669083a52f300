//! Reads the clocks of the process. No other file reads real time for a node.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;

use nix::time::{ClockId, clock_gettime};
use quorumd_base::{Instant, KernelClocks, Span, WallMillis};
use quorumd_engine::replica::{Moment, Now};
use quorumd_engine::split_brain::HostTime;
use quorumd_support::os::{kernel_boot_id, millis_since_1970, random_u64};

/// The longest suspension that any reading has shown, in microseconds. A single reading is too
/// short by the time between two calls, and would let the result jump back.
static SUSPENDED: AtomicU64 = AtomicU64::new(0);

/// Identifies the kernel's boot. If that is hidden, no other process seems to share the kernel.
static KERNEL: LazyLock<u64> = LazyLock::new(|| {
    let id = kernel_boot_id().ok().map(|id| id.replace('-', ""));
    let number = id.and_then(|id| u64::from_str_radix(id.get(..16)?, 16).ok());
    number.unwrap_or_else(random_u64)
});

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

    /// Returns the time for a file. NTP steers its uptime, so that two hosts agree on long spans.
    pub(crate) fn host_time(self) -> HostTime {
        let uptime_ms = read(ClockId::CLOCK_BOOTTIME).as_millis();
        HostTime { kernel: *KERNEL, uptime_ms, wall_ms: millis_since_1970(SystemTime::now()) }
    }
}

fn read(clock: ClockId) -> Span {
    let time = clock_gettime(clock).expect("Linux has had these clocks since 2.6.39");
    Span::from_duration(time.into())
}
