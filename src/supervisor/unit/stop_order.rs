//! Decides in which order units stop, and when their stop is complete, without any I/O.

#![deny(clippy::disallowed_types, clippy::disallowed_methods)]

use std::time::Duration;

use quorumd_client::BootInstant;

use super::state::UnitState;

/// How long a mount of a service file may stay busy after all other units have stopped. Then its
/// users are killed even if the lease is valid, because a forgotten shell must not block a move.
const BUSY_MOUNT_GRACE: Duration = Duration::from_secs(2);
/// How long the leftovers of one unit delay the stop of the next, which may take their disk away.
/// After that, the other units must not keep running.
const LEFTOVER_PATIENCE: Duration = Duration::from_secs(3);

/// What happens to a busy mount while the lease is valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BusyMounts {
    Awaited,
    /// Its users are killed.
    Freed,
}

/// What the kernel says about the processes and disks of the units that systemd counts as stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Leftovers {
    Gone,
    Remain,
}

#[derive(Debug)]
pub(super) enum StopAction<'a> {
    /// Stop these units, and call [`StopOrder::refused`] if none of them stops.
    Stop(Vec<&'a UnitState>),
    Wait,
    /// Another host may start the units.
    Done,
}

/// One stop of a group of units.
#[derive(Debug)]
pub(super) struct StopOrder {
    busy_mounts: BusyMounts,
    leftovers_since: Option<BootInstant>,
    busy_since: Option<BootInstant>,
}

impl StopOrder {
    pub(super) fn new(busy_mounts: BusyMounts) -> Self {
        Self { busy_mounts, leftovers_since: None, busy_since: None }
    }

    pub(super) fn step<'a>(
        &mut self,
        now: BootInstant,
        units: &'a [UnitState],
        leftovers: Leftovers,
    ) -> StopAction<'a> {
        let next = next_to_stop(units);
        if leftovers == Leftovers::Gone {
            self.leftovers_since = None;
            return if next.is_empty() { StopAction::Done } else { StopAction::Stop(next) };
        }

        let waited = now.since(*self.leftovers_since.get_or_insert(now));
        if next.is_empty() || waited < LEFTOVER_PATIENCE {
            return StopAction::Wait;
        }
        StopAction::Stop(next)
    }

    /// Takes the units that did not stop, and returns the mount points whose users must be killed.
    pub(super) fn refused(
        &mut self,
        now: BootInstant,
        units: &[&UnitState],
    ) -> Option<Vec<String>> {
        let has_only_mounts = units.iter().all(|unit| unit.kind() == "mount");
        if !has_only_mounts || self.busy_mounts == BusyMounts::Awaited {
            return None;
        }

        let is_due = now.since(*self.busy_since.get_or_insert(now)) >= BUSY_MOUNT_GRACE;
        is_due.then(|| units.iter().map(|unit| unit.mount_point.clone()).collect())
    }
}

/// Returns the units that can stop now. Returns none only if all are at rest.
pub(super) fn next_to_stop(units: &[UnitState]) -> Vec<&UnitState> {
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
