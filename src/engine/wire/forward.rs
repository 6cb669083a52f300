//! The messages that daemons exchange after the hello: consensus, forwarded requests, keepalives,
//! reports.
//!
//! `replica/` decides when to send them, and what to do when one is lost.

use bytes::Bytes;
use quorumd_base::{Index, LeaseId, Priority, Sequence, Span, Term, limits};

use super::codec::{codes, message};
use super::{Concern, DigestReport, LearnerChange, MembersAnswer, MembersRequest, SnapshotMessage};
use crate::raft::{Member, Message};

/// A message from one replica to another. The transport knows the sender.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerMessage {
    /// Where members can be dialed; see `server/node/threads/addresses.rs`.
    Addresses {
        /// The sender's address in its own configuration file.
        own: String,
        /// The addresses that other voters have announced to the sender, if the sender is a voter.
        voters: Vec<Member>,
        /// Members with "ip:port" at which the sender, a voter, has just seen them.
        ips: Vec<Member>,
    },
    /// The response to `AgesRequest`.
    AgesPage(AgesPage),
    /// Requests further ages of leases, between a leader and a voter.
    AgesRequest(AgesRequest),
    /// From the leader, the faults of all members; to the leader, those of the sender.
    Concerns {
        /// The sender's term.
        term: Term,
        /// The faults, which replace those of the sender's previous message.
        concerns: Vec<Concern>,
    },
    /// The digest of the sender's state, which the receiver compares with its own.
    Digest(DigestReport),
    /// Requests from the sender's clients, for the leader to append.
    Forward {
        /// The commands, in the order in which the sender received them.
        commands: Vec<ForwardedCommand>,
        /// The last entry that the sender has applied.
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
    /// A heartbeat to a voter, with all keepalives that its response may confirm.
    Heartbeat {
        /// The heartbeat.
        message: Message,
        /// The keepalives that wait for a quorum.
        keepalives: Vec<KeepaliveRequest>,
    },
    /// The leader's log lacks an entry that the receiver has applied.
    HistoryLost {
        /// The index of that entry.
        index: Index,
    },
    /// A member that has stopped asks whether the leader has its last committed entry.
    HistoryQuery {
        /// The index of that entry.
        index: Index,
        /// Tells it from the entries of other histories (`replica/history/kept.rs`).
        fingerprint: u32,
    },
    /// The response to `HistoryQuery`, if the leader has the entry.
    HistoryKept {
        /// The index of that entry.
        index: Index,
    },
    /// Asks the leader to keep leases alive.
    Keepalive(KeepaliveRequest),
    /// The response to a keepalive. After the keepalive arrived, a quorum has confirmed that the
    /// responding node still leads.
    KeepaliveAnswer(KeepaliveAnswer),
    /// Asks the leader how long a lease still lives.
    LeaseTime {
        /// The number of the query, which the response repeats.
        context: u64,
        /// The lease.
        lease: LeaseId,
    },
    /// The leader's response to that query.
    LeaseTimeAnswer {
        /// The number of the question.
        context: u64,
        /// The time until the lease expires. `None` if it does not exist.
        left: Option<Span>,
    },
    /// A request about the members, for the leader.
    Members(MembersRequest),
    /// The leader's response to a request about the members.
    MembersAnswer(MembersAnswer),
    /// A voter measures its round trip to another voter.
    Ping {
        /// The number of the ping, which the response repeats.
        context: u64,
    },
    /// The response to a ping.
    Pong {
        /// The number of the ping.
        context: u64,
        /// How well the sender reaches a quorum, if it has measured that.
        latency: Option<QuorumLatency>,
    },
    /// A consensus message.
    Raft(Message),
    /// A message about the transfer of a snapshot.
    Snapshot(SnapshotMessage),
    /// The sender should not lead: the leader chooses another successor.
    Unfit {
        /// Why not.
        reason: Unfitness,
    },
    /// The same without a reason. Only 0.7.0 sends it, while it replays a log from before format 3.
    UnfitToLead,
    /// A voter's response to a candidate or a new leader, with the ages of the leases.
    WithAges {
        /// The response.
        message: Message,
        /// The index of the voter's newest configuration, if that is committed.
        members: Option<Index>,
        /// The ages that the voter knows.
        ages: Vec<LeaseAge>,
    },
    /// An append to a learner, with configurations as their differences.
    WithChanges {
        /// The append, with empty entries in place of these configurations.
        message: Message,
        /// The differences.
        changes: Vec<LearnerChange>,
    },
}

impl PeerMessage {
    /// Returns the consensus message in this message, if there is one.
    pub fn raft(&self) -> Option<&Message> {
        match self {
            Self::Heartbeat { message, .. }
            | Self::Raft(message)
            | Self::WithAges { message, .. }
            | Self::WithChanges { message, .. } => Some(message),
            _ => None,
        }
    }
}

/// The round trips from a voter to the nearest quorum, during the last seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QuorumLatency {
    /// The mean round trip.
    pub mean: Span,
    /// How much longer that is than the fastest round trip.
    pub jitter: Span,
}

/// Why a voter should not lead, from the lightest reason to the gravest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Unfitness {
    /// It is a witness.
    Witness,
    /// Its disk is below the reserve: as a leader it would refuse new data.
    DiskLow,
    /// Its disk is full or hangs.
    CannotWrite,
}

/// The time since a lease was last renewed, as far as the sender knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct LeaseAge {
    /// The lease.
    pub lease: LeaseId,
    /// The generation of the lease in the sender's state.
    pub generation: u64,
    /// The time. It may be too short, and is never too long.
    pub age: Span,
    /// The host lease whose keepalives renew this lease, for a voter that lacks the grant.
    pub parent: Option<LeaseId>,
}

/// A request for the next ages of leases, in the order of their ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AgesRequest {
    /// The sender's term.
    pub term: Term,
    /// The number of the keepalive whose response the pages continue, or 0 for a vote.
    pub context: u64,
    /// The last lease of the previous page.
    pub after: Option<LeaseId>,
}

/// The response to an [`AgesRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgesPage {
    /// The request.
    pub request: AgesRequest,
    /// The index of the sender's newest configuration, if that is committed.
    pub members: Option<Index>,
    /// The ages. The last page has none.
    pub ages: Vec<LeaseAge>,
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
    /// How much of the reserves the request may use.
    pub priority: Priority,
}

/// The reason why a forwarded request was not appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ForwardRefusal {
    /// The leader's disk is full.
    DiskFull,
    /// The sender may not do this: see `replica/requests/reservations.rs`.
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
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct KeepaliveRequest {
    /// The number of the keepalive, which increases within the sender's boot. The response repeats
    /// it.
    pub context: u64,
    /// The leases to keep alive.
    pub leases: Vec<LeaseId>,
    /// The last entry that the sender has applied. Only 0.7.0 omits it and the next two fields,
    /// while it replays a log from before format 3.
    pub applied: Option<Index>,
    /// The children of the sender's host lease that must not be renewed with it.
    pub except: Vec<LeaseId>,
    /// True if the response must contain the ages of all leases.
    pub wants_ages: bool,
}

/// The leader's response to a keepalive.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct KeepaliveAnswer {
    /// The number of the keepalive that this message responds to.
    pub context: u64,
    /// The leases that have ended or are about to be ended, and the children whose grant is after
    /// `applied`. All others were renewed.
    pub gone: Vec<LeaseId>,
    /// The renewed leases and children that entries after `applied` have affected, each with the
    /// last such entry.
    pub unapplied: Vec<(LeaseId, Index)>,
    /// The ages of all leases, if they were requested.
    pub ages: Vec<LeaseAge>,
}

message! {
    QuorumLatency { 1 mean, 2 jitter }
    ForwardedCommand { 1 sequence, 2 attempt, 3 command: 0..=limits::FRAME_BYTES_MAX, 4 priority }
    KeepaliveRequest {
        1 context,
        2 leases: 0..=limits::LEASES_MAX,
        3 applied,
        4 except: 0..=2 * limits::LEASES_MAX,
        5 wants_ages,
    }
    KeepaliveAnswer {
        1 context,
        2 gone: 0..=2 * limits::LEASES_MAX,
        3 unapplied: 0..=limits::LEASES_MAX,
        5 ages: 0..=limits::LEASE_AGES_MAX,
    }
    LeaseAge { 1 lease, 2 generation, 3 age, 4 parent }
    AgesRequest { 1 term, 2 context, 3 after }
    AgesPage { 1 request, 2 members, 3 ages: 0..=limits::LEASE_AGES_PAGE_MAX }
}

codes! {
    Priority { 0 Application, 1 Supervisor, 2 System }
    Unfitness { 1 Witness, 2 DiskLow, 3 CannotWrite }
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
