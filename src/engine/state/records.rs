//! Defines the records that readers get: keys, leases and queues.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorumd_base::{Boot, LeaseId, NodeId, Revision, SERVICE_REPORT_PREFIX, Span, Token};

use super::{Bind, EarlyClaim, IdempotencyKey, LastClaim, Mode, Owner, QueueName, TakenOverBy};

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
    /// The node or agent whose API created the lease.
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
    /// The idempotency key of that `AcquireTimed`. Format 6.
    pub idempotency: Option<IdempotencyKey>,
    /// The last claim of a timed lock. Format 6.
    pub last_claim: Option<LastClaim>,
    /// The claim that the turn of a waiting timed lock applies. Format 10.
    pub early_claim: Option<Box<EarlyClaim>>,
    /// What is true of all grants to a candidate, or of a timed lock. Format 7. From format 10 on,
    /// also when the announcement of a restart is over.
    pub owner: Option<Box<Owner>>,
    /// Who has taken the lease over, after which it gets no more time. Format 9.
    pub taken_over_by: Option<TakenOverBy>,
    /// What is true of the steps of a candidate on a member's host. Format 9.
    pub bounds: Option<Box<super::StepBounds>>,
    /// The leases that the announcement of a restart prolongs. Format 10.
    pub covered: BTreeSet<LeaseId>,
    /// Identifies the process of a `Bind::Process` lease to the host. Without it the lease ends
    /// with the boot of the node, as if it were bound to a connection. With `Bind::None`, it
    /// identifies a [candidate](Self::candidate).
    pub process: Option<String>,
    /// The keys attached to the lease, including queue entries.
    pub keys: BTreeSet<Bytes>,
}

/// What a lease is for. It follows from the stored fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseKind {
    /// The queue entry of a candidate that leads in steps.
    Candidate,
    /// It is bound to a connection.
    Connection,
    /// The parent of all bound leases of one daemon.
    Host,
    /// Its caller renews it.
    Plain,
    /// It is bound to a process.
    Process,
    /// It announces the restart of a daemon.
    Restart,
    /// It lists a host as a standby.
    StandbyMarker,
    /// The queue entry of a timed lock.
    Timed,
}

impl Lease {
    /// Returns what the lease is for.
    pub fn kind(&self) -> LeaseKind {
        match self.bind {
            Bind::Connection => LeaseKind::Connection,
            Bind::Node => LeaseKind::Host,
            Bind::Process => LeaseKind::Process,
            Bind::Restart => LeaseKind::Restart,
            Bind::None if self.is_timed => LeaseKind::Timed,
            Bind::None if self.process.is_some() => LeaseKind::Candidate,
            Bind::None if self.keys.first().is_some_and(is_standby_key) => LeaseKind::StandbyMarker,
            Bind::None => LeaseKind::Plain,
        }
    }
}

/// Returns true for a key below `_services/HOST/standby/`.
fn is_standby_key(key: &Bytes) -> bool {
    key.starts_with(SERVICE_REPORT_PREFIX.as_bytes())
        && key.split(|&byte| byte == b'/').nth(2) == Some(b"standby")
}

impl LeaseKind {
    /// Returns true if requests for a stated time keep the lease, and a claim sets its length.
    pub fn is_claimed(self) -> bool {
        match self {
            Self::Candidate | Self::Timed => true,
            Self::Connection
            | Self::Host
            | Self::Plain
            | Self::Process
            | Self::Restart
            | Self::StandbyMarker => false,
        }
    }

    /// Returns true if the lease is meant to run low between two requests, and is not at risk then.
    pub fn runs_low(self) -> bool {
        match self {
            Self::Candidate | Self::StandbyMarker | Self::Timed => true,
            Self::Connection | Self::Host | Self::Plain | Self::Process | Self::Restart => false,
        }
    }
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
