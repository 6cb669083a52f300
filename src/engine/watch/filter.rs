//! Selects the keys that a watcher requested, and their events in a revision.
//!
//! `host/` decides if the caller may read the keys, when the watch is opened and again whenever
//! the access rules change.

use std::ops::Range;

use bytes::Bytes;
use quorumd_base::{RESERVED_END, RESERVED_START, is_reserved};

use crate::state::{Event, RevisionEvents};

/// The keys that a watcher requested.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Filter {
    /// A single key.
    Key(Bytes),
    /// All keys that begin with this prefix. An empty prefix selects every key outside the reserved
    /// namespace `_`, as in [`Selection::Prefix`](crate::state::Selection::Prefix): the
    /// daemon's own lock queues are watched by name only.
    Prefix(Bytes),
}

impl Filter {
    /// Returns true if the filter selects a key.
    pub fn matches(&self, key: &[u8]) -> bool {
        match self {
            Filter::Key(wanted) => wanted == key,
            Filter::Prefix(prefix) if prefix.is_empty() => !is_reserved(key),
            Filter::Prefix(prefix) => key.starts_with(prefix),
        }
    }

    /// Returns the events of one revision that the filter selects, or `None` if it selects none.
    /// The events are in key order, so that this is a binary search: if a revision deletes 100,000
    /// keys, a watcher of one of them costs 17 comparisons.
    pub fn select(&self, revision: &RevisionEvents) -> Option<Selected> {
        let events = &revision.events;
        let before = |key: &[u8]| events.partition_point(|event| event.record.key < key);
        let parts = match self {
            Filter::Key(key) => {
                let start = before(key);
                let found = events.get(start).is_some_and(|event| event.record.key == *key);
                [start..start + usize::from(found), 0..0]
            }
            Filter::Prefix(prefix) if prefix.is_empty() => {
                [0..before(RESERVED_START), before(RESERVED_END)..events.len()]
            }
            Filter::Prefix(prefix) => {
                let start = before(prefix);
                let count =
                    events[start..].partition_point(|event| event.record.key.starts_with(prefix));
                [start..start + count, 0..0]
            }
        };

        match parts.iter().map(|part| part.len()).sum::<usize>() {
            0 => None,
            count if count == events.len() => Some(Selected::All),
            _ => Some(Selected::Parts(parts)),
        }
    }
}

/// The events of one revision that a watcher receives; there is at least one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Selected {
    /// All events. Every watcher that receives a whole revision gets the same bytes, so that they
    /// are encoded once (see [`MessageCache`](crate::watch::MessageCache)).
    All,
    /// The events at these positions. A part may be empty. The second part lies after the first.
    Parts([Range<usize>; 2]),
}

impl Selected {
    /// Returns the selected events in key order. `revision` is the one that the selection was made
    /// from.
    pub fn events<'a>(&self, revision: &'a RevisionEvents) -> impl Iterator<Item = &'a Event> {
        let [first, second] = match self {
            Selected::All => [0..revision.events.len(), 0..0],
            Selected::Parts(parts) => parts.clone(),
        };
        revision.events[first].iter().chain(revision.events[second].iter())
    }
}
