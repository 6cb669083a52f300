//! Consensus: leader elections, log replication, membership changes, leadership transfer and
//! linearizable reads.
//!
//! This is Raft (Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm",
//! extended version; cited as *paper*, Ongaro's dissertation as *dissertation*).
//! `docs/internals/raft.md` lists the rules and every difference from the paper. The code here uses
//! no clock, thread, disk or socket. Its owner passes in time and messages, and gets back what it
//! has to write, send and apply.
//!
//! # The protocol
//!
//! Time is divided into terms, and each term has at most one leader. A node that receives nothing
//! from a leader for a random time asks the voters whether they would vote for it (a *pre-vote*,
//! which changes nothing on any node). If a quorum would, the node starts the next term, votes for
//! itself and requests their votes. A voter votes once per term, only for a candidate whose log is
//! at least as complete as its own, and not while it has contact with a leader. A new leader
//! appends an empty entry. When that commits, all entries of earlier leaders before it are
//! committed too.
//!
//! The leader appends commands to its log and sends the log to every member. A member rejects an
//! append that does not continue its own log, and names the last position at which the two logs may
//! agree. After that position, the leader's log replaces the member's. An entry of the leader's
//! term that is durable on a quorum is committed, with everything before it. The leader sends the
//! new commit index with the next entries, or alone if there are none. All members apply committed
//! entries in the order of the log.
//!
//! A linearizable read is served at the leader's commit index, once a quorum has responded to a
//! heartbeat that was sent after the read was requested, and once that index is applied.
//!
//! The configuration, which lists the members, is part of the log: the newest one in the log is in
//! force, committed or not. A change of more than one voter passes through a joint configuration,
//! in which every decision needs a majority of the old and of the new voters. The leader leaves it
//! as soon as it is committed. A leader that is about to lose its vote transfers leadership first.
//!
//! ```text
//!             no leader for a while                  quorum would vote
//!  ┌──────────┐ ───────────────────► ┌───────────────┐ ───────────► ┌───────────┐
//!  │ Follower │                      │ PreCandidate  │              │ Candidate │
//!  │ (or      │ ◄─────────────────── │ same term     │              │ next term │
//!  │ Learner) │  a leader, a newer   └───────────────┘              └───────────┘
//!  │          │  term, or refused                                      │  │
//!  │          │ ◄──────────────────────────────────────────────────────┘  │ quorum voted
//!  │          │        a leader, a newer term, or refused          ┌──────▼──┐
//!  │          │ ◄───────────────────────────────────────────────── │ Leader  │
//!  └──────────┘   a newer term, or a quorum silent for too long    └─────────┘
//! ```
//!
//! In addition, a follower to which the leader transfers leadership becomes a candidate at once.
//! A candidate without a decision stays in its term until a quorum would vote for it in the next.
//!
//! # Contract of use
//!
//! One owner calls the methods of [`Raft`], one after the other:
//!
//! - Inputs are [`step`](Raft::step) (a message), [`timeout`](Raft::timeout) (at the time that
//!   [`next_deadline`](Raft::next_deadline) returns, which changes with every call),
//!   [`propose`](Raft::propose), [`read`](Raft::read), [`connected`](Raft::connected),
//!   [`leader_lost`](Raft::leader_lost), [`change_membership`](Raft::change_membership) and
//!   [`transfer`](Raft::transfer). `now` comes from one clock that does not run backwards; an
//!   earlier `now` is replaced by the latest one.
//! - The output is [`ready`](Raft::ready), called after any number of inputs while
//!   [`has_ready`](Raft::has_ready) returns true. More inputs before a call make larger batches.
//!   [`Ready`] documents what its owner may do with each field, and when.
//! - [`Ready::snapshots`] lists members that lack entries which the log no longer holds. The owner
//!   reports when it starts to send a snapshot ([`snapshot_started`](Raft::snapshot_started)) and
//!   when the transfer has ended ([`snapshot_ended`](Raft::snapshot_ended)). The owner of the
//!   receiving core calls [`install`](Raft::install) when the state is durable.
//! - The owner calls [`persisted`](Raft::persisted) when a write is durable, and
//!   [`applied`](Raft::applied) when entries are applied. It may get further `Ready`s before that,
//!   whose writes keep their order.
//! - No message from the network causes a panic. A violation of this contract does: a node whose
//!   disk or event loop reports wrong results must stop.
//!
//! # Invariants
//!
//! They are checked by asserts in this folder, by [`check`] on one node, and by the random test and
//! the simulator across nodes:
//!
//! - At most one node leads a term.
//! - A node's term never decreases, and its vote in a term never changes, over restarts too.
//! - A vote, a vote request and an acknowledgement are sent only after the state that they vouch
//!   for is durable.
//! - A leader never removes or replaces an entry of its own log.
//! - Two logs that hold an entry of the same index and term are equal up to it.
//! - A committed entry is in the log of every later leader and is never replaced anywhere.
//! - A leader commits by counting only entries of its own term. It counts each node, itself
//!   included, only for entries that are durable there.
//! - Every decision by majority needs a majority of each half of a joint configuration. The
//!   configuration in force is the newest in the log.
//! - A leader's log has at most one configuration that is not committed. The leader appends one
//!   only after it has committed an entry of its own term. It leaves a joint configuration only
//!   after that is committed.
//! - A leader is a voter of the configuration in force. A node receives a configuration that
//!   removes its own vote only after that configuration is committed.
//! - Start of the log <= applied <= handed out to be applied <= commit <= last index. The commit
//!   index and the applied index never decrease.
//! - A leader ignores responses to messages of earlier terms. A response to one round of heartbeats
//!   confirms only the reads of that round.

mod change;
mod configurations;
mod core;
mod election;
mod entry;
mod follower;
mod invariants;
mod log;
mod membership;
mod message;
#[cfg(test)]
mod model_test;
mod options;
mod progress;
mod quorum;
mod read;
mod ready;
mod replication;
mod restored;
mod roles;
mod sending;
mod snapshot;
mod status;
mod transfer;
mod urgency;

pub use self::core::{ProposeError, Proposed, Raft};
pub use change::ChangeError;
pub use entry::{Entry, Payload};
pub use invariants::check;
pub use membership::{Goal, Member, Membership, MembershipError};
pub use message::{AppendRejection, Body, Campaign, Message};
pub use options::Options;
pub(crate) use progress::transfer_time;
pub use read::ReadError;
pub use ready::{HardState, PersistToken, ReadState, Ready};
pub use restored::{RestoreError, Restored};
pub use snapshot::{LogStart, Retain};
pub use status::{Progress, ProgressState, Role, Status};
pub use transfer::TransferError;
pub(crate) use urgency::Urgency;

#[cfg(test)]
mod paper_test;
#[cfg(test)]
mod quorum_test;
#[cfg(test)]
mod random_test;
#[cfg(test)]
mod script_test;
#[cfg(test)]
mod sending_test;
