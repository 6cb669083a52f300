//! Stores encoded messages that many watchers share, so that each revision is encoded once per
//! format and not once per watcher.
//!
//! `api/` encodes the messages; this file only stores their bytes, up to a limit.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorumd_base::{Revision, limits};

/// One way to encode a revision. `api/` chooses a number for each combination that changes a byte:
/// NDJSON or server-sent events, with or without previous values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Format(pub u8);

/// The encoded `changes` messages of the newest revisions. They are for watchers that receive *all*
/// events of a revision ([`Selected::All`](crate::watch::Selected::All)), because only
/// these get equal bytes.
///
/// - `bytes` is the sum of the lengths of the stored messages, and never above `bytes_max`.
/// - The oldest revision is dropped first. So a reader that lags does not displace the messages
///   that all other readers need next.
#[derive(Debug)]
pub struct MessageCache {
    bytes_max: usize,
    bytes: usize,
    messages: BTreeMap<(Revision, Format), Bytes>,
}

impl Default for MessageCache {
    fn default() -> Self {
        Self::new(limits::WATCH_RENDER_BYTES_MAX)
    }
}

impl MessageCache {
    /// Returns an empty cache for at most `bytes_max` bytes of messages.
    pub fn new(bytes_max: usize) -> Self {
        Self { bytes_max, bytes: 0, messages: BTreeMap::new() }
    }

    /// Returns the message of a revision, if it is stored.
    pub fn message(&self, revision: Revision, format: Format) -> Option<Bytes> {
        self.messages.get(&(revision, format)).cloned()
    }

    /// Stores a message if it fits. If two watchers encode the same revision at the same time, the
    /// first message stays.
    pub fn keep(&mut self, revision: Revision, format: Format, message: &Bytes) {
        let known = self.messages.contains_key(&(revision, format));
        if known || message.len() > self.bytes_max {
            return;
        }
        self.bytes += message.len();
        self.messages.insert((revision, format), message.clone());
        while self.bytes > self.bytes_max {
            let (_, oldest) = self.messages.pop_first().expect("only messages have bytes");
            self.bytes -= oldest.len();
        }
    }

    /// Returns the bytes of all stored messages.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}
