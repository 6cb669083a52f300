//! One start of a job on one host: takes the lock, records the run, runs it, and records its end.

use std::cell::Cell;
use std::io::IsTerminal as _;
use std::time::{Duration, Instant};

use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use quorumd_base::JOB_KEY_PREFIX;
use quorumd_client::{Hold, LockView, StatusAnswer};
use quorumd_supervisor::candidate::requirement::Requirement;
use quorumd_supervisor::exit::{FAILED, Failure, OUTCOME_UNKNOWN, SUCCESS, USAGE};
use quorumd_supervisor::reporter::Reporter;
use quorumd_supervisor::retry::retry_unavailable;
use quorumd_supervisor::{Program, RunEnd, SingleRun};
use quorumd_support::terminal::print_note;
use tokio::time::{sleep, timeout};

use super::listed::ListedRun;
use super::runs::{CLOCK_DIFFERENCE_MAX, Decision, Guarantee, Moment, Run, Runs, State, Store};
use super::schedule::Schedule;
use super::zone::{time_zone, zone_of_host};
use crate::commands::reboot::is_about_to_reboot;
use crate::json_key::JsonKey;
use crate::session::Session;

/// How many starts on one host wait for a long run: one to repeat it, and one for the due times
/// that pass meanwhile. More would only pile up behind a job that hangs.
const WAITERS_OF_HOST_MAX: usize = 2;
/// A new job leaves an older due time to the scheduler that it replaces.
const FIRST_DELAY_MAX: SignedDuration = SignedDuration::from_mins(15);
/// How long a start that has failed, or was told to end, tries to take back its record.
const FORGET_WITHIN: Duration = Duration::from_secs(3);
/// Pause before the status is requested again, which can be a tenth of a second old.
const STATUS_PAUSE: Duration = Duration::from_millis(25);

pub(super) struct Job<'a> {
    pub(super) session: &'a Session,
    pub(super) key: JsonKey<'a>,
    pub(super) schedule: Schedule,
    pub(super) time_zone: Option<TimeZone>,
    pub(super) guarantee: Guarantee,
    /// `None` skips the due time.
    pub(super) program: Option<Program>,
    pub(super) ttl: Option<Duration>,
    pub(super) retry_for: Duration,
}

impl Job<'_> {
    /// Runs the job if it is due. Returns the exit status.
    pub(super) async fn run(&self) -> Result<u8, Failure> {
        let called = Timestamp::now();
        let reporter = Reporter::start();
        let mut single =
            SingleRun::new(&self.session.client, &self.session.own, &reporter, self.ttl)?;

        let check = retry_unavailable(self.retry_for, async || self.reason_to_leave(called).await);
        if let Some(reason) = single.unless_signalled(check).await? {
            note_on_terminal(&reason);
            return Ok(SUCCESS);
        }

        // The run is recorded under the lock and before the program starts, so that the next
        // holder finds it even if this host fails.
        let mut hold = single.lock(&self.key.name, self.retry_for).await?;
        let started = Timestamp::now();
        let is_too_old = Cell::new(false);
        let begin = retry_unavailable(self.retry_for, async || {
            self.begin(&hold, called, started, &is_too_old).await
        });
        let (run, runs) = match single.unless_signalled(begin).await {
            Ok(Some(begun)) => begun,
            Ok(None) => {
                note_on_terminal("nothing is due, or the job was paused in the meantime");
                single.release(hold, None).await;
                return Ok(SUCCESS);
            }
            Err(failure) => {
                // The run may have been recorded without a response.
                let forget = self.key.update(|runs: &mut Runs| runs.forget(hold.token(), started));
                let _ = timeout(FORGET_WITHIN, forget).await;
                single.release(hold, None).await;
                return Err(failure);
            }
        };

        let zone = self.zone(&runs).unwrap_or(TimeZone::UTC);
        let listed = ListedRun::begin(self, runs);
        let mut end = RunEnd::Exited(SUCCESS);
        let result = match &self.program {
            Some(program) if run.state == State::Running => {
                let since = Instant::now();
                let due = ("QUORUMD_DUE", run.due.to_string());
                (hold, end) = single.run(hold, program, due, &listed.listing).await?;
                self.finish(run, end, since.elapsed()).await
            }
            Some(_) if is_too_old.get() => {
                print_note(&skipped_as_new(run.due, self.schedule.next_due(started, &zone)));
                Ok(SUCCESS)
            }
            // The caller has not requested this skip, so it is an error.
            Some(_) => {
                end = RunEnd::Interrupted(FAILED);
                Err(skipped_as_unknown(run.due))
            }
            None => {
                note_on_terminal(&format!("skipped {}", run.due));
                Ok(SUCCESS)
            }
        };

        // The lock is released last, so that the next holder sees how this run has ended.
        let cause = listed.end(end).await;
        single.release(hold, cause).await;
        result
    }

    /// Returns why this start needs no lock. Most starts end here, without a write.
    async fn reason_to_leave(&self, called: Timestamp) -> Result<Option<String>, Failure> {
        let pause = self.pause().await?;
        let runs: Runs = self.key.read().await?;
        // The first start is always recorded, so that every later due time runs, however late.
        let is_first = self.is_first_start(&runs);
        if pause.is_some() && !is_first {
            return Ok(pause);
        }

        let Some(due) = self.owed(called, &runs, &self.zone(&runs)?) else {
            return Ok((!is_first).then(|| "the job has not been due yet".to_owned()));
        };
        if let Some(Run { due, node, .. }) = runs.final_run(due, called, self.guarantee) {
            return Ok(Some(format!("nothing is due: {node} has taken the run for {due}")));
        }

        let node = Some(self.session.client.status().await?.node);
        let lock = self.session.client.lock_view(&self.key.name).await?;
        let waiters = lock.waiters.iter().filter(|waiter| waiter.node == node).count();
        if waiters >= WAITERS_OF_HOST_MAX && self.program.is_some() {
            return Ok(Some(
                "the job is still running, and this host is already waiting for it".to_owned(),
            ));
        }

        if let Some(holder) = lock.holders.first().and_then(|holder| holder.node.as_ref()) {
            note_on_terminal(&format!("waiting for the run on {holder}"));
        }
        Ok(None)
    }

    /// Returns the description of the pause, drain or reboot that keeps the job from running here,
    /// if there is one. A pause may name the job or its lock.
    async fn pause(&self) -> Result<Option<String>, Failure> {
        // A skip runs nothing, so nothing prevents it.
        if self.program.is_none() {
            return Ok(None);
        }

        let names = [self.key.name.slice(JOB_KEY_PREFIX.len()..), self.key.name.clone()];
        let all = names.into_iter().map(Requirement::NotPaused).chain([Requirement::NotDrained]);
        for requirement in all {
            if let Some(reason) = requirement.unmet(&self.session.client).await? {
                return Ok(Some(reason));
            }
        }

        let reboots = is_about_to_reboot(&self.session.client).await?;
        Ok(reboots.then(|| "this host is about to reboot".to_owned()))
    }

    /// Records the run that is due, and returns it with all runs. `started` is when `hold` began.
    /// `is_too_old` says if the run is skipped because the job is new, and outlasts a retry.
    async fn begin(
        &self,
        hold: &Hold,
        called: Timestamp,
        started: Timestamp,
        is_too_old: &Cell<bool>,
    ) -> Result<Option<(Run, Runs)>, Failure> {
        // The job may have been paused while this start waited for the lock.
        let is_paused = self.pause().await?.is_some();

        let client = &self.session.client;
        let token = hold.token();
        let lock = client.lock_view(&self.key.name).await?;
        let status = self.status_from(lock.revision).await?;
        check_holder(&lock, token, started)?;

        let store = Store { cluster: status.cluster_id, epoch: status.epoch };
        // A restored key has version 1. A key with a later version has outlived every restore.
        let is_kept = client.get(&self.key.name).await?.is_some_and(|record| record.version > 1);

        let change = |runs: &mut Runs| {
            // An earlier attempt may have written without getting a response.
            let is_own = |run: &&Run| run.token == token && run.started == started;
            if let Some(own) = runs.runs.iter().find(is_own) {
                return Ok(Some((own.clone(), runs.clone())));
            }

            let zone = self.zone(runs)?;
            // `called` is the later one if the clock was corrected during the wait.
            let dues = [called.min(started), started].map(|at| self.owed(at, runs, &zone));
            let is_first = self.is_first_start(runs);
            let is_old = |due: Timestamp| called.duration_since(due) > FIRST_DELAY_MAX;
            is_too_old.set(is_first && dues[1].is_some_and(is_old));

            // A skip runs nothing, so a pause does not prevent it.
            let may_begin = !is_paused || is_too_old.get();
            let ([Some(started_for), Some(due)], true) = (dues, may_begin) else {
                if is_first {
                    runs.store = Some(store);
                    runs.time_zone = zone.iana_name().map(str::to_owned);
                }
                return Ok(None);
            };

            // After a restore, the key may lack the runs since the backup.
            let written_in = runs.store.filter(|old| !is_kept || old.cluster != store.cluster);
            let forgotten_until = written_in.and_then(|old| forgotten_until(old, store, &lock));
            let moment = Moment { now: started, started_for, due, forgotten_until };
            let runs_program = self.program.is_some() && !is_too_old.get();
            let (due, state) = match runs.decide(&moment, self.guarantee) {
                Decision::Done => return Ok(None),
                Decision::Run(due) if runs_program => (due, State::Running),
                Decision::Run(due) | Decision::Skip(due) => (due, State::Skipped),
            };

            let node = status.node.clone();
            let run = Run { due, node, token, started, duration_ms: None, state };
            runs.record(run.clone());
            runs.store = Some(store);
            runs.time_zone = zone.iana_name().map(str::to_owned);
            Ok(Some((run, runs.clone())))
        };
        self.key.update(change).await?
    }

    /// Returns a status that has seen `revision`, because an older one could hide a restore.
    async fn status_from(&self, revision: u64) -> Result<StatusAnswer, Failure> {
        loop {
            let status = self.session.client.status().await?;
            if status.revision >= revision {
                return Ok(status);
            }
            sleep(STATUS_PAUSE).await;
            // A daemon that has nothing to do does not refresh its status.
            self.session.client.get(&self.key.name).await?;
        }
    }

    /// Records the end of a run, and returns the exit status.
    async fn finish(&self, run: Run, end: RunEnd, took: Duration) -> Result<u8, Failure> {
        let (state, status) = match end {
            RunEnd::Exited(status) => (Some(State::Exited { status }), status),
            RunEnd::Interrupted(status) => (Some(State::Interrupted), status),
            RunEnd::NotStarted(status) => (None, status),
        };
        let duration_ms = took.as_millis().try_into().ok();
        let change = |runs: &mut Runs| match state {
            Some(state) => runs.record(Run { state, duration_ms, ..run.clone() }),
            None => runs.forget(run.token, run.started),
        };

        // A run without an end counts as interrupted anyway, so nobody must wait for that write.
        let is_needed = state != Some(State::Interrupted);
        let limit = if is_needed { self.retry_for } else { Duration::ZERO };
        match retry_unavailable(limit, async || self.key.update(change).await).await {
            Err(Failure { message, .. }) if is_needed => Err(Failure::new(
                OUTCOME_UNKNOWN,
                format!("the job has ended, but may count as interrupted: {message}"),
            )),
            _ => Ok(status),
        }
    }

    /// Returns true if the job is new, and has dates that another scheduler may have served.
    fn is_first_start(&self, runs: &Runs) -> bool {
        runs.is_new() && matches!(self.schedule, Schedule::Calendars(_))
    }

    fn owed(&self, now: Timestamp, runs: &Runs, zone: &TimeZone) -> Option<Timestamp> {
        let last_zone = runs.time_zone.as_deref().and_then(|name| time_zone(name).ok());
        let last = runs.runs.first().map(|run| (run.due, last_zone.as_ref().unwrap_or(zone)));
        self.schedule.owed(now, zone, last)
    }

    pub(super) fn zone(&self, runs: &Runs) -> Result<TimeZone, Failure> {
        match (&self.time_zone, &runs.time_zone) {
            (Some(zone), _) => Ok(zone.clone()),
            (None, Some(name)) => time_zone(name).map_err(|why| Failure::new(FAILED, why)),
            (None, None) => match zone_of_host() {
                Some(zone) => Ok(zone),
                // This zone has no name, so nothing is recorded that a later schedule would use.
                None if !self.schedule.needs_zone() => Ok(TimeZone::unknown()),
                None => {
                    let message = "neither TZ nor /etc/localtime names a time zone that this host \
                                   knows, and all hosts must use the same one: pass --time-zone, \
                                   such as `--time-zone Europe/Berlin`";
                    Err(Failure::new(USAGE, message))
                }
            },
        }
    }
}

fn skipped_as_new(due: Timestamp, next: Option<Timestamp>) -> String {
    let next =
        next.map_or("it is not due again".to_owned(), |at| format!("it is next due at {at}"));
    format!("skipped {due}, because the job is new: {next}")
}

/// Returns the error for a due time of which nobody knows whether the job has run for it.
fn skipped_as_unknown(due: Timestamp) -> Failure {
    let message = format!(
        "skipped {due}: after a restored backup or a wrong clock, it is unknown whether the job \
         has run for this time; if not, run its command by hand"
    );
    Failure::new(FAILED, message)
}

/// Checks that `token` holds, and that the leader's clock showed about `started` when it began to.
fn check_holder(lock: &LockView, token: u64, started: Timestamp) -> Result<(), Failure> {
    let own = lock.holders.iter().find(|holder| holder.token == token);
    let own = own.ok_or_else(SingleRun::lost_before_start)?;
    match own.since_ms.and_then(timestamp) {
        Some(since) if since.duration_since(started).abs() > CLOCK_DIFFERENCE_MAX => {
            let message = format!(
                "the job was not started, because the clock of this host shows {started:.0}, and \
                 that of the leader {since:.0}: run `quorumctl doctor`"
            );
            Err(Failure::new(FAILED, message))
        }
        _ => Ok(()),
    }
}

/// Returns until when runs may be missing in a value that was written in the store `old`. A restore
/// leaves the history of the lock alone, which therefore knows when the last run has ended.
fn forgotten_until(old: Store, current: Store, lock: &LockView) -> Option<Timestamp> {
    if old == current {
        return None;
    }

    // The history of another cluster says nothing about these runs.
    if old.cluster != current.cluster {
        return Some(Timestamp::MAX);
    }

    let last_end = lock.history.iter().flatten().map(|past| past.until_ms).max();
    Some(last_end.and_then(timestamp).unwrap_or(Timestamp::MAX))
}

fn timestamp(since_1970_ms: u64) -> Option<Timestamp> {
    Timestamp::from_millisecond(since_1970_ms.try_into().ok()?).ok()
}

/// Tells a person why nothing runs. cron would send each such line as a mail.
fn note_on_terminal(line: &str) {
    if std::io::stderr().is_terminal() {
        print_note(line);
    }
}
