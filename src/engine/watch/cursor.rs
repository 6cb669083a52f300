//! Keeps the position of one watcher in the history, and decides what the watcher receives next. If
//! the history no longer has the next revision, the stream is resynced or ends.
//!
//! `api/` decides who may watch, how messages look and when a progress message is due.
//! `registry.rs` finds the watchers to wake.

use std::sync::Arc;

use bytes::Bytes;
use quorumd_base::{Epoch, Revision, limits, mutant};

use super::filter::{Filter, Selected};
use super::history::History;
use super::unread::Unread;
use crate::state::{QueryError, Record, RevisionEvents, Selection, StateMachine};

/// The request for a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchRequest {
    /// The keys to watch.
    pub filter: Filter,
    /// The first revision whose events are wanted. `None` for all events from now on. If the
    /// revision is in the future, nothing is sent before the store reaches it. With `initial` it
    /// only says how new the first state must be.
    pub from: Option<Revision>,
    /// True to receive the current state first, and a new one after falling behind.
    pub initial: bool,
    /// True to receive previous values. The cursor only stores this for the code that encodes the
    /// events.
    pub previous: bool,
    /// Everything up to this revision was received by an earlier stream (`Last-Event-ID`).
    pub resume_after: Option<Revision>,
    /// The epoch of `from` and `resume_after`, if the caller knows it.
    pub epoch: Option<Epoch>,
}

/// The reason why a watch cannot start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchError {
    /// The requested history was dropped (410), or belongs to another epoch.
    Compacted {
        /// The newest revision that was dropped. A watch from any later revision is possible.
        compact_revision: Revision,
        /// The store's revision.
        revision: Revision,
    },
}

/// The next thing to send to a watcher.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// The events of one revision that the filter selects.
    Changes {
        /// The revision, shared with all other watchers.
        events: Arc<RevisionEvents>,
        /// The selected events.
        selection: Selected,
    },
    /// The stream has ended. Further calls return the same.
    Ended(WatchEnd),
    /// Nothing to send until the next revision.
    Idle,
    /// The reader fell behind, or its snapshot was compacted. A new snapshot follows.
    Resync {
        /// The newest revision whose history was dropped.
        compact_revision: Revision,
        /// The store's revision, and that of the new snapshot.
        revision: Revision,
    },
    /// A part of the state at one revision. All parts of a snapshot have the same revision.
    Snapshot {
        /// The revision of the snapshot.
        revision: Revision,
        /// The keys of this part in key order. They lie after the keys of the part before.
        records: Vec<Record>,
        /// True if another part follows.
        more: bool,
    },
    /// Everything up to this revision was sent. From the next revision on the stream is live.
    Synced {
        /// The revision up to which everything was sent.
        revision: Revision,
    },
}

/// The reason why a stream ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchEnd {
    /// The first requested revision was dropped before anything was sent. Or a new epoch has
    /// begun, in which the same revisions stand for other changes.
    Compacted {
        /// The newest revision that was dropped.
        compact_revision: Revision,
        /// The store's revision.
        revision: Revision,
    },
    /// The reader was so slow that its next revision was dropped from the history.
    Lagged {
        /// Everything up to this revision was sent.
        last_sent: Revision,
    },
}

/// The position of one watcher in the history.
///
/// - Every event under the filter in `(start, position]` was delivered, once and in order, where
///   `start` is the revision of the last `Synced`. No event above `position` was delivered.
/// - `position` never moves back (etcd#15271).
/// - Only `Synced` and `progress` claim that everything was sent. Both name `position`, and are
///   possible only in the phase `Live`. So a claim never comes before an event that it covers
///   (etcd#15220), nor before the revision in `from` (etcd#20221).
#[derive(Clone, Debug)]
pub struct Cursor {
    filter: Filter,
    initial: bool,
    previous: bool,
    epoch: Epoch,
    position: Revision,
    synced: bool,
    phase: Phase,
}

#[derive(Clone, Debug)]
enum Phase {
    /// The history no longer reaches back to the resumed stream. A `Resync` is sent before the new
    /// snapshot.
    Behind,
    /// The stream has ended for this reason.
    Ended(WatchEnd),
    /// `Synced` was sent; changes follow.
    Live,
    /// A snapshot is sent: the state at `at`, continued after the key `after`.
    Snapshot { at: Revision, after: Option<Bytes> },
    /// The stream starts when the store reaches `position`, which may already be the case. It
    /// starts with a snapshot, or with `Synced`.
    Waiting { snapshot: bool },
}

impl Cursor {
    /// Opens a watch. The owner holds the lock under which `history` and `machine` change together.
    pub fn open(
        request: WatchRequest,
        history: &History,
        machine: &StateMachine,
    ) -> Result<Self, WatchError> {
        Self::open_after(newest_dropped(history, machine), request, history, machine)
    }

    /// Like [`open`](Self::open), but the watch may also begin with the events of the compacted
    /// revision itself, as in etcd: see [`History::oldest_start`].
    pub fn open_including_compacted(
        request: WatchRequest,
        history: &History,
        machine: &StateMachine,
    ) -> Result<Self, WatchError> {
        Self::open_after(history.oldest_start(machine).previous(), request, history, machine)
    }

    fn open_after(
        newest_dropped: Revision,
        request: WatchRequest,
        history: &History,
        machine: &StateMachine,
    ) -> Result<Self, WatchError> {
        let revision = machine.revision();
        assert!(
            history.newest() == revision,
            "history at {}, store at {revision}",
            history.newest()
        );

        // Revisions of different epochs cannot be compared.
        if request.epoch.is_some_and(|epoch| epoch != machine.epoch()) {
            return Err(WatchError::Compacted { compact_revision: newest_dropped, revision });
        }

        // Callers can send any number. `Revision::next` would panic at the greatest one.
        let resumed = request.resume_after.map(|last| Revision(last.get().saturating_add(1)));

        // The position is the revision before the first one to send.
        let position = match request.from.max(resumed) {
            Some(first) => {
                mutant!(WatchRepeatsOnResume, let first = first.previous());
                first.previous().max(Revision(1))
            }
            None => revision,
        };

        // A reader that accepts a snapshot can do without the revisions that were dropped.
        let is_in_history = machine.cross_rises(position).is_ok_and(|it| it >= newest_dropped);
        if !is_in_history && !request.initial {
            let compact_revision = newest_dropped.max(end_of_rise_over(position, machine));
            return Err(WatchError::Compacted { compact_revision, revision });
        }

        let phase = match request.resume_after {
            Some(_) if !is_in_history => Phase::Behind,
            Some(_) => Phase::Waiting { snapshot: false },
            None => Phase::Waiting { snapshot: request.initial },
        };
        Ok(Self {
            filter: request.filter,
            initial: request.initial,
            previous: request.previous,
            epoch: machine.epoch(),
            position,
            synced: false,
            phase,
        })
    }

    /// Returns what to send next. The owner calls this under the lock of [`Cursor::open`], when the
    /// reader has received the message before. After `Idle` the owner waits until the registry
    /// wakes this watcher. Copies no value. `budget_bytes` limits the size of a part of a snapshot;
    /// a revision is never split. `unread` comes from the registry, which the owner then tells
    /// how far the cursor has come.
    pub fn next(
        &mut self,
        unread: Unread,
        history: &History,
        machine: &StateMachine,
        budget_bytes: usize,
    ) -> Delivery {
        let revision = machine.revision();
        assert!(
            history.newest() == revision,
            "history at {}, store at {revision}",
            history.newest()
        );

        if let Phase::Ended(end) = &self.phase {
            return Delivery::Ended(end.clone());
        }
        if machine.epoch() != self.epoch {
            return self.end(WatchEnd::Compacted {
                compact_revision: newest_dropped(history, machine),
                revision,
            });
        }

        // A snapshot from before a rise ends at its own revision, so the rise is crossed later.
        let crossed = machine.cross_rises(self.position);
        if let Ok(position) = crossed
            && !matches!(self.phase, Phase::Snapshot { .. })
        {
            self.position = position;
        }

        match &self.phase {
            Phase::Behind => self.resync_or_end(history, machine),
            Phase::Waiting { .. } if revision < self.position => Delivery::Idle,
            Phase::Waiting { snapshot: true } => {
                self.phase = Phase::Snapshot { at: revision, after: None };
                self.next_part(history, machine, budget_bytes)
            }
            Phase::Snapshot { .. } => self.next_part(history, machine, budget_bytes),
            // The remaining phases continue from `position`, so the history must contain it.
            _ if crossed.is_err() => self.resync_or_end(history, machine),
            _ if self.has_missed(&unread, history) => {
                mutant!(WatchLosesAtCompaction, {
                    self.position = history.floor();
                    return Delivery::Idle;
                });
                self.resync_or_end(history, machine)
            }
            Phase::Waiting { snapshot: false } => {
                self.phase = Phase::Live;
                self.synced = true;
                Delivery::Synced { revision: self.position }
            }
            // Only `Live` is left.
            _ => self.next_changes(unread, history),
        }
    }

    /// Returns true if the history has dropped a revision that this watcher may need next.
    fn has_missed(&self, unread: &Unread, history: &History) -> bool {
        let is_dropped = matches!(unread, Unread::From(first) if *first <= history.floor());
        mutant!(QuietWatcherLags, let is_dropped = true);
        is_dropped && self.position < history.floor()
    }

    /// Returns the next part of the snapshot. The revision of the snapshot must still be readable,
    /// and the history must reach back to it. Otherwise changes after the snapshot would be
    /// missing, and the snapshot starts over.
    fn next_part(
        &mut self,
        history: &History,
        machine: &StateMachine,
        budget_bytes: usize,
    ) -> Delivery {
        let Phase::Snapshot { at, after } = &self.phase else {
            unreachable!("the caller has checked the phase")
        };
        let at = *at;
        if at < history.floor() || at < machine.compact_revision() {
            return self.resync_or_end(history, machine);
        }

        let part = read_part(&self.filter, machine, at, after.as_deref(), budget_bytes);
        let (records, more) =
            part.expect("a revision between the compacted and the newest one is readable");
        if more {
            let last = records.last().expect("a part that is not the last one has a record");
            self.phase = Phase::Snapshot { at, after: Some(last.key.clone()) };
        } else {
            assert!(at >= self.position, "the snapshot at {at} is older than {}", self.position);
            self.position = at;
            self.phase = Phase::Waiting { snapshot: false };
        }
        Delivery::Snapshot { revision: at, records, more }
    }

    fn next_changes(&mut self, unread: Unread, history: &History) -> Delivery {
        let quiet_up_to = match unread {
            Unread::From(first) => first.previous(),
            Unread::NothingUpTo(revision) => revision,
            Unread::Revision(events) => {
                assert!(events.revision > self.position, "{} was read already", events.revision);
                self.position = events.revision;
                let selection = self.filter.select(&events).expect("it has woken this watcher");
                return Delivery::Changes { events, selection };
            }
        };

        // No revision up to `quiet_up_to` matches the filter, so none of them is read.
        self.position = self.position.max(quiet_up_to);
        if self.position < history.floor() {
            // The registry learns of revisions only after they are applied, and the history has
            // already dropped some that it has not seen. It wakes this watcher if one matches.
            return Delivery::Idle;
        }

        for events in history.since(self.position.next()) {
            self.position = events.revision;
            if let Some(selection) = self.filter.select(events) {
                return Delivery::Changes { events: events.clone(), selection };
            }
        }
        assert!(self.position <= history.newest(), "idle at {}, past the end", self.position);
        self.position = history.newest();
        Delivery::Idle
    }

    fn resync_or_end(&mut self, history: &History, machine: &StateMachine) -> Delivery {
        let compact_revision =
            newest_dropped(history, machine).max(end_of_rise_over(self.position, machine));
        let revision = machine.revision();
        if self.initial {
            self.phase = Phase::Snapshot { at: revision, after: None };
            return Delivery::Resync { compact_revision, revision };
        }

        if self.synced {
            self.end(WatchEnd::Lagged { last_sent: self.position })
        } else {
            self.end(WatchEnd::Compacted { compact_revision, revision })
        }
    }

    fn end(&mut self, end: WatchEnd) -> Delivery {
        self.phase = Phase::Ended(end.clone());
        Delivery::Ended(end)
    }

    /// Returns the revision up to which a progress message may claim that everything was sent.
    /// `None` before the stream is live, and during a resync.
    pub fn progress(&self) -> Option<Revision> {
        match self.phase {
            Phase::Live if self.synced => {
                mutant!(ProgressTooEarly, return Some(self.position.next()));
                Some(self.position)
            }
            _ => None,
        }
    }

    /// Returns the revision after which another stream can continue this one, also after this one
    /// has ended. `None` if this stream never became live.
    pub fn last_sent(&self) -> Option<Revision> {
        self.synced.then_some(self.position)
    }

    /// Returns the revision after which the next events lie.
    pub(super) fn position(&self) -> Revision {
        self.position
    }

    /// Returns the filter of the watch.
    pub fn filter(&self) -> &Filter {
        &self.filter
    }

    /// Returns true if the watcher wants previous values.
    pub fn previous(&self) -> bool {
        self.previous
    }

    /// Returns the epoch to which the revisions of this stream belong.
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }
}

/// Returns the newest revision that a new watch cannot receive. For running watches the history may
/// reach further back than the last compaction. New watches cannot use that part, so that every
/// node refuses the same revisions.
fn newest_dropped(history: &History, machine: &StateMachine) -> Revision {
    history.floor().max(machine.compact_revision())
}

/// Returns the revision after the rise that has skipped `position`, or zero.
fn end_of_rise_over(position: Revision, machine: &StateMachine) -> Revision {
    match machine.cross_rises(position) {
        Err(QueryError::Skipped { to, .. }) => to,
        _ => Revision(0),
    }
}

/// Reads the records of one part of a snapshot, at least one if any is left. Also returns true if
/// more follow.
fn read_part(
    filter: &Filter,
    machine: &StateMachine,
    at: Revision,
    start_after: Option<&[u8]>,
    budget_bytes: usize,
) -> Result<(Vec<Record>, bool), QueryError> {
    let selection = match filter {
        Filter::Key(key) => return Ok((machine.get(key, Some(at))?.into_iter().collect(), false)),
        Filter::Prefix(prefix) => Selection::Prefix(prefix.clone()),
    };
    let bytes_max = budget_bytes.min(limits::PAGE_BYTES_MAX);

    let mut part = Vec::new();
    let mut bytes = 0;
    for record in machine.records(&selection, start_after, at)? {
        bytes += record.key.len() + record.value.len();
        let full = bytes > bytes_max || part.len() == limits::LIST_KEYS_MAX;
        if full && !part.is_empty() {
            return Ok((part, true));
        }
        part.push(record);
    }
    Ok((part, false))
}
