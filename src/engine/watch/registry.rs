//! Finds the watchers to wake for a revision: those of the changed keys, and no others. Notes
//! for each of them what it has not read yet.
//!
//! The cursor of a watcher decides what the watcher receives; `node/` wakes it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use quorumd_base::{Revision, is_reserved, mutant};

use super::cursor::Cursor;
use super::filter::Filter;
use super::history::{History, weight};
use super::unread::{Backlog, Unread};
use crate::state::RevisionEvents;

/// The id of a registered watcher. The owner chooses the numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WatcherId(pub u64);

/// The filters of all watchers, indexed. A change of one key costs one lookup for its name and one
/// for each *length* of prefix in use, however many watchers there are.
///
/// - Every watcher is in exactly one of `keys` and `prefixes`, under its filter.
/// - No set in an index is empty, and `lengths` counts the elements of `prefixes` by length.
/// - Every watcher in `awaited` is registered, and is there once.
#[derive(Debug, Default)]
pub struct Registry {
    watchers: BTreeMap<WatcherId, Watcher>,
    keys: BTreeMap<Bytes, BTreeSet<WatcherId>>,
    prefixes: BTreeMap<Bytes, BTreeSet<WatcherId>>,
    lengths: BTreeMap<usize, usize>,
    awaited: BTreeSet<(Revision, WatcherId)>,
    /// The backlogs are complete up to this revision. The store may be ahead for a moment.
    seen: Revision,
    /// The revisions before and after the rises that `seen` has yet to cross.
    rises: BTreeMap<Revision, Revision>,
    /// Bytes of unread revisions that are set aside for each watcher; none by default.
    room: u64,
}

#[derive(Debug)]
struct Watcher {
    filter: Filter,
    wake_at: Option<Revision>,
    backlog: Backlog,
}

impl Registry {
    /// Returns a registry that sets aside about `room` bytes of unread revisions for each watcher.
    pub fn new(room: u64) -> Self {
        Self { room, ..Self::default() }
    }

    /// Registers a new cursor under an unused number. If it begins in the future, it is also woken
    /// when the store reaches its position, whichever key changed.
    pub fn add(&mut self, id: WatcherId, cursor: &Cursor, history: &History) {
        let filter = cursor.filter();
        let position = cursor.position();
        let wake_at = (position > history.newest()).then_some(position);

        // No existing revision was checked for this watcher, so each of them may concern it.
        let mut backlog = Backlog::after(position);
        backlog.add_range(Revision(0)..=history.newest());
        let watcher = Watcher { filter: filter.clone(), wake_at, backlog };
        let before = self.watchers.insert(id, watcher);
        assert!(before.is_none(), "watcher {id:?} is registered twice");

        match filter {
            Filter::Key(key) => {
                self.keys.entry(key.clone()).or_default().insert(id);
            }
            Filter::Prefix(prefix) => {
                if !self.prefixes.contains_key(prefix) {
                    *self.lengths.entry(prefix.len()).or_default() += 1;
                }
                self.prefixes.entry(prefix.clone()).or_default().insert(id);
            }
        }

        if let Some(revision) = wake_at {
            self.awaited.insert((revision, id));
        }
    }

    /// Removes a watcher. Does nothing if there is none with this number.
    pub fn remove(&mut self, id: WatcherId) {
        let Some(watcher) = self.watchers.remove(&id) else { return };
        if let Some(revision) = watcher.wake_at {
            self.awaited.remove(&(revision, id));
        }

        match &watcher.filter {
            Filter::Key(key) => {
                remove_from(&mut self.keys, key, id);
            }
            Filter::Prefix(prefix) => {
                if remove_from(&mut self.prefixes, prefix, id) {
                    let count = self.lengths.get_mut(&prefix.len());
                    let count = count.expect("every prefix in the index has its length counted");
                    *count -= 1;
                    if *count == 0 {
                        self.lengths.remove(&prefix.len());
                    }
                }
            }
        }
    }

    /// Returns the oldest thing that a registered watcher has not read.
    pub fn unread(&self, id: WatcherId) -> Unread {
        self.watchers[&id].backlog.oldest().unwrap_or(Unread::NothingUpTo(self.seen))
    }

    /// Notes how far the cursor of a registered watcher has come.
    pub fn has_read(&mut self, id: WatcherId, cursor: &Cursor) {
        self.backlog(id).read_up_to(cursor.position());
    }

    fn backlog(&mut self, id: WatcherId) -> &mut Backlog {
        &mut self.watchers.get_mut(&id).expect("the watcher is registered").backlog
    }

    /// Announces rises, before the revisions that follow them. Their gaps then count as read.
    pub fn expect_rises(&mut self, rises: &[Range<Revision>]) {
        self.rises.extend(rises.iter().map(|rise| (rise.start, rise.end)));
    }

    /// Notes that the store has reached `revision`, by rises or by changes that this registry has
    /// not seen.
    fn skip_to(&mut self, revision: Revision) {
        while let Some(rise) = self.rises.first_entry().filter(|rise| *rise.get() <= revision) {
            let (before, after) = rise.remove_entry();
            self.add_unseen(before);
            self.seen = self.seen.max(after);
        }
        self.add_unseen(revision);
    }

    /// Adds the revisions up to this one that this registry has not seen to all backlogs.
    fn add_unseen(&mut self, revision: Revision) {
        if revision > self.seen {
            for watcher in self.watchers.values_mut() {
                watcher.backlog.add_range(self.seen.next()..=revision);
            }
            self.seen = revision;
        }
    }

    /// Returns the number of registered watchers.
    pub fn len(&self) -> usize {
        self.watchers.len()
    }

    /// Returns true if no watcher is registered.
    pub fn is_empty(&self) -> bool {
        self.watchers.is_empty()
    }

    /// Sets `woken` to the watchers that must be woken for this revision, each once and in the
    /// order of their numbers.
    pub fn find_watchers(&mut self, revision: &Arc<RevisionEvents>, woken: &mut Vec<WatcherId>) {
        self.skip_to(revision.revision.previous());
        self.seen = revision.revision;
        woken.clear();

        let filters = self.keys.len() + self.prefixes.len();
        let lookups = revision.events.len() * (1 + self.lengths.len());
        if lookups <= filters {
            self.look_up_keys(revision, woken);
        } else {
            // A revision that deletes a long prefix can have more keys than there are filters.
            self.look_up_filters(revision, woken);
        }
        mutant!(WatchStartQueued, self.collect_awaiting(revision.revision, woken));

        // Several keys may match one watcher, and its backlog must get the revision only once.
        woken.sort_unstable();
        woken.dedup();
        if !woken.is_empty() {
            let weight = weight(revision);
            let room = self.room;
            for &id in woken.iter() {
                self.backlog(id).add(revision, weight, room);
            }
        }

        // These watchers only wait for their start, which a snapshot may have skipped. The revision
        // need not concern their keys, so it is not added to their backlogs.
        self.collect_awaiting(revision.revision, woken);
        woken.sort_unstable();
        woken.dedup();
    }

    /// Sets `woken` to all watchers. Needed after a snapshot was installed, because this node never
    /// received the events of the revisions that the snapshot skipped. Also needed after a rise,
    /// which may have reached the start of a watcher.
    pub fn find_all_watchers(&mut self, revision: Revision, woken: &mut Vec<WatcherId>) {
        self.skip_to(revision);

        // This only ends the waits for a start that was reached. All watchers are woken anyway.
        self.collect_awaiting(revision, woken);
        woken.clear();
        woken.extend(self.watchers.keys());
    }

    fn look_up_keys(&self, revision: &RevisionEvents, woken: &mut Vec<WatcherId>) {
        for event in &revision.events {
            let key = &event.record.key[..];
            woken.extend(self.keys.get(key).into_iter().flatten());
            for &length in self.lengths.range(..=key.len()).map(|(length, _)| length) {
                // The empty prefix does not select reserved keys.
                if length > 0 || !is_reserved(key) {
                    woken.extend(self.prefixes.get(&key[..length]).into_iter().flatten());
                }
            }
        }
    }

    fn look_up_filters(&self, revision: &RevisionEvents, woken: &mut Vec<WatcherId>) {
        for (key, watchers) in &self.keys {
            if Filter::Key(key.clone()).select(revision).is_some() {
                woken.extend(watchers);
            }
        }
        for (prefix, watchers) in &self.prefixes {
            if Filter::Prefix(prefix.clone()).select(revision).is_some() {
                woken.extend(watchers);
            }
        }
    }

    /// Adds the watchers whose start the store has reached with `revision`, and ends their wait.
    fn collect_awaiting(&mut self, revision: Revision, woken: &mut Vec<WatcherId>) {
        while let Some(&(awaited, id)) = self.awaited.first()
            && awaited <= revision
        {
            self.awaited.pop_first();
            let watcher = self.watchers.get_mut(&id);
            watcher.expect("only registered watchers wait").wake_at = None;
            woken.push(id);
        }
    }
}

/// Removes a watcher from an index. Returns true if it was the last one under its filter.
fn remove_from(
    index: &mut BTreeMap<Bytes, BTreeSet<WatcherId>>,
    key: &Bytes,
    id: WatcherId,
) -> bool {
    let watchers = index.get_mut(key).expect("a registered watcher is in its index");
    assert!(watchers.remove(&id), "watcher {id:?} was not under its filter");
    let last = watchers.is_empty();
    if last {
        index.remove(key);
    }
    last
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorumd_base::{Epoch, Revision, Rng};

    use super::{Filter, Registry, WatcherId};
    use crate::state::StateMachine;
    use crate::watch::{Cursor, History, HistoryOptions, WatchRequest};

    /// If a length stayed counted after its last prefix was removed, every write would cost one
    /// more lookup for ever.
    #[test]
    fn removing_all_watchers_empties_the_indexes() {
        let mut rng = Rng::new(11);
        let mut registry = Registry::default();
        let machine = StateMachine::new(Epoch(1));
        let history = History::of(HistoryOptions::default(), &machine);
        for id in 0..500 {
            let word = Bytes::from("abcdefgh"[..rng.below(9) as usize].to_owned());
            let filter = if rng.chance(1, 2) { Filter::Key(word) } else { Filter::Prefix(word) };
            let from = rng.chance(1, 3).then(|| Revision(rng.between(3, 9)));
            let (initial, previous, resume_after, epoch) = Default::default();
            let request = WatchRequest { filter, from, initial, previous, resume_after, epoch };
            let cursor = Cursor::open(request, &history, &machine).unwrap();
            registry.add(WatcherId(id), &cursor, &history);
            let counted: usize = registry.lengths.values().sum();
            assert_eq!(counted, registry.prefixes.len(), "a length is counted wrongly");
        }
        for id in (0..500).rev() {
            registry.remove(WatcherId(id));
            registry.remove(WatcherId(id));
        }
        assert!(registry.is_empty() && registry.awaited.is_empty(), "a watcher is left");
        assert!(registry.keys.is_empty() && registry.prefixes.is_empty(), "a filter is left");
        assert!(registry.lengths.is_empty(), "lengths are left: {:?}", registry.lengths);
    }
}
