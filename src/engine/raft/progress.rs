//! The leader's view of one member: how far its log is known to match, and which appends are in
//! flight to it.
//!
//! `sending` chooses what is sent.

use std::collections::VecDeque;

use quorumd_base::{Index, Instant, Span, mutant};

use super::log::Log;
use super::{Options, Progress, ProgressState};

/// Time without progress after which the log is no longer kept for a member that got a snapshot.
const CATCH_UP_PATIENCE: Span = Span::from_secs(60);

/// Returns the time that the slowest supported link, of 1 Mbit/s, needs for an append. Until then a
/// missing response does not mean a loss, and repeating the append would only jam the link.
pub(crate) fn transfer_time(bytes: usize) -> Span {
    Span::from_millis(125).times(bytes as u64 / (16 * 1024))
}

/// Returns the longest time that can pass between the arrivals of two of these appends.
fn longest_transfer(inflight: &VecDeque<Inflight>) -> Span {
    transfer_time(inflight.iter().map(|sent| sent.bytes).max().unwrap_or(0))
}

/// The state of the replication to one member.
///
/// Invariants:
/// - `matched < next`, and `next` is at most one past the leader's last entry.
/// - Appends in flight lie in `(matched, next)`, in ascending order. There are none while probing.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct PeerProgress {
    state: PeerProgressState,
    /// The index up to which the member's log is known to be durable and equal to the leader's,
    /// from acknowledgements of this term.
    matched: Index,
    /// The next entry to send.
    next: Index,
    /// The highest commit index that the member can have learned from the appends and commit
    /// notices that were sent.
    sent_commit: Index,
    /// The time of the last message from the member in this term. It starts with the start of the
    /// term, so that the member has time to respond.
    last_contact: Instant,
    /// Set from the end of a snapshot until the member has all committed entries: the time of its
    /// last progress.
    catching_up: Option<Instant>,
    /// The index of the last snapshot whose transfer has ended.
    last_snapshot: Index,
    /// The last entry for which a caller on this learner waits (`urgency`).
    awaited: Index,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum PeerProgressState {
    Probe {
        /// When the unanswered probe was sent completely. `None` if there is none.
        sent: Option<Instant>,
    },
    /// The member lacks entries that the log no longer holds. It gets no appends until it has a
    /// snapshot.
    Snapshot {
        /// The index of the snapshot that is being sent. `None` until one is.
        index: Option<Index>,
    },
    Replicate {
        inflight: VecDeque<Inflight>,
        bytes: usize,
        /// When an acknowledgement last advanced the window, or when the window last stopped being
        /// empty.
        window_advanced_at: Instant,
    },
}

/// What a member should have acknowledged by now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Overdue {
    /// The appends in flight. They may only be late, because heartbeats overtake them.
    Appends,
    /// The probe, which may now be sent again.
    Probe,
}

/// An append that was sent and is not acknowledged yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Inflight {
    last: Index,
    bytes: usize,
}

impl PeerProgress {
    /// Creates the progress of a member about which nothing is known. It is probed from `next`.
    pub(super) fn new(next: Index, now: Instant) -> Self {
        Self {
            state: PeerProgressState::Probe { sent: None },
            matched: Index(0),
            next,
            sent_commit: Index(0),
            last_contact: now,
            catching_up: None,
            last_snapshot: Index(0),
            awaited: Index(0),
        }
    }

    pub(super) fn matched(&self) -> Index {
        self.matched
    }

    pub(super) fn next(&self) -> Index {
        self.next
    }

    pub(super) fn is_probing(&self) -> bool {
        matches!(self.state, PeerProgressState::Probe { .. })
    }

    pub(super) fn is_active(&self, now: Instant, timeout: Span) -> bool {
        now.since(self.last_contact) < timeout
    }

    pub(super) fn last_contact(&mut self, now: Instant) {
        self.last_contact = self.last_contact.max(now);
    }

    /// Returns true if nothing more may be sent until a response arrives.
    pub(super) fn is_paused(&self, options: &Options) -> bool {
        match &self.state {
            PeerProgressState::Probe { sent } => sent.is_some(),
            PeerProgressState::Snapshot { .. } => true,
            PeerProgressState::Replicate { inflight, bytes, .. } => {
                inflight.len() >= options.inflight_messages_max
                    || *bytes >= options.inflight_bytes_max
            }
        }
    }

    /// Returns true if something that was sent has not been acknowledged yet, or if no appends may
    /// be sent at all.
    pub(super) fn awaits_response(&self) -> bool {
        match &self.state {
            PeerProgressState::Probe { sent } => sent.is_some(),
            PeerProgressState::Snapshot { .. } => true,
            PeerProgressState::Replicate { inflight, .. } => !inflight.is_empty(),
        }
    }

    /// Returns true if there is something to send, when entries up to `last` may be sent: entries,
    /// or a newer commit index. A follower responds to its own clients when it applies an entry, so
    /// a newer commit index is worth a message of its own.
    pub(super) fn needs_append(&self, last: Index, commit: Index) -> bool {
        self.is_probing()
            || self.next <= last
            || self.sent_commit < commit.min(self.next.previous())
    }

    /// Records that the member waits for the entry at `index`. Returns false if that was sent.
    pub(super) fn await_entry(&mut self, index: Index) -> bool {
        let is_unsent = self.next <= index;
        if is_unsent {
            self.awaited = self.awaited.max(index);
        }
        is_unsent
    }

    /// Returns true if the member has got all entries up to `due`, and all for which it waits.
    pub(super) fn can_wait(&self, due: Index) -> bool {
        !self.is_probing() && self.next > due.max(self.awaited)
    }

    /// Records that an append with entries up to `last` was sent. If it was a commit notice or an
    /// empty probe, `last` is the index before `next`.
    pub(super) fn sent(&mut self, last: Index, size: usize, commit: Index, now: Instant) {
        let next = self.next;
        let matched = self.matched;
        assert!(last.next() >= next, "an append up to {last} was sent, before next {next}");
        self.sent_commit = self.sent_commit.max(commit.min(last));
        match &mut self.state {
            PeerProgressState::Probe { sent } => *sent = Some(now + transfer_time(size)),
            PeerProgressState::Snapshot { .. } => panic!("{last} was sent instead of a snapshot"),
            PeerProgressState::Replicate { inflight, bytes, window_advanced_at } => {
                if last >= next {
                    assert!(last > matched, "{last} was sent, but {matched} is already matched");
                    if inflight.is_empty() {
                        *window_advanced_at = now;
                    }
                    inflight.push_back(Inflight { last, bytes: size });
                    *bytes += size;
                    self.next = last.next();
                }
            }
        }
    }

    /// Records that the member durably holds everything up to `index`. The leader's log begins
    /// after `start`. Returns false if this was known already.
    pub(super) fn accepted(&mut self, index: Index, start: Index, now: Instant) -> bool {
        if index < self.matched || (index == self.matched && !self.is_probing()) {
            return false;
        }

        if self.snapshot_index().is_some() || (self.catching_up.is_some() && index > self.matched) {
            self.catching_up = Some(now);
        }
        self.matched = index;
        self.next = self.next.max(index.next());

        mutant!(LateAckRepeatsSnapshot,
            let start = if self.is_probing() { Index(0) } else { start });
        match &mut self.state {
            // The member still lacks entries that the log no longer holds.
            PeerProgressState::Snapshot { .. } if index < start => {}
            // A late response from before the snapshot, which would cause another one.
            PeerProgressState::Probe { .. } if index < start && self.catching_up.is_some() => {}
            // Entries of a probe after `index` were not accepted, so they are sent again. After a
            // snapshot, `index` may be lower than expected: the member may have installed an older
            // one (etcd#10308).
            PeerProgressState::Probe { .. } | PeerProgressState::Snapshot { .. } => {
                self.next = index.next();
                let inflight = VecDeque::new();
                self.state =
                    PeerProgressState::Replicate { inflight, bytes: 0, window_advanced_at: now };
            }
            PeerProgressState::Replicate { inflight, bytes, window_advanced_at } => {
                while let Some(front) = inflight.front().copied().filter(|sent| sent.last <= index)
                {
                    *bytes -= front.bytes;
                    inflight.pop_front();
                }
                *window_advanced_at = now;
            }
        }
        true
    }

    /// Processes the rejection of the append after `prev_index`. `hint` is the highest index at
    /// which the logs may agree. Returns false for a late rejection, which changes nothing.
    pub(super) fn rejected(&mut self, prev_index: Index, hint: Index) -> bool {
        if prev_index <= self.matched || matches!(self.state, PeerProgressState::Snapshot { .. }) {
            return false;
        }
        if !self.is_probing() {
            self.probe_from_matched();
            return true;
        }
        if prev_index != self.next.previous() {
            return false;
        }
        // Each probe starts earlier than the one before, so that probing ends, but never before an
        // entry that is known to be equal.
        self.next = hint.min(prev_index.previous()).max(self.matched).next();
        self.state = PeerProgressState::Probe { sent: None };
        true
    }

    /// Processes a response to a heartbeat. `last_index` is the member's last entry, equal to the
    /// leader's or not. Returns what has been without a response for too long.
    pub(super) fn heartbeat_acknowledged(
        &mut self,
        last_index: Index,
        now: Instant,
        options: &Options,
    ) -> Option<Overdue> {
        match &mut self.state {
            PeerProgressState::Probe { sent } => {
                let lost = sent.take_if(|sent| now.since(*sent) >= options.heartbeat_interval);
                lost.map(|_| Overdue::Probe)
            }
            PeerProgressState::Snapshot { .. } => None,
            PeerProgressState::Replicate { inflight, window_advanced_at, .. } => {
                let newest = inflight.back()?;
                let silence = now.since(*window_advanced_at + longest_transfer(inflight));
                // If the member lacks the newest entry that was sent, an append was lost or is
                // late. Otherwise there are three possible reasons for the missing acknowledgement:
                // it was lost, the member holds other entries there, or its disk is slow. Then the
                // leader waits longer.
                let patience = if last_index < newest.last {
                    options.heartbeat_interval
                } else {
                    options.member_timeout()
                };
                (silence >= patience).then_some(Overdue::Appends)
            }
        }
    }

    /// Repeats what was in flight on a connection that was replaced. Returns false if there was
    /// nothing.
    pub(super) fn connection_replaced(&mut self) -> bool {
        match &mut self.state {
            // `matched` may still be zero in this term, so the probe is repeated where it was.
            PeerProgressState::Probe { sent } => sent.take().is_some(),
            PeerProgressState::Snapshot { .. } => false,
            PeerProgressState::Replicate { inflight, .. } if inflight.is_empty() => false,
            PeerProgressState::Replicate { .. } => {
                self.probe_from_matched();
                true
            }
        }
    }

    /// Forgets the appends in flight to a member that was silent for an election timeout, so that
    /// they do not fill its window. The member is probed again once it responds to a heartbeat.
    pub(super) fn stop_replicating(&mut self, now: Instant) {
        if let PeerProgressState::Replicate { inflight, window_advanced_at, .. } = &self.state
            && now >= *window_advanced_at + longest_transfer(inflight)
        {
            self.probe_from_matched();
            self.state = PeerProgressState::Probe { sent: Some(now) };
        }
    }

    /// Returns true if the member needs an entry that `log` no longer holds.
    pub(super) fn needs_snapshot(&self, log: &Log) -> bool {
        self.next <= log.start_index()
    }

    /// Makes the member wait for a snapshot, because the log no longer holds what it needs. Returns
    /// false if the member waits already, or if it has been silent for an election timeout.
    pub(super) fn await_snapshot(&mut self, now: Instant, timeout: Span) -> bool {
        let waits = matches!(self.state, PeerProgressState::Snapshot { .. });
        if waits || !self.is_active(now, timeout) {
            return false;
        }
        self.state = PeerProgressState::Snapshot { index: None };
        true
    }

    /// Records that the snapshot at `index` is being sent to the member.
    pub(super) fn snapshot_started(&mut self, index: Index) {
        if let PeerProgressState::Snapshot { index: on_its_way } = &mut self.state {
            *on_its_way = Some(index);
        }
    }

    /// Returns the indexes after which the member may need the log, from the start of its snapshot
    /// until it has caught up. If the log were released earlier, a member whose snapshot takes
    /// longer than the log lasts would get one snapshot after another.
    pub(super) fn needs_log_after(&self, now: Instant) -> impl Iterator<Item = Index> {
        let catches_up = self.catching_up.is_some_and(|at| now.since(at) < CATCH_UP_PATIENCE);
        mutant!(CatchUpLosesLog, let catches_up = false);
        let position = match self.state {
            PeerProgressState::Snapshot { index } => index,
            PeerProgressState::Probe { .. } => catches_up.then(|| self.next.previous()),
            PeerProgressState::Replicate { .. } => catches_up.then_some(self.matched),
        };
        mutant!(LateRejectionFreesLog, let catches_up = false);
        // A rejection does not prove that the snapshot failed: it may be older than the snapshot.
        position.into_iter().chain(catches_up.then(|| self.last_snapshot.max(self.matched)))
    }

    /// Notes that the member has caught up, if it holds everything up to `commit`.
    pub(super) fn compare_with(&mut self, commit: Index) {
        if self.matched >= commit {
            self.catching_up = None;
        }
    }

    /// Returns the index of the snapshot that is being sent to the member.
    pub(super) fn snapshot_index(&self) -> Option<Index> {
        match self.state {
            PeerProgressState::Snapshot { index } => index,
            PeerProgressState::Probe { .. } | PeerProgressState::Replicate { .. } => None,
        }
    }

    /// Records that the snapshot arrived or was given up. A probe after the snapshot's index finds
    /// out which.
    pub(super) fn snapshot_ended(&mut self, last_index: Index, now: Instant) {
        if let PeerProgressState::Snapshot { index } = self.state {
            let arrived = index.unwrap_or(self.matched).max(self.matched).min(last_index);
            self.next = arrived.next();
            self.catching_up = index.map(|_| now);
            self.last_snapshot = arrived;
            self.state = PeerProgressState::Probe { sent: None };
        }
    }

    /// Returns the part of this state that [`Progress`] shows.
    pub(super) fn progress(&self, log: &Log, now: Instant, options: &Options) -> Progress {
        Progress {
            state: match self.state {
                PeerProgressState::Probe { .. } => ProgressState::Probe,
                PeerProgressState::Replicate { .. } => ProgressState::Replicate,
                PeerProgressState::Snapshot { .. } => ProgressState::Snapshot,
            },
            matched: self.matched,
            next: self.next,
            recent_active: self.is_active(now, options.member_timeout()),
            silent_for: now.since(self.last_contact),
            cut_off: self.needs_snapshot(log),
        }
    }

    /// Panics if an invariant does not hold.
    pub(super) fn check(&self, last_index: Index) {
        let matched = self.matched;
        let next = self.next;
        assert!(matched < next, "matched {matched} is not before next {next}");
        assert!(next <= last_index.next(), "next {next} is beyond the last entry {last_index}");
        let PeerProgressState::Replicate { inflight, bytes, .. } = &self.state else { return };
        let sum: usize = inflight.iter().map(|sent| sent.bytes).sum();
        assert_eq!(*bytes, sum, "bytes in flight are miscounted");
        let mut before = matched;
        for sent in inflight {
            assert!(sent.last > before, "{} in flight after {before}", sent.last);
            before = sent.last;
        }
        assert!(before < next, "{before} is in flight, but next is {next}");
    }

    fn probe_from_matched(&mut self) {
        self.next = self.matched.next();
        self.state = PeerProgressState::Probe { sent: None };
    }
}

#[cfg(test)]
mod tests {
    use quorumd_base::{Index, Instant, Span};

    use super::{Overdue, PeerProgress};
    use crate::raft::Options;

    /// Heartbeats overtake the appends, and are acknowledged long before these arrive.
    #[test]
    fn appends_on_a_slow_link_are_not_taken_for_lost() {
        let (options, at) =
            (Options::default(), |seconds| Instant::ZERO + Span::from_secs(seconds));
        let mut progress = PeerProgress::new(Index(1), at(0));
        progress.accepted(Index(0), Index(0), at(0));
        for last in 1..=8 {
            progress.sent(Index(last), 1 << 20, Index(8), at(0));
        }
        for arrived in 1..8 {
            let now = at(3 * arrived);
            progress.stop_replicating(now);
            assert_eq!(progress.heartbeat_acknowledged(Index(arrived), now, &options), None);
            progress.accepted(Index(arrived), Index(0), now);
            assert_eq!(progress.next(), Index(9), "appends are sent again");
        }
        let overdue = progress.heartbeat_acknowledged(Index(7), at(30), &options);
        assert_eq!((overdue, progress.next()), (Some(Overdue::Appends), Index(9)));
    }
}
