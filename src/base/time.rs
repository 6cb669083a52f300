//! Time as plain numbers. Code below `node/` cannot read a clock; it receives the time as an
//! argument.
//!
//! `node/process/clock.rs` reads the clocks of a real process. The simulator has simulated clocks.

use core::time::Duration;
use std::fmt;
use std::ops::{Add, AddAssign, Sub};

use crate::mutant;

/// A point in time on one node's monotonic clock, in microseconds since an arbitrary start. See
/// [`KernelClocks`] for the clock. Instants of different nodes cannot be compared.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Instant(u64);

/// A duration in microseconds.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Span(u64);

/// Readings of the kernel's clocks (clock_gettime(2)), each as the time since its start.
#[derive(Clone, Copy, Debug)]
pub struct KernelClocks {
    /// `CLOCK_MONOTONIC_RAW`, which runs at the rate of the hardware.
    pub raw: Span,
    /// `CLOCK_MONOTONIC`, which NTP may slew by up to a tenth.
    pub monotonic: Span,
    /// `CLOCK_BOOTTIME`: the same, plus the time during which the host was suspended.
    pub boottime: Span,
}

impl KernelClocks {
    /// Returns for how long the host has been suspended.
    pub const fn suspended(self) -> Span {
        self.boottime.less(self.monotonic)
    }

    /// Returns the time by which leases are counted. NTP must not steer it, because a slew exceeds
    /// the margin of a lease. It includes the time `suspended`, because a lease must not look valid
    /// after the host has slept.
    pub fn instant(self, suspended: Span) -> Instant {
        mutant!(SteeredClock, return Instant::ZERO + self.boottime);
        Instant::ZERO + self.raw + suspended
    }
}

impl Instant {
    /// The start of the clock.
    pub const ZERO: Instant = Instant(0);

    /// Returns the instant `micros` microseconds after the start of the clock.
    pub const fn from_micros(micros: u64) -> Self {
        Self(micros)
    }

    /// Returns the microseconds since the start of the clock.
    pub const fn as_micros(self) -> u64 {
        self.0
    }

    /// Returns the time from `earlier` to this instant, or zero when `earlier` is not earlier.
    pub const fn since(self, earlier: Instant) -> Span {
        Span(self.0.saturating_sub(earlier.0))
    }
}

impl Span {
    /// A duration of zero.
    pub const ZERO: Span = Span(0);

    /// Returns a span of `micros` microseconds.
    pub const fn from_micros(micros: u64) -> Self {
        Self(micros)
    }

    /// Returns a span of `millis` milliseconds, or the longest possible span on overflow.
    pub const fn from_millis(millis: u64) -> Self {
        Self(millis.saturating_mul(1_000))
    }

    /// Returns a span of `secs` seconds, or the longest possible span on overflow.
    pub const fn from_secs(secs: u64) -> Self {
        Self(secs.saturating_mul(1_000_000))
    }

    /// Returns the span in microseconds.
    pub const fn as_micros(self) -> u64 {
        self.0
    }

    /// Returns the span in milliseconds, rounded down, so that rounding never extends a lease
    /// deadline.
    pub const fn as_millis(self) -> u64 {
        self.0 / 1_000
    }

    /// Returns the span for a timer.
    pub const fn as_duration(self) -> Duration {
        Duration::from_micros(self.0)
    }

    /// Returns the whole microseconds of a duration, or the longest span if they are too many.
    pub fn from_duration(duration: Duration) -> Self {
        Self(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX))
    }

    /// Returns the span multiplied by `factor`, or the longest possible span on overflow.
    #[must_use]
    pub const fn times(self, factor: u64) -> Self {
        Self(self.0.saturating_mul(factor))
    }

    /// Returns the span divided by `parts`, rounded down. Panics when `parts` is zero.
    #[must_use]
    pub const fn divided_by(self, parts: u64) -> Self {
        assert!(parts > 0, "a span cannot be divided by zero");
        Self(self.0 / parts)
    }

    /// Returns the span minus `other`, or zero when `other` is longer.
    #[must_use]
    pub const fn less(self, other: Span) -> Self {
        Self(self.0.saturating_sub(other.0))
    }
}

impl Add<Span> for Instant {
    type Output = Instant;

    fn add(self, span: Span) -> Instant {
        Instant(self.0.saturating_add(span.0))
    }
}

impl AddAssign<Span> for Instant {
    fn add_assign(&mut self, span: Span) {
        *self = *self + span;
    }
}

impl Sub<Span> for Instant {
    type Output = Instant;

    fn sub(self, span: Span) -> Instant {
        Instant(self.0.saturating_sub(span.0))
    }
}

impl Add for Span {
    type Output = Span;

    fn add(self, other: Span) -> Span {
        Span(self.0.saturating_add(other.0))
    }
}

impl fmt::Display for Instant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", Span(self.0))
    }
}

impl fmt::Debug for Instant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "@{}", Span(self.0))
    }
}

impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let millis = self.0 / 1_000;
        let rest = self.0 % 1_000;
        if rest == 0 { write!(f, "{millis}ms") } else { write!(f, "{millis}.{rest:03}ms") }
    }
}

impl fmt::Debug for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Milliseconds since the Unix epoch, of a wall clock or of the log's clock. The leader stamps each
/// entry with the log's clock (`replica/log_clock.rs`), which never decreases from one entry to the
/// next. It decides how long history and idempotency keys are kept, but never anything about a
/// lease.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct WallMillis(pub u64);

impl WallMillis {
    /// Returns the milliseconds from `earlier` to this time, or zero when `earlier` is not earlier.
    pub const fn since(self, earlier: WallMillis) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// Returns how long ago something was recorded. A time far in the future was recorded under a wrong
/// clock, and counts as long ago: it would otherwise stay recent for weeks.
pub fn age_ms(recorded_ms: u64, now_ms: u64) -> u64 {
    const CLOCK_DIFFERENCE_MAX_MS: u64 = 5 * 60_000;

    if recorded_ms.saturating_sub(now_ms) > CLOCK_DIFFERENCE_MAX_MS {
        return u64::MAX;
    }
    now_ms.saturating_sub(recorded_ms)
}
