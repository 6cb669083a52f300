//! Carries out the steps of a [`Lifecycle`]: starts units, queries systemd and runs the check.

use std::future::pending;
use std::io;

use quorumd_client::{BootInstant, CandidateState, Situation, StopCause};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::changes::UnitChanges;
use super::group::{UnitGroup, failed};
use super::lifecycle::{Lifecycle, SILENCE, UnitAction, UnitCondition};
use super::state::UnitState;
use super::stop_monitor::until_other_stop_hangs;
use super::{Activity, systemctl};
use crate::listing::Listing;
use crate::reporter::Reporter;
use crate::service::check::Check;
use crate::watchdog::report;

pub(super) struct Supervision<'a> {
    pub(super) units: &'a UnitGroup,
    pub(super) check: Option<Check>,
    pub(super) listing: &'a Listing,
    pub(super) reporter: &'a Reporter,
    /// How each status line begins.
    pub(super) held: &'a str,
}

impl Supervision<'_> {
    /// Starts the units unless they run, calls `on_running` when they first work, and returns when
    /// they have ended or failed. If this future is dropped, the units keep running.
    pub(super) async fn run(self, on_running: impl FnOnce()) -> StopCause {
        self.units.forget_failures().await;
        let cause = tokio::select! {
            cause = self.take_steps(on_running) => cause,
            reason = until_other_stop_hangs(self.units) => failed(reason),
        };
        self.units.has_failed.set(cause.has_failed);
        cause
    }

    async fn take_steps(&self, on_running: impl FnOnce()) -> StopCause {
        let check = self.check.as_ref().map(Check::policy);
        let mut lifecycle = Lifecycle::new(self.units.named().to_vec(), check);

        let mut changes = UnitChanges::new();
        let mut start: Activity<'_, io::Result<bool>> = Box::pin(pending());
        // The check has its own task, so that a slow query cannot use up its timeout.
        let mut checks = JoinSet::new();
        let mut on_running = Some(on_running);
        let mut status = String::new();

        loop {
            match lifecycle.step(BootInstant::now()) {
                UnitAction::End(cause) => return cause,
                UnitAction::Start(unit) => {
                    start = Box::pin(async move { systemctl::start(&unit).await });
                }
                UnitAction::Check => {
                    let check = self.check.clone().expect("the lifecycle has a check policy");
                    checks.spawn(async move { check.run().await });
                }
                UnitAction::Look => {
                    let states = self.units.read_states().await;
                    lifecycle.observe(BootInstant::now(), states.as_deref());
                    self.show(states.as_deref(), lifecycle.started_count(), &mut status);

                    self.publish(lifecycle.condition());
                    if *lifecycle.condition() == UnitCondition::Running
                        && let Some(on_running) = on_running.take()
                    {
                        on_running();
                    }
                }
                UnitAction::Wait(until) => tokio::select! {
                    biased;
                    result = &mut start => {
                        start = Box::pin(pending());
                        match result {
                            Ok(true) => lifecycle.started(Ok(())),
                            Ok(false) => lifecycle.started(Err(())),
                            Err(error) => return failed(format!("cannot run systemctl: {error}")),
                        }
                    }
                    Some(result) = checks.join_next() => {
                        lifecycle.checked(result.expect("running a check does not panic"));
                    }
                    () = changes.next() => lifecycle.look_soon(),
                    () = sleep(until.remaining()) => {}
                },
            }
        }
    }

    fn publish(&self, condition: &UnitCondition) {
        match condition {
            UnitCondition::Starting(detail) => self.listing.set(CandidateState::Starting, detail),
            UnitCondition::Running => self.listing.set(CandidateState::Running, ""),
            UnitCondition::Broken(reason) => {
                self.listing.set_situation(CandidateState::Starting, Situation::NotWorking, reason);
            }
        }
    }

    /// Reports the states of the first `count` units, unless `status` says the same.
    fn show(&self, states: Option<&[UnitState]>, count: usize, status: &mut String) {
        let lines: Vec<String> = match states {
            Some(states) => states.iter().take(count).map(UnitState::line).collect(),
            None => vec![SILENCE.to_owned()],
        };
        let line = lines.join(", ");
        if !line.is_empty() && line != *status {
            report(self.reporter, &format!("{}; {line}", self.held));
            *status = line;
        }
    }
}
