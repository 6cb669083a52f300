//! Defines the records that readers get: keys, leases and queues.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorumd_base::{Boot, LeaseId, NodeId, Revision, Span, Token};

use super::{Bind, Mode, QueueName};

/// A key with its value at one revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The key.
    pub key: Bytes,
    /// The value.
    pub value: Bytes,
    /// The revision that created the key, after its last deletion.
    pub create_revision: Revision,
    /// The revision that last changed the key.
    pub mod_revision: Revision,
    /// The number of times that the key was set since its creation; the first time it is 1.
    pub version: u64,
    /// The lease to which the key is attached, and with which it ends.
    pub lease: Option<LeaseId>,
}

/// A lease with its keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lease {
    /// The id of the lease.
    pub id: LeaseId,
    /// The time to live: how long the lease lasts without a keepalive.
    pub ttl: Span,
    /// The source of the lease's keepalives: a connection, a process, the daemon itself or the
    /// caller.
    pub bind: Bind,
    /// The host lease that is the parent of this lease. When the host lease ends, this lease ends
    /// too.
    pub parent: Option<LeaseId>,
    /// The node whose API created the lease.
    pub node: NodeId,
    /// The boot of that node which created the lease, or adopted it last.
    pub boot: Boot,
    /// The process to which the lease is bound, or that requested it.
    pub pid: Option<u32>,
    /// The user that requested the lease.
    pub uid: u32,
    /// Free text for people.
    pub info: String,
    /// The number of the lease's generation. It grows when a new boot adopts the lease or its
    /// time to live is set anew, and makes an expiry void that was decided before.
    pub generation: u64,
    /// True if the lease was created by an `Acquire`. It ends with its last queue entry.
    pub owned_by_place: bool,
    /// True if the lease was created by an `AcquireTimed`. Format 5.
    pub is_timed: bool,
    /// Identifies the process of a `Bind::Process` lease to the host. Without it the lease ends
    /// with the boot of the node, as if it were bound to a connection. With `Bind::None`, it
    /// identifies a [candidate](Self::candidate).
    pub process: Option<String>,
    /// The keys attached to the lease, including queue entries.
    pub keys: BTreeSet<Bytes>,
}

/// A queue entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueEntry {
    /// The fencing token: the create revision of the queue entry's key.
    pub token: Token,
    /// The lease of the queue entry.
    pub lease: LeaseId,
    /// The mode of the queue entry.
    pub mode: Mode,
    /// The free text of a lock, the value of a candidate, or `waiting` or `ready` at a barrier.
    pub value: Bytes,
}

/// The holders and waiters of a lock, election or barrier.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueView {
    /// The kind and the name of the queue.
    pub queue: QueueName,
    /// How many holders there may be at once, not counting shared ones, or how many participants
    /// complete a barrier.
    pub slots: u32,
    /// The holders, or the participants that the barrier has released, oldest first.
    pub holders: Vec<QueueEntry>,
    /// The waiters, oldest first.
    pub waiters: Vec<QueueEntry>,
}
