//! Collects the rows that have changed since the last save.
//!
//! Under load most rows come and go between two saves: versions are compacted, and locks released.
//! Such a row is forgotten when it goes, so that it costs the save nothing and frees its memory.
//! Versions that share their revision with others stay until the save, which does not write them.

use std::collections::VecDeque;
use std::collections::btree_map::{BTreeMap, Entry};
use std::sync::Arc;

use bytes::Bytes;
use quorumd_base::Revision;

use super::keys::{Keys, Version};
use super::rows::version_row;
use super::{Author, Event, EventKind, Record, RevisionEvents, Row, RowChange, RowKey};

/// The rows that changed since the last save. They are collected while entries are applied, and
/// [`changes`](Self::changes) sorts them later, on another thread.
#[derive(Clone, Debug, Default)]
pub struct UnsavedRows {
    /// The changes of keys, oldest first.
    versions: Vec<VersionsChange>,
    /// The newest revision in `versions`.
    newest: Revision,
    /// The versions that compactions have dropped, unless they are forgotten in `versions`.
    dropped: Vec<(Bytes, Revision)>,
    others: BTreeMap<RowKey, OtherChange>,
}

/// A change of the versions of keys.
#[derive(Clone, Debug)]
enum VersionsChange {
    /// All these versions were removed. Here they are freed on the thread that saves the state,
    /// which can take a second.
    Discarded(Box<Discarded>),
    /// A revision whose only version was dropped again.
    Forgotten,
    /// A new revision with one version. It does not refer to its event, which would keep the
    /// previous value and two more allocations in memory until the save.
    Single(Record, EventKind, Option<Author>),
    /// A new revision with several versions, which its events contain.
    Revision(Arc<RevisionEvents>, Option<Author>),
    /// Versions that no event contains: those of a backup.
    Set(Vec<(Bytes, Version)>),
}

/// What the restore of a backup has replaced.
#[derive(Clone, Debug)]
struct Discarded {
    keys: Keys,
    /// The retained revisions of these keys. Only their memory matters.
    _events: VecDeque<Arc<RevisionEvents>>,
}

/// The last change of a row that is no version.
#[derive(Clone, Debug, Default)]
struct OtherChange {
    /// `None` if the row was removed.
    row: Option<Box<Row>>,
    /// True if the last save has no such row.
    is_new: bool,
}

impl UnsavedRows {
    pub(super) fn add_revision(&mut self, made: &Arc<RevisionEvents>, author: Option<Author>) {
        self.newest = made.revision;
        self.versions.push(match &made.events[..] {
            [event] => {
                VersionsChange::Single(event.record.clone(), event.kind, author_of(event, author))
            }
            _ => VersionsChange::Revision(Arc::clone(made), author),
        });
    }

    pub(super) fn add_versions(&mut self, versions: Vec<(Bytes, Version)>) {
        self.versions.push(VersionsChange::Set(versions));
    }

    /// Removes all versions of these keys.
    pub(super) fn discard(&mut self, keys: Keys, events: VecDeque<Arc<RevisionEvents>>) {
        let discarded = Discarded { keys, _events: events };
        self.versions.push(VersionsChange::Discarded(Box::new(discarded)));
    }

    pub(super) fn drop_version(&mut self, key: &Bytes, revision: Revision) {
        // Its age is the position of a revision, unless a restore or a new epoch came after it.
        let age = self.newest.get().saturating_sub(revision.get());
        if let Some(change) = self.versions.iter_mut().nth_back(age as usize)
            && matches!(change, VersionsChange::Single(made, ..) if made.mod_revision == revision)
        {
            *change = VersionsChange::Forgotten;
        } else {
            self.dropped.push((key.clone(), revision));
        }
    }

    /// Sets a row that the state did not have a moment ago.
    pub(super) fn create(&mut self, key: RowKey, row: Row) {
        let change = self.others.entry(key).or_insert(OtherChange { row: None, is_new: true });
        change.row = Some(Box::new(row));
    }

    pub(super) fn set(&mut self, key: RowKey, row: Row) {
        self.others.entry(key).or_default().row = Some(Box::new(row));
    }

    pub(super) fn remove(&mut self, key: RowKey) {
        match self.others.entry(key) {
            Entry::Occupied(change) if change.get().is_new => drop(change.remove()),
            change => change.or_default().row = None,
        }
    }

    /// Returns the last change of each row, in key order. If the caller applies them in one atomic
    /// step to the rows of all earlier saves, it has the state at the time of this save.
    ///
    /// After the restore of a backup, the removed versions come first. They are not sorted with the
    /// others, because there may be millions of them.
    pub fn changes(self) -> Vec<RowChange> {
        let change = |key, revision, row| RowChange { key: RowKey::Version(key, revision), row };
        let removal = |(key, revision)| change(key, revision, None);

        let mut rows: Vec<RowChange> = Vec::with_capacity(self.len());
        let mut removed = Vec::new();
        for versions in self.versions {
            match versions {
                VersionsChange::Discarded(discarded) => {
                    rows.retain(|row| !discarded.contains(&row.key));
                    removed.reserve_exact(discarded.keys.len());
                    removed.extend(discarded.keys.into_versions().map(removal));
                }
                VersionsChange::Forgotten => {}
                VersionsChange::Single(record, kind, author) => {
                    rows.push(new_version(record, kind, author));
                }
                VersionsChange::Revision(made, author) => {
                    let set =
                        |it: &Event| new_version(it.record.clone(), it.kind, author_of(it, author));
                    rows.extend(made.events.iter().map(set));
                }
                VersionsChange::Set(versions) => {
                    let set =
                        |(key, it): (_, Version)| change(key, it.revision, Some(version_row(&it)));
                    rows.extend(versions.into_iter().map(set));
                }
            }
        }

        rows.extend(self.dropped.into_iter().map(removal));
        let other = |(key, it): (_, OtherChange)| RowChange { key, row: it.row.map(|row| *row) };
        rows.extend(self.others.into_iter().map(other));

        // `dedup_by` keeps the first change of each row, so the newest must come first.
        // The sort is stable, and does not move the large rows around more than once.
        rows.reverse();
        rows.sort_by_cached_key(|row| row.key.clone());
        rows.dedup_by(|earlier, last| earlier.key == last.key);

        if removed.is_empty() {
            return rows;
        }
        removed.append(&mut rows);
        removed
    }

    /// Returns the number of changes, apart from discarded versions.
    fn len(&self) -> usize {
        let count = |change: &VersionsChange| match change {
            VersionsChange::Discarded(_) | VersionsChange::Forgotten => 0,
            VersionsChange::Single(..) => 1,
            VersionsChange::Revision(made, _) => made.events.len(),
            VersionsChange::Set(versions) => versions.len(),
        };
        self.versions.iter().map(count).sum::<usize>() + self.dropped.len() + self.others.len()
    }
}

impl Discarded {
    fn contains(&self, row: &RowKey) -> bool {
        let RowKey::Version(key, revision) = row else { return false };
        let version = self.keys.history(key).and_then(|(_, history)| history.at(*revision));
        version.is_some_and(|version| version.revision == *revision)
    }
}

/// Returns the author of an event, given that of its revision.
fn author_of(event: &Event, author: Option<Author>) -> Option<Author> {
    author.map(|author| Author { order: event.order, ..author })
}

/// Returns the row of the version that an event has made.
fn new_version(record: Record, kind: EventKind, author: Option<Author>) -> RowChange {
    let Record { key, value, create_revision, mod_revision, version, lease } = record;
    let row = match kind {
        EventKind::Delete => Row::Tombstone { author },
        EventKind::Put => Row::Version { value, create_revision, version, lease, author },
    };
    RowChange { key: RowKey::Version(key, mod_revision), row: Some(row) }
}
