//! Refuses a caller of `/v1/lead` while another process has a step under the same `id`.
//!
//! `replica/leases/ends/processes.rs` decides. This file does its look-ups, and serves `wait`.

use std::time::Duration;

use quorumd_engine::replica::{Kinship, Objection, StepCaller};
use tokio::time::sleep;

use super::http::problem::ApiError;
use crate::host::{Caller, Found, Process};

/// How often a refused caller's wait looks whether the other process still has its step.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// The process for which a caller is refused.
pub struct IdInUse {
    name: String,
    /// `None` if it has exited since the decision.
    process: Option<Process>,
    known: Box<StepCaller>,
}

/// Repeats a decision until it needs no further look-up.
pub fn admit<T>(
    caller: &Caller,
    known: &mut StepCaller,
    mut decide: impl FnMut(&StepCaller) -> Result<T, Objection>,
) -> Result<T, IdInUse> {
    loop {
        match decide(known) {
            Ok(result) => return Ok(result),
            Err(objection) => resolve(objection, caller, known)?,
        }
    }
}

/// Succeeds if the decision must be repeated.
pub fn resolve(
    objection: Objection,
    caller: &Caller,
    known: &mut StepCaller,
) -> Result<(), IdInUse> {
    match objection {
        Objection::LookUp(name) => {
            let kinship = match find(&name) {
                Found::Alive(process) => caller.kinship(&process),
                Found::Ended => Kinship::Survivor,
                Found::Unknown => Kinship::Possible,
            };
            known.learn(name, kinship);
            Ok(())
        }
        Objection::InUseBy(name) => {
            let process =
                if let Found::Alive(process) = find(&name) { Some(process) } else { None };
            Err(IdInUse { name, process, known: Box::new(known.clone()) })
        }
    }
}

fn find(name: &str) -> Found {
    name.parse().map_or(Found::Unknown, |identity| Process::find(&identity, None))
}

impl IdInUse {
    pub fn refusal(&self) -> ApiError {
        let pid = self.process.as_ref().map(|it| format!(" ({})", it.pid())).unwrap_or_default();
        ApiError::step_refused(format!(
            "another process{pid} has a step under the same \"id\", and the caller is not its \
             descendant: give each copy of the program a random \"id\""
        ))
    }

    /// Returns when the process has exited, or `admit` no longer objects because of it.
    pub async fn until_gone(&self, admit: impl Fn(&StepCaller) -> Result<(), Objection>) {
        let is_this = |objection| matches!(objection, Objection::InUseBy(it) if it == self.name);
        // The pause comes first, so that no caller spins if the process could not be opened again.
        loop {
            sleep(LOOK_EVERY).await;
            let is_alive = self.process.as_ref().is_some_and(Process::is_alive);
            if !is_alive || !admit(&self.known).is_err_and(is_this) {
                return;
            }
        }
    }
}
