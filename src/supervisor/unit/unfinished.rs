//! Delays the stop of a pool or container until its unit has finished a start or reload.
//!
//! systemd would end the current command and skip `ExecStop=`, which only an operator or a reset
//! can make up for. If the lease ends during the wait, a fence resets the host. Without one, the
//! command is killed.

use std::cell::RefCell;
use std::collections::BTreeMap;

use quorumd_support::terminal::print_note;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use super::state::UnitState;
use super::{stop_command, systemctl};

/// What a stop knows about the `ExecStop=` of a unit that starts or reloads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StopCommand {
    Unneeded,
    /// Other units stop first.
    Needed,
    AwaitedSince(Instant),
}

/// The units that a stop has found starting or reloading.
#[derive(Debug, Default)]
pub(super) struct Unfinished(RefCell<BTreeMap<String, StopCommand>>);

impl Unfinished {
    /// Reads the `ExecStop=` of each unfinished unit, because SIGKILL may be due before its turn.
    /// A unit that `is_daemon` is never awaited, because its reload may hang with its process.
    pub(super) async fn learn(&self, units: &[UnitState], is_daemon: impl Fn(&UnitState) -> bool) {
        for unit in units.iter().filter(|unit| is_unfinished(unit) && self.get(unit).is_none()) {
            if let Some(shown) = systemctl::commands(&unit.id, "ExecStop").await {
                let is_needed = stop_command::is_needed(&shown) && !is_daemon(unit);
                self.set(unit, if is_needed { StopCommand::Needed } else { StopCommand::Unneeded });
            }
        }
    }

    /// Takes the units whose turn it is, and returns those that may be stopped now.
    pub(super) fn filter<'a>(&self, next: &[&'a UnitState]) -> Vec<&'a UnitState> {
        let mut ready = Vec::new();
        for &unit in next {
            if !self.must_finish(unit) {
                ready.push(unit);
            } else if self.get(unit) == Some(StopCommand::Needed) {
                self.set(unit, StopCommand::AwaitedSince(Instant::now()));
                let line = describe(unit);
                spawn_blocking(move || print_note(&line));
            }
        }
        ready
    }

    /// Forgets the units that have finished.
    pub(super) fn observe(&self, units: &[UnitState]) {
        let is_awaited = |id: &String| units.iter().any(|it| it.id == *id && is_unfinished(it));
        self.0.borrow_mut().retain(|id, _| is_awaited(id));
    }

    /// Returns true if the unit must get no SIGKILL. With `ExecStart=-`, a killed `docker start`
    /// would count as complete, and `docker stop` could succeed before the container runs.
    pub(super) fn spares(&self, unit: &UnitState) -> bool {
        if unit.runs() {
            return unit.is_starting() && self.must_finish(unit);
        }

        // The signal could hit a start that has begun since the query.
        unit.needs_no_process() && (unit.has_job || unit.control_group.is_empty())
    }

    /// Describes a wait of any length.
    pub(super) fn awaited(&self, units: &[UnitState]) -> Option<String> {
        units.iter().find(|unit| self.awaited_since(unit).is_some()).map(describe)
    }

    /// Describes a wait that has used up the `TimeoutStopSec=` of its unit.
    pub(super) fn overdue(&self, units: &[UnitState]) -> Option<String> {
        units.iter().find_map(|unit| {
            let is_overdue = self.awaited_since(unit)?.elapsed() >= unit.stop_timeout?;
            is_overdue.then(|| describe(unit))
        })
    }

    /// Returns true during a wait that systemd will end. By default, a oneshot has no timeout.
    pub(super) fn has_bounded_wait(&self, units: &[UnitState]) -> bool {
        units.iter().any(|unit| unit.has_start_timeout && self.awaited_since(unit).is_some())
    }

    fn must_finish(&self, unit: &UnitState) -> bool {
        is_unfinished(unit) && self.get(unit) != Some(StopCommand::Unneeded)
    }

    fn awaited_since(&self, unit: &UnitState) -> Option<Instant> {
        match self.get(unit)? {
            StopCommand::AwaitedSince(since) => Some(since),
            StopCommand::Needed | StopCommand::Unneeded => None,
        }
    }

    fn get(&self, unit: &UnitState) -> Option<StopCommand> {
        self.0.borrow().get(&unit.id).copied()
    }

    fn set(&self, unit: &UnitState, command: StopCommand) {
        self.0.borrow_mut().insert(unit.id.clone(), command);
    }
}

fn is_unfinished(unit: &UnitState) -> bool {
    unit.needs_no_process() && (unit.is_starting() || unit.is_reloading())
}

fn describe(unit: &UnitState) -> String {
    format!("{}, so its ExecStop= cannot run yet", unit.line())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pool(lines: &str) -> UnitState {
        UnitState::read(&format!("RemainAfterExit=yes\nActiveState=activating\n{lines}")).remove(0)
    }

    #[test]
    fn a_start_is_spared_unless_its_stop_command_is_known_to_be_unneeded() {
        let unfinished = Unfinished::default();
        for lines in ["", "ActiveState=inactive"] {
            assert!(unfinished.spares(&pool(lines)), "{lines}");
        }
        for lines in ["Type=notify", "ActiveState=active", "ActiveState=failed\nControlGroup=/a"] {
            assert!(!unfinished.spares(&pool(lines)), "{lines}");
        }

        unfinished.set(&pool(""), StopCommand::Unneeded);
        assert!(!unfinished.spares(&pool("")));
    }

    #[test]
    fn an_overdue_wait_is_bounded_until_its_start_times_out() {
        for (limit, is_bounded) in [("5min", true), ("infinity", false)] {
            let units = [pool(&format!("TimeoutStopUSec=0s\nTimeoutStartUSec={limit}"))];
            let unfinished = Unfinished::default();
            unfinished.set(&units[0], StopCommand::AwaitedSince(Instant::now()));
            assert!(unfinished.overdue(&units).is_some());
            assert_eq!(unfinished.has_bounded_wait(&units), is_bounded);

            unfinished.observe(&[pool("ActiveState=deactivating")]);
            assert!(!unfinished.has_bounded_wait(&units));
        }
    }
}
