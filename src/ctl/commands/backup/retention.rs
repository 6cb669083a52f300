//! Decides which backups of a directory are deleted, on hosts and in pods.
//!
//! The last `keep` files stay. So does the newest backup of every cluster, because an empty cluster
//! that has replaced a lost one would otherwise push out all backups of the lost keys. Restarts and
//! restores keep a cluster's id, so they leave nothing behind. A bootstrap and a recovery draw a
//! new id.
//!
//! A backup from before format 9 has no id. It belongs to a cluster only if its epoch proves that.
//! Any other epoch counts as a cluster of its own: a restore looks like a replacement there, and
//! one file too many is the smaller harm.

use std::collections::BTreeMap;

use quorumd_base::{ClusterId, Epoch};
use quorumd_engine::wire::{BackupBlock, BackupHeader, BackupReader};

/// The beginning of a file that contains any header. `examples/pods/backup.sh` sends as much.
pub(super) const HEAD_BYTES: usize = 512;

const PREFIX: &str = "quorumd-";
const ENDING: &str = ".backup";

/// Returns the name for a backup that is made at `time`. Such names sort by time.
pub(super) fn name_at(time: &str) -> String {
    format!("{PREFIX}{}{ENDING}", time.replace(':', "-"))
}

/// Returns true if a regular file with this name is subject to pruning.
pub(super) fn is_backup_name(name: &str) -> bool {
    name.starts_with(PREFIX) && name.ends_with(ENDING)
}

/// What the beginning of a file shows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Head {
    Backup(BackupHeader),
    /// The file has no bytes, so nothing is lost with it.
    Empty,
    /// The file is encrypted, damaged, unreadable or from a later version. It may be the last
    /// backup of any cluster.
    Unknown,
}

impl Head {
    pub(super) fn of(bytes: &[u8]) -> Self {
        let mut reader = BackupReader::default();
        reader.add(bytes);
        match reader.next_block() {
            Ok(Some(BackupBlock::Header(header))) => Self::Backup(header),
            _ if bytes.is_empty() => Self::Empty,
            _ => Self::Unknown,
        }
    }
}

/// The files with the name of a backup, and so in the order of their dates.
pub(super) type Files = BTreeMap<String, Head>;

/// What happens to the files. Those that it does not name stay.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Plan<'a> {
    /// The files to delete, under the name of the backup that supersedes them. They may be deleted
    /// only if that backup is intact, which its header does not show.
    pub(super) surplus: BTreeMap<&'a str, Vec<&'a str>>,
    /// The newest backup of each other cluster.
    pub(super) pinned: Vec<(&'a str, &'a BackupHeader)>,
    /// The files whose cluster is unknown.
    pub(super) unknown: Vec<&'a str>,
}

/// Plans the pruning after the file `saved` was written. `jumped` are epochs that are known to
/// belong to one cluster.
///
/// If a file is dated after `saved`, either date may be the wrong one. Such a file is neither
/// counted nor deleted, and nor is a file whose cluster is unknown.
pub(super) fn plan<'a>(
    files: &'a Files,
    saved: &'a str,
    keep: usize,
    jumped: &[Epoch],
) -> Plan<'a> {
    let mut plan = Plan::default();
    let mut counted = Vec::new();
    for (name, head) in files {
        match head {
            Head::Unknown => plan.unknown.push(name),
            _ if name.as_str() <= saved => counted.push(name.as_str()),
            _ => {}
        }
    }
    let old = &counted[..counted.len().saturating_sub(keep)];
    let is_old = |name: &str| old.binary_search(&name).is_ok();

    for backups in by_cluster(files, jumped) {
        // The two differ after a wrong clock, or a stale `--local` backup.
        let last = backups.last();
        let furthest = backups.iter().max_by_key(|(_, header)| (header.epoch, header.revision));
        let (Some(last), Some(furthest)) = (last, furthest) else { continue };

        let names = backups.iter().map(|(name, _)| *name);
        let successor = if names.clone().any(|name| name == saved) {
            saved
        } else {
            plan.pinned.push(*furthest);
            furthest.0
        };
        for name in names.filter(|name| is_old(name) && ![last.0, furthest.0].contains(name)) {
            plan.surplus.entry(successor).or_default().push(name);
        }
    }

    for name in old.iter().filter(|name| files[**name] == Head::Empty) {
        plan.surplus.entry(saved).or_default().push(name);
    }
    plan
}

/// Returns true unless all backups are known to be of one cluster.
pub(super) fn has_several_clusters(files: &Files, jumped: &[Epoch]) -> bool {
    by_cluster(files, jumped).len() > 1
}

/// The cluster of a backup, as far as it is known.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Cluster<'a> {
    Identified(ClusterId),
    /// The name counts too, because all clusters of format 1 began with the same epoch.
    OfEpoch(&'a str, Epoch),
}

/// Returns the backups of each cluster, in the order of their dates.
fn by_cluster<'a>(files: &'a Files, jumped: &[Epoch]) -> Vec<Vec<(&'a str, &'a BackupHeader)>> {
    let backups = files.iter().filter_map(|(name, head)| match head {
        Head::Backup(header) => Some((name.as_str(), header)),
        Head::Empty | Head::Unknown => None,
    });
    let of_epoch = |header: &'a BackupHeader| {
        let epoch = if jumped.contains(&header.epoch) { jumped[0] } else { header.epoch };
        Cluster::OfEpoch(&header.cluster_name, epoch)
    };
    let ids: BTreeMap<Cluster, ClusterId> = backups
        .clone()
        .filter_map(|(_, header)| Some((of_epoch(header), header.cluster_id?)))
        .collect();

    let mut clusters: BTreeMap<Cluster, Vec<_>> = BTreeMap::new();
    for (name, header) in backups {
        let id = header.cluster_id.or_else(|| ids.get(&of_epoch(header)).copied());
        let cluster = id.map_or_else(|| of_epoch(header), Cluster::Identified);
        clusters.entry(cluster).or_default().push((name, header));
    }
    clusters.into_values().collect()
}
