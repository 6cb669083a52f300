//! Sends changes of keys to watchers: the shared history of recent changes, the position of each
//! watcher in it, and the choice of the watchers that a write wakes.
//!
//! This folder does no input or output and reads no clock.
//!
//! A watcher is a [`Cursor`] into one [`History`]. A write only wakes the watcher; nothing is
//! copied to it. When its reader is ready for more, the cursor reads the next message from the
//! history. Nobody waits for a slow or stuck reader, which costs its position and the few
//! revisions that are set aside for it ([`Unread`]).
//!
//! If the history has dropped a change that a watcher has not read, the stream starts over with a
//! resync, provided that the watcher requested the current state. Otherwise the stream ends.
//!
//! ```text
//!   open ──► waiting ──► snapshot, part by part, at one revision ──► synced ──► live ──► …
//!               │                   ▲                                  ▲         │
//!               └───────────────────│── without a snapshot ────────────┘         │ fell behind
//!                                   └─────────── resync ◄──── initial ───────────┤
//!                                                 ended ◄──── otherwise ─────────┘
//! ```
//!
//! Every stream guarantees:
//!
//! - Events come in the order of their revisions, each once.
//! - Between two delivered events no event under the filter is left out. If the history no longer
//!   has one, the stream ends or starts over, with a message.
//! - All events of a revision are in one message.
//! - If a stream has received everything up to `R`, another stream on any node can continue it with
//!   `resume_after = R`. There is no gap and no repetition, or the new stream is refused with
//!   `Compacted`.
//! - A rise ends only the streams whose position it has skipped. They have seen a lost history.
//! - A progress message claims only what was sent.
//! - Before the revision that a watcher requested, nothing is sent and no progress is claimed, even
//!   if a snapshot from the leader is installed.
//! - A watcher that has read everything is not too slow, whatever is written to other keys.
//! - The memory is bounded, whatever readers do.
//!
//! The owner changes the [`History`] in the same critical section as the state machine. Cursors
//! read both under the read lock of the owner. [`Registry`] finds the watchers to wake.
//! [`MessageCache`] stores what `api/` has encoded, so that a message is encoded once for all
//! watchers that get the same bytes.

mod cursor;
mod filter;
mod history;
#[cfg(test)]
mod model_test;
mod registry;
mod render;
#[cfg(test)]
mod script_test;
mod unread;

pub use cursor::{Cursor, Delivery, WatchEnd, WatchError, WatchRequest};
pub use filter::{Filter, Selected};
pub use history::{History, HistoryOptions};
pub use registry::{Registry, WatcherId};
pub use render::{Format, MessageCache};
pub use unread::Unread;
