//! Calendar expressions as in `OnCalendar=` (systemd.time(7)), with whole seconds, or as in
//! crontab(5).

use std::collections::BTreeSet;
use std::iter::successors;
use std::ops::RangeInclusive;
use std::str::FromStr;

use jiff::civil::{Date, DateTime, Time};
use jiff::tz::TimeZone;

use super::cron;
use super::zone::time_zone;

const SHORTHANDS: [(&[&str], &str); 9] = [
    (&["minutely"], "*:*"),
    (&["hourly", "@hourly"], "*:00"),
    (&["daily", "@daily", "@midnight"], "00:00"),
    (&["weekly"], "Mon"),
    (&["@weekly"], "Sun"),
    (&["monthly", "@monthly"], "*-01"),
    (&["quarterly"], "01/3-01"),
    (&["semiannually", "semi-annually"], "01,07-01"),
    (&["yearly", "annually", "@yearly", "@annually"], "01-01"),
];
const WEEKDAYS: [&str; 7] =
    ["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"];
const FORM: &str = "write [WEEKDAYS] [[YEAR-]MONTH-DAY] [HOUR:MINUTE[:SECOND]] [ZONE], such as \
                    \"Mon..Fri 02:30\" or \"*:0/15\", or five fields as for cron; for an interval, \
                    use --every";

/// The values that one part of a date or time may have.
pub(super) type Values = BTreeSet<i16>;

/// A set of dates and times on a wall clock.
#[derive(Clone, Debug)]
pub(crate) struct Calendar {
    /// Monday is 0.
    weekdays: Values,
    years: Values,
    months: Values,
    /// The last day of a month is also -1.
    days: Values,
    /// True if a date needs only one of `weekdays` and `days`.
    has_either_day: bool,
    hours: Values,
    minutes: Values,
    seconds: Values,
    /// The time zone, if the expression names one.
    pub(super) zone: Option<TimeZone>,
}

impl Calendar {
    /// Returns the latest match that is not after `limit`.
    pub(super) fn latest(&self, limit: DateTime) -> Option<DateTime> {
        let first = *self.years.first()?;
        let last = *self.years.last()?;
        let start = limit.date().min(Date::new(last, 12, 31).ok()?);
        successors(Some(start), |date| date.yesterday().ok())
            .take_while(|date| date.year() >= first)
            .filter(|date| self.has_date(*date))
            .find_map(|date| {
                let limit = if date == limit.date() { limit.time() } else { Time::MAX };
                Some(date.to_datetime(self.latest_time(limit)?))
            })
    }

    fn has_date(&self, date: Date) -> bool {
        let has = |values: &Values, value: i8| values.contains(&value.into());
        let weekday = has(&self.weekdays, date.weekday().to_monday_zero_offset());
        let day =
            has(&self.days, date.day()) || has(&self.days, date.day() - date.days_in_month() - 1);
        self.years.contains(&date.year())
            && has(&self.months, date.month())
            && if self.has_either_day { weekday || day } else { weekday && day }
    }

    pub(super) fn has_every_hour(&self) -> bool {
        self.hours.len() == 24
    }

    fn latest_time(&self, limit: Time) -> Option<Time> {
        fn down_from(values: &Values, most: i8) -> impl Iterator<Item = i8> {
            values.range(..=i16::from(most)).rev().filter_map(|value| i8::try_from(*value).ok())
        }
        down_from(&self.hours, limit.hour()).find_map(|hour| {
            let most = if hour == limit.hour() { limit.minute() } else { 59 };
            down_from(&self.minutes, most).find_map(|minute| {
                down_from(&self.seconds, 59)
                    .filter_map(|second| Time::new(hour, minute, second, 0).ok())
                    .find(|time| *time <= limit)
            })
        })
    }
}

impl FromStr for Calendar {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut words: Vec<&str> = text.split_whitespace().collect();
        // The last of five fields is a weekday.
        let may_have_zone = words.len() > 1 && words.len() != 5;
        let zone = words.pop_if(|last| may_have_zone && is_name(last));
        let calendar = match words[..].try_into() {
            Ok(fields) => Self::from_cron(fields)?,
            Err(_) => Self::from_systemd(words)?,
        };
        calendar.latest(DateTime::MAX).ok_or("there is no such date")?;
        Ok(Self { zone: zone.map(time_zone).transpose()?, ..calendar })
    }
}

impl Calendar {
    fn from_cron([minutes, hours, days, months, weekdays]: [&str; 5]) -> Result<Self, String> {
        let from_sunday = cron::values(weekdays, 0..=7, &cron::WEEKDAYS)?;
        Ok(Self {
            weekdays: from_sunday.into_iter().map(|day| (day + 6) % 7).collect(),
            years: Part::Year.range().collect(),
            months: cron::values(months, Part::Month.range(), &cron::MONTHS)?,
            days: cron::values(days, Part::Day.range(), &[])?,
            has_either_day: !days.starts_with(['*', '?']) && !weekdays.starts_with(['*', '?']),
            hours: cron::values(hours, Part::Hour.range(), &[])?,
            minutes: cron::values(minutes, Part::Minute.range(), &[])?,
            seconds: [0].into(),
            zone: None,
        })
    }

    fn from_systemd(mut words: Vec<&str>) -> Result<Self, String> {
        match &mut words[..] {
            [] => return Err(FORM.to_owned()),
            [word] => {
                let name = word.to_ascii_lowercase();
                let shorthand = SHORTHANDS.iter().find(|(names, _)| names.contains(&&*name));
                *word = shorthand.map_or(*word, |(_, meaning)| meaning);
            }
            _ => {}
        }

        let mut words = words.into_iter().peekable();
        let weekdays = weekdays(words.next_if(|word| is_name(word)).unwrap_or("Mon..Sun"))?;
        let date = words.next_if(|word| !word.contains(':')).unwrap_or("*-*");
        let time: Vec<&str> = words.next().unwrap_or("0:0").split(':').collect();
        let (hours, minutes, seconds) = match (&time[..], words.next()) {
            (&[hours, minutes], None) => (hours, minutes, "0"),
            (&[hours, minutes, seconds], None) => (hours, minutes, seconds),
            _ => return Err(FORM.to_owned()),
        };

        let (months, days) = date.rsplit_once(['-', '~']).ok_or(FORM)?;
        let (years, months) = months.split_once('-').unwrap_or(("*", months));
        let day = if date.contains('~') && days != "*" { Part::DayFromEnd } else { Part::Day };

        Ok(Self {
            weekdays,
            years: Part::Year.values(years)?,
            months: Part::Month.values(months)?,
            days: day.values(days)?,
            has_either_day: false,
            hours: Part::Hour.values(hours)?,
            minutes: Part::Minute.values(minutes)?,
            seconds: Part::Second.values(seconds)?,
            zone: None,
        })
    }
}

fn is_name(word: &str) -> bool {
    word.starts_with(|first: char| first.is_ascii_alphabetic())
}

fn weekdays(list: &str) -> Result<Values, String> {
    let number = |name: &str| {
        let is = |day: &str| [day, &day[..3]].iter().any(|it| it.eq_ignore_ascii_case(name));
        let found = (0..).zip(WEEKDAYS).find_map(|(number, day)| is(day).then_some(number));
        found.ok_or_else(|| format!("{name:?} is not a weekday: {FORM}"))
    };
    let mut values = Values::new();
    for item in list.split_terminator(',') {
        let (first, last) = item.split_once("..").or(item.split_once('-')).unwrap_or((item, item));
        let range = number(first)?..=number(last)?;
        if range.is_empty() {
            return Err(format!("{item:?} runs backwards, because a week begins on Monday"));
        }
        values.extend(range);
    }
    Ok(values)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    Year,
    Month,
    Day,
    DayFromEnd,
    Hour,
    Minute,
    Second,
}

impl Part {
    fn range(self) -> RangeInclusive<i16> {
        match self {
            Self::Year => 1970..=2199,
            Self::Month => 1..=12,
            Self::Day => 1..=31,
            Self::DayFromEnd => 1..=28,
            Self::Hour => 0..=23,
            Self::Minute | Self::Second => 0..=59,
        }
    }

    /// Parses `*`, or a list of `FIRST[..LAST][/STEP]`.
    fn values(self, list: &str) -> Result<Values, String> {
        if list == "*" {
            return Ok(self.range().collect());
        }
        let mut values = Values::new();
        for item in list.split(',') {
            let (least, most) = self.range().into_inner();
            values.extend(self.item(item).ok_or_else(|| {
                format!("{item:?} is not FIRST[..LAST][/STEP] with numbers from {least} to {most}")
            })?);
        }
        Ok(values)
    }

    fn item(self, item: &str) -> Option<Vec<i16>> {
        let (range, step) = match item.split_once('/') {
            Some((range, step)) => (range, Some(number(step).filter(|step| *step > 0)?)),
            None => (item, None),
        };
        let (first, last) = range.split_once("..").unwrap_or((range, range));
        let first = self.value(first)?;
        let last = self.value(last)?;
        let is_open = step.is_some() && !range.contains("..");
        let step = usize::try_from(step.unwrap_or(1)).ok()?;
        let values: Vec<i16> = match (self, is_open) {
            (Self::DayFromEnd, true) => (-first..0).step_by(step).collect(),
            (Self::DayFromEnd, false) => (first..=last).step_by(step).map(|day| -day).collect(),
            (_, true) => (first..=*self.range().end()).step_by(step).collect(),
            (_, false) => (first..=last).step_by(step).collect(),
        };
        // Whoever writes a step that never fits, as in `*:0/90`, means something else.
        (values.len() > usize::from(is_open)).then_some(values)
    }

    fn value(self, text: &str) -> Option<i16> {
        let value = match (self, number(text)?) {
            (Self::Year, year @ 0..70) => year + 2000,
            (Self::Year, year @ 70..100) => year + 1900,
            (_, value) => value,
        };
        self.range().contains(&value).then_some(value)
    }
}

pub(super) fn number(text: &str) -> Option<i16> {
    // `parse` alone would also accept a sign.
    if text.bytes().all(|byte| byte.is_ascii_digit()) { text.parse().ok() } else { None }
}
