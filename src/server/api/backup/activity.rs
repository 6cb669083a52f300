//! Prepares the records of jobs and reboots in a backup for a restore.
//!
//! The state machine keeps the current value of these keys, and restores only the missing ones
//! (`state/backup.rs`). It reads no values, so the rules that depend on a value are here.

use bytes::Bytes;
use jiff::{SignedDuration, Timestamp};
use quorumd_base::{JOB_KEY_PREFIX, REBOOT_KEY};
use quorumd_client::messages::Reboots;
use quorumd_engine::state::{BackupRecord, Condition, Operation, StateMachine};
use serde::Deserialize;

/// A run that seems to start further in the future was recorded with a wrong clock.
const CLOCK_DIFFERENCE_MAX: SignedDuration = SignedDuration::from_mins(5);

/// The part of a job's record (`ctl/commands/once/runs.rs`) that tells how recent the record is.
#[derive(Deserialize)]
struct Job {
    runs: Vec<Run>,
}

#[derive(Deserialize)]
struct Run {
    started: Timestamp,
}

/// Removes the hosts from a backup's record of reboots, and keeps the number of slots. Nobody would
/// return the slot of a reboot that ended long ago.
pub(super) fn forget_reboots(record: &mut BackupRecord) {
    if record.key == REBOOT_KEY
        && let Ok(Reboots { slots, .. }) = serde_json::from_slice(&record.value)
        && let Ok(value) = serde_json::to_vec(&Reboots { slots, ..Reboots::default() })
    {
        record.value = value.into();
    }
}

/// Returns the write that replaces the cluster's record of a job, if the backup knows a later run.
/// That happens when a migration is rehearsed first, and repeated with a newer backup.
pub(super) fn newer_job_record(
    record: &BackupRecord,
    machine: &StateMachine,
    now: Timestamp,
) -> Option<Operation> {
    if !record.key.starts_with(JOB_KEY_PREFIX.as_bytes()) {
        return None;
    }
    let current = machine.get(&record.key, None).ok()??;
    let is_newer = last_start(&record.value, now) > last_start(&current.value, now);
    (is_newer && current.lease.is_none()).then(|| Operation::Put {
        key: Bytes::copy_from_slice(&record.key),
        value: Bytes::copy_from_slice(&record.value),
        lease: None,
        condition: Condition::ModRevision(current.mod_revision),
    })
}

fn last_start(value: &[u8], now: Timestamp) -> Option<Timestamp> {
    let Job { runs } = serde_json::from_slice(value).ok()?;
    let starts = runs.into_iter().map(|run| run.started);
    starts.filter(|started| started.duration_since(now) <= CLOCK_DIFFERENCE_MAX).max()
}
