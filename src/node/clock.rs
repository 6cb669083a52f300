//! Reads the clocks of the process. No other file reads real time for a node.

use std::time::SystemTime;

use rustix::time::{ClockId, clock_gettime};

use crate::base::{Instant, WallMillis};
use crate::os::millis_since_1970;
use crate::replica::Now;

/// The clocks of this process.
///
/// `CLOCK_BOOTTIME` also runs during suspend (clock_gettime(2)). Otherwise a lease would look valid
/// after the host was suspended.
#[derive(Clone, Copy, Debug, Default)]
pub struct Clock;

impl Clock {
    /// Returns this host's monotonic time.
    pub fn instant(self) -> Instant {
        let time = clock_gettime(ClockId::Boottime);
        let secs = u64::try_from(time.tv_sec).unwrap_or(0);
        let micros = u64::try_from(time.tv_nsec).unwrap_or(0) / 1_000;
        Instant::from_micros(secs * 1_000_000 + micros)
    }

    /// Returns the time of both clocks.
    pub fn now(self) -> Now {
        let wall = WallMillis(millis_since_1970(SystemTime::now()));
        Now { instant: self.instant(), wall }
    }
}
