//! The events that a replica handles: a closed list.

use quorumd_base::{Instant, LeaseId, NodeId, Priority, Revision, Token, WallMillis};

use super::{AddressChange, SnapshotDone, Submitter};
use crate::raft::PersistToken;
use crate::state::{Operation, QueueName};
use crate::wire::{MembersAction, PeerMessage};

/// The readings of both clocks at the time of an event.
#[derive(Clone, Copy, Debug)]
pub struct Now {
    /// The node's own monotonic clock.
    pub instant: Instant,
    /// The wall clock. A leader stamps its entries with it.
    pub wall: WallMillis,
}

/// Identifies a local request until its response is sent. The owner of the replica chooses the
/// number and never uses it twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// Something that happened and that the replica must handle.
#[derive(Debug)]
pub enum Event {
    /// The caller of this ticket has left. A write that was already sent may still be applied.
    Abandon(Ticket),
    /// The holder of this bound lease was told that it is lost, or can be told nothing any more:
    /// never renew it again, so that it expires.
    AbandonLease(LeaseId),
    /// Adopt these leases: keep them alive in this boot. Earlier boots of this node had bound them
    /// to processes that are still running. The other leases of those boots expire, because nobody
    /// keeps them alive.
    AdoptLeases(Vec<LeaseId>),
    /// `quorumd recover` has replaced this cluster: take no part in it any more, and refuse all
    /// requests. The state stays readable.
    ClusterReplaced,
    /// The disk became full, or can be written again.
    Disk {
        /// True if nothing may be appended, neither as leader nor for another leader.
        full: bool,
    },
    /// The free space of the disk fell below the reserve, or rose above it again.
    DiskLow {
        /// True if a leader must refuse new data. A follower still appends what another leader
        /// accepted, because it could not serve the newest state to its own readers otherwise.
        low: bool,
    },
    /// The process is about to stop: refuse new requests.
    Drain,
    /// Revoke these leases as soon as a leader can be reached: the connections or processes that
    /// they were bound to have ended.
    EndLeases(Vec<LeaseId>),
    /// A local caller renews a lease that nothing else keeps alive.
    Keepalive {
        /// The response is `Ok(Outcome::Done)` when a leader has renewed the lease.
        ticket: Ticket,
        /// The lease to renew.
        lease: LeaseId,
        /// The time at which the request times out.
        deadline: Instant,
    },
    /// The process is about to stop: transfer leadership, now or as soon as this node leads.
    TransferLeadership,
    /// A local caller asks how long a lease still lives.
    LeaseTime {
        /// The response is `Ok(Outcome::TimeLeft)` if the lease exists.
        ticket: Ticket,
        /// The lease.
        lease: LeaseId,
        /// The time at which the request times out.
        deadline: Instant,
    },
    /// The request that waited here has ended: withdraw it as soon as a leader can be reached.
    LeaveQueue {
        /// The queue that contains the entry.
        queue: QueueName,
        /// The token of the queue entry.
        token: Token,
    },
    /// The connection with a peer broke, and a new one could not be made: the peer's process has
    /// probably ended.
    PeerDown {
        /// The peer that was connected.
        peer: NodeId,
    },
    /// A local operator requests a membership change.
    Members {
        /// The response is `Action::MembersReply`.
        ticket: Ticket,
        /// The request for the leader.
        order: MembersAction,
        /// The time at which the request times out.
        deadline: Instant,
    },
    /// A message from a peer arrived. The transport has authenticated the sender.
    PeerMessage {
        /// The node that sent it.
        from: NodeId,
        /// The message to handle.
        message: PeerMessage,
    },
    /// These members have moved. Ignored unless this node leads and can append a configuration.
    AddressesChanged(Vec<AddressChange>),
    /// So many voters refuse this node as removed that the others are no quorum, or one of these
    /// voters accepts the node again.
    RemovalReported {
        /// True if this node counts as removed.
        removed: bool,
    },
    /// There is a new connection with this peer. Messages that were sent to the peer before may be
    /// lost.
    PeerUp {
        /// The peer that is connected.
        peer: NodeId,
    },
    /// A local caller wants to read everything that was committed before now.
    Read {
        /// The response is sent when the view may be read.
        ticket: Ticket,
        /// The time at which the request times out.
        deadline: Instant,
    },
    /// The changes of an `Action::Save` are durable.
    Saved,
    /// The result of an `Action::Snapshot`.
    Snapshot(SnapshotDone),
    /// A local caller submits a write.
    Submit {
        /// The response is the outcome of the write.
        ticket: Ticket,
        /// The operation to apply.
        operation: Operation,
        /// What the log entry says about the caller.
        submitter: Submitter,
        /// How much of the reserves the write may use.
        priority: Priority,
        /// The time at which the request times out.
        deadline: Instant,
    },
    /// A deadline of [`Replica::next_deadline`](crate::replica::Replica::next_deadline) has
    /// passed.
    Timeout,
    /// A local caller waits until this node's own state has reached a revision.
    WaitRevision {
        /// The response is sent when the view contains the revision.
        ticket: Ticket,
        /// The revision to wait for.
        revision: Revision,
        /// The time at which the request times out.
        deadline: Instant,
    },
    /// The `Action::Write` with this token, and all before it, are durable.
    Written(PersistToken),
}
