//! Reads the clocks of the process. No other file reads real time for a node.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;

use nix::time::{ClockId, clock_gettime};
use quorumd_base::{Instant, KernelClocks, Span, WallMillis};
use quorumd_engine::replica::{Moment, Now};
use quorumd_support::os::{kernel_boot_id, millis_since_1970, random_u64};
use serde::{Deserialize, Serialize};

/// The longest suspension that any reading has shown, in microseconds. A single reading is too
/// short by the time between two calls, and would let the result jump back.
static SUSPENDED: AtomicU64 = AtomicU64::new(0);

/// Identifies the kernel's boot. If that is hidden, no other process seems to share the kernel.
static KERNEL: LazyLock<u64> = LazyLock::new(|| {
    let id = kernel_boot_id().ok().map(|id| id.replace('-', ""));
    let number = id.and_then(|id| u64::from_str_radix(id.get(..16)?, 16).ok());
    number.unwrap_or_else(random_u64)
});

/// A time of this host, which later processes can compare with their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reading {
    /// The boot of the kernel, from which `uptime_ms` counts.
    pub(crate) kernel: u64,
    pub(crate) uptime_ms: u64,
    pub(crate) wall_ms: u64,
}

impl Reading {
    pub(crate) fn wall(self) -> WallMillis {
        WallMillis(self.wall_ms)
    }

    pub(crate) fn has_kernel_of(self, other: Self) -> bool {
        self.kernel == other.kernel
    }

    /// Returns the time since `earlier`, or zero. Only across a reboot does it depend on the wall
    /// clock, which somebody may have set.
    pub(crate) fn since(self, earlier: Self) -> Span {
        let millis = if self.has_kernel_of(earlier) {
            self.uptime_ms.saturating_sub(earlier.uptime_ms)
        } else {
            self.wall_ms.saturating_sub(earlier.wall_ms)
        };
        Span::from_micros(millis.saturating_mul(1_000))
    }

    pub(crate) fn plus(self, span: Span) -> Self {
        let later = |millis: u64| millis.saturating_add(span.as_millis());
        Self { uptime_ms: later(self.uptime_ms), wall_ms: later(self.wall_ms), ..self }
    }
}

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
    pub(crate) fn reading(self) -> Reading {
        let uptime_ms = read(ClockId::CLOCK_BOOTTIME).as_millis();
        Reading { kernel: *KERNEL, uptime_ms, wall_ms: millis_since_1970(SystemTime::now()) }
    }
}

fn read(clock: ClockId) -> Span {
    let time = clock_gettime(clock).expect("Linux has had these clocks since 2.6.39");
    Span::from_duration(time.into())
}
