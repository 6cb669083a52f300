//! Reads the pauses and drains for a backup, and sets them in a cluster that starts from one.
//!
//! They are set while the cluster still refuses applications, so nothing runs before they apply. A
//! restore that fails afterwards leaves them in place, which keeps work stopped and loses nothing.

use quorumd_base::{DRAINED_KEY, PAUSE_PREFIX, Revision, WallMillis};
use quorumd_client::messages::Drained;
use quorumd_engine::state::{Condition, Operation, QueryError, Selection, StateMachine};
use quorumd_engine::wire::BackupExclusion;

use crate::enroll::remove_split_block;

/// Returns the pauses and drains at a revision. The block of a second cluster is left out, because
/// it says nothing about the cluster that the backup may start.
pub(super) fn at(
    machine: &StateMachine,
    revision: Revision,
) -> Result<Vec<BackupExclusion>, QueryError> {
    let selection = Selection::Prefix(PAUSE_PREFIX.into());
    let pauses = machine.records(&selection, None, revision)?.filter(|it| it.lease.is_none());
    let pauses = pauses.map(|it| BackupExclusion::Pause {
        name: it.key.slice(PAUSE_PREFIX.len()..),
        note: it.value,
    });

    let (mut drained, _) = drained(machine, revision)?;
    remove_split_block(&mut drained, |_| false);
    let drains = drained.hosts.into_iter();
    let drains =
        drains.map(|(host, since)| BackupExclusion::Drain { host, since: WallMillis(since) });
    Ok(pauses.chain(drains).collect())
}

/// Returns the drained hosts, and the condition under which they have not changed.
fn drained(machine: &StateMachine, revision: Revision) -> Result<(Drained, Condition), QueryError> {
    Ok(match machine.get(DRAINED_KEY.as_bytes(), Some(revision))? {
        Some(record) => (
            serde_json::from_slice(&record.value).unwrap_or_default(),
            Condition::ModRevision(record.mod_revision),
        ),
        None => (Drained::default(), Condition::Absent),
    })
}

/// Returns the writes that add the pauses. A pause that an operator has set meanwhile stays.
pub(super) fn add_pauses(exclusions: &[BackupExclusion]) -> impl Iterator<Item = Operation> {
    exclusions.iter().filter_map(|exclusion| {
        let BackupExclusion::Pause { name, note } = exclusion else { return None };
        let key = [PAUSE_PREFIX.as_bytes(), name].concat().into();
        Some(Operation::Put { key, value: note.clone(), lease: None, condition: Condition::Absent })
    })
}

/// Returns the write that adds the missing drains, if there are any. It fails if the drained hosts
/// change meanwhile.
pub(super) fn add_drains(
    exclusions: &[BackupExclusion],
    machine: &StateMachine,
) -> Result<Option<Operation>, QueryError> {
    let (mut drained, condition) = drained(machine, machine.revision())?;
    let before = drained.hosts.len();
    for exclusion in exclusions {
        if let BackupExclusion::Drain { host, since } = exclusion {
            drained.hosts.entry(host.clone()).or_insert(since.0);
        }
    }

    let value = serde_json::to_vec(&drained).expect("the record has only texts and numbers").into();
    let put = Operation::Put { key: DRAINED_KEY.into(), value, lease: None, condition };
    Ok((drained.hosts.len() > before).then_some(put))
}

/// Returns true if the host is among the drains.
pub(super) fn drains(exclusions: &[BackupExclusion], name: &str) -> bool {
    exclusions.iter().any(|it| matches!(it, BackupExclusion::Drain { host, .. } if host == name))
}
