//! The messages that daemons exchange after the hello: consensus, forwarded requests, keepalives,
//! reports.
//!
//! `replica/` decides when to send them, and what to do when one is lost.

use bytes::Bytes;

use super::codec::{codes, message};
use crate::base::{Index, LeaseId, Sequence, Span, limits};
use crate::raft::Message;
use crate::wire::{DigestReport, MembersAnswer, MembersRequest, SnapshotMessage};

/// A message from one replica to another. The transport knows the sender.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerMessage {
    /// The digest of the sender's state, which the receiver compares with its own.
    Digest(DigestReport),
    /// Requests from the sender's clients, for the leader to append.
    Forward {
        /// The commands, in the order in which the sender received them.
        commands: Vec<ForwardedCommand>,
        /// The last entry that the sender has applied. Zero before format 3.
        applied: Index,
    },
    /// The receiver of a `Forward` did not append these requests. This attempt certainly did not
    /// apply them.
    ForwardRefused {
        /// Sequence and attempt of each refused request, as in the `Forward`.
        requests: Vec<(Sequence, u32)>,
        /// The reason, the same for all of them.
        reason: ForwardRefusal,
    },
    /// Asks the leader to keep leases alive.
    Keepalive(KeepaliveRequest),
    /// The answer to a keepalive. After the keepalive arrived, a quorum has confirmed that the
    /// answering node still leads.
    KeepaliveAnswer(KeepaliveAnswer),
    /// Asks the leader how long a lease still lives. Not in format 1.
    LeaseTime {
        /// The number of the question, which the answer repeats.
        context: u64,
        /// The lease.
        lease: LeaseId,
    },
    /// The leader's answer to that question.
    LeaseTimeAnswer {
        /// The number of the question.
        context: u64,
        /// The time until the lease expires. `None` if it does not exist.
        left: Option<Span>,
    },
    /// A request about the members, for the leader.
    Members(MembersRequest),
    /// The leader's answer to a request about the members.
    MembersAnswer(MembersAnswer),
    /// A consensus message.
    Raft(Message),
    /// A message about the transfer of a snapshot.
    Snapshot(SnapshotMessage),
    /// The sender is a witness, or its disk is nearly full: the leader chooses another successor.
    UnfitToLead,
}

/// A forwarded request, with its command as encoded by `encode_command`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForwardedCommand {
    /// The request's number within the sender's boot. `command` contains the same number.
    pub sequence: Sequence,
    /// The number of this attempt to forward the request, counting from 1. The refusal of an
    /// earlier attempt says nothing about a later one.
    pub attempt: u32,
    /// The encoded command.
    pub command: Bytes,
}

/// The reason why a forwarded request was not appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ForwardRefusal {
    /// The leader's disk is full.
    DiskFull,
    /// The sender may not do this: see `replica/reservations.rs`.
    Forbidden,
    /// The leader cannot decode the command.
    Malformed,
    /// The receiver is not the leader.
    NotLeader,
    /// The user has reached the limit of remembered idempotency keys.
    IdempotencyKeys,
    /// The limit on the number of leases is reached.
    Leases,
    /// Too many requests are waiting; the caller may retry later.
    Overloaded,
    /// The queue of this lock, election or barrier is full.
    Queue,
    /// The store's quota is reached.
    Quota,
}

/// A request to keep leases alive, from the node to which they belong.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeepaliveRequest {
    /// The number of the keepalive, which increases within the sender's boot. The answer repeats
    /// it.
    pub context: u64,
    /// The leases to keep alive.
    pub leases: Vec<LeaseId>,
}

/// The leader's answer to a keepalive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeepaliveAnswer {
    /// The number of the keepalive that is answered.
    pub context: u64,
    /// The leases that have ended or are about to be ended. All others were renewed.
    pub gone: Vec<LeaseId>,
}

message! {
    ForwardedCommand { 1 sequence, 2 attempt, 3 command: 0..=limits::FRAME_BYTES_MAX }
    KeepaliveRequest { 1 context, 2 leases: 0..=limits::LEASES_MAX }
    KeepaliveAnswer { 1 context, 2 gone: 0..=limits::LEASES_MAX }
}

codes! {
    ForwardRefusal {
        1 DiskFull,
        2 Malformed,
        3 NotLeader,
        4 Overloaded,
        5 Quota,
        6 Forbidden,
        7 IdempotencyKeys,
        8 Leases,
        9 Queue,
    }
}
