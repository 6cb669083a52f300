//! Turns the output of the consensus core (`Ready`) into actions, in the order that the core
//! requires.
//!
//! A change of only the commit index causes no write. It is written together with the next write
//! that must be synced, or at a clean stop. After a crash the node learns it from the leader again
//! (`raft::HardState`).

use std::collections::VecDeque;

use quorumd_base::{Index, Instant, Term, mutant};

use super::{Action, Replica};
use crate::raft::{Entry, HardState, LogStart, Message, PersistToken, Ready};
use crate::storage::{LogBatch, LogCut};
use crate::wire::PeerMessage;

/// The writes to `raft.log` that the owner was given, and how far they are durable. The owner is
/// the code that polls the replica and carries out its actions.
#[derive(Debug)]
pub(super) struct LogWrites {
    unwritten: VecDeque<Unwritten>,
    /// When the owner last reported a finished write.
    last_finished: Instant,
    /// A hard state in which only the commit index is new. It waits for the next synced write.
    lazy_hard_state: Option<HardState>,
    /// The term in the last write that was given to the owner.
    written_term: Term,
    /// The term and index of the last entry in that write.
    written_last: (Term, Index),
    /// The newest term that is durable here.
    pub(super) durable_term: Term,
    /// The term and index of the last entry that is durable here.
    pub(super) durable_last: (Term, Index),
    /// The number of synced writes since the start.
    pub(super) count: u64,
}

impl LogWrites {
    /// Begins with a log that is durable in `term` and up to the entry `last`.
    pub(super) fn new(term: Term, last: (Term, Index)) -> Self {
        Self {
            unwritten: VecDeque::new(),
            last_finished: Instant::ZERO,
            lazy_hard_state: None,
            written_term: term,
            written_last: last,
            durable_term: term,
            durable_last: last,
            count: 0,
        }
    }
}

/// A `Ready` whose messages wait until its write is durable.
#[derive(Debug)]
struct Unwritten {
    token: PersistToken,
    written: bool,
    /// When the write was given to the owner.
    since: Instant,
    /// The durable state after this write: the term, and the term and index of the last entry.
    durable: Option<(Term, Term, Index)>,
    /// True if a snapshot was installed after this write began. Then the write belongs to a log
    /// that may be discarded.
    is_outdated: bool,
    messages: Vec<Message>,
}

impl Replica {
    pub(super) fn process_ready(&mut self, now: Instant, ready: Ready) {
        // These messages promise nothing about this disk, so the peers write while this node does.
        for message in ready.messages {
            self.send(message.to, PeerMessage::Raft(message));
        }
        self.snapshots_needed(ready.snapshots);

        if let Some(hard_state) = ready.hard_state {
            self.writes.lazy_hard_state = Some(hard_state);
        }
        let mut durable = None;
        if ready.must_sync {
            durable = Some(self.write(ready.token, ready.entries, ready.cut));
        } else {
            assert!(ready.entries.is_empty(), "the core returned entries with must_sync = false");
        }

        // Even without a write of its own, a `Ready` waits for the writes before it.
        self.writes.unwritten.push_back(Unwritten {
            token: ready.token,
            written: !ready.must_sync,
            since: self.now,
            durable,
            is_outdated: false,
            messages: ready.messages_after_persist,
        });
        self.handle_finished_writes(now);

        // Committed entries are durable on a quorum, so they need not wait for this disk.
        self.apply(now, ready.committed);

        for read in ready.reads {
            if let Err(applied) = self.reads.confirmed(read.context, read.index) {
                self.leave_history(applied);
            }
            self.leadership_confirmed(read.context);
            self.confirm_kept_history(read.context);
            self.starts.read_confirmed(read.context, read.index);
            self.probe_confirmed(read.context, read.index, now);
            self.keepalives_confirmed(read.context, read.index);
        }
        for context in ready.reads_aborted {
            self.reads.aborted(context);
            self.lag.read_aborted(context);
            self.starts.read_aborted(context);
            // Without the confirmation of a quorum, these keepalives must not renew any lease.
            self.admission.take_keepalives(context);
        }
    }

    /// Returns the last write before a clean stop. It keeps the commit index, so that the next
    /// start shows everything that this one has shown.
    pub fn last_write(&mut self) -> LogBatch {
        let hard_state = self.writes.lazy_hard_state.take();
        mutant!(CommitLostAtStop, let hard_state = None);
        LogBatch { hard_state, ..LogBatch::default() }
    }

    /// Gives the owner a write that must be synced. Returns the state that is durable after it.
    fn write(
        &mut self,
        token: PersistToken,
        entries: Vec<Entry>,
        start: Option<LogStart>,
    ) -> (Term, Term, Index) {
        let writes = &mut self.writes;
        let hard_state = writes.lazy_hard_state.take();
        if let Some(HardState { term, .. }) = hard_state {
            writes.written_term = term;
        }

        // After a snapshot the log begins anew, and may keep entries that follow the snapshot.
        if let Some(start) = &start {
            let kept_last = self.raft.last_entry_after(start.index);
            writes.written_last = kept_last.unwrap_or((start.term, start.index));
        }
        if let Some(last) = entries.last() {
            writes.written_last = (last.term, last.index);
        }
        let (last_term, last_index) = writes.written_last;
        let durable = (writes.written_term, last_term, last_index);

        // After an installed snapshot, the log begins anew. `cut` is different: it trims the log
        // after the state was saved (`write_cut`).
        let begin = start.map(|LogStart { index, term, membership }| {
            Box::new(LogCut { index, term, membership: Some(membership) })
        });
        let entries = if entries.is_empty() { Vec::new() } else { vec![entries] };
        let marks = self.count_write_and_take_marks();
        let batch = LogBatch { hard_state, begin, entries, cut: None, marks, must_sync: true };
        self.actions.push(Action::Write { token, batch });
        durable
    }

    /// Writes a cut at once, so that an idle node frees its disk too.
    pub(super) fn write_cut(&mut self, cut: LogCut) {
        self.write_at_once(LogBatch { cut: Some(cut), ..LogBatch::default() });
    }

    /// Writes a batch for which no message waits, so it repeats the token of the write before it.
    pub(super) fn write_at_once(&mut self, batch: LogBatch) {
        let token =
            self.writes.unwritten.back().map(|unwritten| unwritten.token).unwrap_or_default();
        let hard_state = self.writes.lazy_hard_state.take();
        let batch = LogBatch { hard_state, must_sync: true, ..batch };
        self.actions.push(Action::Write { token, batch });
    }

    /// Returns when the write in progress began. Its wait behind the previous write does not count,
    /// or a busy disk would seem twice as slow as it is.
    pub(super) fn writing_since(&self) -> Option<Instant> {
        let handed_out = self.writes.unwritten.front()?.since;
        mutant!(QueuedWriteHangs, return Some(handed_out));
        Some(handed_out.max(self.writes.last_finished))
    }

    /// Returns the marks of peers to be saved with this write. Only one write in 256 includes them,
    /// because each write of marks rewrites a page. They need not be exact to detect an old copy of
    /// a disk.
    fn count_write_and_take_marks(&mut self) -> Vec<crate::storage::PeerMark> {
        const WRITES_BETWEEN_MARKS: u64 = 256;
        self.writes.count += 1;
        if self.writes.count % WRITES_BETWEEN_MARKS != 1 {
            return Vec::new();
        }
        self.known_peers().take_changed_marks()
    }

    /// Notes that a snapshot was installed whose last entry is `last`. Writes that began earlier no
    /// longer describe the end of the log. Their messages are still sent, and `KnownPeers` still
    /// claims what they make durable.
    pub(super) fn state_installed(&mut self, last: (Term, Index)) {
        for unwritten in &mut self.writes.unwritten {
            unwritten.is_outdated = true;
        }
        self.writes.durable_last = last;
    }

    /// Handles the report that the write with this token, and all writes before it, are durable.
    pub(super) fn written(&mut self, now: Instant, token: PersistToken) {
        self.writes.last_finished = now;
        for unwritten in &mut self.writes.unwritten {
            if unwritten.token <= token {
                unwritten.written = true;
            }
        }
        self.handle_finished_writes(now);
    }

    /// Sends the messages that waited for finished writes, strictly in order.
    fn handle_finished_writes(&mut self, now: Instant) {
        let mut last_token = None;
        while self.writes.unwritten.front().is_some_and(|front| front.written) {
            let Some(front) = self.writes.unwritten.pop_front() else { break };
            if let Some(durable) = front.durable {
                let (term, last_term, last_index) = durable;
                if !front.is_outdated {
                    self.writes.durable_last = (last_term, last_index);
                }
                self.writes.durable_term = term;
                self.known_peers().set_durable(durable);
            }
            for message in front.messages {
                self.send(message.to, PeerMessage::Raft(message));
            }
            last_token = Some(front.token);
        }

        // Only from now on does a leader count its own copy of these entries towards a quorum.
        if let Some(token) = last_token {
            self.raft.persisted(now, token);
        }
    }
}
