//! Turns the output of the consensus core (`Ready`) into actions, in the order that the core
//! requires.
//!
//! A change of only the commit index causes no write. It is written together with the next write
//! that must be synced, or at a clean stop. After a crash the node learns it from the leader again
//! (`raft::HardState`).

use super::{Action, Replica};
use crate::base::{Index, Instant, Term};
use crate::engine::raft::{HardState, Message, PersistToken, Ready};
use crate::engine::storage::{Cut, LogBatch};
use crate::engine::wire::PeerMessage;

/// A `Ready` whose messages wait until its write is durable.
#[derive(Debug)]
pub(super) struct Unwritten {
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
        for message in ready.messages {
            self.send(message.to, PeerMessage::Raft(message));
        }
        if let Some(hard_state) = ready.hard_state {
            self.lazy_hard_state = Some(hard_state);
        }
        self.snapshots_needed(ready.snapshots);
        let begin = ready.cut.map(|point| Cut {
            index: point.index,
            term: point.term,
            membership: Some(point.membership),
        });
        let write = (ready.entries, begin);
        let after = ready.messages_after_persist;
        self.write(ready.token, ready.must_sync, write, after);
        self.handle_finished_writes(now);
        self.apply(now, ready.committed);
        for read in ready.reads {
            self.reads.confirmed(read.context, read.index);
            self.probe_confirmed(read.context, read.index, now);
            self.keepalives_confirmed(read.context, read.index);
        }
        for context in ready.reads_aborted {
            self.reads.aborted(context);
            self.lag.read_aborted(context);
            self.admission.keepalives_confirmed(context);
        }
    }

    /// Returns the last write before a clean stop. It keeps the commit index, so that the next
    /// start shows everything that this one has shown.
    pub fn last_write(&mut self) -> LogBatch {
        let hard_state = self.lazy_hard_state.take();
        mutant!(CommitLostAtStop, let hard_state = None);
        LogBatch { hard_state, ..LogBatch::default() }
    }

    fn write(
        &mut self,
        token: PersistToken,
        must_sync: bool,
        (entries, begin): (Vec<crate::engine::raft::Entry>, Option<Cut>),
        messages: Vec<Message>,
    ) {
        assert!(
            must_sync || entries.is_empty(),
            "the core returned entries with must_sync = false"
        );
        let mut durable = None;
        if must_sync {
            let hard_state = self.lazy_hard_state.take();
            if let Some(HardState { term, .. }) = hard_state {
                self.written_term = term;
            }
            if let Some(begin) = &begin {
                self.written_last = (begin.term, begin.index);
                if let Some(last) = self.raft.last_entry_after(begin.index) {
                    self.written_last = last;
                }
            }
            if let Some(last) = entries.last() {
                self.written_last = (last.term, last.index);
            }
            durable = Some((self.written_term, self.written_last.0, self.written_last.1));
            let entries = if entries.is_empty() { Vec::new() } else { vec![entries] };
            let batch = LogBatch {
                hard_state,
                begin: begin.map(Box::new),
                entries,
                cut: None,
                marks: self.due_marks(),
                must_sync: true,
            };
            self.actions.push(Action::Write { token, batch });
        }
        self.unwritten.push_back(Unwritten {
            token,
            written: !must_sync,
            since: self.now,
            durable,
            is_outdated: false,
            messages,
        });
    }

    /// Writes a cut at once, so that an idle node frees its disk too. No message waits for a cut,
    /// so the write repeats the token of the write before it.
    pub(super) fn write_cut(&mut self, cut: Cut) {
        let token = self.unwritten.back().map(|unwritten| unwritten.token).unwrap_or_default();
        let hard_state = self.lazy_hard_state.take();
        let batch = LogBatch { hard_state, cut: Some(cut), must_sync: true, ..LogBatch::default() };
        self.actions.push(Action::Write { token, batch });
    }

    /// Returns when the oldest write began that is not durable yet.
    pub(super) fn writing_since(&self) -> Option<Instant> {
        self.unwritten.front().map(|unwritten| unwritten.since)
    }

    /// Returns the marks of peers to be saved with this write. Only one write in 256 includes them,
    /// because each write of marks rewrites a page. They need not be exact to detect an old copy of
    /// a disk.
    fn due_marks(&mut self) -> Vec<crate::engine::storage::PeerMark> {
        const WRITES_BETWEEN_MARKS: u64 = 256;
        self.writes += 1;
        if self.writes % WRITES_BETWEEN_MARKS != 1 {
            return Vec::new();
        }
        self.known_peers().take_changed_marks()
    }

    /// Notes that a snapshot was installed whose last entry is `last`. Writes that began earlier no
    /// longer describe the end of the log. Their messages are still sent, and `KnownPeers` still
    /// claims what they make durable.
    pub(super) fn state_installed(&mut self, last: (Term, Index)) {
        for unwritten in &mut self.unwritten {
            unwritten.is_outdated = true;
        }
        self.durable_last = last;
    }

    /// Handles the report that the write with this token, and all writes before it, are durable.
    pub(super) fn written(&mut self, now: Instant, token: PersistToken) {
        for unwritten in &mut self.unwritten {
            unwritten.written |= unwritten.token <= token;
        }
        self.handle_finished_writes(now);
    }

    /// Sends the messages that waited for finished writes, strictly in order.
    fn handle_finished_writes(&mut self, now: Instant) {
        let mut last = None;
        while self.unwritten.front().is_some_and(|front| front.written) {
            let Some(front) = self.unwritten.pop_front() else { break };
            if let Some(durable) = front.durable {
                if !front.is_outdated {
                    self.durable_last = (durable.1, durable.2);
                }
                self.durable_term = durable.0;
                self.known_peers().set_durable(durable);
            }
            for message in front.messages {
                self.send(message.to, PeerMessage::Raft(message));
            }
            last = Some(front.token);
        }
        if let Some(token) = last {
            self.raft.persisted(now, token);
        }
    }
}
