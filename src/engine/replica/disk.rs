//! Tells whether this node's disk can store entries, and delays an append until it can.
//!
//! Leases need nothing here: `keepalives.rs` has one rule for every reason to fall behind. On a
//! leader, `admission.rs` refuses writes and `handover.rs` finds a better one.

use quorumd_base::{Index, Instant, SERVICE_REPORT_PREFIX, Span, mutant};

use super::{Replica, UnavailableReason};
use crate::raft::{Body, Message};
use crate::state::{Delivery, Operation, Selection};
use crate::wire::SnapshotOffer;

/// A write that takes this long counts as hanging.
const HANGS_AFTER: Span = Span::from_secs(5);

/// The condition of the disk.
#[derive(Debug, Default)]
pub(super) struct Disk {
    /// True if nothing can be appended.
    pub(super) full: bool,
    /// True if the free space is below the reserve.
    pub(super) low: bool,
    /// True if a write of the log hangs.
    pub(super) hangs: bool,
    /// The last entry of the newest snapshot that a leader has offered.
    offered: Index,
    /// True if the cluster cannot commit until this node has that snapshot.
    is_needed: bool,
    /// The last append whose entries could not be stored.
    deferred: Option<Message>,
}

impl Disk {
    /// Returns true if there is no room for new data.
    pub(super) fn refuses_writes(&self) -> bool {
        self.full || self.low
    }

    /// Returns true if there is no room for the offered snapshot. The reserve exists to keep the
    /// cluster working, so a snapshot may use it if the cluster depends on that.
    pub(super) fn refuses_snapshot(&self) -> bool {
        mutant!(ReserveRefusesSnapshot, return self.refuses_writes());
        self.full || (self.low && !self.is_needed)
    }

    /// Notes a leader's offer of a snapshot.
    pub(super) fn snapshot_offered(&mut self, offer: &SnapshotOffer) {
        self.offered = self.offered.max(offer.start.index);
        self.is_needed = offer.is_needed;
    }
}

/// Returns true for releases and service reports. Other hosts wait for them, so they are worth
/// sending even if this node cannot apply them.
pub(super) fn needs_no_outcome(operation: &Operation) -> bool {
    match operation {
        Operation::Put { key, .. } | Operation::Delete { selection: Selection::Key(key), .. } => {
            key.starts_with(SERVICE_REPORT_PREFIX.as_bytes())
        }
        other => other.delivery() == Delivery::Releases,
    }
}

impl Replica {
    /// Notices that a write hangs, or has returned.
    pub(super) fn notice_hang(&mut self, now: Instant) {
        let hangs = self.writing_since().is_some_and(|since| now.since(since) >= HANGS_AFTER);
        self.published.status |= std::mem::replace(&mut self.disk.hangs, hangs) != hangs;
    }

    /// Returns true if this node lacks entries that the leader's log no longer has.
    pub(super) fn needs_snapshot(&self) -> bool {
        self.disk.offered > self.raft.commit()
    }

    /// Returns why this follower cannot store entries. `lag.rs` observes whether it misses any.
    pub(super) fn falls_behind(&self) -> Option<UnavailableReason> {
        if self.leadership.leads {
            None
        } else if self.disk.full || (self.disk.low && self.needs_snapshot()) {
            Some(UnavailableReason::OwnDiskFull)
        } else {
            self.disk.hangs.then_some(UnavailableReason::OwnDiskHangs)
        }
    }

    /// Gives a message to the core, unless it has entries that cannot be stored now. Of those, the
    /// last one is delayed, and the others are lost.
    pub(super) fn step_or_defer(&mut self, now: Instant, message: Message) {
        let must_wait = match &message.body {
            Body::AppendRequest { entries, prev_index, .. } if !entries.is_empty() => {
                // Entries after a gap are rejected, which takes no space. The leader needs that
                // response to learn that a snapshot has failed.
                let leaves_gap = *prev_index > self.raft.last_index();
                self.receiver.is_installing() || (self.disk.full && !leaves_gap)
            }
            _ => false,
        };
        if must_wait {
            self.disk.deferred = Some(message);
        } else {
            self.raft.step(now, message);
        }
    }

    /// Gives the delayed append to the core as soon as possible. Whether it fits or not, the
    /// response makes the leader go on. Without one, it would wait as long as a slow link needs.
    pub(super) fn step_deferred(&mut self, now: Instant) {
        if !self.disk.full
            && !self.receiver.is_installing()
            && let Some(message) = self.disk.deferred.take()
        {
            self.raft.step(now, message);
        }
    }
}
