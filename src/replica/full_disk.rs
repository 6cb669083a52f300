//! What a node does while its disk takes no entries, and how it catches up afterwards.
//!
//! On a leader without space, `admission.rs` refuses writes and `handover.rs` finds another one.

use crate::base::{Index, Instant};
use crate::raft::{Body, Message};
use crate::replica::Replica;
use crate::state::Operation;

/// The free space on the disk.
#[derive(Debug, Default)]
pub(super) struct DiskSpace {
    /// True if nothing can be appended.
    pub(super) full: bool,
    /// True if the free space is below the reserve.
    pub(super) low: bool,
    /// The highest commit index that a leader has sent while no entries could be stored.
    missed_commit: Index,
    /// The last append whose entries could not be stored.
    deferred: Option<Message>,
}

impl DiskSpace {
    /// Returns true if a leader must refuse new writes.
    pub(super) fn refuses_writes(&self) -> bool {
        self.full || self.low
    }
}

impl Replica {
    /// Returns true if the cluster goes on without this node, because its disk takes no entries.
    pub(super) fn falls_behind(&self) -> bool {
        self.disk.full && !self.leadership.leads
    }

    /// Returns true if this node falls behind, and may lack an entry that is committed already. It
    /// then renews no lease, because its holders would not learn that their locks were released.
    pub(super) fn misses_changes(&self) -> bool {
        self.falls_behind() && (!self.caught_up || self.disk.missed_commit > self.raft.commit())
    }

    /// Returns true if the others would apply a write, and this node would not learn its outcome.
    /// A holder may let go all the same, because its successor waits for that.
    pub(super) fn is_refused_for_full_disk(&self, operation: &Operation) -> bool {
        let lets_go =
            matches!(operation, Operation::Release { .. } | Operation::RevokeLeases { .. });
        self.falls_behind() && !lets_go
    }

    /// Notes that a leader has committed `index`, if no entries can be stored now.
    pub(super) fn note_commit(&mut self, index: Index) {
        if !self.can_store_entries() {
            self.disk.missed_commit = self.disk.missed_commit.max(index);
        }
    }

    /// Gives a message to the core, unless it has entries that cannot be stored now. Of those, the
    /// last one is delayed, and the others are lost.
    pub(super) fn step_or_defer(&mut self, now: Instant, message: Message) {
        if let Body::AppendRequest { commit, .. } | Body::CommitNotice { index: commit, .. } =
            message.body
        {
            self.note_commit(commit);
        }
        let must_wait = match &message.body {
            Body::AppendRequest { entries, prev_index, .. } if !entries.is_empty() => {
                // Entries after a gap are rejected, which takes no space. The leader needs that
                // answer to learn that a snapshot has failed.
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

    /// Gives the delayed append to the core as soon as possible. Whether it fits or not, the answer
    /// makes the leader go on. Without one, it would wait as long as a slow link needs.
    pub(super) fn step_deferred(&mut self, now: Instant) {
        if self.can_store_entries()
            && let Some(message) = self.disk.deferred.take()
        {
            self.raft.step(now, message);
        }
    }

    fn can_store_entries(&self) -> bool {
        !self.disk.full && !self.receiver.is_installing()
    }
}
