//! Lists the revisions that have led to a backup, by which `quorumctl` recognizes the earlier
//! backups that have lost writes (`ctl/commands/backup/lineage.rs`).

use quorumd_base::Revision;
use quorumd_engine::state::StateMachine;
use quorumd_engine::wire::{BackupHeader, BackupRevisions};

use crate::api::context::views::jumps_view;

/// Returns the history of a backup at `revision`, which the store may have left behind by now.
pub(super) fn up_to(machine: &StateMachine, revision: Revision) -> Vec<BackupRevisions> {
    let first = machine.origin_revision().min(revision);
    let ranges = jumps_view(machine).revisions_leading_to(first.get(), revision.get());
    let bounds = ranges.into_iter().map(|range| range.into_inner());
    let revisions =
        |(first, last)| BackupRevisions { first: Revision(first), last: Revision(last) };
    let mut history = Vec::from_iter(bounds.map(revisions));
    history.split_off(history.len().saturating_sub(BackupHeader::HISTORY_MAX))
}
