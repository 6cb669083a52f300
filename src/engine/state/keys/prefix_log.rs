//! Reads the logs of all keys with a prefix: by revision, or as the difference to a past revision.
//!
//! Both readers work in bounded steps, between which the caller unlocks the state. A compaction
//! may then move versions from the history to the retained versions, so a step always reads both
//! parts of a key.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bytes::Bytes;
use quorumd_base::{Revision, limits};

use super::{History, Version};
use crate::state::{Cause, KeyChange, Selection, StateMachine};

/// Everything that is remembered of one key.
struct KeyLog<'a> {
    key: &'a Bytes,
    retained: &'a [Version],
    history: Option<&'a History>,
}

impl<'a> KeyLog<'a> {
    /// Returns the versions, oldest first.
    fn versions(&self) -> impl DoubleEndedIterator<Item = &'a Version> + use<'a> {
        self.retained.iter().chain(self.history.into_iter().flat_map(History::versions))
    }

    fn state_at(&self, revision: Revision, machine: &StateMachine) -> FormerState {
        let version = self.history.and_then(|history| history.at(revision));
        match version.or_else(|| self.retained.iter().rfind(|it| it.revision <= revision)) {
            Some(Version { content: None, .. }) => FormerState::Absent,
            Some(version) => FormerState::Set(version.change(self.key)),
            None if revision >= machine.compact_revision => FormerState::Absent,
            None if self.begins_with_creation_at(machine.change_after(revision)) => {
                FormerState::Absent
            }
            None => FormerState::Lost,
        }
    }

    /// A later creation proves nothing about the time before `revision`, because `forget` and
    /// evictions drop a key's past without a trace.
    fn begins_with_creation_at(&self, revision: Revision) -> bool {
        self.versions().next().is_some_and(|oldest| {
            oldest.revision == revision
                && oldest.content.as_ref().is_some_and(|content| content.version == 1)
                && oldest.author.is_some_and(|author| author.cause != Cause::Restore)
        })
    }
}

/// Returns the logs of the selected keys after `start_after`, in key order.
fn logs<'a>(
    machine: &'a StateMachine,
    selection: &'a Selection,
    start_after: Option<&'a [u8]>,
) -> impl Iterator<Item = KeyLog<'a>> {
    let mut histories = machine.keys.scan(selection, start_after).peekable();
    let mut retained = machine.retained.scan(selection, start_after).peekable();
    std::iter::from_fn(move || {
        let next_keys = [histories.peek().map(|it| it.0), retained.peek().map(|it| it.0)];
        let key = next_keys.into_iter().flatten().min()?;
        Some(KeyLog {
            key,
            retained: retained.next_if(|it| it.0 == key).map(|it| it.1).unwrap_or_default(),
            history: histories.next_if(|it| it.0 == key).map(|it| it.1),
        })
    })
}

/// Reads one page of the changes below a prefix: the newest revision first, each in key order.
#[derive(Debug)]
pub struct LogReader {
    selection: Selection,
    /// The page begins after this revision and key.
    start: (Reverse<Revision>, Bytes),
    limit: usize,
    /// The newest revision whose events are not read yet.
    unread: Revision,
    /// The last key that was searched for compacted changes.
    scanned: Option<Bytes>,
    /// The first changes so far. One beyond the limit shows that there are more.
    found: BTreeMap<(Reverse<Revision>, Bytes), KeyChange>,
}

impl LogReader {
    /// Starts a page in the revision `last`, after the key `start_after`, which may be empty.
    pub fn new(prefix: Bytes, last: Revision, start_after: Bytes, limit: usize) -> Self {
        Self {
            selection: Selection::Prefix(prefix),
            start: (Reverse(last), start_after),
            limit,
            unread: last,
            scanned: None,
            found: BTreeMap::new(),
        }
    }

    /// Reads the next revisions or keys. Returns true when the page is complete.
    pub fn step(&mut self, machine: &StateMachine) -> bool {
        self.unread = self.unread.min(machine.revision);
        if self.unread >= machine.first_retained() {
            self.read_events(machine)
        } else {
            self.scan_keys(machine)
        }
    }

    /// Finds recent changes by their events, so that the number of keys does not matter.
    fn read_events(&mut self, machine: &StateMachine) -> bool {
        let mut work = 0;
        let unread = machine.changed.partition_point(|it| it.revision <= self.unread);
        for changes in machine.changed.range(..unread).rev() {
            if work >= limits::LIST_STEP_KEYS {
                break;
            }
            let (revision, events) = (changes.revision, &changes.events);
            let first = events.partition_point(|it| it.record.key < self.selection.start());
            let keys = events[first..].iter().map(|event| &event.record.key);
            for key in keys.take_while(|key| self.selection.reaches(key)) {
                work += 1;
                if self.selection.contains(key)
                    && self.is_wanted(revision, key)
                    && let Some((_, history)) = machine.keys.history(key)
                    && let Some(version) = history.at(revision)
                {
                    self.found.insert((Reverse(revision), key.clone()), version.change(key));
                }
                if self.found.len() > self.limit {
                    return true;
                }
            }
            work += 1;
            self.unread = Revision(revision.get() - 1);
        }
        false
    }

    /// Finds compacted changes, which have no index by revision.
    fn scan_keys(&mut self, machine: &StateMachine) -> bool {
        let mut candidates = Vec::new();
        let mut last = None;
        let scanned = self.scanned.take();
        for log in logs(machine, &self.selection, scanned.as_deref()).take(limits::LIST_STEP_KEYS) {
            let versions = log.versions().take_while(|version| version.revision <= self.unread);
            let wanted = versions.filter(|version| self.is_wanted(version.revision, log.key));
            candidates.extend(wanted.map(|version| (log.key, version)));
            last = Some(log.key);
        }

        // The sort is stable, so each revision stays in key order.
        candidates.sort_by_key(|(_, version)| Reverse(version.revision));
        for (key, version) in candidates.into_iter().take(self.limit + 1) {
            self.found.insert((Reverse(version.revision), key.clone()), version.change(key));
            if self.found.len() > self.limit + 1 {
                self.found.pop_last();
            }
        }
        self.scanned = last.cloned();
        last.is_none()
    }

    fn is_wanted(&self, revision: Revision, key: &Bytes) -> bool {
        let position = (Reverse(revision), key);
        let end = self.found.last_key_value().filter(|_| self.found.len() > self.limit);
        position > (self.start.0, &self.start.1)
            && end.is_none_or(|(end, _)| position < (end.0, &end.1))
    }

    /// Returns the changes with their keys.
    pub fn into_page(self) -> ChangePage<(Bytes, KeyChange)> {
        let mut page = ChangePage::new(self.limit);
        for ((_, key), change) in self.found {
            if page.is_full() {
                page.more = true;
                break;
            }
            page.add(key.len() + value_bytes(&change), (key, change));
        }
        page
    }
}

/// What a key was at a past revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FormerState {
    /// The key did not exist.
    Absent,
    /// The log of the key does not reach back that far.
    Lost,
    /// The key had the value of this change.
    Set(KeyChange),
}

/// A key that has changed since a revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangedKey {
    /// The name of the key.
    pub key: Bytes,
    /// The key at that revision.
    pub former: FormerState,
    /// The last change of the key.
    pub current: KeyChange,
}

/// Reads one page of the keys below a prefix that have changed since a revision, in key order.
#[derive(Debug)]
pub struct DiffReader {
    selection: Selection,
    since: Revision,
    scanned: Option<Bytes>,
    page: ChangePage<ChangedKey>,
    unchanged: u64,
}

impl DiffReader {
    /// Starts a page after the key `start_after`.
    pub fn new(prefix: Bytes, since: Revision, start_after: Option<Bytes>, limit: usize) -> Self {
        let selection = Selection::Prefix(prefix);
        Self { selection, since, scanned: start_after, page: ChangePage::new(limit), unchanged: 0 }
    }

    /// Reads the next keys. Returns true when the page is complete.
    pub fn step(&mut self, machine: &StateMachine) -> bool {
        let mut last = None;
        let scanned = self.scanned.take();
        for log in logs(machine, &self.selection, scanned.as_deref()).take(limits::LIST_STEP_KEYS) {
            // The next page starts after the last changed key, and counts what follows that key.
            if self.page.is_full() {
                self.page.more = true;
                return true;
            }
            last = Some(log.key);
            let Some(newest) = log.versions().next_back() else { continue };
            if newest.revision <= self.since {
                self.unchanged += u64::from(newest.content.is_some());
                continue;
            }

            let former = log.state_at(self.since, machine);
            let former_bytes = match &former {
                FormerState::Absent if newest.content.is_none() => continue,
                FormerState::Absent | FormerState::Lost => 0,
                FormerState::Set(change) => value_bytes(change),
            };
            let current = newest.change(log.key);
            let bytes = log.key.len() + former_bytes + value_bytes(&current);
            self.page.add(bytes, ChangedKey { key: log.key.clone(), former, current });
        }
        self.scanned = last.cloned();
        last.is_none()
    }

    /// Returns the page, and the number of unchanged keys in its range.
    pub fn into_page(self) -> (ChangePage<ChangedKey>, u64) {
        (self.page, self.unchanged)
    }
}

/// A page that ends at its limit, or after [`limits::PAGE_BYTES_MAX`].
#[derive(Debug)]
pub struct ChangePage<T> {
    /// The content of the page.
    pub items: Vec<T>,
    /// The size of the keys and values.
    pub bytes: usize,
    /// True if another page follows.
    pub more: bool,
    limit: usize,
}

impl<T> ChangePage<T> {
    fn new(limit: usize) -> Self {
        Self { items: Vec::new(), bytes: 0, more: false, limit }
    }

    fn is_full(&self) -> bool {
        self.items.len() >= self.limit || self.bytes >= limits::PAGE_BYTES_MAX
    }

    fn add(&mut self, bytes: usize, item: T) {
        self.bytes += bytes;
        self.items.push(item);
    }
}

fn value_bytes(change: &KeyChange) -> usize {
    change.record.as_ref().map_or(0, |record| record.value.len())
}
