//! Delays the stop of a pool or container until its unit has finished a start or reload.
//!
//! systemd would end the current command and skip `ExecStop=`, which only an operator or a reset
//! can make up for. If the lease ends during the wait, the fence resets the host.

use std::cell::RefCell;
use std::collections::BTreeMap;

use tokio::time::Instant;

use super::state::UnitState;
use super::{stop_command, systemctl};

/// The units that a stop waits for, each with the beginning of that wait.
#[derive(Debug, Default)]
pub(super) struct Unfinished(RefCell<BTreeMap<String, Instant>>);

impl Unfinished {
    /// Takes the units whose turn it is, and returns those that may be stopped now.
    pub(super) async fn filter<'a>(&self, next: Vec<&'a UnitState>) -> Vec<&'a UnitState> {
        let mut ready = Vec::new();
        for unit in next {
            if !is_unfinished(unit) {
                ready.push(unit);
            } else if !self.contains(unit) {
                match systemctl::commands(&unit.id, "ExecStop").await {
                    Some(shown) if stop_command::is_needed(&shown) => {
                        self.0.borrow_mut().insert(unit.id.clone(), Instant::now());
                    }
                    Some(_) => ready.push(unit),
                    None => {}
                }
            }
        }
        ready
    }

    /// Forgets the units that have finished.
    pub(super) fn observe(&self, units: &[UnitState]) {
        let is_awaited = |id: &String| units.iter().any(|it| it.id == *id && is_unfinished(it));
        self.0.borrow_mut().retain(|id, _| is_awaited(id));
    }

    pub(super) fn contains(&self, unit: &UnitState) -> bool {
        self.0.borrow().contains_key(&unit.id)
    }

    /// Describes a wait that has used up the `TimeoutStopSec=` of its unit. By default, the start
    /// of such a unit has no timeout.
    pub(super) fn overdue(&self, units: &[UnitState]) -> Option<String> {
        units.iter().find_map(|unit| {
            let is_overdue = self.0.borrow().get(&unit.id)?.elapsed() >= unit.stop_timeout?;
            is_overdue.then(|| format!("{}, so its ExecStop= cannot run yet", unit.line()))
        })
    }
}

fn is_unfinished(unit: &UnitState) -> bool {
    unit.needs_no_process() && (unit.is_starting() || unit.is_reloading())
}
