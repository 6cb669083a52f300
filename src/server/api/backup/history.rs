//! Lists the revisions that have led to a backup, by which `quorumctl` recognizes the earlier
//! backups that have lost writes (`ctl/commands/backup/lineage.rs`).

use quorumd_base::Revision;
use quorumd_engine::state::StateMachine;
use quorumd_engine::wire::{BackupHeader, BackupRevisions};

/// Returns the history of a backup at `revision`, which the store may have left behind by now.
pub(super) fn up_to(machine: &StateMachine, revision: Revision) -> Vec<BackupRevisions> {
    let mut gaps = Vec::from_iter(machine.jumps().chain(machine.rises()));
    gaps.retain(|gap| gap.to <= revision);
    gaps.sort_by_key(|gap| gap.to);

    let mut history = Vec::new();
    let mut first = machine.origin_revision().min(revision);
    for gap in gaps {
        history.push(BackupRevisions { first, last: gap.from });
        if gap.has_lost_writes {
            // The lost writes may have had the same revisions.
            history.clear();
        }
        first = gap.to;
    }
    history.push(BackupRevisions { first, last: revision });
    history.split_off(history.len().saturating_sub(BackupHeader::HISTORY_MAX))
}
