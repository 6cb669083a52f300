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
/// A job may be one interval late before it is overdue, within these bounds.
const SLACK_MIN: SignedDuration = SignedDuration::from_secs(5);
const SLACK_MAX: SignedDuration = SignedDuration::from_mins(15);

/// The times at which a job is due.
#[derive(Clone, Debug)]
pub(crate) enum Schedule {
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

    /// Returns the first due time after `now`, to the second, unless it is years away.
    fn next_due(&self, now: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
        let is_due_by = |second| {
            let last = Timestamp::from_second(second).ok().and_then(|at| self.last_due(at, zone));
            last.is_some_and(|last| last > now)
        };
        let mut before = now.as_second();
        let mut after = (0..29).map(|power| before + (1 << power)).find(|at| is_due_by(*at))?;
        while after - before > 1 {
            let middle = before.midpoint(after);
            *(if is_due_by(middle) { &mut after } else { &mut before }) = middle;
        }
        Timestamp::from_second(after).ok()
    }

    /// Returns when a job that has run at `now` is overdue, in milliseconds since 1970. Its starts
    /// may come `late` after its due times, as when cron starts a daily job at three.
    pub(crate) fn overdue_at_ms(
        &self,
        now: Timestamp,
        late: SignedDuration,
        zone: &TimeZone,
    ) -> Option<u64> {
        let next = self.next_due(now, zone)?;
        let interval = self.last_due(now, zone).map_or(SLACK_MAX, |last| next.duration_since(last));
        let slack = late.max(SignedDuration::ZERO) + interval.clamp(SLACK_MIN, SLACK_MAX);
        next.checked_add(slack).ok()?.as_millisecond().try_into().ok()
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_is_overdue_a_little_after_its_next_usual_start() {
        let weekdays = || Schedule::Calendars(vec!["Mon..Fri 02:30".parse().unwrap()]);
        for (schedule, late_hours, wanted) in [
            (Schedule::Every(Duration::from_mins(1)), 0, "2026-12-25T10:02:00Z"),
            (Schedule::Every(Duration::from_hours(24)), 3, "2026-12-26T03:15:00Z"),
            (weekdays(), 0, "2026-12-28T02:45:00Z"),
        ] {
            let friday = "2026-12-25T10:00:20.5Z".parse().unwrap();
            let at = schedule.overdue_at_ms(
                friday,
                SignedDuration::from_hours(late_hours),
                &TimeZone::UTC,
            );
            let at = Timestamp::from_millisecond(at.unwrap().cast_signed()).unwrap();
            assert_eq!(at.to_string(), wanted);
        }
    }
}
