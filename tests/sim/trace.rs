//! Records what happens in a run, one line per event: the last lines for a failure, all of them for
//! a replay.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

use quorumd_engine::raft::{Body, Message};
use quorumd_engine::wire::{PeerMessage, SnapshotMessage};

/// Number of lines that `Keep::Last` keeps.
const LINES_KEPT: usize = 250;

/// Selects which lines of a trace are kept.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Keep {
    All,
    Last,
    /// No lines. Writing lines that nobody reads takes a tenth of a run's time.
    #[default]
    Nothing,
}

/// The trace of a run. Clones share their lines, so that a trace outlives a run that panics.
#[derive(Clone, Default)]
pub struct Trace {
    inner: Rc<RefCell<Inner>>,
}

#[derive(Default)]
struct Inner {
    lines: VecDeque<String>,
    keep: Keep,
    drawn: (u64, u64),
}

impl Trace {
    /// Creates an empty trace.
    pub fn new(keep: Keep) -> Self {
        let trace = Self::default();
        trace.inner.borrow_mut().keep = keep;
        trace
    }

    /// Adds a line. `now` is the true time in microseconds.
    pub fn line(&self, now: u64, text: impl FnOnce() -> String) {
        let mut inner = self.inner.borrow_mut();
        match inner.keep {
            Keep::Nothing => return,
            Keep::Last if inner.lines.len() == LINES_KEPT => drop(inner.lines.pop_front()),
            Keep::All | Keep::Last => {}
        }
        let (seconds, micros) = (now / 1_000_000, now % 1_000_000);
        inner.lines.push_back(format!("{seconds:>6}.{micros:06} {}", text()));
    }

    /// Sets the number of faults drawn and of client steps begun so far.
    pub fn drawn(&self, faults: u64, begun: u64) {
        self.inner.borrow_mut().drawn = (faults, begun);
    }

    /// Returns the number of faults drawn and of client steps begun.
    pub fn counts(&self) -> (u64, u64) {
        self.inner.borrow().drawn
    }

    /// Returns the kept lines as text.
    pub fn text(&self) -> String {
        let inner = self.inner.borrow();
        let mut text = String::new();
        for line in &inner.lines {
            text.push_str(line);
            text.push('\n');
        }
        text
    }
}

/// Formats a message in a few words.
pub fn brief(message: &PeerMessage) -> String {
    match message {
        PeerMessage::LeaseTime { .. } | PeerMessage::LeaseTimeAnswer { .. } => {
            format!("{message:?}")
        }
        PeerMessage::Addresses { own, .. } => format!("is at {own}"),
        PeerMessage::Ping { .. } | PeerMessage::Pong { .. } => format!("{message:?}"),
        PeerMessage::AgesPage(page) => format!("{} ages", page.ages.len()),
        PeerMessage::AgesRequest(request) => format!("wants the ages after {:?}", request.after),
        PeerMessage::Concerns { concerns, .. } => format!("reports {concerns:?}"),
        PeerMessage::HistoryLost { index } => format!("lacks entry {index}"),
        PeerMessage::HistoryQuery { index, .. } => format!("asks for entry {index}"),
        PeerMessage::HistoryKept { index } => format!("has entry {index}"),
        PeerMessage::Digest(report) => format!("digest {report:?}"),
        PeerMessage::Unfit { reason } => format!("unfit to lead: {reason:?}"),
        PeerMessage::UnfitToLead => "unfit to lead".to_owned(),
        PeerMessage::Forward { commands, .. } => {
            let all: Vec<String> =
                commands.iter().map(|c| format!("{}#{}", c.sequence, c.attempt)).collect();
            format!("forward {}", all.join(" "))
        }
        PeerMessage::ForwardRefused { requests, reason } => {
            format!("forward refused {requests:?} {reason:?}")
        }
        PeerMessage::Keepalive(request) => format!("{request:?}"),
        PeerMessage::KeepaliveAnswer(answer) => format!("{answer:?}"),
        PeerMessage::Members(request) => format!("{request:?}"),
        PeerMessage::MembersAnswer(answer) => format!("{answer:?}"),
        PeerMessage::Raft(message) => raft(message),
        PeerMessage::Heartbeat { message, keepalives } => {
            format!("{} {keepalives:?}", raft(message))
        }
        PeerMessage::WithAges { message, ages, .. } => format!("{} {ages:?}", raft(message)),
        PeerMessage::WithChanges { message, changes } => format!("{} {changes:?}", raft(message)),
        PeerMessage::Snapshot(SnapshotMessage::Chunk(chunk)) => {
            format!("chunk {} of {}, {} rows", chunk.number, chunk.id, chunk.rows.len())
        }
        PeerMessage::Snapshot(message) => format!("{message:?}"),
    }
}

fn raft(message: &Message) -> String {
    let body = match &message.body {
        Body::AppendRequest { prev_index, prev_term, entries, commit } => {
            let last = entries.last().map_or(*prev_index, |entry| entry.index);
            format!("append ({prev_index}@{prev_term}..{last}] commit {commit}")
        }
        other => format!("{other:?}"),
    };
    format!("t{} {body}", message.term)
}
