//! Stores the keys with their history, and executes puts and deletes.
//!
//! `write_key` and `delete_key_if` are the only code that changes a key. Both then call
//! `key_changed`, which updates everything that depends on the key: the key set of its lease, its
//! queue entry and the event. The callers decide which keys change; `compact.rs` removes old
//! versions, and `backup.rs` replaces most keys at once.
//!
//! The keys are in a tree of perhaps a million elements, and finding one takes most of the time of
//! a put. So one function looks the key up, checks the condition and adds the version: `Keys::add`.

pub(super) mod author;
pub(super) mod compact;
pub(super) mod coordination;
pub(super) mod prefix_log;
pub(super) mod query;
mod reallocate;
pub(super) mod retained;
#[cfg(test)]
mod retained_test;
pub(super) mod txn;

use std::collections::VecDeque;
use std::collections::btree_map::{BTreeMap, Entry};
use std::convert::Infallible;
use std::ops::Bound;

use bytes::Bytes;
use quorumd_base::{LeaseId, RESERVED_END, RESERVED_START, Revision, limits, mutant};

use super::digest::{Digest, version_hash};
use super::lease::Leases;
use super::machine::Effects;
use super::usage::KeyUsage;
use crate::state::{
    Author, Condition, Event, EventKind, Operation, Outcome, Record, Refusal, Selection,
    StateMachine,
};

/// The content of a key at one version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Content {
    pub(super) value: Bytes,
    pub(super) create_revision: Revision,
    pub(super) version: u64,
    pub(super) lease: Option<LeaseId>,
}

/// One version of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Version {
    pub(super) revision: Revision,
    /// `None` for a tombstone.
    pub(super) content: Option<Content>,
    pub(super) author: Option<Author>,
    /// The version's share of the digest, stored so that compaction need not read the value again.
    pub(super) hash: u64,
}

impl Version {
    pub(super) fn new(
        key: &[u8],
        revision: Revision,
        content: Option<Content>,
        author: Option<Author>,
    ) -> Self {
        let hash = version_hash(key, revision, content.as_ref(), author);
        Self { revision, content, author, hash }
    }

    /// Returns the memory that the version takes, in bytes.
    pub(super) fn bytes(&self, key: &[u8]) -> u64 {
        let value = self.content.as_ref().map_or(0, |content| content.value.len());
        (key.len() + value + limits::VERSION_OVERHEAD_BYTES) as u64
    }

    /// Returns the record that readers see. `None` for a tombstone.
    pub(super) fn record(&self, key: &Bytes) -> Option<Record> {
        self.content.as_ref().map(|content| Record {
            key: key.clone(),
            value: content.value.clone(),
            create_revision: content.create_revision,
            mod_revision: self.revision,
            version: content.version,
            lease: content.lease,
        })
    }
}

/// The retained versions of one key.
///
/// - Each version has a greater revision than the one before.
/// - A tombstone never follows a tombstone, and is never the oldest version.
///
/// The newest version is stored separately. Most keys have no older ones, and then need only an
/// empty pointer for them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct History {
    /// `None` instead of an empty queue.
    #[expect(clippy::box_collection, reason = "a queue would add 24 bytes to every key")]
    older: Option<Box<VecDeque<Version>>>,
    newest: Version,
}

impl History {
    fn of(newest: Version) -> Box<Self> {
        Box::new(Self { older: None, newest })
    }

    fn older(&self) -> &VecDeque<Version> {
        static NONE: VecDeque<Version> = VecDeque::new();
        self.older.as_deref().unwrap_or(&NONE)
    }

    pub(super) fn newest(&self) -> &Version {
        &self.newest
    }

    /// Returns all retained versions, oldest first.
    pub(super) fn versions(&self) -> impl DoubleEndedIterator<Item = &Version> {
        self.older().iter().chain(std::iter::once(&self.newest))
    }

    /// Returns the version that was the newest at `revision`.
    pub(super) fn at(&self, revision: Revision) -> Option<&Version> {
        if self.newest.revision <= revision {
            return Some(&self.newest);
        }
        let count = self.older().partition_point(|version| version.revision <= revision);
        count.checked_sub(1).map(|last| &self.older()[last])
    }

    fn push(&mut self, version: Version) {
        assert!(
            self.newest.revision < version.revision,
            "version {} pushed after {}",
            version.revision,
            self.newest.revision
        );
        // Most keys never have a second one, and a queue would make room for four.
        let older = self.older.get_or_insert_with(|| Box::new(VecDeque::with_capacity(1)));
        older.push_back(std::mem::replace(&mut self.newest, version));
    }

    /// Removes and returns the `count` oldest versions, which must not include the newest.
    fn take_oldest(&mut self, count: usize) -> Vec<Version> {
        let Some(mut older) = self.older.take() else { return Vec::new() };
        if count == older.len() {
            return (*older).into();
        }
        let taken = older.drain(..count).collect();
        if older.capacity() > 4 * older.len() + 8 {
            older.shrink_to_fit();
        }
        self.older = Some(older);
        taken
    }

    /// Returns how many of the older versions no reader at `revision` or later can see.
    fn count_unreadable(&self, revision: Revision) -> usize {
        if self.newest.revision <= revision {
            return self.older().len();
        }
        let reached = self.older().partition_point(|version| version.revision <= revision);
        let Some(last) = reached.checked_sub(1) else { return 0 };
        mutant!(CompactionDropsLiveValue, return reached);
        // A reader at `revision` sees the last of these versions, unless it is a tombstone.
        if self.older()[last].content.is_none() { reached } else { last }
    }
}

/// Consecutive versions of one key that compactions have taken from its history.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Trimmed {
    /// The versions, oldest first.
    pub(super) versions: Vec<Version>,
    /// The revision that replaced or deleted the last of their values.
    pub(super) until: Revision,
}

/// All keys with their retained versions.
///
/// - `live_bytes` is the sum of [`Version::bytes`] over the newest versions that are no tombstones.
///   `history_bytes` is the sum over all retained versions, including tombstones.
/// - `digest` is the sum of the hashes of all retained versions.
/// - Keys and values have their own allocations, so that they keep no larger buffer in memory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Keys {
    /// Histories are boxed, because up to half of the slots of the tree are empty.
    map: BTreeMap<Bytes, Box<History>>,
    pub(super) live_bytes: u64,
    /// The part of `live_bytes` that coordination keys take.
    pub(super) coordination_bytes: u64,
    pub(super) usage: KeyUsage,
    pub(super) history_bytes: u64,
    pub(super) digest: Digest,
}

impl Keys {
    /// Returns the history of a key, and the stored copy of the key.
    pub(super) fn history(&self, key: &[u8]) -> Option<(&Bytes, &History)> {
        self.map.get_key_value(key).map(unboxed)
    }

    /// Returns the current content of a key, and the revision that set it.
    pub(super) fn content(&self, key: &[u8]) -> Option<(Revision, &Content)> {
        let newest = &self.map.get(key)?.newest;
        newest.content.as_ref().map(|content| (newest.revision, content))
    }

    /// Returns the current value of a key if it equals `value`, so that a backup or a snapshot that
    /// arrives beside these keys needs memory only for the values that differ.
    pub(super) fn equal_value(&self, key: &[u8], value: &[u8]) -> Option<Bytes> {
        let (_, content) = self.content(key)?;
        (content.value == value).then(|| content.value.clone())
    }

    /// Returns the number of keys, including deleted keys that still have a history.
    pub(super) fn len(&self) -> usize {
        self.map.len()
    }

    /// Returns all keys with their histories, in key order.
    pub(super) fn all(&self) -> impl Iterator<Item = (&Bytes, &History)> {
        self.map.iter().map(unboxed)
    }

    /// Returns the key and the revision of each retained version, and frees the values meanwhile.
    pub(super) fn into_versions(self) -> impl Iterator<Item = (Bytes, Revision)> {
        self.map.into_iter().flat_map(|(key, history)| {
            let History { older, newest } = *history;
            let versions = older.into_iter().flat_map(|older| *older).chain([newest]);
            versions.map(move |version| (key.clone(), version.revision))
        })
    }

    /// Returns the selected keys that lie after `start_after`, in key order. Deleted keys are
    /// included while they have a history. If reserved keys are not selected, they are skipped
    /// without being read.
    pub(super) fn scan<'a>(
        &'a self,
        selection: &'a Selection,
        start_after: Option<&'a [u8]>,
    ) -> impl Iterator<Item = (&'a Bytes, &'a History)> {
        let (start, low) = match start_after {
            Some(after) if after >= &selection.start()[..] => (after, Bound::Excluded(after)),
            _ => (&selection.start()[..], Bound::Included(&selection.start()[..])),
        };

        let rest = (low, Bound::Unbounded);
        let ranges = match selection.is_reserved_included() {
            true => [Some(rest), None],
            false if start < RESERVED_START => [
                Some((low, Bound::Excluded(RESERVED_START))),
                Some((Bound::Included(RESERVED_END), Bound::Unbounded)),
            ],
            false if start < RESERVED_END => {
                [Some((Bound::Included(RESERVED_END), Bound::Unbounded)), None]
            }
            false => [Some(rest), None],
        };

        let keys = ranges.into_iter().flatten();
        let keys = keys.flat_map(|range| self.map.range::<[u8], _>(range)).map(unboxed);
        keys.take_while(move |(key, _)| selection.reaches(key))
    }

    /// Returns the selected keys in key order. Deleted keys are included while they have a history.
    pub(super) fn selected<'a>(
        &'a self,
        selection: &'a Selection,
    ) -> impl Iterator<Item = (&'a Bytes, &'a History)> {
        let (one, several) = match selection {
            Selection::Key(key) => (self.history(key), None),
            _ => (None, Some(self.scan(selection, None))),
        };
        one.into_iter().chain(several.into_iter().flatten())
    }

    /// Adds the next version of a key. `content_after` gets the newest version so far, if the key
    /// has any, and returns the content of the next one: `None` deletes the key. If it returns an
    /// error, nothing changes.
    pub(super) fn add<E>(
        &mut self,
        key: Bytes,
        revision: Revision,
        author: Option<Author>,
        content_after: impl FnOnce(Option<&Version>) -> Result<Option<Content>, E>,
    ) -> Result<Event, E> {
        let entry = self.map.entry(key);
        let newest = match &entry {
            Entry::Occupied(entry) => Some(entry.get().newest()),
            Entry::Vacant(_) => None,
        };
        let version = Version::new(entry.key(), revision, content_after(newest)?, author);
        let previous = newest.and_then(|newest| newest.record(entry.key()));

        let bytes = version.bytes(entry.key());
        self.history_bytes += bytes;
        self.digest.add(version.hash);
        if version.content.is_some() {
            self.live_bytes += bytes;
            self.coordination_bytes += version.coordination_bytes(entry.key());
            self.usage.add(entry.key(), &version);
        }
        if let Some(newest) = newest.filter(|newest| newest.content.is_some()) {
            self.live_bytes -= newest.bytes(entry.key());
            self.coordination_bytes -= newest.coordination_bytes(entry.key());
            self.usage.remove(entry.key(), newest);
        }

        let event = event_of(entry.key(), &version, previous);
        match entry {
            Entry::Occupied(mut entry) => entry.get_mut().push(version),
            Entry::Vacant(entry) => {
                entry.insert(History::of(version));
            }
        }
        Ok(event)
    }

    /// Sets a key to a version that is no tombstone, and that is its only one. Returns true if the
    /// key existed: it then had a single version too.
    pub(super) fn replace(&mut self, key: Bytes, version: Version) -> bool {
        assert!(version.content.is_some(), "{key:?} is set to a tombstone");
        let bytes = version.bytes(&key);
        self.live_bytes += bytes;
        self.coordination_bytes += version.coordination_bytes(&key);
        self.usage.add(&key, &version);
        self.history_bytes += bytes;
        self.digest.add(version.hash);
        let Some(former) = self.map.insert(key.clone(), History::of(version)) else { return false };
        assert!(former.older.is_none(), "{key:?} had {} older versions", former.older().len());
        let bytes = former.newest.bytes(&key);
        self.live_bytes -= bytes;
        self.coordination_bytes -= former.newest.coordination_bytes(&key);
        self.usage.remove(&key, &former.newest);
        self.history_bytes -= bytes;
        self.digest.subtract(former.newest.hash);
        true
    }

    /// Removes and returns the versions of a key that no reader at `revision` or later can see.
    pub(super) fn trim(&mut self, key: &Bytes, revision: Revision) -> Option<Trimmed> {
        let Entry::Occupied(mut entry) = self.map.entry(key.clone()) else { return None };
        let history = entry.get_mut();
        let mut versions = history.take_oldest(history.count_unreadable(revision));
        let next = history.older().front().unwrap_or(&history.newest).revision;
        // A tombstone is needed only while a watch can request it.
        if history.newest.revision <= revision && history.newest.content.is_none() {
            versions.push(entry.remove().newest);
        }
        for version in &versions {
            self.history_bytes -= version.bytes(key);
            self.digest.subtract(version.hash);
        }
        let last = versions.last()?;
        assert!(last.revision <= revision, "{} is compacted at {revision}", last.revision);
        let until = if last.content.is_some() { next } else { last.revision };
        Some(Trimmed { versions, until })
    }
}

fn unboxed<'a>((key, history): (&'a Bytes, &'a impl AsRef<History>)) -> (&'a Bytes, &'a History) {
    (key, history.as_ref())
}

fn event_of(key: &Bytes, version: &Version, previous: Option<Record>) -> Event {
    let order = version.author.map_or(0, |author| author.order);
    match version.record(key) {
        Some(record) => Event { kind: EventKind::Put, record, previous, order },
        None => {
            let record = Record {
                key: key.clone(),
                value: Bytes::new(),
                create_revision: Revision(0),
                mod_revision: version.revision,
                version: 0,
                lease: None,
            };
            Event { kind: EventKind::Delete, record, previous, order }
        }
    }
}

impl StateMachine {
    /// Sets a key in the revision that this entry makes. The lease must exist. Returns the create
    /// revision and the version of the key.
    pub(super) fn set_key(
        &mut self,
        key: &[u8],
        value: &[u8],
        lease: Option<LeaseId>,
        effects: &mut Effects,
    ) -> (Revision, u64) {
        let Ok(set) = self.write_key::<Infallible>((key, value), lease, |_, _| Ok(()), effects);
        set
    }

    /// Sets a key, unless `check` refuses that. `check` gets the newest version of the key, if the
    /// key has any.
    fn write_key<E>(
        &mut self,
        (key, value): (&[u8], &[u8]),
        lease: Option<LeaseId>,
        check: impl FnOnce(&Leases, Option<&Version>) -> Result<(), E>,
        effects: &mut Effects,
    ) -> Result<(Revision, u64), E> {
        let revision = self.revision.next();
        // Key and value are copied, because they are slices of a buffer that holds the whole
        // command and often others.
        let event =
            self.keys.add(Bytes::copy_from_slice(key), revision, effects.author, |newest| {
                check(&self.leases, newest)?;
                let (create_revision, version) = match newest.and_then(|it| it.content.as_ref()) {
                    Some(content) => (content.create_revision, content.version + 1),
                    None => (revision, 1),
                };
                let value = Bytes::copy_from_slice(value);
                Ok(Some(Content { value, create_revision, version, lease }))
            })?;
        let set = (event.record.create_revision, event.record.version);
        self.key_changed(event, effects);
        Ok(set)
    }

    /// Makes this entry's revision the create revision of a key, which keeps its value and lease.
    pub(super) fn recreate_key(&mut self, key: &Bytes, effects: &mut Effects) {
        let revision = self.revision.next();
        let (_, content) = self.keys.content(key).expect("callers pass a key that exists");
        let content = Some(Content { create_revision: revision, version: 1, ..content.clone() });
        let Ok(event) =
            self.keys.add::<Infallible>(key.clone(), revision, effects.author, |_| Ok(content));
        self.key_changed(event, effects);
    }

    /// Deletes a key in the revision that this entry makes. Returns false if the key does not
    /// exist.
    pub(super) fn delete_key(&mut self, key: &Bytes, effects: &mut Effects) -> bool {
        let deleted = self.delete_key_if(Condition::None, key, effects);
        deleted.expect("there is no condition")
    }

    fn delete_key_if(
        &mut self,
        condition: Condition,
        key: &Bytes,
        effects: &mut Effects,
    ) -> Result<bool, Refusal> {
        const TOMBSTONE: Option<Content> = None;
        enum Unchanged {
            Absent,
            Refused(Refusal),
        }
        let tombstone = |newest: Option<&Version>| {
            check_condition(condition, newest).map_err(Unchanged::Refused)?;
            let exists = newest.is_some_and(|version| version.content.is_some());
            if exists { Ok(TOMBSTONE) } else { Err(Unchanged::Absent) }
        };
        match self.keys.add(key.clone(), self.revision.next(), effects.author, tombstone) {
            Ok(event) => self.key_changed(event, effects),
            Err(Unchanged::Absent) => return Ok(false),
            Err(Unchanged::Refused(refusal)) => return Err(refusal),
        }
        Ok(true)
    }

    /// Updates everything that depends on a key.
    fn key_changed(&mut self, event: Event, effects: &mut Effects) {
        let previous = event.previous.as_ref();
        let lease_before = previous.and_then(|record| record.lease);
        self.attach(&event.record.key, lease_before, event.record.lease);
        self.update_queues(&event.record, event.kind, previous, effects);
        if effects.events.is_empty() {
            // Most entries change one key, and the events stay in memory for a while.
            effects.events.reserve_exact(1);
        }
        effects.events.push(event);
    }

    /// Moves a key from the key set of one lease to another. Otherwise the key would end with its
    /// former lease.
    fn attach(&mut self, key: &Bytes, from: Option<LeaseId>, to: Option<LeaseId>) {
        if from == to {
            return;
        }
        if let Some(from) = from {
            let removed = self.leases.keys_mut(from).remove(key);
            assert!(removed, "a key attached to lease {from} was not in its key set");
        }
        if let Some(to) = to {
            let added = self.leases.keys_mut(to).insert(key.clone());
            assert!(added, "a key not attached to lease {to} was in its key set");
        }
    }

    /// Returns the records of the selected keys that exist now.
    pub(super) fn selected_records(&self, selection: &Selection) -> Vec<Record> {
        let selected = self.keys.selected(selection);
        selected.filter_map(|(key, history)| history.newest().record(key)).collect()
    }

    /// Deletes all selected keys and returns their number.
    pub(super) fn delete_selected(&mut self, selection: &Selection, effects: &mut Effects) -> u64 {
        let records = self.selected_records(selection);
        for record in &records {
            assert!(self.delete_key(&record.key, effects), "a key that was found does not exist");
        }
        records.len() as u64
    }

    /// Applies `Operation::Put`.
    pub(super) fn put(
        &mut self,
        key: &Bytes,
        value: &Bytes,
        lease: Option<LeaseId>,
        condition: Condition,
        effects: &mut Effects,
    ) -> Outcome {
        let format = self.format;
        let check = |leases: &Leases, newest: Option<&Version>| {
            check_condition(condition, newest)?;
            leases.check_attach(key, lease, format)
        };
        match self.write_key((key, value), lease, check, effects) {
            Ok((create_revision, version)) => {
                Outcome::Put { revision: self.revision_after(effects), create_revision, version }
            }
            Err(refusal) => refusal.into(),
        }
    }

    /// Applies `Operation::Delete`. The condition is ignored for several keys.
    pub(super) fn delete(
        &mut self,
        selection: &Selection,
        condition: Condition,
        effects: &mut Effects,
    ) -> Outcome {
        let Selection::Key(key) = selection else {
            return self.delete_several(selection, None, 0, effects);
        };
        match self.delete_key_if(condition, key, effects) {
            Ok(deleted) => Outcome::Deleted {
                deleted: u64::from(deleted),
                revision: self.revision_after(effects),
            },
            Err(refusal) => refusal.into(),
        }
    }

    /// Deletes the next selected keys that lie after `after`, as many as one entry may. Leaves the
    /// others to further entries. `before` is the number of keys that earlier entries deleted.
    pub(super) fn delete_several(
        &mut self,
        selection: &Selection,
        after: Option<&Bytes>,
        before: u64,
        effects: &mut Effects,
    ) -> Outcome {
        let mut keys = self.keys.scan(selection, after.map(|after| &after[..]));
        let mut found = Vec::new();
        let mut last = None;
        for (key, history) in keys.by_ref().take(limits::TXN_READ_KEYS_MAX) {
            last = Some(key.clone());
            if history.newest().content.is_some() {
                found.push(key.clone());
            }
            if found.len() == limits::ENTRY_CHANGES_MAX {
                break;
            }
        }
        let is_last = keys.next().is_none();
        drop(keys);

        for key in &found {
            assert!(self.delete_key(key, effects), "a key that was found does not exist");
        }

        let deleted = before + found.len() as u64;
        if !is_last && let Some(after) = last {
            let selection = selection.clone();
            effects.rest = Some(Operation::DeleteRest { selection, after, deleted });
        }
        Outcome::Deleted { deleted, revision: self.revision_after(effects) }
    }
}

/// Refuses a write whose condition does not hold. `newest` is the newest version of the key.
fn check_condition(condition: Condition, newest: Option<&Version>) -> Result<(), Refusal> {
    let mod_revision = || {
        let newest = newest.filter(|newest| newest.content.is_some());
        newest.map_or(Revision(0), |newest| newest.revision)
    };
    let holds = match condition {
        Condition::Absent => mod_revision() == Revision(0),
        Condition::ModRevision(expected) => mod_revision() == expected,
        Condition::None => true,
    };
    mutant!(ConditionIgnored, return Ok(()));
    if holds { Ok(()) } else { Err(Refusal::PreconditionFailed { mod_revision: mod_revision() }) }
}
