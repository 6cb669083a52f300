//! Remembers which revisions one watcher still has to read, so that the writes of others cannot
//! make it too slow.
//!
//! A watcher sleeps while none of its keys changes, and the history may move past its position
//! meanwhile. It has missed nothing then. A burst of large writes can also push a change out of the
//! history before the watcher has woken up, which is why its next few revisions are set aside.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::sync::Arc;

use quorumd_base::{Revision, limits};

use crate::state::RevisionEvents;

/// The oldest thing that a watcher has not read. No revision before it concerns the watcher.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unread {
    /// This revision, which was set aside.
    Revision(Arc<RevisionEvents>),
    /// Revisions from this one on, which only the history can tell.
    From(Revision),
    /// Nothing up to this revision. The watcher is woken if a later one concerns it.
    NothingUpTo(Revision),
}

/// The revisions that concern one watcher and lie after its position.
///
/// - Each of them is in `kept` or within `rest`, and `rest` lies after `kept`.
/// - `bytes` is the sum of the weights in `kept`.
#[derive(Debug)]
pub(super) struct Backlog {
    position: Revision,
    kept: VecDeque<(Arc<RevisionEvents>, u64)>,
    bytes: u64,
    rest: Option<RangeInclusive<Revision>>,
}

impl Backlog {
    pub(super) fn after(position: Revision) -> Self {
        Self { position, kept: VecDeque::new(), bytes: 0, rest: None }
    }

    /// Adds a revision that concerns the watcher, and takes `weight` bytes. Its events are kept
    /// here while fewer than `room` bytes are kept. Otherwise only its number is noted, and the
    /// watcher reads it from the history.
    pub(super) fn add(&mut self, events: &Arc<RevisionEvents>, weight: u64, room: u64) {
        let has_room = self.bytes < room && weight <= limits::WATCH_UNREAD_REVISION_BYTES_MAX;
        if has_room && self.rest.is_none() && events.revision > self.position {
            self.kept.push_back((Arc::clone(events), weight));
            self.bytes += weight;
        } else {
            self.add_range(events.revision..=events.revision);
        }
    }

    /// Adds revisions that may concern the watcher.
    pub(super) fn add_range(&mut self, range: RangeInclusive<Revision>) {
        if *range.end() > self.position {
            let known = self.rest.as_ref().unwrap_or(&range);
            self.rest = Some(*known.start()..=*known.end().max(range.end()));
        }
    }

    /// Forgets the revisions up to the watcher's new position.
    pub(super) fn read_up_to(&mut self, position: Revision) {
        self.position = position;
        while let Some((_, weight)) = self.kept.pop_front_if(|(it, _)| it.revision <= position) {
            self.bytes -= weight;
        }
        self.rest.take_if(|rest| *rest.end() <= position);
    }

    pub(super) fn oldest(&self) -> Option<Unread> {
        let kept = self.kept.front().map(|(events, _)| Unread::Revision(Arc::clone(events)));
        kept.or_else(|| self.rest.as_ref().map(|rest| Unread::From(*rest.start())))
    }
}
