//! Keeps writes out of the leader's log until the voters can replicate them soon.
//!
//! Entries commit in order, so the expiry of a lease waits for every byte that was appended before
//! it. Writes wait here instead, where requests about locks and leases overtake them. The leader
//! appends as much as it has lately committed in half a second, which does not limit a fast link.

use std::collections::VecDeque;

use quorumd_base::{Instant, Priority, Span, limits};

use super::admission::Accepted;
use crate::replica::Replica;
use crate::state::{Delivery, Operation};
use crate::wire::ForwardedCommand;

/// The time that the uncommitted entries should need to commit.
const COMMIT_TIME: Span = Span::from_millis(500);
/// This many bytes may always be uncommitted.
const WINDOW_BYTES_MIN: u64 = limits::APPEND_BYTES_MAX as u64;
/// With fewer uncommitted bytes, the log has room for a write of any size.
const BULK_BYTES: u64 = 128 * 1024;

/// The accepted writes that wait for room in the log.
///
/// Invariant: `waiting_bytes` is the size of `waiting`, and `committed_bytes` that of `commits`.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    waiting: VecDeque<Accepted>,
    waiting_bytes: u64,
    /// The bytes that have passed, and are not committed yet.
    uncommitted_bytes: u64,
    /// The times and sizes of the commits within [`COMMIT_TIME`].
    commits: VecDeque<(Instant, u64)>,
    committed_bytes: u64,
}

impl Backlog {
    /// Returns true if further writes must be refused.
    pub(super) fn is_full(&self) -> bool {
        self.waiting_bytes + self.uncommitted_bytes >= limits::UNCOMMITTED_BYTES_MAX as u64
    }

    /// Returns the write if it may be appended at once, and queues it otherwise.
    pub(super) fn pass_or_queue(&mut self, write: Accepted) -> Option<Accepted> {
        self.waiting_bytes += write.bytes();
        self.waiting.push_back(write);
        if self.waiting.len() == 1 { self.take_next() } else { None }
    }

    /// Notes how many bytes are uncommitted now.
    pub(super) fn set_uncommitted(&mut self, bytes: u64, now: Instant) {
        let committed = std::mem::replace(&mut self.uncommitted_bytes, bytes).saturating_sub(bytes);
        if committed > 0 {
            self.commits.push_back((now, committed));
            self.committed_bytes += committed;
        }

        while let Some(&(at, size)) = self.commits.front()
            && now.since(at) >= COMMIT_TIME
        {
            self.commits.pop_front();
            self.committed_bytes -= size;
        }
    }

    /// Removes the oldest write, if the log has room for it.
    pub(super) fn take_next(&mut self) -> Option<Accepted> {
        let bytes = self.waiting.front()?.bytes();
        let window = self.committed_bytes.max(WINDOW_BYTES_MIN);
        if self.uncommitted_bytes >= BULK_BYTES && self.uncommitted_bytes + bytes > window {
            return None;
        }

        self.waiting_bytes -= bytes;
        self.uncommitted_bytes += bytes;
        self.waiting.pop_front()
    }

    /// Removes all writes.
    pub(super) fn take_all(&mut self) -> VecDeque<Accepted> {
        std::mem::take(self).waiting
    }
}

/// Returns true if a request that stores no data overtakes the waiting writes. So an application
/// that floods the leader neither delays jobs and administration, nor gets them refused.
pub(super) fn skips_backlog(request: &ForwardedCommand, operation: &Operation) -> bool {
    let is_small = (request.command.len() as u64) < BULK_BYTES;
    operation.delivery() != Delivery::Waits
        || (request.priority > Priority::Application && is_small)
}

impl Replica {
    /// Returns true if this node leads, and its uncommitted entries may keep a link busy.
    pub(crate) fn replicates_bulk(&self) -> bool {
        self.raft.uncommitted_bytes() >= BULK_BYTES
    }
}
