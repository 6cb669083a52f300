//! Restores a backup: collects its keys alongside the current ones, and then replaces the current
//! keys in one step.
//!
//! `wire/backup.rs` defines the file, and `api/backup/mod.rs` reads it and submits the entries.
//! Backups contain keys that are neither reserved nor attached to a lease, and only such keys are
//! replaced. So a restore never ends a lease, moves a lock or changes a member.
//!
//! From format 3 on, the *activity records* stay too: the keys that say which jobs have run and
//! which hosts reboot. A restore cannot undo a run or a reboot, so it must not forget one. A backup
//! only supplies the activity records that the cluster lacks.
//!
//! The keys of a backup are a part of the state from the first entry on. So restarts and snapshots
//! keep them, and need no code for that. Their revision lies ahead of the store's revision.
//! When the restore finishes, the store jumps to this revision, as `etcdutl snapshot restore
//! --bump-revision` does (etcd#16028). So no client has seen it before, and the collected keys need
//! no change at the end.
//!
//! The last entry takes some microseconds for each key that stays, and no time for the others.

use std::collections::VecDeque;

use bytes::Bytes;
use quorumd_base::{
    ACTIVITY_RECORDS, Epoch, Feature, KeyRange, RESERVED_END, RESERVED_START, Revision, WallMillis,
    is_reserved, limits, mutant,
};

use super::digest::{Digest, restore_hash};
use super::keys::{Content, Keys, Version};
use super::machine::Effects;
use super::{BackupRecord, Limit, Outcome, Refusal, Selection, StateMachine};

/// The restore of a backup that has begun and has not finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PendingRestore {
    /// The id of the restore.
    pub id: u64,
    /// The revision that the store gets when the restore finishes. It is always greater than the
    /// store's revision.
    pub revision: Revision,
    /// The time of the last entry that belongs to the restore.
    pub wall: WallMillis,
}

impl PendingRestore {
    /// Returns true if the restore has made no progress for a long time: the node that restores the
    /// backup has probably stopped.
    fn is_abandoned(&self, now: WallMillis) -> bool {
        now.since(self.wall) > limits::RESTORE_IDLE_MILLIS_MAX
    }
}

/// The keys of a backup that have arrived so far. Each has one version, at the revision of the
/// restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Staged {
    pub(super) restore: PendingRestore,
    pub(super) keys: Keys,
}

impl Staged {
    pub(super) fn new(restore: PendingRestore) -> Self {
        Self { restore, keys: Keys::default() }
    }

    pub(super) fn digest(&self) -> Digest {
        let mut digest = self.keys.digest;
        digest.add(restore_hash(self.restore));
        digest
    }
}

impl Content {
    /// Returns the content of a restored key.
    fn restored(value: Bytes, revision: Revision) -> Self {
        Self { value, create_revision: revision, version: 1, lease: None }
    }

    /// Returns true if this can be the content of a key that was restored at `revision`.
    pub(super) fn is_restored(&self, revision: Revision) -> bool {
        *self == Self::restored(self.value.clone(), revision)
    }
}

impl StateMachine {
    /// Lets a state without entries wait for a backup.
    pub(crate) fn awaiting_restore(self) -> Self {
        assert!(self.applied_index.get() == 0, "a cluster that has served never begins to wait");
        Self { awaits_restore: true, ..self }
    }

    /// Returns true if the cluster was bootstrapped for a backup that has not been restored yet.
    pub fn awaits_restore(&self) -> bool {
        self.awaits_restore
    }

    /// Returns the memory in bytes that the keys of an unfinished restore take after the next
    /// entry, which has the stamp `next`. The records of jobs are left out as far as they may have
    /// exceeded the quota, so that a full store can restore its own backup.
    pub fn staged_bytes(&self, next: WallMillis) -> u64 {
        let staged = self.staged.as_ref().filter(|staged| !staged.restore.is_abandoned(next));
        let Some(Staged { keys, .. }) = staged else { return 0 };
        let over_quota = (limits::OVER_QUOTA_BYTES_MAX + limits::STORE_BYTES_RESERVE) as u64;
        keys.history_bytes - keys.coordination_bytes.min(over_quota)
    }

    /// Applies `Operation::BeginRestoreAt`.
    pub(super) fn begin_restore(&mut self, id: u64, least: Revision) -> Outcome {
        self.discard_staged();
        mutant!(RestoreIgnoresBackup, let least = Revision(0));
        let revision = self.next_epoch_revision(least);
        self.staged = Some(Staged::new(PendingRestore { id, revision, wall: self.wall }));
        Outcome::Done { revision: self.revision }
    }

    /// Applies `Operation::RestoreKeys`. The last value of a key counts.
    pub(super) fn restore_keys(
        &mut self,
        id: u64,
        records: &[BackupRecord],
        effects: &Effects,
    ) -> Outcome {
        let Some(staged) = self.staged.as_mut().filter(|staged| staged.restore.id == id) else {
            return Refusal::RestoreEnded.into();
        };
        staged.restore.wall = self.wall;

        let revision = staged.restore.revision;
        let mut versions = Vec::with_capacity(records.len());
        for record in records {
            assert!(!is_reserved(&record.key), "the reserved key {:?} in a backup", record.key);
            // Copied, because they are slices of the whole command.
            let key = Bytes::copy_from_slice(&record.key);
            let value = self.keys.equal_value(&key, &record.value);
            let value = value.unwrap_or_else(|| Bytes::copy_from_slice(&record.value));
            let content = Content::restored(value, revision);
            let version = Version::new(&key, revision, Some(content), effects.author);
            versions.push((key.clone(), version.clone()));
            staged.keys.replace(key, version);
        }

        self.unsaved.add_versions(versions);
        Outcome::Done { revision: self.revision }
    }

    /// Applies `Operation::AbortRestore`.
    pub(super) fn abort_restore(&mut self, id: u64) -> Outcome {
        if self.staged.as_ref().is_none_or(|staged| staged.restore.id != id) {
            return Refusal::RestoreEnded.into();
        }
        self.discard_staged();
        Outcome::Done { revision: self.revision }
    }

    /// Applies `Operation::FinishRestore`.
    pub(super) fn finish_restore(
        &mut self,
        id: u64,
        keys: u64,
        epoch: Option<Epoch>,
        effects: &mut Effects,
    ) -> Outcome {
        let is_complete =
            |staged: &mut Staged| staged.restore.id == id && staged.keys.len() as u64 == keys;
        let leased: usize = self.leases.all().map(|lease| lease.keys.len()).sum();
        if leased + self.kept_activity_records().len() > limits::RESTORE_LEASED_KEYS_MAX {
            return Refusal::TooLarge(Limit::RestoreLeasedKeys).into();
        }
        let Some(mut staged) = self.staged.take_if(is_complete) else {
            return Refusal::RestoreEnded.into();
        };

        let revision = staged.restore.revision;
        let kept = self.kept_versions();
        for (key, version) in &kept {
            // If the backup has this key too, the current value wins.
            if staged.keys.replace(key.clone(), version.clone()) {
                self.unsaved.drop_version(key, revision);
            }
        }

        let former = std::mem::replace(&mut self.keys, staged.keys);
        self.unsaved.discard(former, std::mem::take(&mut self.changed));
        self.unsaved.add_versions(kept);
        // The history that would lead from the retained versions to the current values is gone.
        self.retained.clear(&mut self.unsaved);

        self.jump_to(revision, effects);
        // The format may have risen since a restore began without drawing an epoch.
        let least = Feature::EveryRestoreOutdates.is_in(self.format).then_some(Epoch(0));
        self.enter_epoch(epoch.or(least));
        self.awaits_restore = false;
        Outcome::Done { revision }
    }

    /// Returns the newest version of each key that a restore does not replace.
    fn kept_versions(&self) -> Vec<(Bytes, Version)> {
        let reserved = Selection::Range { start: RESERVED_START.into(), end: RESERVED_END.into() };
        let reserved = self.keys.selected(&reserved).map(|(key, _)| key);
        let leased = self.leases.all().flat_map(|lease| &lease.keys);
        let keys = reserved.chain(leased.filter(|key| !is_reserved(key)));
        let activity = self.kept_activity_records();
        let keys = keys.chain(&activity);
        let newest = |key: &Bytes| {
            let (key, history) = self.keys.history(key).expect("a key that was found exists");
            let newest = history.newest();
            newest.content.is_some().then(|| (key.clone(), newest.clone()))
        };
        keys.filter_map(newest).collect()
    }

    /// Returns the keys of the activity records that a restore keeps, except those that it keeps
    /// because of their lease.
    fn kept_activity_records(&self) -> Vec<Bytes> {
        let mut keys = Vec::new();
        for (range, feature) in &ACTIVITY_RECORDS {
            if feature.is_some_and(|feature| feature.is_in(self.format)) {
                let selection = match range.clone() {
                    KeyRange::Key(key) => Selection::Key(key),
                    KeyRange::Prefix(prefix) => Selection::Prefix(prefix),
                };
                let unleased = self.keys.selected(&selection).filter_map(|(key, history)| {
                    history.newest().content.as_ref()?.lease.is_none().then_some(key)
                });
                // More of them make the restore fail.
                keys.extend(unleased.take(limits::RESTORE_LEASED_KEYS_MAX + 1).cloned());
            }
        }
        keys
    }

    /// Gives up an abandoned restore. Also gives a restore up just before the store reaches its
    /// revision.
    pub(super) fn drop_abandoned_restore(&mut self) {
        let Some(Staged { restore, .. }) = &self.staged else { return };
        if restore.is_abandoned(self.wall) || self.revision.next() == restore.revision {
            self.discard_staged();
        }
    }

    pub(super) fn discard_staged(&mut self) {
        if let Some(staged) = self.staged.take() {
            self.unsaved.discard(staged.keys, VecDeque::new());
        }
    }
}
