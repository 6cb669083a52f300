//! Decides whether a backup *descends* from an earlier one of its cluster: whether it has all of
//! that backup's writes, or later writes that replace them.
//!
//! A rollback of volumes leaves the lost revisions in a gap, and a restore begins a new history.
//! From format 10 on, a header lists the last revisions that have led to it, so the files alone
//! answer this even after the cluster has forgotten its gaps. The cluster knows more restarts than
//! fit into a header, and also knows them for older files. In any doubt, the answer is no.

use quorumd_base::limits::RISES_KEPT;
use quorumd_client::Client;
use quorumd_client::messages::JumpsAnswer;
use quorumd_engine::wire::BackupHeader;

/// The history of the running cluster. The default has no backup.
#[derive(Debug, Default)]
pub(super) struct Current {
    pub(super) gaps: JumpsAnswer,
    pub(super) revision: u64,
}

impl Current {
    /// Without a response, more files stay.
    pub(super) async fn read(client: &Client) -> Self {
        let Ok(gaps) = client.jumps().await else { return Self::default() };
        let Ok(status) = client.status().await else { return Self::default() };
        Self { gaps, revision: status.revision }
    }

    /// Returns the epochs since the last restore, the oldest first.
    pub(super) fn epochs(&self) -> impl Iterator<Item = u64> {
        self.gaps.jumps.iter().map(|jump| jump.epoch).chain([self.gaps.epoch])
    }

    /// Returns true if the cluster has gone through the revision of this backup.
    pub(super) fn descends_from(&self, backup: &BackupHeader) -> bool {
        let JumpsAnswer { jumps, rises, .. } = &self.gaps;
        let (epoch, revision) = (backup.epoch.get(), backup.revision.get());
        let passed = self.gaps.revisions_leading_to(0, self.revision);
        // An epoch that has gone on elsewhere can have reached the revisions of a later one.
        let outlasts_its_epoch = jumps.iter().any(|it| it.epoch == epoch && it.from < revision);
        let is_forgotten = rises.len() >= RISES_KEPT && revision < rises[0].from;

        self.epochs().any(|known| known == epoch)
            && passed.iter().any(|range| range.contains(&revision))
            && !(outlasts_its_epoch || is_forgotten)
    }
}

/// Returns true if `later` descends from `earlier`. Both must be backups of one cluster.
pub(super) fn descends(later: &BackupHeader, earlier: &BackupHeader, current: &Current) -> bool {
    if later.epoch < earlier.epoch || later.revision < earlier.revision {
        return false;
    }
    if (later.epoch, later.revision) == (earlier.epoch, earlier.revision) {
        return true;
    }
    if current.descends_from(later) {
        return current.descends_from(earlier);
    }
    if !later.history.is_empty() {
        return later.history.iter().any(|it| (it.first..=it.last).contains(&earlier.revision));
    }

    // Format 8 has neither ids nor rises. In format 9, a rise would have passed the earlier time.
    later.epoch == earlier.epoch
        && (later.cluster_id.is_none() || later.revision < earlier.next_rise())
}
