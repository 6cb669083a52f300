//! The closed list of actions that a replica has its owner carry out.

use std::ops::Range;
use std::sync::Arc;

use quorumd_base::{LeaseId, NodeId, Revision};

use super::{AuditRecord, Divergence, RequestError, SnapshotJob, Ticket};
use crate::raft::PersistToken;
use crate::state::{LeaseChange, Outcome, QueueName, RevisionEvents, UnsavedRows};
use crate::storage::LogBatch;
use crate::wire::{MembersReply, PeerMessage};

/// Something that the owner must do. The owner carries out all actions of a poll, in their order.
#[derive(Debug)]
pub enum Action {
    /// Respond to the caller that waits for this ticket. `Outcome::Done` completes a read: the
    /// caller may look at the view now.
    Answer {
        /// The request that the response belongs to.
        ticket: Ticket,
        /// Its outcome, or why there is none.
        result: Result<Outcome, RequestError>,
    },
    /// Respond to the caller that requested a membership change. For a leadership transfer, the
    /// response is sent after the leader has changed.
    MembersReply {
        /// The request that the response belongs to.
        ticket: Ticket,
        /// The leader's reply, or why there is none.
        result: Result<MembersReply, RequestError>,
    },
    /// The state of this node is wrong. Store that in the data directory, so that the node never
    /// starts with it again, and stop the process.
    Diverged(Divergence),
    /// Stop the process for this reason, because continuing could break a guarantee.
    Fatal(String),
    /// The view has changed: wake the watchers.
    Published(Published),
    /// Write the [`changes`](UnsavedRows::changes) of these rows to `state.redb` in one
    /// transaction, in the background, then send `Event::Saved`. At most one save is under way.
    Save(UnsavedRows),
    /// Pass a message to the transport, which may lose it.
    Send {
        /// The node that receives it.
        to: NodeId,
        /// The message to send.
        message: PeerMessage,
    },
    /// Do this job on `state.redb` in the background, in the order of saves and other jobs. If it
    /// has a result, send the result as `Event::Snapshot`. See
    /// [`OpenSnapshots`](crate::replica::OpenSnapshots).
    Snapshot(SnapshotJob),
    /// Write to `raft.log`, in the order of these actions, then send `Event::Written(token)`. The
    /// writer may merge several writes into one transaction, and then reports only the last token.
    Write {
        /// Identifies the write in `Event::Written`.
        token: PersistToken,
        /// The changes to write. An empty batch is reported in its turn, too.
        batch: LogBatch,
    },
}

/// The changes of the view since the previous `Action::Published`.
#[derive(Debug, Default)]
pub struct Published {
    /// New revisions, oldest first. The view's history already contains them.
    pub events: Vec<Arc<RevisionEvents>>,
    /// Leases that were granted or that ended.
    pub leases: Vec<LeaseChange>,
    /// Leases of this node that became active, at risk or lost, according to their lease deadlines.
    pub deadlines: Vec<LeaseId>,
    /// Queues in which an entry was added, removed or changed.
    pub queues: Vec<QueueName>,
    /// True if the status (role, leader, members) changed, or a bound lease was lost.
    pub status: bool,
    /// The new revision, if a snapshot has replaced the state or an epoch has begun. Every watcher
    /// of the view must then read it again.
    pub installed: Option<Revision>,
    /// The revisions before and after each rise, oldest first.
    pub rises: Vec<Range<Revision>>,
    /// What operators have done, oldest first. A restart repeats those after the saved state.
    pub audit: Vec<AuditRecord>,
}

impl Published {
    /// Returns the last revision that the store has reached without an event.
    pub fn skipped_to(&self) -> Option<Revision> {
        self.installed.max(self.rises.last().map(|rise| rise.end))
    }

    /// Returns true if nothing changed.
    pub fn is_empty(&self) -> bool {
        self.events.is_empty()
            && self.leases.is_empty()
            && self.deadlines.is_empty()
            && self.queues.is_empty()
            && !self.status
            && self.installed.is_none()
            && self.rises.is_empty()
            && self.audit.is_empty()
    }
}
