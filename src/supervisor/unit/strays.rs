//! Stops the units that somebody has started without a lease, and judges their `ExecStop=`.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use tokio::time::sleep;

use super::changes::UnitChanges;
use super::footprint::Footprint;
use super::group::UnitGroup;
use super::lifecycle::LOOK_OFTEN;
use super::notes::RuntimeDir;
use super::stop_command::StopRule;

/// What is known about the units since the last lease.
#[derive(Debug, Default)]
pub(super) struct Strays {
    /// It has only runs. The footprint of the next lease inherits those that are not judged yet.
    footprint: RefCell<Option<Rc<Footprint>>>,
    has_other_holder: Cell<bool>,
}

impl Strays {
    pub(super) fn reset(&self, notes: &RuntimeDir, rule: StopRule) {
        self.footprint.replace(Some(Rc::new(Footprint::empty(notes, rule))));
        self.has_other_holder.set(false);
    }

    pub(super) fn footprint(&self) -> Option<Rc<Footprint>> {
        self.footprint.borrow().clone()
    }

    /// Until another host has the lease, this host stays a candidate despite a failed stop, because
    /// only the lease can keep the others from starting.
    pub(super) fn why_unfit(&self) -> Option<String> {
        self.failed_stop().filter(|_| self.has_other_holder.get())
    }

    fn failed_stop(&self) -> Option<String> {
        self.footprint()?.failed_stop()
    }
}

impl UnitGroup {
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

        let stray = units.iter().find(|unit| unit.runs() && unit.kind() != "target");
        if stray.is_some() {
            self.stop().await;
        }

        // Somebody else may have stopped a stray.
        let doubt = self.judge_stop_commands().await;
        let outcome = if doubt.is_some() { "may still run" } else { "was stopped" };
        Some(format!("{} ran although this host held nothing, and {outcome}", stray?.id))
    }

    /// Stops the strays under a new lease. Fails if this stop or an earlier one has failed.
    pub(super) async fn stop_strays_before_start(&self) -> Result<Option<String>, String> {
        let has_failed = async {
            while self.strays.failed_stop().is_none() {
                sleep(LOOK_OFTEN).await;
            }
        };
        tokio::select! {
            () = has_failed => {}
            report = self.stop_strays() => if self.strays.failed_stop().is_none() {
                return Ok(report);
            },
        }
        Err("a unit ran although this host held nothing, and its stop has failed".to_owned())
    }

    pub(super) fn note_other_holder(&self) {
        self.strays.has_other_holder.set(true);
        self.update_fitness();
    }
}
