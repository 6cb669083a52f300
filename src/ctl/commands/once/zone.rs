//! Finds the time zone of a job. It needs a name, under which the other hosts find it too.

use std::path::Path;

use jiff::Timestamp;
use jiff::tz::{Offset, TimeZone};

/// Finds a time zone by its name, such as `Europe/Berlin`.
pub(super) fn time_zone(name: &str) -> Result<TimeZone, String> {
    // A container may have no database of zones. Its jobs use UTC, and record that name.
    let is_utc = ["UTC", "Etc/UTC"].iter().any(|utc| utc.eq_ignore_ascii_case(name));
    TimeZone::get(name).ok().or(is_utc.then_some(TimeZone::UTC)).ok_or_else(|| {
        format!("this host has no time zone {name:?}: see `timedatectl list-timezones`")
    })
}

/// Returns the zone of this host, or `None` if its name is unknown.
pub(super) fn zone_of_host() -> Option<TimeZone> {
    match (TimeZone::try_system(), std::env::var("TZ")) {
        (Ok(zone), _) if zone.iana_name().is_some() => Some(zone),
        (Ok(zone), _) => stays_at_utc(&zone).then_some(TimeZone::UTC),
        (Err(_), Ok(name)) => time_zone(&name).ok(),
        // Without this file, the host uses UTC (localtime(5)).
        (Err(_), Err(_)) => (!Path::new("/etc/localtime").exists()).then_some(TimeZone::UTC),
    }
}

fn stays_at_utc(zone: &TimeZone) -> bool {
    let now = Timestamp::now();
    zone.to_offset(now) == Offset::UTC && zone.following(now).next().is_none()
}
