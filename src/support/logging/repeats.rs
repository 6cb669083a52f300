//! Keeps a lasting condition or a caller from filling the log with warnings and errors.
//!
//! A line is only counted once it has recurred more quickly, or more often without a break, than a
//! person would cause it. The count is logged at growing intervals, and when the line has stopped.
//! Lines that differ are distinct events, and do not displace each other.

use std::collections::HashMap;
use std::fmt::{self, Write};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Condvar, LazyLock, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use quorumd_base::lock;
use tracing::callsite::Identifier;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::layer::{Context, Layer};

/// A line that recurs within this time comes in quick succession.
const QUICK: Duration = Duration::from_secs(3);
/// How often a line is logged in quick succession.
const QUICK_MAX: u64 = 8;
/// Nobody repeats an action within this time, so such a line weighs more against `QUICK_MAX`.
const RAPID: Duration = Duration::from_millis(250);
const RAPID_WEIGHT: u64 = 3;
/// How often a line is logged at any pace, until it is new again.
const LOGGED_MAX: u64 = 60;
/// A line that has not occurred for this long is new again.
const FORGET_AFTER: Duration = Duration::from_secs(2 * 60);
/// The time until a count is logged doubles from the first of these to the second.
const FIRST_PAUSE: Duration = Duration::from_secs(15);
const PAUSE_MAX: Duration = Duration::from_secs(60 * 60);
/// So many different lines of one statement are told apart. All further ones count as the same.
const LINES_MAX: usize = 1_024;
/// The target of the lines with counts, which are never held back.
const TARGET: &str = "quorumd::server::telemetry::repeats";

static SHARED: LazyLock<Mutex<Shared>> = LazyLock::new(Mutex::default);
/// Wakes the reporter when another count has begun.
static COUNT_BEGUN: Condvar = Condvar::new();

#[derive(Default)]
struct Shared {
    statements: HashMap<Identifier, Statement>,
    has_reporter: bool,
}

/// The layer that holds repeated warnings and errors back.
pub(super) struct LimitRepeats;

impl<S: Subscriber> Layer<S> for LimitRepeats {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        let source = event.metadata();
        if *source.level() > Level::WARN || source.target() == TARGET {
            return true;
        }
        let mut line = Line::default();
        event.record(&mut line);

        let mut shared = lock(&SHARED);
        let statement = shared.statements.entry(source.callsite()).or_default();
        let verdict = statement.note(line, *source.level(), Instant::now());
        if verdict == Verdict::BeginCount {
            COUNT_BEGUN.notify_one();
            // Without the thread, the counts wait for the next attempt or for the exit.
            let start = || thread::Builder::new().name("repeats".to_owned()).spawn(report_in_time);
            shared.has_reporter = shared.has_reporter || start().is_ok();
        }
        verdict == Verdict::Log
    }
}

/// Logs each count when it is due, and returns when there is none left.
fn report_in_time() {
    loop {
        report(Instant::now());
        let mut shared = lock(&SHARED);
        let Some(due) = shared.statements.values().filter_map(Statement::next_due).min() else {
            shared.has_reporter = false;
            return;
        };
        drop(COUNT_BEGUN.wait_timeout(shared, due.saturating_duration_since(Instant::now())));
    }
}

/// Logs all counts, because the process is about to end.
pub(super) fn report_all() {
    report(Instant::now() + PAUSE_MAX);
}

fn report(due_by: Instant) {
    let counts: Vec<Count> =
        lock(&SHARED).statements.values_mut().flat_map(|it| it.take_counts(due_by)).collect();
    for Count { times, last, level, .. } in counts {
        match level {
            Level::ERROR => tracing::error!(target: TARGET, times, last, "an error was repeated"),
            _ => tracing::warn!(target: TARGET, times, last, "a warning was repeated"),
        }
    }
}

/// The message and the fields of an event.
#[derive(Default)]
struct Line {
    text: String,
    identity: DefaultHasher,
}

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let start = self.text.len();
        // Writing to a String cannot fail.
        let _ = match field.name() {
            "message" => write!(self.text, "{value:?}"),
            name => write!(self.text, " {name}={value:?}"),
        };
        // A script sends each of its requests from a new process, and a program that is refused
        // may use a new name each time.
        if !matches!(field.name(), "object" | "pid") {
            self.text[start..].hash(&mut self.identity);
        }
    }
}

/// The recent lines of one statement in the source.
#[derive(Default)]
struct Statement {
    /// By their identities. `None` stands for all lines beyond the limit.
    lines: HashMap<Option<u64>, Series>,
}

/// The occurrences of one line.
struct Series {
    logged: u64,
    /// The weight of the latest occurrences that came in quick succession.
    quick: u64,
    last_at: Instant,
    pause: Duration,
    count: Option<Count>,
}

impl Series {
    fn new(now: Instant, count: Option<Count>) -> Self {
        Self { logged: 0, quick: 0, last_at: now, pause: FIRST_PAUSE, count }
    }

    fn ends_at(&self) -> Instant {
        self.last_at + FORGET_AFTER
    }

    /// Returns when the count must be logged, if there is one.
    fn due(&self) -> Option<Instant> {
        Some(self.count.as_ref()?.due.min(self.ends_at()))
    }
}

/// The occurrences that were held back, and have not been reported.
struct Count {
    times: u64,
    last: String,
    level: Level,
    due: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Log,
    BeginCount,
    Count,
}

impl Statement {
    fn note(&mut self, line: Line, level: Level, now: Instant) -> Verdict {
        self.lines.retain(|_, it| it.count.is_some() || now < it.ends_at());
        let identity = Some(line.identity.finish());
        let is_told_apart = self.lines.len() < LINES_MAX || self.lines.contains_key(&identity);
        let series = self.lines.entry(identity.filter(|_| is_told_apart));
        let series = series.or_insert_with(|| Series::new(now, None));
        if now >= series.ends_at() {
            *series = Series::new(now, series.count.take());
        }

        series.quick = match now.saturating_duration_since(series.last_at) {
            pause if series.logged == 0 || pause >= QUICK => 1,
            pause if pause >= RAPID => series.quick + 1,
            _ => series.quick + RAPID_WEIGHT,
        };
        series.last_at = now;
        if series.quick <= QUICK_MAX && series.logged < LOGGED_MAX {
            series.logged += 1;
            return Verdict::Log;
        }
        if let Some(count) = &mut series.count {
            count.times += 1;
            count.last = line.text;
            return Verdict::Count;
        }
        series.count = Some(Count { times: 1, last: line.text, level, due: now + series.pause });
        series.pause = PAUSE_MAX.min(series.pause * 2);
        Verdict::BeginCount
    }

    fn next_due(&self) -> Option<Instant> {
        self.lines.values().filter_map(Series::due).min()
    }

    fn take_counts(&mut self, due_by: Instant) -> impl Iterator<Item = Count> {
        let is_due = move |it: &&mut Series| it.due().is_some_and(|due| due <= due_by);
        self.lines.values_mut().filter(is_due).filter_map(|it| it.count.take())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_logged(statement: &mut Statement, value: usize, now: Instant) -> bool {
        let mut line = Line { text: value.to_string(), ..Line::default() };
        value.hash(&mut line.identity);
        statement.note(line, Level::WARN, now) == Verdict::Log
    }

    #[test]
    fn a_day_of_one_condition_takes_few_lines_and_each_occurrence_is_counted() {
        let (mut statement, start) = (Statement::default(), Instant::now());
        let (mut lines, mut total) = (0, 0);
        for second in 0..86_400 {
            let now = start + Duration::from_secs(second);
            let logged = is_logged(&mut statement, 0, now).then_some(1);
            for times in statement.take_counts(now).map(|it| it.times).chain(logged) {
                lines += 1;
                total += times;
            }
        }
        assert!((24..45).contains(&lines), "{lines}");

        let due = statement.next_due().unwrap();
        total += statement.take_counts(due).map(|it| it.times).sum::<u64>();
        assert_eq!(total, 86_400);
        assert!(is_logged(&mut statement, 0, due + FORGET_AFTER), "it is new again");
    }

    /// Returns how many occurrences are logged at once, of `times` with `pause` between them.
    fn logged_of(times: u32, pause: Duration) -> usize {
        let (mut statement, start) = (Statement::default(), Instant::now());
        (0..times).filter(|time| is_logged(&mut statement, 0, start + pause * *time)).count()
    }

    #[test]
    fn each_event_at_a_human_pace_is_logged() {
        assert_eq!(logged_of(6, Duration::from_millis(700)), 6);
        assert_eq!(logged_of(50, Duration::from_secs(5)), 50);
        assert_eq!(logged_of(500, Duration::from_secs(180)), 500);
    }

    #[test]
    fn a_condition_that_recurs_slowly_is_limited_too() {
        assert_eq!(logged_of(10_000, Duration::from_secs(2)), 8);
        assert_eq!(logged_of(10_000, Duration::from_secs(10)), 60);
    }

    #[test]
    fn a_long_incident_hides_neither_its_end_nor_the_next_one() {
        let (mut statement, mut now) = (Statement::default(), Instant::now());
        for _ in 0..4_000 {
            now += Duration::from_secs(1);
            statement.take_counts(now).for_each(drop);
            is_logged(&mut statement, 0, now);
        }
        now += Duration::from_secs(2 * 60);
        assert_eq!(statement.next_due(), Some(now));
        assert!(is_logged(&mut statement, 0, now));
    }

    #[test]
    fn a_flood_of_one_line_hides_no_other() {
        let (mut statement, now) = (Statement::default(), Instant::now());
        assert_eq!((0..5_000).filter(|_| is_logged(&mut statement, 0, now)).count(), 3);
        assert!((1..LINES_MAX).all(|value| is_logged(&mut statement, value, now)));
    }

    #[test]
    fn a_flood_of_different_lines_is_bounded_too() {
        let (mut statement, now) = (Statement::default(), Instant::now());
        let logged = (0..2_000).filter(|value| is_logged(&mut statement, *value, now)).count();
        assert_eq!((logged, statement.lines.len()), (LINES_MAX + 3, LINES_MAX + 1));

        let count = statement.take_counts(now + FIRST_PAUSE).next().unwrap();
        assert_eq!((count.times, count.last.as_str()), (2_000 - logged as u64, "1999"));
    }
}
