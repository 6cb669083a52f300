//! The clock for the validity of leases: `CLOCK_BOOTTIME`, which runs during suspend.
//!
//! `std::time::Instant` stops during suspend (clock_gettime(2)). With that clock, a lock would look
//! valid after its host has been suspended for an hour.

use std::io;
use std::ops::{Add, Sub};
use std::time::Duration;

use quorumd_base::timing::client_validity;
use quorumd_support::os::watch_readable;
use rustix::time::{
    ClockId, Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, clock_gettime,
    timerfd_create, timerfd_settime,
};

/// A point in time, as the time since the host booted, including suspend. Instants of different
/// hosts or boots cannot be compared.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct BootInstant(Duration);

impl BootInstant {
    /// Returns the current time.
    pub fn now() -> Self {
        let time = clock_gettime(ClockId::Boottime);
        let secs = u64::try_from(time.tv_sec).unwrap_or(0);
        let nanos = u32::try_from(time.tv_nsec).unwrap_or(0);
        Self(Duration::new(secs, nanos))
    }

    /// Returns the time from the boot of the host to this instant.
    pub fn since_boot(self) -> Duration {
        self.0
    }

    /// Returns the instant that is `since_boot` after the boot of the host.
    pub fn from_since_boot(since_boot: Duration) -> Self {
        Self(since_boot)
    }

    /// Returns the time from `earlier` to this instant, or zero if `earlier` is later.
    pub fn since(self, earlier: BootInstant) -> Duration {
        self.0.saturating_sub(earlier.0)
    }

    /// Returns until when a lease is valid whose `valid_for_ms` was requested at this instant.
    #[doc(hidden)]
    pub fn plus_validity(self, valid_for: Duration) -> Self {
        self + client_validity(valid_for)
    }

    /// Returns the time until this instant, or zero if it has passed.
    pub fn remaining(self) -> Duration {
        self.since(Self::now())
    }

    /// Waits until this instant has passed, even if it passes during suspend. Needs a tokio runtime
    /// with IO and time drivers. This future may be dropped at any time.
    pub async fn reached(self) {
        if self.remaining().is_zero() || self.timer_fires().await.is_ok() {
            return;
        }
        // A timer of the boot clock needs a file descriptor, and none was left. tokio's timers stop
        // during suspend, so this checks the clock often.
        loop {
            let left = self.remaining();
            if left.is_zero() {
                return;
            }
            tokio::time::sleep(left.min(Duration::from_millis(50))).await;
        }
    }

    async fn timer_fires(self) -> io::Result<()> {
        let timer = timerfd_create(
            TimerfdClockId::Boottime,
            TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC,
        )?;
        let value = Timespec {
            tv_sec: i64::try_from(self.0.as_secs()).unwrap_or(i64::MAX),
            tv_nsec: i64::from(self.0.subsec_nanos()),
        };
        let once = Timespec { tv_sec: 0, tv_nsec: 0 };
        let setting = Itimerspec { it_interval: once, it_value: value };
        timerfd_settime(&timer, TimerfdTimerFlags::ABSTIME, &setting)?;
        let timer = watch_readable(timer)?;
        let _ready = timer.readable().await?;
        Ok(())
    }
}

impl Add<Duration> for BootInstant {
    type Output = BootInstant;

    fn add(self, length: Duration) -> BootInstant {
        BootInstant(self.0.saturating_add(length))
    }
}

impl Sub<Duration> for BootInstant {
    type Output = BootInstant;

    fn sub(self, length: Duration) -> BootInstant {
        BootInstant(self.0.saturating_sub(length))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn instant_is_not_reached_too_early() {
        let point = BootInstant::now() + Duration::from_millis(20);
        point.reached().await;
        assert!(BootInstant::now() >= point);
        assert_eq!(point.remaining(), Duration::ZERO);
        (point - Duration::from_secs(1)).reached().await;
        BootInstant::default().reached().await;
    }
}
