//! When a job was last due, also in the nights in which the clocks change.
//!
//! A job that runs in every hour is due whenever the wall clock shows one of its times. For any
//! other job, a time that the clock shows twice is due the first time, and a time that it skips is
//! due at the moment of the jump.

use std::ops::RangeInclusive;
use std::time::Duration;

use jiff::civil::{DateTime, date};
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};
use jiff::{SignedDuration, Timestamp};

use super::calendar::Calendar;

/// Intervals count from here. It is a Monday, so that `7d` is a week of the calendar.
const ORIGIN: DateTime = date(1970, 1, 5).at(0, 0, 0, 0);
const SECOND: SignedDuration = SignedDuration::from_secs(1);
/// The lengths of a day, with the changes of the clocks.
const DAY: RangeInclusive<SignedDuration> =
    SignedDuration::from_hours(22)..=SignedDuration::from_hours(26);
/// A job may be one interval late before it is overdue, within these bounds.
const SLACK_MIN: SignedDuration = SignedDuration::from_secs(5);
const SLACK_MAX: SignedDuration = SignedDuration::from_mins(15);
/// On a wall clock, such a short interval would pause during the repeated hour.
const INTERVAL_IN_UTC_MAX: Duration = Duration::from_hours(1);

/// The times at which a job is due.
#[derive(Clone, Debug)]
pub(crate) enum Schedule {
    Calendars(Vec<Calendar>),
    Every(Duration),
}

impl Schedule {
    /// Returns true if the due times depend on the time zone of the job.
    pub(super) fn needs_zone(&self) -> bool {
        match self {
            Self::Calendars(calendars) => calendars.iter().any(|it| it.zone.is_none()),
            Self::Every(interval) => *interval > INTERVAL_IN_UTC_MAX,
        }
    }

    /// Returns the latest due time that is not after `now`.
    pub(super) fn last_due(&self, now: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
        match self {
            Self::Calendars(calendars) => {
                let last_due = |calendar: &Calendar| {
                    let zone = calendar.zone.as_ref().unwrap_or(zone);
                    if calendar.has_every_hour() {
                        return last_shown(calendar, now, zone);
                    }
                    first_reached(calendar.latest(highest_shown(now, zone)?)?, zone)
                };
                calendars.iter().filter_map(last_due).max()
            }
            Self::Every(interval) if *interval <= INTERVAL_IN_UTC_MAX => {
                Offset::UTC.to_timestamp(round_down(Offset::UTC.to_datetime(now), *interval)?).ok()
            }
            Self::Every(interval) => {
                first_reached(round_down(highest_shown(now, zone)?, *interval)?, zone)
            }
        }
    }

    /// Returns the due time for which a job must have run at `now`. After an edit of the schedule,
    /// that is its `last` one if the new one only moves it: by less than half an interval, or for
    /// a daily job, within the same day.
    pub(super) fn owed(
        &self,
        now: Timestamp,
        zone: &TimeZone,
        last: Option<(Timestamp, &TimeZone)>,
    ) -> Option<Timestamp> {
        let due = self.last_due(now, zone)?;
        let is_from_another_schedule = |last| last < due && self.last_due(last, zone) != Some(last);
        let Some((last, last_zone)) = last.filter(|(it, _)| is_from_another_schedule(*it)) else {
            return Some(due);
        };
        let interval = self.last_due(due - SECOND, zone).map(|before| due.duration_since(before));
        let is_moved = match interval {
            Some(interval) if !DAY.contains(&interval) => due.duration_since(last) < interval / 2,
            _ => zone.to_datetime(due).date() <= last_zone.to_datetime(last).date(),
        };
        Some(if is_moved { last } else { due })
    }

    /// Returns the first due time after `now`, to the second, unless it is years away.
    pub(super) fn next_due(&self, now: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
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

/// Returns the latest moment until `now` at which the wall clock has shown a time of `calendar`.
fn last_shown(calendar: &Calendar, now: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
    let mut limit = now;
    loop {
        let offset = zone.to_offset(limit);
        let found = offset.to_timestamp(calendar.latest(offset.to_datetime(limit))?).ok()?;

        // The offset is valid back to the last change of the clocks, which may be at `limit`.
        let change = zone.preceding(limit + SignedDuration::from_nanos(1)).next();
        match change.map(|change| change.timestamp()) {
            Some(changed) if changed > found => limit = changed - SECOND,
            _ => return Some(found),
        }
    }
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

    fn at(time: &str) -> Timestamp {
        format!("2027-10-{time}:00Z").parse().unwrap()
    }

    fn calendar(text: &str) -> Schedule {
        Schedule::Calendars(vec![text.parse().unwrap()])
    }

    #[test]
    fn only_a_job_of_every_hour_runs_again_in_the_repeated_hour() {
        let berlin = TimeZone::get("Europe/Berlin").unwrap();
        for (text, now, wanted) in [
            ("minutely", "31T01:10", "31T01:10"),
            ("30 * * * *", "31T00:40", "31T00:30"),
            ("30 * * * *", "31T01:10", "31T00:30"),
            ("30 * * * *", "31T02:10", "31T01:30"),
            ("30 2 * * *", "31T02:10", "31T00:30"),
        ] {
            assert_eq!(calendar(text).last_due(at(now), &berlin), Some(at(wanted)), "{text} {now}");
        }
    }

    #[test]
    fn only_a_job_at_a_fixed_time_makes_up_for_the_skipped_hour() {
        let berlin = TimeZone::get("Europe/Berlin").unwrap();
        let at = |time: &str| format!("2027-03-28T{time}:00Z").parse().unwrap();
        for (text, now, wanted) in [
            ("30 */1 * * *", "01:00", "00:30"),
            ("*:30", "01:29", "00:30"),
            ("*:30", "01:30", "01:30"),
            ("hourly", "01:00", "01:00"),
            ("30 2 * * *", "01:40", "01:00"),
        ] {
            assert_eq!(calendar(text).last_due(at(now), &berlin), Some(at(wanted)), "{text} {now}");
        }
    }

    #[test]
    fn an_edit_of_the_schedule_neither_repeats_nor_drops_a_run() {
        for (text, zone, now, wanted) in [
            ("20:00", "UTC", "05T21:00", "05T02:30"),
            ("20:00", "UTC", "06T21:00", "06T20:00"),
            ("01:00", "UTC", "06T01:00", "06T01:00"),
            ("02:30", "America/New_York", "05T07:00", "05T02:30"),
            ("02:30", "Asia/Tokyo", "05T18:00", "05T17:30"),
            ("02,04:30", "UTC", "05T04:30", "05T04:30"),
            ("*:40", "UTC", "05T02:41", "05T02:30"),
            ("*:40", "UTC", "05T03:41", "05T03:40"),
            ("30 2 6 * *", "UTC", "06T03:00", "05T02:30"),
            ("30 2 30 * *", "UTC", "30T03:00", "30T02:30"),
        ] {
            let (zone, last) = (TimeZone::get(zone).unwrap(), (at("05T02:30"), &TimeZone::UTC));
            let owed = calendar(text).owed(at(now), &zone, Some(last));
            assert_eq!(owed, Some(at(wanted)), "{text} {now}");
        }
    }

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
