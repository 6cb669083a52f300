//! The command line of `quorumctl once`.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Args, value_parser};
use jiff::tz::TimeZone;
use quorumd_base::JOB_KEY_PREFIX;
use quorumd_supervisor::Program;
use quorumd_supervisor::exit::{FAILED, Failure, USAGE};

use super::calendar::Calendar;
use super::history::show_history;
use super::job::Job;
use super::runs::{Guarantee, RUNS_MAX};
use super::schedule::Schedule;
use super::zone::time_zone;
use crate::commands::diagnosis::doctor::output_of;
use crate::json_key::JsonKey;
use crate::session::{Session, duration};

/// What `1month` means in systemd.time(7).
const AVERAGE_MONTH: Duration = Duration::from_secs(2_629_800);

#[derive(Args, Debug)]
#[command(group = one_of("when", ["every", "calendar", "timer", "history"]))]
#[command(group = one_of("what", ["command", "unit", "skip", "history"]))]
#[command(after_help = "\
Have cron or a timer run the same command line on every host, at the due times or more often. The
job runs unless it has already run for its last due time, which CMD receives in QUORUMD_DUE. A new
job with --calendar or --timer skips that time if it is more than 15 minutes ago.

Exit status: that of CMD on the host that runs it, and 0 on the others.

Examples:
  quorumctl once report --every 1d -- ./report.sh
  quorumctl once invoices --calendar 'Mon..Fri 02:30' --at-most-once -- ./send.sh
  quorumctl once report --history")]
pub(crate) struct Once {
    /// Name of the job
    name: OsString,
    /// Run the job at this interval; 1d: at midnight, 7d: on Mondays
    #[arg(long, value_name = "DURATION", value_parser = interval)]
    every: Option<Duration>,
    /// Run the job at these times, in cron or OnCalendar= syntax; can be repeated
    #[arg(long, alias = "on-calendar", value_name = "EXPRESSION")]
    calendar: Vec<Calendar>,
    /// Run the job on the OnCalendar= schedule of this systemd timer
    #[arg(long, value_name = "UNIT")]
    timer: Option<String>,
    /// Time zone of the schedule [default: the zone of the last run, or this host's for the first
    /// run]
    #[arg(long, value_name = "ZONE", value_parser = time_zone)]
    time_zone: Option<TimeZone>,
    /// If a host dies during a run, run the job again on another host; work may be done twice (the
    /// default)
    #[arg(long)]
    at_least_once: bool,
    /// If a host dies during a run, do not run the job again; work may be left undone
    #[arg(long, conflicts_with_all = ["at_least_once", "retries"])]
    at_most_once: bool,
    /// How many times a failed run is retried, by the next host or the next invocation
    #[arg(long, value_name = "N", default_value_t = 0)]
    #[arg(value_parser = value_parser!(u8).range(..i64::from(RUNS_MAX)))]
    retries: u8,
    /// How long the other hosts wait after this host fails [default: 10s]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    ttl: Option<Duration>,
    /// How long to keep retrying while the cluster is unavailable
    #[arg(long, value_name = "DURATION", value_parser = duration, default_value = "1m")]
    retry_for: Duration,
    /// Show when the job ran, where, for how long, and how it ended
    #[arg(long)]
    history: bool,
    /// Mark the last due time as done, without running anything
    #[arg(long)]
    skip: bool,
    /// Run this systemd service instead of a command, as quorumd-once@.service does
    #[arg(long, value_name = "UNIT", requires = "notes")]
    unit: Option<String>,
    /// Directory for the state file that `unit-stop` reads; it must be emptied at boot
    #[arg(long, value_name = "DIR", env = "RUNTIME_DIRECTORY", hide_env = true)]
    notes: Option<PathBuf>,
    /// Command to run; it is stopped before another host can run the job
    #[arg(last = true, value_name = "CMD")]
    command: Vec<OsString>,
}

impl Once {
    pub(crate) async fn run(self, session: &Session) -> Result<u8, Failure> {
        if self.name.is_empty() {
            return Err(Failure::new(USAGE, "the name of the job is empty"));
        }

        let name = [JOB_KEY_PREFIX.as_bytes(), self.name.as_bytes()].concat().into();
        let key = JsonKey { client: &session.client, name };
        if self.history {
            return show_history(session, &key).await.map_err(Failure::into_read_failure);
        }

        let schedule = match (self.every, &self.timer) {
            (Some(interval), _) if interval.as_nanos().is_multiple_of(AVERAGE_MONTH.as_nanos()) => {
                let message = "months and years differ in length: use `--calendar monthly`, \
                               `quarterly` or `yearly` instead of --every";
                return Err(Failure::new(USAGE, message));
            }
            (Some(interval), _) => Schedule::Every(interval),
            (None, Some(timer)) => Schedule::Calendars(calendars_of(timer).await?),
            (None, None) => Schedule::Calendars(self.calendar),
        };

        let guarantee = match self.at_most_once {
            true => Guarantee::AtMostOnce,
            false => Guarantee::AtLeastOnce { retries: self.retries },
        };
        let program = match self.unit.zip(self.notes) {
            Some((unit, notes)) => Some(Program::Unit { unit, notes }),
            None if self.skip => None,
            None => Some(Program::Command(self.command)),
        };

        let Self { time_zone, ttl, retry_for, .. } = self;
        Job { session, key, schedule, time_zone, guarantee, program, ttl, retry_for }.run().await
    }
}

fn one_of(group: &'static str, arguments: [&'static str; 4]) -> ArgGroup {
    ArgGroup::new(group).args(arguments).required(true)
}

fn interval(text: &str) -> Result<Duration, String> {
    let interval = duration(text)?;
    if interval.is_zero() || interval.subsec_nanos() > 0 {
        return Err("must be whole seconds, and at least 1s".to_owned());
    }
    Ok(interval)
}

pub(crate) async fn calendars_of(timer: &str) -> Result<Vec<Calendar>, Failure> {
    let failed =
        |why: &str| Failure::new(FAILED, format!("cannot query systemd for {timer}: {why}"));
    let question = ["systemctl", "show", "--value", "--property=TimersCalendar", "--", timer];
    let response = output_of(&question).await.map_err(|error| failed(&error.to_string()))?;
    if !response.status.success() {
        return Err(failed(String::from_utf8_lossy(&response.stderr).trim()));
    }
    let wrong = |why| Failure::new(USAGE, format!("{why}: run `systemctl edit {timer}`"));
    // Each line is `{ OnCalendar=EXPRESSION ; next_elapse=TIME }`.
    let calendars: Vec<Calendar> = String::from_utf8_lossy(&response.stdout)
        .lines()
        .filter_map(|line| line.strip_prefix("{ OnCalendar=")?.split(" ; ").next())
        .map(|text| text.parse().map_err(|why| wrong(format!("OnCalendar={text}: {why}"))))
        .collect::<Result<_, _>>()?;
    if calendars.is_empty() {
        return Err(wrong("the timer has no OnCalendar=".to_owned()));
    }
    Ok(calendars)
}
