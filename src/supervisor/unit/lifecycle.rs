//! Decides how the units under one lease start, whether they work, and when they have failed.
//!
//! A [`Lifecycle`] does no I/O. `supervision.rs` carries out its steps, and `testscripts/` shows
//! them. Starting an active unit changes nothing, so the units may be running already.

#![deny(clippy::disallowed_types, clippy::disallowed_methods)]

use std::collections::BTreeMap;
use std::time::Duration;

use quorumd_client::{BootInstant, StopCause};

use super::group::failed;
use super::state::UnitState;
use crate::service::health::{FIRST_INTERVAL_MAX, Health, Verdict};

/// After this time a unit may have changed without an event.
pub(super) const LOOK_AGAIN_AFTER: Duration = Duration::from_secs(5);
/// The same if there are no events, as for the end of a start.
pub(super) const LOOK_OFTEN: Duration = Duration::from_millis(500);
/// How long a crashed unit may take to work again. This allows for the common `RestartSec=5`, and
/// together with [`LOOK_AGAIN_AFTER`] stays below the 15 s in which an outage must be reported.
const CRASH_PATIENCE: Duration = Duration::from_secs(8);
/// How long queries may fail, as they do during `systemctl daemon-reexec`.
const SILENCE_PATIENCE: Duration = Duration::from_secs(3);
/// How often systemd may restart a unit (`Restart=`) under one lease before another host takes
/// over, since the unit may be failing only on this host.
const CRASHES_MAX: u32 = 3;
/// The same for restarts of any kind, unless the units work for [`STABLE_AFTER`] in between.
const RESTARTS_MAX: u32 = 10;
const STABLE_AFTER: Duration = Duration::from_secs(30);

pub(super) const SILENCE: &str = "systemd does not respond";

/// When a health check runs, and when its failures count.
#[derive(Clone, Copy, Debug)]
pub struct CheckPolicy {
    /// The time between the starts of two runs.
    pub interval: Duration,
    /// How many failures in a row count as a failure of the units.
    pub failures: u64,
    /// How long failures are ignored after a start or restart, until the first success.
    pub grace: Duration,
}

/// What to do next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UnitAction {
    /// Start this unit in the background, and then call [`Lifecycle::started`].
    Start(String),
    /// Run the check in the background, and then call [`Lifecycle::checked`].
    Check,
    /// Query systemd, and call [`Lifecycle::observe`] before any other method.
    Look,
    /// Nothing is due before this time or the next input.
    Wait(BootInstant),
    /// Stop the units, and release the lease.
    End(StopCause),
}

/// What the list of services says about the units.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UnitCondition {
    /// They are expected to work soon. The text describes an interruption, or is empty.
    Starting(String),
    /// All are active, and the check has passed since they were last interrupted.
    Running,
    /// They do not work, or nobody can tell. This is a problem.
    Broken(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The current unit is the next to start.
    StartDue,
    StartPending,
    /// The start of the current unit has returned, but the unit was not seen active yet.
    StartReturned(Result<(), ()>),
    /// All units are active.
    Active,
    /// All units were active, but one is being stopped or restarted, or has crashed.
    Interrupted,
}

#[derive(Clone, Debug)]
enum CheckRun {
    Due(BootInstant),
    Pending,
    /// The run began before the last restart, so its result says nothing.
    Outdated,
    /// The result counts once systemd has said whether a restart explains it.
    Returned(Result<(), String>),
}

/// What is remembered about a unit that was seen active, to notice a restart between two queries.
#[derive(Clone, Debug)]
struct History {
    started_at: u64,
    crashes: u32,
    /// Since the units were last stable.
    restarts: u32,
}

/// The units under one lease, from their start until they have ended or failed.
#[derive(Clone, Debug)]
pub struct Lifecycle {
    named: Vec<String>,
    /// The position in `named` that the start has reached.
    current: usize,
    phase: Phase,
    look_at: BootInstant,
    histories: BTreeMap<String, History>,

    check: Option<CheckPolicy>,
    /// Present with a check, once all units have been active.
    health: Option<Health>,
    check_run: CheckRun,
    check_began_at: BootInstant,

    condition: UnitCondition,
    working_since: Option<BootInstant>,
    /// The first crash since the units last worked, and its unit.
    crash: Option<(BootInstant, String)>,
    silent_since: Option<BootInstant>,
    end: Option<StopCause>,
}

impl Lifecycle {
    /// Returns the lifecycle of at least one unit. The units start in this order.
    pub fn new(named: Vec<String>, check: Option<CheckPolicy>) -> Self {
        Self {
            named,
            current: 0,
            phase: Phase::StartDue,
            look_at: BootInstant::default(),
            histories: BTreeMap::new(),
            check,
            health: None,
            check_run: CheckRun::Due(BootInstant::default()),
            check_began_at: BootInstant::default(),
            condition: UnitCondition::Starting(String::new()),
            working_since: None,
            crash: None,
            silent_since: None,
            end: None,
        }
    }

    /// Returns whether the units work.
    pub fn condition(&self) -> &UnitCondition {
        &self.condition
    }

    /// Returns the number of named units whose start has returned.
    pub(super) fn started_count(&self) -> usize {
        match self.phase {
            Phase::StartDue | Phase::StartPending => self.current,
            _ => self.current + 1,
        }
    }

    /// Returns the next action. Call this until it says to wait.
    pub fn step(&mut self, now: BootInstant) -> UnitAction {
        if let Some(cause) = &self.end {
            return UnitAction::End(cause.clone());
        }
        if self.phase == Phase::StartDue {
            self.phase = Phase::StartPending;
            self.look_at = now + LOOK_AGAIN_AFTER;
            return UnitAction::Start(self.named[self.current].clone());
        }
        if now >= self.look_at {
            return UnitAction::Look;
        }

        match (&self.health, &self.check_run) {
            (Some(_), &CheckRun::Due(at)) if now >= at => {
                self.check_run = CheckRun::Pending;
                self.check_began_at = now;
                UnitAction::Check
            }
            (Some(_), &CheckRun::Due(at)) => UnitAction::Wait(at.min(self.look_at)),
            _ => UnitAction::Wait(self.look_at),
        }
    }

    /// Takes the result of [`UnitAction::Start`].
    pub fn started(&mut self, result: Result<(), ()>) {
        self.phase = Phase::StartReturned(result);
        self.look_soon();
    }

    /// Takes the result of [`UnitAction::Check`].
    pub fn checked(&mut self, result: Result<(), String>) {
        if let CheckRun::Outdated = self.check_run {
            self.check_run = CheckRun::Due(self.check_began_at);
        } else if result.is_ok() && self.working_since.is_some() {
            // The usual result is not worth a query, which costs a process.
            self.count_check(self.check_began_at, result);
        } else {
            self.check_run = CheckRun::Returned(result);
            self.look_soon();
        }
    }

    /// Makes a query due, because a unit may have changed.
    pub(super) fn look_soon(&mut self) {
        self.look_at = BootInstant::default();
    }

    /// Takes the states of the named units and then of their followers, or `None` if systemd does
    /// not respond.
    pub fn observe(&mut self, now: BootInstant, units: Option<&[UnitState]>) {
        let Some(units) = units else { return self.observe_silence(now) };
        self.silent_since = None;
        if units.len() < self.named.len() {
            self.end = Some(failed("a supervisor cannot run its own unit".to_owned()));
            return;
        }

        let watched: Vec<&UnitState> = essential(units, self.current + 1).collect();
        let has_restarted = self.record(now, units, &watched);
        if let Some(cause) = self.ended_unit(units).or_else(|| self.failed_unit(now, &watched)) {
            self.end.get_or_insert(cause);
            return;
        }

        let interrupted = watched.iter().find(|unit| self.is_interrupted(unit));
        let is_active = interrupted.is_none() && units[self.current].is_active();
        match self.phase {
            Phase::StartReturned(_) if is_active && self.current + 1 < self.named.len() => {
                self.current += 1;
                self.phase = Phase::StartDue;
            }
            Phase::StartReturned(_) | Phase::Interrupted if is_active => self.activate(now),
            Phase::Active if !is_active => self.interrupt(now),
            Phase::Active if has_restarted => self.activate(now),
            _ => {}
        }
        self.count_returned_check(now);

        self.condition = self.judge(now, interrupted.copied());
        let is_changing = match self.phase {
            // The start of a oneshot service may take hours, and reports its own end.
            Phase::StartPending => interrupted.is_some(),
            Phase::Active => units[..=self.current].iter().any(|unit| unit.has_job),
            _ => true,
        };
        let is_urgent = is_changing || self.crash.is_some();
        self.look_at = now + if is_urgent { LOOK_OFTEN } else { LOOK_AGAIN_AFTER };
    }

    /// The units stay, because they may well be working, and only systemd could stop them.
    fn observe_silence(&mut self, now: BootInstant) {
        self.count_returned_check(now);
        if now.since(*self.silent_since.get_or_insert(now)) >= SILENCE_PATIENCE {
            self.condition = UnitCondition::Broken(SILENCE.to_owned());
        }
        self.look_at = now + LOOK_OFTEN;
    }

    /// Records crashes and restarts. Returns true if a unit has restarted since the last query.
    fn record(&mut self, now: BootInstant, units: &[UnitState], watched: &[&UnitState]) -> bool {
        let is_stable = self.working_since.is_some_and(|since| now.since(since) >= STABLE_AFTER);
        let mut has_restarted = false;

        for &unit in watched {
            let mut has_crashed = unit.has_died();
            if unit.is_at_rest() || is_scheduled(unit, units) {
                // A follower may end and run again without interrupting the service.
                self.histories.remove(&unit.id);
            } else if let Some(history) = self.histories.get_mut(&unit.id) {
                let is_restarted_by_systemd = unit.restarts > history.crashes;
                let is_new = is_restarted_by_systemd || unit.started_at != history.started_at;
                has_crashed |= is_restarted_by_systemd;
                has_restarted |= is_new;

                let earlier = if is_stable { 0 } else { history.restarts };
                *history = History::new(unit, earlier + u32::from(is_new));
            } else if unit.is_active() {
                self.histories.insert(unit.id.clone(), History::new(unit, 0));
            }

            if has_crashed {
                self.crash.get_or_insert_with(|| (now, unit.id.clone()));
            }
        }
        has_restarted
    }

    fn is_interrupted(&self, unit: &UnitState) -> bool {
        unit.has_died() || (!unit.is_active() && self.histories.contains_key(&unit.id))
    }

    /// Says why a named unit is at rest after its start.
    fn ended_unit(&self, units: &[UnitState]) -> Option<StopCause> {
        let position = units[..self.started_count()].iter().position(UnitState::is_at_rest)?;
        let unit = &units[position];

        // A unit must keep running, so even a clean end is a failure.
        Some(failed(match self.phase {
            Phase::StartReturned(start) if position == self.current => unit.end(start.is_ok()),
            _ => unit.end_of_run(),
        }))
    }

    /// Says why another host should take over, although no named unit is at rest.
    fn failed_unit(&self, now: BootInstant, watched: &[&UnitState]) -> Option<StopCause> {
        let reason = watched.iter().find_map(|unit| {
            let id = &unit.id;
            let restarts = self.histories.get(id).map_or(0, |history| history.restarts);
            if unit.restarts >= CRASHES_MAX {
                Some(format!("{id} was restarted {} times", unit.restarts))
            } else if restarts >= RESTARTS_MAX {
                Some(format!("{id} was restarted {restarts} times in quick succession"))
            } else if unit.has_died() {
                self.overdue_crash(now).map(|_| unit.death())
            } else {
                // The result of a pending start gives the better reason.
                (unit.has_failed() && self.phase != Phase::StartPending).then(|| unit.end(true))
            }
        });
        reason.map(failed)
    }

    /// Returns the unit that has crashed, if the units should be working again by now.
    fn overdue_crash(&self, now: BootInstant) -> Option<&str> {
        let (at, unit) = self.crash.as_ref()?;
        (now.since(*at) >= CRASH_PATIENCE).then_some(unit.as_str())
    }

    fn activate(&mut self, now: BootInstant) {
        self.phase = Phase::Active;
        self.working_since = None;
        match self.check {
            Some(_) => self.begin_grace(now),
            None => self.note_working(now),
        }
    }

    fn interrupt(&mut self, now: BootInstant) {
        self.phase = Phase::Interrupted;
        self.working_since = None;

        // After a crash, a grace period would only delay the failover.
        if self.crash.is_none() {
            self.begin_grace(now);
        }
    }

    fn begin_grace(&mut self, now: BootInstant) {
        self.health = self.check.map(|check| Health::new(check.failures, now + check.grace));
        self.check_run = match self.check_run {
            CheckRun::Pending | CheckRun::Outdated => CheckRun::Outdated,
            CheckRun::Due(_) | CheckRun::Returned(_) => CheckRun::Due(now),
        };
    }

    fn note_working(&mut self, now: BootInstant) {
        self.working_since.get_or_insert(now);
        self.crash = None;
    }

    fn count_returned_check(&mut self, now: BootInstant) {
        if let CheckRun::Returned(result) = &self.check_run {
            self.count_check(now, result.clone());
        }
    }

    fn count_check(&mut self, now: BootInstant, result: Result<(), String>) {
        let (Some(check), Some(health)) = (self.check, &mut self.health) else { return };
        let is_active = self.phase == Phase::Active;
        let mut interval = check.interval;

        match result {
            Ok(()) if is_active => {
                health.passed();
                self.note_working(now);
            }
            // A process that is shutting down may still respond, which must not end the grace.
            Ok(()) => {}
            Err(reason) => match health.failed(now) {
                Verdict::Failed => self.end = Some(failed(reason)),
                Verdict::Unknown if is_active => interval = interval.min(FIRST_INTERVAL_MAX),
                Verdict::Unknown | Verdict::Healthy => {}
            },
        }
        self.check_run = CheckRun::Due(self.check_began_at + interval);
    }

    fn judge(&self, now: BootInstant, interrupted: Option<&UnitState>) -> UnitCondition {
        if self.working_since.is_some() {
            UnitCondition::Running
        } else if let Some(unit) = self.overdue_crash(now) {
            UnitCondition::Broken(format!("{unit} has not recovered since its process ended"))
        } else {
            UnitCondition::Starting(interrupted.map(UnitState::line).unwrap_or_default())
        }
    }
}

impl History {
    fn new(unit: &UnitState, restarts: u32) -> Self {
        Self { started_at: unit.started_at, crashes: unit.restarts, restarts }
    }
}

/// Returns the units whose failure moves all to another host: the first `named` ones, and those
/// that start and stop with them.
pub(super) fn essential(units: &[UnitState], named: usize) -> impl Iterator<Item = &UnitState> {
    units.iter().filter(move |unit| {
        units.iter().take(named).any(|it| it.id == unit.id || it.wants.contains(&unit.id))
    })
}

/// Returns true if a timer or a path unit starts this unit again and again.
fn is_scheduled(unit: &UnitState, units: &[UnitState]) -> bool {
    units.iter().any(|it| matches!(it.kind(), "path" | "timer") && it.triggers.contains(&unit.id))
}
