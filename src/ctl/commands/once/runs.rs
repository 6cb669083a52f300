//! The last runs of a job, and the decision whether it must run now.

use jiff::{SignedDuration, Timestamp};
use quorumd_client::HexId;
use serde::{Deserialize, Serialize};

/// A clock that differs from another one by more than this is wrong.
pub(super) const CLOCK_DIFFERENCE_MAX: SignedDuration = SignedDuration::from_mins(5);
/// Number of runs that a job remembers.
pub(super) const RUNS_MAX: u8 = 30;

/// The value of a job's key.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Runs {
    /// The zone in which all hosts read the schedule, whatever their own one is.
    pub(super) time_zone: Option<String>,
    /// Where this value was written. In another store, it may have come from a backup.
    pub(super) store: Option<Store>,
    /// The run that began last is the first.
    pub(super) runs: Vec<Run>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Store {
    pub(super) cluster: HexId,
    pub(super) epoch: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Run {
    pub(super) due: Timestamp,
    pub(super) node: String,
    /// The token with which it held the lock.
    pub(super) token: u64,
    pub(super) started: Timestamp,
    pub(super) duration_ms: Option<u64>,
    #[serde(flatten)]
    pub(super) state: State,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "state", rename_all = "snake_case")]
pub(super) enum State {
    /// It has ended by itself.
    Exited { status: u8 },
    /// It was stopped, or its host has failed.
    Interrupted,
    /// No end is recorded. It was interrupted if its token no longer holds the lock.
    Running,
    /// Nothing ran, and nothing will run for this due time.
    Skipped,
}

/// What happens if nobody knows whether a run has done its work.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Guarantee {
    /// It is repeated. So is a run that has failed, `retries` times.
    AtLeastOnce {
        retries: u8,
    },
    AtMostOnce,
}

/// What a host knows when it holds the lock.
pub(super) struct Moment {
    pub(super) now: Timestamp,
    /// The last due time when this host was started.
    pub(super) started_for: Timestamp,
    /// The last due time now, which is another one after a long wait for the lock.
    pub(super) due: Timestamp,
    /// After a restore: until when there may have been runs that the backup lacks.
    pub(super) forgotten_until: Option<Timestamp>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Decision {
    Done,
    Run(Timestamp),
    /// The job may have run for this due time, and must not run twice.
    Skip(Timestamp),
}

impl Runs {
    /// Returns true if no host has started the job before.
    pub(super) fn is_new(&self) -> bool {
        self.store.is_none() && self.runs.is_empty()
    }

    /// Returns the run after which nothing is left to do for `due`. A run without an end is not
    /// final even at most once, because its host may still fail to start the program.
    pub(super) fn final_run(
        &self,
        due: Timestamp,
        now: Timestamp,
        guarantee: Guarantee,
    ) -> Option<&Run> {
        let is_final =
            |run: &&Run| run.state != State::Running && !self.must_repeat(run, guarantee);
        self.latest_run_for(due, now, guarantee).filter(is_final)
    }

    pub(super) fn decide(&self, moment: &Moment, guarantee: Guarantee) -> Decision {
        let Moment { now, started_for, due, forgotten_until } = *moment;
        let latest_run_for = |due| self.latest_run_for(due, now, guarantee);
        if let Some(run) = latest_run_for(started_for).or_else(|| latest_run_for(due)) {
            let repeats = self.must_repeat(run, guarantee);
            return if repeats { Decision::Run(run.due) } else { Decision::Done };
        }
        let is_before_all = !self.runs.is_empty() && self.runs.iter().all(|run| run.due > due);
        let is_forgotten =
            forgotten_until.is_some_and(|until| due.duration_since(until) <= CLOCK_DIFFERENCE_MAX);
        match guarantee {
            Guarantee::AtMostOnce if is_before_all || is_forgotten => Decision::Skip(due),
            _ => Decision::Run(due),
        }
    }

    /// Returns the last run if it was for `due` or later, or else an earlier one for just `due`.
    /// Runs in the future do not count as the last one, because a clock that was a year ahead once
    /// would then stop the job for a year.
    fn latest_run_for(&self, due: Timestamp, now: Timestamp, guarantee: Guarantee) -> Option<&Run> {
        let last = self.runs.iter().find(|run| run.due.duration_since(now) <= CLOCK_DIFFERENCE_MAX);
        last.filter(|run| run.due >= due).or_else(|| self.earlier_run_for(due, guarantee))
    }

    /// Returns the run for `due`, unless a clock that was ahead has started it an interval or more
    /// too early. Such a run would leave a gap in the schedule when its date comes.
    fn earlier_run_for(&self, due: Timestamp, guarantee: Guarantee) -> Option<&Run> {
        let position = self.runs.iter().position(|run| run.due == due)?;

        // A single later run for an earlier time may as well come from a clock that was behind.
        let mut since = self.runs[..position].iter().filter(|run| run.due < due);
        let was_early = since.next().is_some_and(|last| since.any(|run| run.due < last.due));
        (!was_early || guarantee == Guarantee::AtMostOnce).then(|| &self.runs[position])
    }

    fn must_repeat(&self, run: &Run, guarantee: Guarantee) -> bool {
        let Guarantee::AtLeastOnce { retries } = guarantee else { return false };
        match run.state {
            State::Exited { status: 0 } | State::Skipped => false,
            State::Exited { .. } => {
                let tries = self.runs.iter().filter(|other| other.due == run.due);
                tries.filter(|it| matches!(it.state, State::Exited { .. })).count()
                    <= retries.into()
            }
            State::Interrupted | State::Running => true,
        }
    }

    /// Adds a run, or replaces what was known about it.
    pub(super) fn record(&mut self, run: Run) {
        match self.runs.iter_mut().find(|it| (it.token, it.started) == (run.token, run.started)) {
            Some(known) => *known = run,
            None => self.runs.insert(0, run),
        }
        self.runs.truncate(RUNS_MAX.into());
    }

    /// Removes a run that never started, so that its due time is still open, even at most once.
    pub(super) fn forget(&mut self, token: u64, started: Timestamp) {
        self.runs.retain(|it| (it.token, it.started, it.state) != (token, started, State::Running));
    }
}
