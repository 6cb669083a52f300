//! Runs a nightly job on three hosts for a hundred years, with simulated clocks and failures.
//!
//! The model computes the nights of Central Europe by itself, and counts the runs of each.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::civil::{Date, Weekday, date};
use jiff::tz::{Offset, TimeZone};
use jiff::{SignedDuration, Timestamp, ToSpan};
use quorumd_base::Rng;

use super::runs::{Decision, Guarantee, Moment, Run, Runs, State};
use super::schedule::Schedule;

const DAY: i64 = 86_400;
const AT_LEAST_ONCE: Guarantee = Guarantee::AtLeastOnce { retries: 0 };

fn zone() -> TimeZone {
    TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap()
}

fn seconds(count: i64) -> SignedDuration {
    SignedDuration::from_secs(count)
}

/// Returns when the clocks first show 02:30 or more on this day.
fn night(day: Date) -> Timestamp {
    let change = |month| date(day.year(), month, 1).nth_weekday_of_month(-1, Weekday::Sunday);
    let (spring, autumn) = (change(3).unwrap(), change(10).unwrap());
    let (hour, minute) = match day {
        _ if day == spring => (1, 0),
        _ if spring < day && day <= autumn => (0, 30),
        _ => (1, 30),
    };
    Offset::UTC.to_timestamp(day.at(hour, minute, 0, 0)).unwrap()
}

struct World {
    schedule: Schedule,
    zone: TimeZone,
    guarantee: Guarantee,
    runs: Runs,
    forgotten_until: Option<Timestamp>,
    /// The true time at which the lock becomes free.
    free_at: Timestamp,
    token: u64,
    /// What has really happened for each due time.
    ends: BTreeMap<Timestamp, Vec<State>>,
}

impl World {
    fn new(schedule: Schedule, guarantee: Guarantee) -> Self {
        let (runs, ends, free_at) = Default::default();
        Self {
            schedule,
            zone: zone(),
            guarantee,
            runs,
            forgotten_until: None,
            free_at,
            token: 0,
            ends,
        }
    }

    /// Starts the line at the true time `at`, on a host whose clock is `ahead` seconds ahead. If
    /// the job runs, it takes `length` seconds and leaves `end` behind.
    fn start(&mut self, at: Timestamp, ahead: i64, length: i64, end: State) {
        let held = at.max(self.free_at);
        let [called, now] = [at, held].map(|time| time + seconds(ahead));
        let [started_for, due] =
            [called, now].map(|it| self.schedule.last_due(it, &self.zone).unwrap());
        let moment = Moment { now, started_for, due, forgotten_until: self.forgotten_until };
        let (due, state, length) = match self.runs.decide(&moment, self.guarantee) {
            Decision::Done => return,
            Decision::Run(due) => (due, end, length),
            Decision::Skip(due) => (due, State::Skipped, 0),
        };
        self.token += 1;
        let (node, token) = (String::new(), self.token);
        self.runs.record(Run { due, node, token, started: now, duration_ms: None, state });
        (self.free_at, self.forgotten_until) = (held + seconds(length), None);
        self.ends.entry(due).or_default().push(state);
    }
}

const OK: State = State::Exited { status: 0 };
/// A host that dies records no end.
const DIED: State = State::Running;

#[test]
#[ignore = "long: a search"]
fn long_in_a_hundred_years_no_night_is_missed_or_doubled() {
    for guarantee in [AT_LEAST_ONCE, Guarantee::AtMostOnce] {
        let repeats = guarantee == AT_LEAST_ONCE;
        let mut world = World::new(Schedule::Calendars(vec!["02:30".parse().unwrap()]), guarantee);
        let mut rng = Rng::new(100);
        let mut day = date(2027, 1, 1);
        while day.year() < 2127 {
            let mut random = |limit: u64| rng.below(limit).cast_signed();
            let (due, ahead) = (night(day), random(121) - 60);
            let mut expected = BTreeMap::from([(due, vec![OK])]);
            match if world.token < 3 { -1 } else { random(50) } {
                // A host dies in the middle.
                0 => {
                    world.start(due - seconds(ahead), ahead, 10, DIED);
                    expected.insert(due, if repeats { vec![DIED, OK] } else { vec![DIED] });
                }
                // All hosts are down for some nights, and return at noon.
                1 => {
                    day += random(10).days();
                    world.start(night(day) + seconds(DAY / 2), ahead, 10, OK);
                    expected = BTreeMap::from([(night(day), vec![OK])]);
                }
                // A run takes more than two days, while the other starts wait.
                2 => {
                    world.start(due - seconds(ahead), ahead, DAY * 5 / 2, OK);
                    world.start(due, 0, 10, OK);
                    world.start(night(day + 1.day()), 0, 10, OK);
                    day += 2.days();
                    expected.insert(night(day), vec![OK]);
                }
                // The leader's clock is a year ahead, so that nothing contradicts it.
                3 => {
                    let wrong = night(day + 365.days());
                    world.start(due, wrong.duration_since(due).as_secs(), 10, OK);
                    expected.insert(wrong, vec![OK]);
                }
                // A backup from before the run is restored after it.
                4 => {
                    let backup = world.runs.clone();
                    world.start(due - seconds(ahead), ahead, 10, OK);
                    (world.runs, world.forgotten_until) = (backup, Some(world.free_at));
                    expected.insert(due, vec![OK, if repeats { OK } else { State::Skipped }]);
                }
                // A backup is restored some hours before the run, which must not cost it.
                5 => world.forgotten_until = Some(world.free_at),
                // A clock is behind, and still shows yesterday.
                6 => world.start(due, -DAY / 2, 10, OK),
                _ => {}
            }
            // Each host starts the line by its own clock, and one again in the hour that repeats.
            for ahead in [random(61), 0, -random(61)] {
                world.start(night(day) - seconds(ahead), ahead, random(90), OK);
            }
            world.start(night(day) + seconds(1_800 + random(3_600)), ahead, 10, OK);
            assert_eq!(std::mem::take(&mut world.ends), expected, "{guarantee:?} on {day}");
            day += 1.day();
        }
    }
}

#[test]
fn intervals_keep_their_count_on_the_days_when_the_clocks_change() {
    for (midnight, hours) in [("2027-03-27T23:00Z", 23), ("2027-10-30T22:00Z", 25)] {
        for (minutes, count) in [(1, hours * 60), (60, hours), (120, 12), (360, 4), (1_440, 1)] {
            let mut world =
                World::new(Schedule::Every(Duration::from_mins(minutes)), AT_LEAST_ONCE);
            let midnight: Timestamp = midnight.parse().unwrap();
            for minute in 0..hours * 60 {
                for ahead in [30, -30] {
                    world.start(midnight + seconds(minute * 60 - ahead), ahead, 0, OK);
                }
            }
            assert_eq!(world.token.cast_signed(), count, "every {minutes} min from {midnight}");
            assert_eq!(world.ends.keys().next(), Some(&midnight));
        }
    }
}

#[test]
fn a_clock_that_is_a_year_behind_doubles_nothing_that_must_run_at_most_once() {
    let mut world = World::new(Schedule::Every(Duration::from_hours(24)), Guarantee::AtMostOnce);
    let now = night(date(2027, 6, 1));
    for ahead in [0, -365 * DAY, 0, DAY] {
        world.start(now, ahead, 1, OK);
    }
    assert_eq!(Vec::from_iter(world.ends.into_values()), [[State::Skipped], [OK], [OK]]);
}

#[test]
fn a_clock_that_was_two_weeks_ahead_leaves_no_gap_two_weeks_later() {
    for (guarantee, runs) in [(AT_LEAST_ONCE, 20), (Guarantee::AtMostOnce, 19)] {
        let mut world = World::new(Schedule::Every(Duration::from_hours(24)), guarantee);
        let first = night(date(2027, 6, 1));
        for ahead in [0, 14 * DAY, 0, -400 * DAY, 0] {
            world.start(first, ahead, 1, OK);
        }
        assert_eq!(world.token, 3, "today's run is not repeated");

        for day in (1..=20).flat_map(|day| [day, day]) {
            world.start(first + seconds(day * DAY), 0, 1, OK);
        }
        assert_eq!(world.token - 3, runs, "{guarantee:?}");
    }
}
