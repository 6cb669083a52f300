//! Decides which backups of a directory are deleted, on hosts and in pods.
//!
//! The last `keep` files stay. So does every backup from which no other one descends
//! (`lineage.rs`): the newest of a replaced cluster, and the newest with writes that a restore or a
//! rollback has undone. Later backups would otherwise push out all copies of the lost keys.
//! Restarts leave nothing behind.
//!
//! A backup from before format 9 has no id. It belongs to a cluster only if its epoch proves that.
//! Any other epoch counts as a cluster of its own: a restore looks like a replacement there, and
//! one file too many is the smaller harm.

use std::collections::BTreeMap;

use quorumd_base::{ClusterId, Epoch};
use quorumd_engine::wire::{BackupBlock, BackupHeader, BackupReader};

use super::lineage::{Current, descends};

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
    /// The newest backup of each other history.
    pub(super) pinned: Vec<(&'a str, Loss)>,
    /// The files whose cluster is unknown.
    pub(super) unknown: Vec<&'a str>,
}

/// Why a backup may be the last copy of some writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Loss {
    OtherCluster,
    /// The backup has no id, so it may also be from before a restore.
    UnknownCluster,
    /// A restore or a rollback has undone writes of the same cluster.
    Undone,
}

/// A file's name and header.
type Backup<'a> = (&'a str, &'a BackupHeader);

/// Plans the pruning after the file `saved` was written.
///
/// If a file is dated after `saved`, either date may be the wrong one. Such a file is neither
/// counted nor deleted, and nor is a file whose cluster is unknown.
pub(super) fn plan<'a>(
    files: &'a Files,
    saved: &'a str,
    keep: usize,
    current: &Current,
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

    for backups in by_cluster(files, current) {
        let is_own_cluster = backups.iter().any(|(name, _)| *name == saved);
        for history in by_history(backups, saved, current) {
            // The two differ after a wrong clock, or a stale `--local` backup.
            let (furthest, header) = history[0];
            let names = history.iter().rev().map(|(name, _)| *name);
            let last = names.clone().fold(furthest, Ord::max);

            if !names.clone().any(|name| name == saved) {
                let loss = match header.cluster_id {
                    _ if is_own_cluster => Loss::Undone,
                    Some(_) => Loss::OtherCluster,
                    None => Loss::UnknownCluster,
                };
                plan.pinned.push((furthest, loss));
            }
            for name in names.filter(|name| is_old(name) && ![last, furthest].contains(name)) {
                plan.surplus.entry(furthest).or_default().push(name);
            }
        }
    }

    for name in old.iter().filter(|name| files[**name] == Head::Empty) {
        plan.surplus.entry(saved).or_default().push(name);
    }
    plan
}

/// Returns what may be lost if the backup `new` takes the place of `old`.
pub(super) fn loss(old: &BackupHeader, new: &BackupHeader, current: &Current) -> Option<Loss> {
    let files = [("old", old), ("new", new)];
    let files = files.map(|(name, header)| (name.to_owned(), Head::Backup(header.clone()))).into();
    if by_cluster(&files, current).len() > 1 {
        return Some(old.cluster_id.map_or(Loss::UnknownCluster, |_| Loss::OtherCluster));
    }
    // The old backup is the later one if two runs overlap, or if the new one is a stale local copy.
    (!descends(new, old, current) && !current.descends_from(old)).then_some(Loss::Undone)
}

/// Divides the backups of a cluster. The first of each history descends from all others in it.
fn by_history<'a>(
    mut backups: Vec<Backup<'a>>,
    saved: &str,
    current: &Current,
) -> Vec<Vec<Backup<'a>>> {
    backups.sort_by_key(|(name, header)| (header.epoch, header.revision, *name == saved));
    let mut histories: Vec<Vec<Backup>> = Vec::new();
    for backup in backups.into_iter().rev() {
        // The closest backup is the most likely to reach back to this one.
        let is_descendant = |(_, later): &Backup| descends(later, backup.1, current);
        match histories.iter_mut().find(|history| history.iter().rev().any(is_descendant)) {
            Some(history) => history.push(backup),
            None => histories.push(vec![backup]),
        }
    }
    histories
}

/// The cluster of a backup, as far as it is known.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Cluster<'a> {
    Identified(ClusterId),
    /// The name counts too, because all clusters of format 1 began with the same epoch.
    OfEpoch(&'a str, Epoch),
}

/// Returns the backups of each cluster, in the order of their dates.
fn by_cluster<'a>(files: &'a Files, current: &Current) -> Vec<Vec<Backup<'a>>> {
    let jumped = Vec::from_iter(current.epochs().map(Epoch));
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
