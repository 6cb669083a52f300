//! Converts times of the wall clock, and counts those before 1970 as its beginning.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Returns the time from the beginning of 1970 to `time`.
pub fn since_1970(time: SystemTime) -> Duration {
    time.duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Formats a time since 1970 as in RFC 3339, in UTC. A fraction of a second is shown only if there
/// is one. Returns `None` after the year 9999.
#[cfg(feature = "daemon")]
pub fn rfc3339(since_1970: Duration) -> Option<String> {
    // A `jiff::Timestamp` ends a day before the date of certificates that never expire.
    let time = jiff::civil::date(1970, 1, 1).at(0, 0, 0, 0).checked_add(since_1970).ok()?;
    Some(format!("{time}Z"))
}

/// Formats a time since 1970 for people: as in RFC 3339, with whole seconds.
#[cfg(feature = "daemon")]
pub fn time_text(since_1970: Duration) -> String {
    rfc3339(Duration::from_secs(since_1970.as_secs())).unwrap_or_else(|| "unknown".to_owned())
}

/// Returns `time` as the API and the stored records have it.
pub fn millis_since_1970(time: SystemTime) -> u64 {
    u64::try_from(since_1970(time).as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_formatted_as_in_rfc_3339() {
        let text = |millis| time_text(Duration::from_millis(millis));
        assert_eq!(text(1_798_761_599_900), "2026-12-31T23:59:59Z");
        assert_eq!(text(253_402_300_799_000), "9999-12-31T23:59:59Z");
        assert_eq!(text(u64::MAX), "unknown");
        assert_eq!(rfc3339(Duration::from_millis(250)).unwrap(), "1970-01-01T00:00:00.25Z");
    }
}
