//! The output of a core: what its owner has to write, send and apply, and in which order.
//!
//! Other files decide what there is to do. This file hands out each item once, and tracks the
//! writes in progress.

use std::collections::VecDeque;

use quorumd_base::{Index, Instant, NodeId, ReadContext, Term};

use super::roles::State;
use super::{Entry, LogStart, Message, Raft};

/// The state besides the log that must survive a crash (paper, figure 2: persistent state).
///
/// The commit index is not needed for safety. It is kept so that a restarted node can serve local
/// reads of what it knew to be committed, and so that a disk that was reset to an earlier state is
/// detected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct HardState {
    /// The latest term seen.
    pub term: Term,
    /// The node for which this node voted in that term.
    pub vote: Option<NodeId>,
    /// The highest index that is known to be committed.
    pub commit: Index,
}

/// Identifies the write of one [`Ready`]. Tokens increase.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PersistToken(pub u64);

/// A batch of linearizable reads that may be served.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ReadState {
    /// The context that was passed to [`Raft::read`](crate::raft::Raft::read).
    pub context: ReadContext,
    /// Serve the reads once this index is applied.
    pub index: Index,
}

/// The work that a core hands to its owner. `Raft::ready` returns each item only once.
///
/// Order: `messages` may be sent at once, while the disk writes. `hard_state` and `entries` go to
/// the disk in one atomic write, and the writes of successive `Ready`s happen in the order of their
/// tokens. When the write of this `Ready` *and all earlier ones* are durable,
/// `messages_after_persist` may be sent, in order, and `Raft::persisted(token)` be called.
/// `committed` may be applied at once: these entries are durable on a quorum, though perhaps not
/// yet on this node. The applied state must not be saved before `Status::persisted` has reached it:
/// a saved state that is ahead of the durable log is refused at the next start.
#[must_use = "a Ready that is dropped loses messages and writes"]
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Ready {
    /// Identifies this write. Call `persisted(token)` when it and all earlier ones are durable,
    /// even when this `Ready` has nothing to write but has `messages_after_persist`.
    pub token: PersistToken,
    /// If set, write this durably, together with `entries`.
    pub hard_state: Option<HardState>,
    /// True if the write must be synced, because it changes the term, the vote, the entries or the
    /// start of the log. Otherwise it changes at most the commit index, which may be written with
    /// the next `Ready`.
    pub must_sync: bool,
    /// Append these consecutive entries. They replace everything that the disk holds from the index
    /// of the first one on.
    pub entries: Vec<Entry>,
    /// Send now, before or during the write: a leader's appends and heartbeats, requests for
    /// pre-votes, rejections. None of them guarantees anything about this node's disk.
    pub messages: Vec<Message>,
    /// Send after the write is durable: acknowledgements, granted votes, requests for votes.
    pub messages_after_persist: Vec<Message>,
    /// Apply in order, then call `applied` with the last index.
    pub committed: Vec<Entry>,
    /// Serve these once their index is applied.
    pub reads: Vec<ReadState>,
    /// Reads that will not complete, because the role or the leader changed, or there is no leader.
    /// The caller may request them again.
    pub reads_aborted: Vec<ReadContext>,
    /// Members that lack entries which the log no longer holds, and need a snapshot. Each is listed
    /// once until `Raft::snapshot_ended` is called for it.
    pub snapshots: Vec<NodeId>,
    /// A snapshot was installed, and the log on disk must begin after this point. Unless the log on
    /// disk already holds the entry at this point, it must contain nothing but `entries`
    /// afterwards. Write this in the same atomic write, before the entries.
    pub cut: Option<LogStart>,
}

impl Ready {
    /// Returns true if there is nothing to do.
    pub fn is_empty(&self) -> bool {
        self.hard_state.is_none()
            && self.entries.is_empty()
            && self.messages.is_empty()
            && self.messages_after_persist.is_empty()
            && self.committed.is_empty()
            && self.reads.is_empty()
            && self.reads_aborted.is_empty()
            && self.snapshots.is_empty()
            && self.cut.is_none()
    }
}

/// The writes that were handed out and are not durable yet, and the last state that was handed out.
///
/// Invariants: tokens increase along the queue; no write in it claims an entry that a later one
/// replaces.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Writes {
    last_token: PersistToken,
    /// The latest hard state that was handed out.
    hard_state: HardState,
    /// The durable term.
    durable_term: Term,
    /// The durable vote of that term.
    durable_vote: Option<NodeId>,
    /// The last entry that was handed out to be applied.
    applying: Index,
    under_way: VecDeque<Write>,
}

/// A write in progress, with the state that is durable after it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Write {
    token: PersistToken,
    /// When the write was handed out.
    began: Instant,
    /// The last entry that is durable after this write. A later truncation lowers it.
    last_index: Index,
    term: Term,
    vote: Option<NodeId>,
    /// True if this write starts the log anew after an installed snapshot.
    cuts: bool,
}

impl Writes {
    /// Creates the state after a start: no write is in progress, the disk holds `hard_state`, and
    /// the state machine contains all entries up to `applied`.
    pub(super) fn restored(hard_state: HardState, applied: Index) -> Self {
        let last_token = PersistToken::default();
        let HardState { term: durable_term, vote: durable_vote, .. } = hard_state;
        let under_way = VecDeque::new();
        Self { last_token, hard_state, durable_term, durable_vote, applying: applied, under_way }
    }

    /// Returns the durable term.
    pub(super) fn durable_term(&self) -> Term {
        self.durable_term
    }

    /// Returns true while a write that starts the log anew is in progress.
    pub(super) fn is_cutting(&self) -> bool {
        self.under_way.iter().any(|write| write.cuts)
    }

    /// Returns the index of the last entry that was handed out to be applied.
    pub(super) fn applying(&self) -> Index {
        self.applying
    }

    /// Records that entries from `index` on are being replaced. A write in progress then no longer
    /// proves that they are durable. This is so even if an entry of the same term returns to the
    /// same index: the disk will write the replacement in between (etcd-io/raft,
    /// `async_storage_writes_append_aba_race`).
    pub(super) fn truncate_from(&mut self, index: Index) {
        for write in &mut self.under_way {
            write.last_index = write.last_index.min(index.previous());
        }
    }

    /// Records that a snapshot at `index` was installed. Entries up to `index` will not be handed
    /// out to be applied, and a write in progress proves nothing about entries after it.
    pub(super) fn begin_after(&mut self, index: Index) {
        self.applying = index;
        self.truncate_from(index.next());
    }

    /// Renumbers the `waiting` tokens, which increase, from 1, so that tests can compare states.
    /// The last of them becomes the last token that was handed out.
    #[cfg(test)]
    pub(super) fn renumber(&mut self, waiting: &[PersistToken]) {
        self.last_token = PersistToken(waiting.len() as u64);
        for write in &mut self.under_way {
            let place = waiting.iter().position(|token| *token == write.token);
            let place = place.expect("each write in progress has a waiting token");
            write.token = PersistToken(place as u64 + 1);
        }
    }

    /// Panics if an invariant does not hold.
    pub(super) fn check(&self, log_last: Index) {
        let mut before = PersistToken::default();
        for write in &self.under_way {
            let token = write.token;
            let last_index = write.last_index;
            assert!(token > before, "{token:?} is in progress after {before:?}");
            assert!(token <= self.last_token, "{token:?} was never handed out");
            assert!(
                last_index <= log_last,
                "a write claims {last_index}, the log ends at {log_last}"
            );
            before = token;
        }
    }
}

impl Raft {
    /// Returns true if [`ready`](Raft::ready) has something to hand out. Sometimes that `Ready` is
    /// empty.
    pub fn has_ready(&self) -> bool {
        let dirty = matches!(&self.state, State::Leader(leader) if leader.dirty);
        dirty
            || self.can_start_round()
            || !self.out.is_empty()
            || self.hard_state() != self.writes.hard_state
            || self.log.handed() < self.log.last_index()
            || self.writes.applying < self.commit
    }

    /// Returns everything that is to be done since the last call. Several `Ready`s may be in
    /// progress at the same time.
    pub fn ready(&mut self) -> Ready {
        self.start_round();
        if matches!(&self.state, State::Leader(leader) if leader.dirty) {
            self.send_appends();
            if let State::Leader(leader) = &mut self.state {
                leader.dirty = false;
            }
        }

        let mut ready = std::mem::take(&mut self.out);
        self.writes.last_token.0 += 1;
        ready.token = self.writes.last_token;

        let before = self.writes.hard_state;
        let hard_state = self.hard_state();
        let voted = (before.term, before.vote) != (hard_state.term, hard_state.vote);
        ready.hard_state = (hard_state != before).then_some(hard_state);
        ready.entries = self.log.take_unwritten();
        ready.must_sync = voted || !ready.entries.is_empty() || ready.cut.is_some();
        ready.committed = self.take_committed();

        self.writes.hard_state = hard_state;
        if ready.must_sync {
            self.writes.under_way.push_back(Write {
                token: ready.token,
                began: self.now,
                last_index: self.log.last_index(),
                term: hard_state.term,
                vote: hard_state.vote,
                cuts: ready.cut.is_some(),
            });
        }
        ready
    }

    /// Reports that the write of the `Ready` with this `token`, and all earlier ones, are durable.
    /// Reports may come out of order, because each covers all earlier tokens. Panics on a token
    /// that was never handed out.
    pub fn persisted(&mut self, now: Instant, token: PersistToken) {
        self.now = self.now.max(now);
        let last = self.writes.last_token;
        assert!(token <= last, "{token:?} is durable, but only {last:?} was handed out");
        let began = self.writes.under_way.front().map_or(self.now, |write| write.began);
        let mut newest = None;
        while let Some(write) = self.writes.under_way.front().filter(|write| write.token <= token) {
            newest = Some(*write);
            self.writes.under_way.pop_front();
        }
        let Some(write) = newest else { return };
        self.log.set_durable(write.last_index);
        let was_durable = self.is_vote_durable();
        self.writes.durable_term = write.term;
        self.writes.durable_vote = write.vote;
        if !was_durable && self.is_vote_durable() {
            self.vote_persisted(self.now.since(began));
        }
        self.advance_commit();
    }

    /// Returns true if the disk holds the current term, and this node's vote in it, if any.
    pub(super) fn is_vote_durable(&self) -> bool {
        (self.writes.durable_term, self.writes.durable_vote) == (self.term, self.vote)
    }

    /// Reports that all entries up to `index` are applied. Panics if they were not all handed out.
    pub fn applied(&mut self, index: Index) {
        let applying = self.writes.applying;
        assert!(index <= applying, "{index} applied, but only {applying} was handed out");
        self.applied = self.applied.max(index);
    }

    /// Returns the next committed entries that were not handed out yet, up to a limit in bytes.
    fn take_committed(&mut self) -> Vec<Entry> {
        let first = self.writes.applying.next();
        if first > self.commit {
            return Vec::new();
        }
        let bytes_max = self.options.inflight_bytes_max;
        let committed = self.log.slice(first, self.commit, bytes_max, usize::MAX);
        if let Some(last) = committed.last() {
            self.writes.applying = last.index;
        }
        committed
    }

    fn hard_state(&self) -> HardState {
        HardState { term: self.term, vote: self.vote, commit: self.commit }
    }
}
