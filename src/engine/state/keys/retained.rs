//! Keeps the last versions of a key beyond their compaction, so that people can see who changed the
//! key, and what it was before.
//!
//! A compaction moves versions from the history of a key to the retained versions of the key.
//! These versions keep their rows and their share of the digest, so that nothing is
//! written twice and a put does no extra work for them. No read, transaction or watch sees retained
//! versions.
//!
//! Retained versions do not count against the quota, because deleting and compacting must always
//! free a full store. They have fixed budgets instead, one for each [`Pool`], so that neither
//! short-lived keys nor large values push out the history of an ordinary setting. A full pool drops
//! the retained versions of the key that has gone longest without a new one.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use quorumd_base::{Feature, Revision, is_reserved, limits};

use super::{Trimmed, Version};
use crate::state::digest::Digest;
use crate::state::machine::Effects;
use crate::state::{Author, Operation, Outcome, Record, Selection, StateMachine, UnsavedRows};

/// One change in the log of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyChange {
    /// The revision of the change.
    pub revision: Revision,
    /// The key after the change. `None` if it was deleted.
    pub record: Option<Record>,
    /// Who made the change. `None` if it was made in format 1.
    pub author: Option<Author>,
}

impl Version {
    pub(super) fn change(&self, key: &Bytes) -> KeyChange {
        KeyChange { revision: self.revision, record: self.record(key), author: self.author }
    }
}

/// The retained versions of all keys.
///
/// - The history of a key continues its retained versions without a gap.
/// - Each key is in exactly one pool, which follows from its retained versions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RetainedVersions {
    map: BTreeMap<Bytes, Trimmed>,
    pools: Pools,
    pub(crate) digest: Digest,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Pools {
    changed: Pool,
    deleted: Pool,
    large: Pool,
}

/// Keys whose retained versions share a budget.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Pool {
    /// The keys, by the revision at which their retained versions end.
    keys: BTreeSet<(Revision, Bytes)>,
    bytes: u64,
}

impl Pools {
    /// Returns the pool and the size of the retained versions of a key.
    fn of(&mut self, key: &Bytes, retained: &Trimmed) -> (&mut Pool, u64) {
        let bytes = retained.versions.iter().map(|version| version.bytes(key)).sum();
        let pool = match retained.versions.last() {
            _ if bytes > limits::TRAIL_LARGE_BYTES => &mut self.large,
            Some(Version { content: None, .. }) => &mut self.deleted,
            _ => &mut self.changed,
        };
        (pool, bytes)
    }

    fn enter(&mut self, key: &Bytes, retained: &Trimmed) {
        let (pool, bytes) = self.of(key, retained);
        pool.keys.insert((retained.until, key.clone()));
        pool.bytes += bytes;
    }

    fn leave(&mut self, key: &Bytes, retained: &Trimmed) {
        let (pool, bytes) = self.of(key, retained);
        pool.keys.remove(&(retained.until, key.clone()));
        pool.bytes -= bytes;
    }

    /// Returns the key with the oldest retained versions in a pool that exceeds its budget.
    fn excess(&self) -> Option<Bytes> {
        let mut pools = [&self.changed, &self.deleted, &self.large].into_iter();
        let full = pools.find(|pool| pool.bytes > limits::TRAIL_POOL_BYTES_MAX)?;
        full.keys.first().map(|(_, key)| key.clone())
    }
}

impl RetainedVersions {
    /// Returns all versions with their keys.
    pub(crate) fn versions(&self) -> impl Iterator<Item = (&Bytes, &Version)> {
        self.map
            .iter()
            .flat_map(|(key, retained)| retained.versions.iter().map(move |it| (key, it)))
    }

    /// Returns the selected keys after `start_after` with their versions, in key order.
    pub(super) fn scan<'a>(
        &'a self,
        selection: &'a Selection,
        start_after: Option<&'a [u8]>,
    ) -> impl Iterator<Item = (&'a Bytes, &'a [Version])> {
        let start = &selection.start()[..];
        let low = match start_after {
            Some(after) if after >= start => Bound::Excluded(after),
            _ => Bound::Included(start),
        };
        let keys = self.map.range::<[u8], _>((low, Bound::Unbounded));
        keys.take_while(|(key, _)| selection.reaches(key)).map(|(key, it)| (key, &it.versions[..]))
    }

    /// Adds to the retained versions of a key, and drops the oldest if there are too many.
    pub(crate) fn extend(&mut self, key: &Bytes, next: Trimmed, unsaved: &mut UnsavedRows) {
        let retained =
            self.map.entry(key.clone()).and_modify(|retained| self.pools.leave(key, retained));
        let retained = retained.or_default();
        retained.until = next.until;
        for version in next.versions {
            if retained.versions.len() == limits::TRAIL_VERSIONS_MAX {
                let oldest = retained.versions.remove(0);
                self.digest.subtract(oldest.hash);
                unsaved.drop_version(key, oldest.revision);
            }
            self.digest.add(version.hash);
            retained.versions.reserve_exact(1);
            retained.versions.push(version);
        }
        self.pools.enter(key, retained);
    }

    fn remove(&mut self, key: &Bytes, unsaved: &mut UnsavedRows) {
        let retained = self.map.remove(key).expect("the key was found in the map");
        self.pools.leave(key, &retained);
        for version in retained.versions {
            self.digest.subtract(version.hash);
            unsaved.drop_version(key, version.revision);
        }
    }

    /// Drops retained versions until all pools are within their budgets.
    pub(crate) fn shrink(&mut self, unsaved: &mut UnsavedRows) {
        while let Some(key) = self.pools.excess() {
            self.remove(&key, unsaved);
        }
    }

    /// Drops all retained versions.
    pub(crate) fn clear(&mut self, unsaved: &mut UnsavedRows) {
        for (key, version) in std::mem::take(self).versions() {
            unsaved.drop_version(key, version.revision);
        }
    }
}

/// Returns true if the compacted versions of a key are kept. Most reserved keys are queue entries,
/// whose history is in `queue/history.rs`.
pub(crate) fn retains_versions(format: u32, key: &[u8]) -> bool {
    Feature::RetainedVersions.is_in(format) && !is_reserved(key)
}

impl StateMachine {
    /// Returns the changes of a key that are remembered, the newest first, from the revision `last`
    /// back. None is missing between them.
    pub fn key_log(&self, key: &Bytes, last: Revision) -> impl Iterator<Item = KeyChange> {
        let retained =
            self.retained.map.get(key).into_iter().flat_map(|retained| &retained.versions);
        let history = self.keys.history(key).into_iter().flat_map(|(_, it)| it.versions());
        let versions = retained.chain(history).rev().skip_while(move |it| it.revision > last);
        versions.map(|it| it.change(key))
    }

    /// Returns true if keys that were deleted after `revision` have probably lost their whole log.
    /// Evictions are not recorded, but they leave a nearly full pool that has only newer keys.
    pub fn has_evicted_after(&self, revision: Revision) -> bool {
        let has_evicted = |pool: &Pool| {
            pool.bytes > limits::TRAIL_POOL_BYTES_MAX / 4 * 3
                && pool.keys.first().is_some_and(|(until, _)| *until > revision)
        };
        let Pools { deleted, large, changed: _ } = &self.retained.pools;
        let may_retain_nothing =
            revision < self.origin_revision() || !Feature::RetainedVersions.is_in(self.format);
        revision < self.compact_revision
            && (may_retain_nothing || has_evicted(deleted) || has_evicted(large))
    }

    /// Returns true if one of the selected keys has a log, even if the key was deleted.
    pub fn remembers(&self, selection: &Selection) -> bool {
        self.retained.scan(selection, None).next().is_some()
            || self.keys.scan(selection, None).next().is_some()
    }

    /// Applies `Operation::Forget`.
    pub(crate) fn forget(&mut self, selection: &Selection, effects: &mut Effects) -> Outcome {
        let keys = self.retained.map.range(selection.start().clone()..).map(|(key, _)| key);
        let keys = keys.take_while(|key| selection.reaches(key));
        let keys: Vec<Bytes> = keys.take(limits::ENTRY_CHANGES_MAX).cloned().collect();
        if keys.len() == limits::ENTRY_CHANGES_MAX {
            effects.rest = Some(Operation::Forget { selection: selection.clone() });
        }
        for key in &keys {
            self.retained.remove(key, &mut self.unsaved);
        }
        Outcome::Done { revision: self.revision }
    }
}
