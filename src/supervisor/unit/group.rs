//! The units that may run only while this host holds: which they are, when they count as failed,
//! and in which order they stop.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::changes::{LOOK_OFTEN, UnitChanges};
use super::state::UnitState;
use super::systemctl::{self, Order};

/// Pause before a unit that does not stop is stopped again.
const STOP_AGAIN_AFTER: Duration = Duration::from_millis(100);
/// How often systemd may restart a unit under one hold (`Restart=`), before another host gets it.
/// The unit may fail only on this host.
const RESTARTS_MAX: u32 = 3;

/// The unit that the command line names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Job {
    /// `quorumctl` is the main process of this unit, and systemd starts those that are bound to it.
    Is(String),
    /// `quorumctl` starts and stops this unit.
    Runs(String),
}

/// The unit of a [`Job`], its followers, and their followers, without the unit of this process.
pub(crate) struct UnitGroup {
    pub(crate) job: Job,
    /// The last answer of systemd, for decisions that cannot wait for another one.
    seen: RefCell<Vec<UnitState>>,
    default_stop_timeout: Cell<Option<Duration>>,
}

impl UnitGroup {
    pub(crate) fn new(job: Job) -> Self {
        Self { job, seen: RefCell::default(), default_stop_timeout: Cell::default() }
    }

    pub(crate) fn name(&self) -> &str {
        let (Job::Is(name) | Job::Runs(name)) = &self.job;
        name
    }

    /// Returns how long the units may take to stop one after the other. The default of systemd does
    /// not count, because it says nothing about a service.
    pub(crate) fn stop_time(&self) -> Duration {
        let (seen, default) = (self.seen.borrow(), self.default_stop_timeout.get());
        let own = seen.iter().map(|unit| unit.stop_timeout).filter(|limit| *limit != default);
        own.flatten().fold(Duration::ZERO, Duration::saturating_add)
    }

    /// Returns the present [`UnitGroup::stop_time`], or `None` if systemd does not answer.
    pub(crate) async fn read_stop_time(&self) -> Option<Duration> {
        self.learn_default_stop_timeout().await;
        self.read_states().await.map(|_| self.stop_time())
    }

    async fn learn_default_stop_timeout(&self) {
        if self.default_stop_timeout.get().is_none() {
            self.default_stop_timeout.set(systemctl::default_stop_timeout().await);
        }
    }

    /// Returns the units to kill. The only process of a mount is the one that unmounts it.
    pub(crate) fn with_processes(&self) -> Vec<String> {
        let seen = self.seen.borrow();
        let units = seen.iter().filter(|unit| matches!(unit.kind(), "service" | "scope"));
        units.map(|unit| unit.id.clone()).collect()
    }

    /// Returns where the units are mounted that have not stopped yet.
    pub(crate) fn mount_points(&self) -> Vec<String> {
        let seen = self.seen.borrow();
        let mounts = seen.iter().filter(|unit| unit.kind() == "mount" && unit.runs());
        mounts.map(|unit| unit.mount_point.clone()).collect()
    }

    /// Starts the unit of [`Job::Runs`], reports its states, and returns the reason when it has
    /// ended or fails. If this future is dropped, the units keep running.
    pub(crate) async fn run(&self, report: impl Fn(&str)) -> String {
        let mut changes = UnitChanges::new();
        let failed_before: Vec<String> = essential(&self.seen.borrow())
            .filter(|unit| unit.has_failed() || unit.restarts > 0)
            .map(|unit| unit.id.clone())
            .collect();
        if !failed_before.is_empty() {
            systemctl::reset_failed(&failed_before).await;
        }
        let has_started = match systemctl::start(self.name()).await {
            Ok(has_started) => has_started,
            Err(error) => return format!("cannot run systemctl: {error}"),
        };
        let mut reported = String::new();
        loop {
            let units = self.read_states().await.unwrap_or_default();
            if let Some(first) = units.first().filter(|first| first.is_at_rest()) {
                return first.end(has_started);
            }
            if let Some(reason) = essential(&units).find_map(failure) {
                return reason;
            }
            let line = units.first().map_or("systemd does not answer".to_owned(), UnitState::line);
            if line != reported {
                report(&line);
                reported = line;
            }
            match units.first() {
                Some(first) if !first.has_job => changes.next().await,
                _ => timeout(LOOK_OFTEN, changes.next()).await.unwrap_or(()),
            }
        }
    }

    /// Waits until a unit runs although nothing is held, stops it, and returns a report.
    pub(crate) async fn keep_stopped(&self) -> String {
        let mut changes = UnitChanges::new();
        loop {
            if let Some(report) = self.stop_strays().await {
                return report;
            }
            changes.next().await;
        }
    }

    /// Stops the units if somebody else has started one of them, and returns a report about it.
    pub(crate) async fn stop_strays(&self) -> Option<String> {
        self.learn_default_stop_timeout().await;
        let units = self.read_states().await?;
        if let Job::Is(_) = self.job {
            // A stop would also cancel the starts that wait for this process to be ready.
            return None;
        }
        let stray = units.iter().find(|unit| unit.runs() && unit.kind() != "target")?;
        self.stop().await;
        Some(format!("{} ran although this host held nothing, and was stopped", stray.id))
    }

    /// Stops the units, cancels their queued starts, and returns when none of them runs. One order
    /// to systemd would not do: it would leave the service of a timer running, and would also stop
    /// the unit of this process, if that is a part of the first one.
    pub(crate) async fn stop(&self) {
        loop {
            if let Some(units) = self.read_states().await {
                let next = next_to_stop(&units);
                if next.is_empty() {
                    return;
                }
                if stop_some(next).await {
                    continue;
                }
            }
            sleep(STOP_AGAIN_AFTER).await;
        }
    }

    /// Returns the present states, with that of [`Job::Runs`] first. Returns `None` if systemd does
    /// not answer.
    async fn read_states(&self) -> Option<Vec<UnitState>> {
        let mut asked = vec![self.name().to_owned()];
        let mut found: Vec<UnitState> = Vec::new();
        while found.len() < asked.len() {
            let states = systemctl::show(&asked[found.len()..]).await?;
            let is_first = found.is_empty();
            for state in states.iter().filter(|state| is_first || !state.is_own) {
                for follower in &state.followers {
                    if !asked.contains(follower) {
                        asked.push(follower.clone());
                    }
                }
            }
            found.extend(states);
        }
        if let Job::Is(_) = self.job {
            found.remove(0);
        }
        found.retain(|state| !state.is_own);
        self.seen.replace(found.clone());
        Some(found)
    }
}

/// Returns the units whose failure moves all to another host: the first one, and those that start
/// and stop with it.
fn essential(units: &[UnitState]) -> impl Iterator<Item = &UnitState> {
    units.iter().filter(|unit| unit.id == units[0].id || units[0].wants.contains(&unit.id))
}

fn failure(unit: &UnitState) -> Option<String> {
    if unit.restarts >= RESTARTS_MAX {
        return Some(format!("{} was restarted {} times", unit.id, unit.restarts));
    }
    unit.has_failed().then(|| unit.end(true))
}

/// Returns the units that can stop now. Returns none only if all are at rest.
fn next_to_stop(units: &[UnitState]) -> Vec<&UnitState> {
    let left = || units.iter().filter(|unit| !unit.is_at_rest());
    let is_needed = |unit: &UnitState| {
        left().any(|other| {
            let follows = unit.followers.contains(&other.id) && !unit.after.contains(&other.id);
            follows || other.after.contains(&unit.id)
        })
    };
    // These do not wait for their services, which they would start again.
    let is_trigger = |unit: &UnitState| matches!(unit.kind(), "path" | "socket" | "timer");
    let next: Vec<_> = left().filter(|unit| is_trigger(unit) || !is_needed(unit)).collect();
    // Units can need each other in a circle.
    if next.is_empty() { left().collect() } else { next }
}

/// Returns true if it has stopped at least one of the units.
async fn stop_some(units: Vec<&UnitState>) -> bool {
    let (mut early, mut late): (Vec<_>, Vec<_>) = units.iter().partition(|it| it.starts_early());
    // Another order would cancel that of somebody who restarts a unit right now. But at shutdown,
    // the queued stop of an early unit waits for the end of this process.
    let needs_order = |unit: &&UnitState| !unit.is_being_stopped();
    late.retain(needs_order);
    if !early.iter().all(needs_order) && !systemctl::is_shutting_down().await {
        early.retain(needs_order);
    }
    let stopped = tokio::join!(
        async { !early.is_empty() && systemctl::stop(&early, Order::Ignored).await },
        async { !late.is_empty() && systemctl::stop(&late, Order::Kept).await },
    );
    stopped.0 || stopped.1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_stop_in_the_reverse_order_of_their_start_and_timers_first() {
        let mut units = UnitState::read(
            "Id=lock.service\nBoundBy=data.mount db.service job.timer\n\n\
             Id=data.mount\nAfter=lock.service\n\n\
             Id=db.service\nAfter=data.mount\n\n\
             Id=job.timer\nTriggers=job.service\n\n\
             Id=job.service\nAfter=job.timer db.service",
        );
        let steps = ["job.timer job.service", "db.service", "data.mount", "lock.service", ""];
        for step in steps {
            let next: Vec<_> = next_to_stop(&units).iter().map(|unit| unit.id.clone()).collect();
            assert_eq!(next.join(" "), step);
            units.retain(|unit| !next.contains(&unit.id));
        }
        let circle = UnitState::read("Id=a\nBoundBy=b\n\nId=b\nBoundBy=a");
        assert_eq!(next_to_stop(&circle).len(), 2);
    }
}
