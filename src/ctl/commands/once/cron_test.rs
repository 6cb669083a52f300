//! Compares generated cron schedules with the crate `croner`, also while the clocks change.

use croner::parser::{CronParser, FixedTimeRule};
use jiff::tz::TimeZone;
use jiff::{Timestamp, ToSpan};
use quorumd_base::Rng;

use super::schedule::Schedule;

const ZONES: [&str; 5] =
    ["UTC", "Europe/Berlin", "America/New_York", "Australia/Lord_Howe", "Asia/Kolkata"];

fn pick<T: Copy>(rng: &mut Rng, all: &[T]) -> T {
    all[usize::try_from(rng.below(all.len() as u64)).unwrap()]
}

/// Returns a field, and the same field as `croner` needs it.
fn field(rng: &mut Rng, least: u64, most: u64, last_of_step: u64) -> (String, String) {
    let first = rng.between(least, most - 2);
    let last = rng.between(first + 1, most);
    let step = rng.between(1, 5);
    let text = match rng.below(8) {
        0..3 => "*".to_owned(),
        3 => format!("{first},{last}"),
        4 => format!("{first}-{last}"),
        5 => format!("{first}-{last}/{step}"),
        // Kubernetes defines this form as a range up to the end, and crontab(5) lacks it.
        6 => return (format!("{first}/{step}"), format!("{first}-{last_of_step}/{step}")),
        _ => format!("*/{step}"),
    };
    (text.clone(), text)
}

#[test]
fn generated_schedules_are_due_when_another_cron_library_says_so() {
    let mut rng = Rng::new(7);
    for _ in 0..500 {
        let ranges = [(0, 59, 59), (0, 23, 23), (1, 28, 31), (1, 12, 12), (0, 7, 6)];
        let mut fields = ranges.map(|(least, most, end)| field(&mut rng, least, most, end));
        // Half of the jobs run on every day, so that they meet a change of the clocks.
        if rng.below(2) == 0 {
            fields[2..].fill(("*".to_owned(), "*".to_owned()));
        }
        let ours = fields.each_ref().map(|field| &*field.0).join(" ");
        let theirs = fields.each_ref().map(|field| &*field.1).join(" ");

        let hours = CronParser::new().parse(&format!("0 {} * * *", fields[1].1)).unwrap();
        let is_at = |hour| hours.is_time_matching(&jiff::civil::date(2027, 1, 1).at(hour, 0, 0, 0));
        let has_every_hour = (0..24).all(|hour| is_at(hour).unwrap());
        let rule = if has_every_hour { FixedTimeRule::SingleValue } else { FixedTimeRule::All };
        // crontab(5) requires both days if one of the two fields begins with a star.
        let has_star = [2, 4].iter().any(|at| fields[*at].0.starts_with('*'));
        let parser = CronParser::builder().fixed_time_rule(rule).dom_and_dow(has_star).build();
        let cron = parser.parse(&theirs).unwrap_or_else(|why| panic!("{theirs:?}: {why}"));

        let zone = TimeZone::get(pick(&mut rng, &ZONES)).unwrap();
        let new_year: Timestamp = "2027-01-01T00:00:00Z".parse().unwrap();
        let change = zone.following(new_year).nth(pick(&mut rng, &[0, 1]));
        let start = change.map_or(new_year, |it| it.timestamp())
            - rng.between(1, 90).cast_signed().minutes();

        let schedule = Schedule::Calendars(vec![ours.parse().unwrap()]);
        let mut previous = schedule.last_due(start, &zone);
        for time in cron.iter_after(start.to_zoned_datetime(zone.clone())).take(20) {
            let just_before = time.timestamp() - 1.millisecond();
            assert_eq!(schedule.last_due(just_before, &zone), previous, "{ours:?} before {time}");
            previous = Some(time.timestamp());
            assert_eq!(schedule.last_due(time.timestamp(), &zone), previous, "{ours:?} at {time}");
        }
        assert!(previous > Some(start), "{ours:?} is never due");
    }
}
