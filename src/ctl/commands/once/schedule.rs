//! When a job was last due, also in the nights in which the clocks change.
//!
//! A time that a wall clock shows twice is due the first time. A time that it skips is due at the
//! moment of the jump, which is when cron starts such a job.

use std::time::Duration;

use jiff::civil::{DateTime, date};
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};
use jiff::{SignedDuration, Timestamp};

use super::calendar::Calendar;

/// Intervals count from here. It is a Monday, so that `7d` is a week of the calendar.
const ORIGIN: DateTime = date(1970, 1, 5).at(0, 0, 0, 0);
const SECOND: SignedDuration = SignedDuration::from_secs(1);

/// The times at which a job is due.
#[derive(Clone, Debug)]
pub(super) enum Schedule {
    Calendars(Vec<Calendar>),
    Every(Duration),
}

impl Schedule {
    /// Returns the latest due time that is not after `now`.
    pub(super) fn last_due(&self, now: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
        match self {
            Self::Calendars(calendars) => {
                let last_due = |calendar: &Calendar| {
                    let zone = calendar.zone.as_ref().unwrap_or(zone);
                    first_reached(calendar.latest(highest_shown(now, zone)?)?, zone)
                };
                calendars.iter().filter_map(last_due).max()
            }
            // On a wall clock, a short interval would pause during the repeated hour.
            Self::Every(interval) if *interval <= Duration::from_hours(1) => {
                Offset::UTC.to_timestamp(round_down(Offset::UTC.to_datetime(now), *interval)?).ok()
            }
            Self::Every(interval) => {
                first_reached(round_down(highest_shown(now, zone)?, *interval)?, zone)
            }
        }
    }
}

fn round_down(time: DateTime, interval: Duration) -> Option<DateTime> {
    let seconds = time.duration_since(ORIGIN).as_secs();
    let excess = seconds.checked_rem_euclid(interval.as_secs().try_into().ok()?)?;
    ORIGIN.checked_add(SignedDuration::from_secs(seconds - excess)).ok()
}

/// Returns the highest time that the wall clock has shown until `now`.
fn highest_shown(now: Timestamp, zone: &TimeZone) -> Option<DateTime> {
    let shown = zone.to_datetime(now);
    let first_time = zone.to_ambiguous_timestamp(shown).earlier().ok()?;
    if first_time == now {
        return Some(shown);
    }
    let jump = zone.following(first_time).next()?.timestamp();
    Some(zone.to_datetime(jump - SECOND))
}

/// Returns the first moment at which the wall clock shows `time` or more.
fn first_reached(time: DateTime, zone: &TimeZone) -> Option<Timestamp> {
    let moments = zone.to_ambiguous_timestamp(time);
    let earlier = moments.earlier().ok()?;
    match moments.offset() {
        AmbiguousOffset::Gap { .. } => Some(zone.following(earlier).next()?.timestamp()),
        _ => Some(earlier),
    }
}
