//! Decides which committed entries are due at the learners.
//!
//! A round of appends makes every learner wake up and sync its disk, and one join alone writes
//! about ten entries, one after the other. Such *routine* entries start no round. They travel with
//! the next urgent entry, or after a delay that is proportional to the number of learners.
//!
//! No caller waits for that delay: a learner that needs an entry for a read or a request gets it at
//! once. No guarantee depends on it, because a learner may lag at any time.

use quorumd_base::{Index, Instant, NodeId, Span};

use super::{Options, Raft};

/// The delay of routine entries, in pauses between two rounds to all learners.
const DELAY_IN_PAUSES: u64 = 30;

/// How soon the learners need an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Urgency {
    /// It matters only to the voters, and to the host that it is about.
    Routine,
    /// A caller on any host may be waiting for it.
    Urgent,
}

/// The part of a leader's log that is due at all learners.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct DueEntries {
    last: Index,
    /// The first and the last entry that may be urgent, and are not due yet.
    urgent: Option<(Index, Index)>,
    /// When the committed entries after `last` become due, if there are any.
    routine_at: Option<Instant>,
}

impl DueEntries {
    pub(super) fn up_to(last: Index) -> Self {
        Self { last, urgent: None, routine_at: None }
    }

    pub(super) fn appended(&mut self, index: Index, urgency: Urgency) {
        if urgency == Urgency::Urgent && index > self.last {
            let first = self.urgent.map_or(index, |(first, _)| first);
            self.urgent = Some((first, index));
        }
    }

    /// Follows the commit index, and returns the last entry that is due.
    pub(super) fn advance(
        &mut self,
        commit: Index,
        learners: usize,
        options: &Options,
        now: Instant,
    ) -> Index {
        if commit <= self.last {
            return self.last;
        }

        let pause = options.learner_pause.times(learners as u64);
        let delay = pause.times(DELAY_IN_PAUSES).min(options.member_timeout());
        if delay == Span::ZERO || self.urgent.is_some_and(|(first, _)| first <= commit) {
            self.make_due(commit);
        } else {
            self.routine_at.get_or_insert(now + delay);
        }
        self.last
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.routine_at
    }

    /// Makes the committed entries due if their delay is over. Returns true if so.
    pub(super) fn timeout(&mut self, commit: Index, now: Instant) -> bool {
        let is_over = self.routine_at.is_some_and(|at| now >= at);
        if is_over {
            self.make_due(commit);
        }
        is_over
    }

    fn make_due(&mut self, commit: Index) {
        self.last = commit;
        self.routine_at = None;
        let rest = self.urgent.filter(|(_, last)| *last > commit);
        self.urgent = rest.map(|(first, last)| (first.max(commit.next()), last));
    }
}

impl Raft {
    /// On a leader, sends `member` the entries up to `index` without the delay of routine entries.
    pub(crate) fn expedite(&mut self, member: NodeId, index: Index) {
        if !self.membership().is_voter(member)
            && self.peer_progress(member).is_some_and(|it| it.await_entry(index))
        {
            self.set_dirty();
        }
    }
}
