//! Compares calendar expressions with `systemd-analyze calendar`.

use std::io::Write;
use std::process::Command;

use jiff::civil::DateTime;
use jiff::tz::{Offset, TimeZone};
use jiff::{Timestamp, ToSpan};

use super::calendar::Calendar;
use super::schedule::Schedule;

const BASE: &str = "2027-10-30 22:00:00";

/// Returns systemd's own spelling of an expression and its next times, or `None` if it refuses it.
fn ask_systemd(expression: &str) -> Option<(String, Vec<Timestamp>)> {
    let mut command = Command::new("systemd-analyze");
    command.args(["calendar", "--iterations=25", "--base-time", BASE, "--", expression]);
    let output = command.env("TZ", "UTC").output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    let normal = text.lines().find_map(|line| line.trim().strip_prefix("Normalized form: "))?;
    let times = text.lines().filter(|line| line.contains("Next elapse") || line.contains("Iter"));
    let times = times.filter_map(|line| line.split_once(": ")?.1.strip_suffix(" UTC"));
    Some((normal.to_owned(), times.map(|time| utc(&time["Mon ".len()..])).collect()))
}

fn utc(text: &str) -> Timestamp {
    Offset::UTC.to_timestamp(text.parse::<DateTime>().unwrap()).unwrap()
}

#[test]
fn expressions_mean_what_they_mean_to_systemd() {
    if Command::new("systemd-analyze").arg("--version").output().is_err() {
        let notice = "NOT TESTED: calendar expressions: systemd-analyze is not installed";
        assert!(std::env::var_os("QUORUMD_REQUIRE_PROGRAMS").is_none(), "{notice}");
        // Unlike `eprintln!`, this is shown even if the test passes.
        writeln!(std::io::stderr(), "{notice}").unwrap();
        return;
    }
    let single = "minutely|hourly|Daily|weekly|monthly|quarterly|semiannually|yearly|annually|\
        daily UTC|weekly Pacific/Auckland|02:30 Europe/Berlin|1..4:0/20 Europe/Berlin|\
        hourly Asia/Kolkata|*:*:*|Wed, 17:48|mon-wed|*-02-29|30-1-1|2028/3-1-1|*-*~*|*-*~2..7/2|\
        |never|24:00|*:60|*:*/5|*:0/0|*:0/90|5..3:00|+1:00|1:2:3:4|12|*-13-01|*-02-30|*-*~29|\
        *~1-1|1969-1-1|2200-1-1|Fri..Mon|Mo|Mon,,Tue|1,:00|daily Mars/Olympus|daily 02:00|\
        02:00 *-*-*|٢:00|99999999999:00";
    let mut expressions: Vec<String> = single.split('|').map(str::to_owned).collect();
    for weekdays in ["", "Sunday,tue..Thu "] {
        for date in ["", "*-*-31 ", "2..11/3-1,15 ", "*-02~03 ", "*~07/2 ", "2028..2030-*-5/10 "] {
            for time in ["2:30", "8..17/4,23:5/25", "0:59:10,50..52"] {
                expressions.push(format!("{weekdays}{date}{time}"));
            }
        }
    }
    for expression in expressions {
        let Some((normal, times)) = ask_systemd(&expression).filter(|it| !it.1.is_empty()) else {
            assert!(expression.parse::<Calendar>().is_err(), "{expression:?} is accepted");
            continue;
        };
        for text in [expression, normal] {
            let calendar = text.parse().unwrap_or_else(|why| panic!("{text:?}: {why}"));
            let schedule = Schedule::Calendars(vec![calendar]);
            let last_due = |now| schedule.last_due(now, &TimeZone::UTC);
            let mut previous = last_due(utc(BASE));
            for time in &times {
                assert_eq!(last_due(*time - 1.millisecond()), previous, "{text:?} before {time}");
                previous = Some(*time);
                assert_eq!(last_due(*time), previous, "{text:?}");
            }
        }
    }
}

#[test]
fn five_fields_mean_what_they_mean_to_cron() {
    let last_dues = |texts: &str| {
        let schedule =
            Schedule::Calendars(texts.split('|').map(|it| it.parse().unwrap()).collect());
        let times = (0..2_000).map(|step| utc(BASE) + (step * 317).minutes());
        times.map(|now| schedule.last_due(now, &TimeZone::UTC)).collect::<Vec<_>>()
    };
    for (cron, systemd) in [
        ("15 4 * * SUN", "Sun 04:15"),
        ("0 8 * * mon-fri", "Mon..Fri 08:00"),
        ("0 0 * * fri-sun,1", "Mon,Fri..Sun"),
        ("0 0 * * 0,7", "Sun"),
        ("0 0 * * 1/2", "Mon,Wed,Fri"),
        ("0 0 * * thu/1", "Thu..Sat"),
        ("0 0 * * 1-7/2", "Mon,Wed,Fri,Sun"),
        ("*/20 8-17/3 * jan,6-8 * Asia/Tokyo", "01,06..08-* 8..17/3:0/20 Asia/Tokyo"),
        ("30 2 1,15 * 5", "*-1,15 02:30|Fri 02:30"),
        ("0 0 */2 * 1", "Mon *-1/2"),
        ("30 2 ? * 5", "Fri 02:30"),
        ("0 ? 15 * ? Asia/Tokyo", "*-15 *:00 Asia/Tokyo"),
        ("@weekly", "Sun"),
    ] {
        assert!(last_dues(cron) == last_dues(systemd), "{cron}");
    }
    for (text, wanted) in [
        ("60 * * * *", "from 0 to 59"),
        ("*/90 * * * *", "from 0 to 59"),
        ("*/0 * * * *", "from 0 to 59"),
        ("0 0 * * fri-mon", "from 0 to 7"),
        ("0 0 * * 7/2", "from 0 to 7"),
        ("0 0 30 2 *", "no such date"),
        ("0 0 0 * * *", "five fields"),
        ("10 minutes", "--every"),
    ] {
        let error = text.parse::<Calendar>().unwrap_err();
        assert!(error.contains(wanted), "{text}: {error}");
    }
}
