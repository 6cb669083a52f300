//! Decides when work under a lock starts, when it is stopped, and when the lock is released.
//!
//! Like a replica, a [`Supervisor`] takes events and returns actions, and does no I/O. `runner.rs`
//! carries the actions out, and `tests/sim/supervisors/` simulates them. No decision needs a
//! response from the daemon or the network.

#![deny(clippy::disallowed_types, clippy::disallowed_methods)]

use std::fmt;
use std::time::Duration;

use quorumd_base::mutant;
use quorumd_client::{BootInstant, Condition, HoldState, Loss, ServiceView};
use rustix::process::Signal;

use super::exit::SUCCESS;
use super::signals::asks_to_end;
use super::timing::{KILL_AGAIN_AFTER, Validity, WorkKind};

/// How long a command that yields may take after SIGTERM: as long as systemd gives a service.
const YIELD_WITHIN: Duration = Duration::from_secs(90);

/// What a supervisor learns. The time is an argument of each call.
#[derive(Clone, Debug)]
pub enum Event {
    /// The lock was acquired, and no work runs yet.
    Granted(Validity),
    /// This guard has adopted the lease of work that another supervisor has started.
    Adopted(Validity),
    /// The lease was renewed, is at risk, or is lost.
    Lease(HoldState),
    /// This process has received a signal.
    Signal(Signal),
    /// The work should stop for this reason, although the lease is valid.
    Yield(String),
    /// Nothing of the work runs any more. This is its exit status.
    WorkEnded(u8),
    /// The supervisor of this guard works, and will report again before this time. This
    /// replaces the time of its last report.
    TakeOverAt(BootInstant),
    /// The supervisor of this guard is stopped (SIGSTOP), so it would not release the lock.
    SupervisorStopped,
    /// The supervisor of this guard has ended.
    SupervisorEnded,
}

/// What the process of a supervisor must do, in this order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Inform the guard, and start the work.
    Start,
    /// Release the lock without starting the work, because the lease is about to end.
    Decline,
    /// Send the current lease deadline to the guard.
    InformGuard,
    /// Tell the user that the condition of the lease has changed.
    Report(HoldState),
    /// Pass a signal on to the command.
    Forward(Signal),
    /// Ask the work to stop. This happens at most once, because many programs take a second SIGTERM
    /// as an instruction to skip their cleanup.
    Terminate(Cause),
    /// Kill what is left. This is repeated until the work has ended.
    Kill,
    /// Reset the host, because the work has survived SIGKILL and the lease is about to end.
    Fence,
    /// Release the lock, because nothing runs any more.
    Release(Outcome),
    /// A guard: adopt the lease, because the supervisor has failed.
    TakeOver,
    /// A guard: exit with the status of the work. The supervisor releases the lock.
    Exit(u8),
}

/// Why work is asked to stop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The lease is lost, or was not renewed in time.
    LeaseEnding,
    /// A signal has asked this process to end.
    Signal,
    /// The supervisor that started the work has ended.
    SupervisorEnded,
    /// The lease is ending after a takeover. The text says who has requested that.
    TakenOver(String),
    /// See [`Event::Yield`].
    Yield(String),
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::LeaseEnding => ServiceView::RENEWED_LATE,
            Self::Signal => "quorumctl was asked to stop",
            Self::SupervisorEnded => "quorumctl has ended",
            Self::TakenOver(reason) | Self::Yield(reason) => reason,
        })
    }
}

/// How the work under one lease has ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    /// The exit status of the work.
    pub status: u8,
    /// True if the work was stopped because the lease was lost or about to end.
    pub is_lost: bool,
    /// True if the work was stopped by [`Event::Yield`].
    pub has_yielded: bool,
    /// A signal that this process has received, and that may have ended the work.
    pub signal: Option<Signal>,
}

/// The state of the work under one lease, as its supervisor or its guard sees it.
///
/// Invariants:
/// - The lock is released only after the work has ended.
/// - Once the lease has made the work stop, no renewal takes that back.
#[derive(Debug)]
pub struct Supervisor {
    kind: WorkKind,
    phase: Phase,
    validity: Validity,
    condition: Condition,
    /// A time for SIGKILL that no renewal moves, because the lease is lost or a command is
    /// stopping.
    fixed_kill_at: Option<BootInstant>,
    /// When a command is killed although its lease is valid.
    forced_kill_at: Option<BootInstant>,
    /// The first reason to stop the work.
    cause: Option<Cause>,
    has_work_ended: bool,
    outcome: Outcome,
    actions: Vec<Action>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// This process has no lease, or is done with it.
    Idle,
    /// Another process supervises the work. `None`: for as long as that process lives.
    Guarding {
        take_over_at: Option<BootInstant>,
    },
    Granted,
    Running,
    Terminated,
    Killing,
}

impl Supervisor {
    /// Returns a supervisor that waits for [`Event::Granted`] or [`Event::Adopted`].
    pub fn new(kind: WorkKind) -> Self {
        Self {
            kind,
            phase: Phase::Idle,
            validity: Validity::default(),
            condition: Condition::Held,
            fixed_kill_at: None,
            forced_kill_at: None,
            cause: None,
            has_work_ended: false,
            outcome: Outcome::default(),
            actions: Vec::new(),
        }
    }

    /// Returns the guard of a command, which acts only if the command's supervisor fails.
    pub fn guard() -> Self {
        Self { phase: Phase::Guarding { take_over_at: None }, ..Self::new(WorkKind::Command) }
    }

    /// Updates the kind, because systemd has said how long the units need to stop.
    pub fn set_kind(&mut self, kind: WorkKind) {
        self.kind = kind;
    }

    /// Records an event. [`poll`](Self::poll) returns its consequences.
    pub fn handle(&mut self, now: BootInstant, event: Event) {
        match event {
            Event::Granted(validity) => {
                self.phase = Phase::Granted;
                self.validity = validity;
            }
            Event::Adopted(validity) => {
                self.phase = Phase::Running;
                self.validity = validity;
            }
            Event::Lease(state) => self.lease_changed(now, state),
            Event::Signal(signal) => self.signalled(signal),
            // The work is being stopped already, and its outcome must remain a loss.
            Event::Yield(_) if self.outcome.is_lost => {}
            Event::Yield(reason) => {
                self.outcome.has_yielded = true;
                self.cause.get_or_insert(Cause::Yield(reason));
                if self.kind == WorkKind::Command {
                    self.forced_kill_at.get_or_insert(now + YIELD_WITHIN);
                }
            }
            Event::WorkEnded(status) => {
                self.has_work_ended = true;
                self.outcome.status = status;
            }
            Event::TakeOverAt(at) => {
                mutant!(GuardIgnoresDeadline, return);
                self.take_over_at(at);
            }
            Event::SupervisorStopped if self.has_work_ended => self.take_over_at(now),
            Event::SupervisorStopped => {}
            Event::SupervisorEnded => {
                self.take_over_at(now);
                if self.kind == WorkKind::Command {
                    // Whoever has killed `quorumctl` meant to kill its command.
                    self.forced_kill_at = Some(now);
                } else {
                    self.cause.get_or_insert(Cause::SupervisorEnded);
                }
            }
        }
    }

    /// Returns the actions that are due at `now`.
    #[must_use = "work outlives its lease unless the actions are carried out"]
    pub fn poll(&mut self, now: BootInstant) -> Vec<Action> {
        let step = self.step(now);
        let mut actions = std::mem::take(&mut self.actions);
        if let Some((phase, action)) = step {
            // The host is reset only if the work has survived an earlier SIGKILL.
            let kills_again = self.phase == Phase::Killing && phase == Phase::Killing;
            if kills_again && self.must_fence(now) {
                actions.push(Action::Fence);
            }
            self.phase = phase;
            actions.push(action);
        }
        actions
    }

    /// Returns when to call [`poll`](Self::poll) if no event comes first.
    pub fn next_deadline(&self, now: BootInstant) -> Option<BootInstant> {
        // `is_lost` is set when SIGTERM is due, so from then on the lease only times SIGKILL.
        let by_lease = if self.outcome.is_lost { self.kill_at() } else { self.terminate_at() };
        match self.phase {
            Phase::Idle | Phase::Granted => None,
            Phase::Guarding { take_over_at } => take_over_at,
            Phase::Running | Phase::Terminated => {
                Some(self.forced_kill_at.map_or(by_lease, |at| at.min(by_lease)))
            }
            Phase::Killing => Some(now + KILL_AGAIN_AFTER),
        }
    }

    /// Returns for how long the lease is known to be valid.
    pub fn validity(&self) -> Validity {
        self.validity
    }

    /// Returns true if this is a guard whose supervisor has failed.
    pub fn must_take_over(&self, now: BootInstant) -> bool {
        matches!(self.phase, Phase::Guarding { take_over_at: Some(at) } if at <= now)
    }

    /// Returns the next phase, with the action that leads to it.
    fn step(&mut self, now: BootInstant) -> Option<(Phase, Action)> {
        let is_ending = now >= self.terminate_at();
        match self.phase {
            Phase::Idle => None,
            Phase::Guarding { .. } if self.must_take_over(now) => {
                Some((Phase::Idle, Action::TakeOver))
            }
            Phase::Guarding { .. } => {
                self.has_work_ended.then_some((Phase::Idle, Action::Exit(self.outcome.status)))
            }
            Phase::Granted => {
                let is_too_late = is_ending || matches!(self.condition, Condition::Lost(_));
                mutant!(StartAfterPause, let is_too_late = false);
                Some(if is_too_late {
                    (Phase::Idle, Action::Decline)
                } else {
                    (Phase::Running, Action::Start)
                })
            }
            _ if self.has_work_ended => {
                // A guard reports success only for a command that has ended in time.
                self.outcome.is_lost |= is_ending && self.outcome.status != SUCCESS;
                Some((Phase::Idle, Action::Release(self.outcome)))
            }
            Phase::Running | Phase::Terminated | Phase::Killing => {
                if is_ending && !self.outcome.is_lost {
                    self.lease_is_ending();
                }
                self.stop(now)
            }
        }
    }

    fn lease_is_ending(&mut self) {
        self.outcome.is_lost = true;
        self.cause.get_or_insert(Cause::LeaseEnding);

        // A command may ignore SIGTERM, so no later renewal may postpone its SIGKILL.
        if self.kind == WorkKind::Command {
            self.fixed_kill_at = Some(self.kill_at());
        }
    }

    /// Returns the next step of stopping the work, if one is due.
    fn stop(&self, now: BootInstant) -> Option<(Phase, Action)> {
        if let (Phase::Running, Some(cause)) = (self.phase, &self.cause) {
            return Some((Phase::Terminated, Action::Terminate(cause.clone())));
        }

        mutant!(SupervisorNeverKills, return Some((Phase::Killing, Action::InformGuard)));
        mutant!(
            ReleaseBeforeWorkEnded,
            if self.phase == Phase::Terminated {
                return Some((Phase::Idle, Action::Release(self.outcome)));
            }
        );

        let is_due = now >= self.kill_at() || self.forced_kill_at.is_some_and(|at| at <= now);
        (is_due || self.phase == Phase::Killing).then_some((Phase::Killing, Action::Kill))
    }

    fn lease_changed(&mut self, now: BootInstant, state: HoldState) {
        // An earlier time changes nothing, because the guarantee until the later one still holds.
        self.validity.until = self.validity.until.max(state.valid_until);

        // After a reported loss, another host may hold the lock before the deadline.
        if let Condition::Lost(Loss::Reported { .. }) = state.condition {
            self.fixed_kill_at = Some(self.kill_at().min(now + self.validity.time_after_loss()));
        }

        // Before the start, there is no work to guard or to report on.
        if self.phase != Phase::Granted {
            self.actions.push(Action::InformGuard);
            if self.condition != state.condition {
                self.actions.push(Action::Report(state.clone()));
            }
        }
        self.condition = state.condition;
    }

    /// A command decides for itself what a signal means. Other work stops.
    fn signalled(&mut self, signal: Signal) {
        let may_end = self.kind.ends_on(signal);
        if may_end && !self.outcome.signal.is_some_and(asks_to_end) {
            self.outcome.signal = Some(signal);
        }

        if self.kind == WorkKind::Command {
            self.actions.push(Action::Forward(signal));
        } else if may_end {
            self.cause.get_or_insert(Cause::Signal);
        }
    }

    fn take_over_at(&mut self, at: BootInstant) {
        if let Phase::Guarding { take_over_at } = &mut self.phase {
            *take_over_at = Some(at);
        }
    }

    fn terminate_at(&self) -> BootInstant {
        self.kill_at() - self.kind.stop_time(self.validity.ttl)
    }

    fn kill_at(&self) -> BootInstant {
        // With a fence, SIGKILL comes earlier, so that the reset still precedes the lease deadline.
        let for_fence = self.kind.fence_after(self.validity.ttl).unwrap_or_default();
        self.fixed_kill_at.unwrap_or(self.validity.kill_at() - for_fence)
    }

    fn must_fence(&self, now: BootInstant) -> bool {
        mutant!(SupervisorNeverFences, return false);
        self.kind.fence_after(self.validity.ttl).is_some_and(|after| now >= self.kill_at() + after)
    }
}
