//! Converts times of the wall clock, and counts those before 1970 as its beginning.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Returns the time from the beginning of 1970 to `time`.
pub fn since_1970(time: SystemTime) -> Duration {
    time.duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Returns `time` as the API and the stored records have it.
pub fn millis_since_1970(time: SystemTime) -> u64 {
    u64::try_from(since_1970(time).as_millis()).unwrap_or(u64::MAX)
}
