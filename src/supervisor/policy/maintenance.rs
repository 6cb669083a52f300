//! Decides what a supervisor does about `unmanage` and `manage`, without any I/O.
//!
//! Each action follows from the record in the store and the marker on the host. Both survive a
//! crash, so a new supervisor continues wherever the last one has ended.

use quorumd_base::{LeaseId, Maintenance, Stage, StageChange, mutant};

/// What this host does with the service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// It is a candidate, and nothing runs.
    Waiting,
    /// It supervises the work under this lease.
    Running(LeaseId),
    /// It has left its work running, and can supervise that work again.
    LeftRunning,
    /// It touches nothing, and has no such work: it is a standby, has rebooted, or has another
    /// service file now.
    HandsOff,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Wait for another record or another mode.
    Wait,
    /// Write to the marker that this host is responsible for this lease, or for none.
    Own(Option<LeaseId>),
    Submit(StageChange),
    /// End the supervision without stopping anything, and turn the fence and address expiry off.
    Leave,
    /// Turn them on, and supervise the work under its old lease.
    Adopt,
    /// Stop all of the service on this host, and become a candidate.
    Clear,
}

/// Returns the next action. `owned` is the lease in the marker.
pub fn next(mode: Mode, owned: Option<LeaseId>, record: Option<&Maintenance>) -> Action {
    let lease = record.and_then(|record| record.lease);
    let is_own = owned.is_some() && owned == lease;
    // The maintenance of that lease is over, possibly through `manage --force`.
    let is_outdated = owned.is_some() && !is_own;
    let stage = record.map(|record| record.stage);

    if let Mode::LeftRunning | Mode::HandsOff = mode {
        return match stage {
            _ if is_outdated => Action::Clear,
            Some(Stage::Blocked) if is_own => Action::Submit(StageChange::Confirm),
            Some(Stage::Blocked | Stage::Confirmed) => Action::Wait,
            Some(Stage::Resuming) if mode == Mode::LeftRunning => Action::Adopt,
            Some(Stage::Requested | Stage::Resuming) | None => Action::Clear,
        };
    }

    match (stage, mode) {
        _ if is_outdated => Action::Own(None),
        // Work under a lease that was lost must stop, whoever is unmanaged since.
        (_, Mode::Running(running)) if Some(running) != lease => Action::Wait,
        // The marker comes first, because only its owner can ever unpin the lease.
        (_, Mode::Running(_)) if !is_own => Action::Own(lease),
        (Some(Stage::Requested), Mode::Running(_)) => {
            mutant!(PinSkipped, return Action::Leave);
            Action::Submit(StageChange::Block)
        }
        (Some(Stage::Blocked | Stage::Confirmed), _) => Action::Leave,
        (Some(Stage::Resuming), _) if is_own => Action::Submit(StageChange::Resume),
        (Some(Stage::Requested | Stage::Resuming) | None, _) => Action::Wait,
    }
}
