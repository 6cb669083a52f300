//! One member of the cluster as a synchronous object: consensus, state machine, requests, leases.
//!
//! Events go in (`Replica::handle`), actions come out (`Replica::poll`). All code that could lose,
//! duplicate or mislabel a request is in this folder or below it, so that the simulator tests it.
//! There is no clock, no thread, no socket and no file. The owner of the replica carries out the
//! actions, in the order in which `poll` returns them.
//!
//! # How a write is processed
//!
//! 1. `Event::Submit` gives the request a number (`requests/mod.rs`). Every retry uses the same
//!    number.
//! 2. `poll` sends the request: to this node's own log if it leads (`admission.rs` checks the
//!    limits), otherwise to the leader in a `Forward` message (`routing.rs`). A busy leader lets
//!    requests gather (`group_commit.rs`).
//! 3. The core replicates the entry (`raft/`). `output.rs` turns the writes and messages that the
//!    core requests into actions. Their order ensures that a message is sent only after the write
//!    on which it depends.
//! 4. Every replica applies the committed entry (`apply.rs`). Only then does the node that numbered
//!    the request respond to its caller, so the caller's next read on that node sees the write.
//!
//! When the leader or the connection to it changes, the node sends every request without an outcome
//! again; `state/` applies each number once. `callers.rs` knows which callers wait, and until when.
//! A request that times out is *unknown* if an attempt was sent and not refused. Otherwise it was
//! certainly not applied.
//!
//! # How a lease is kept alive
//!
//! Each node sends keepalives for its leases to the leader, which renews them after a quorum has
//! confirmed that it still leads. The node then promises the holder for how long the lease is
//! valid, counted from when it *sent* the keepalive. The leader decides by its own clock when a
//! lease is overdue, and a log entry ends it. `leases/mod.rs` lists the parts.
//!
//! # How the members are changed
//!
//! An operator sends a request to any node. The node forwards the request to the leader, which
//! replies (`members/mod.rs`). New voters join as learners. When they have caught up, the leader
//! changes to the wanted set, for which `raft/` appends one or two entries. A node that was removed
//! refuses requests and says why (`own_membership.rs`).
//!
//! # Which actions may be reordered
//!
//! None. The owner carries out all actions in order, also from one poll to the next. Writes and
//! saves may run in the background; the owner reports their completion as events.

mod action;
mod apply;
mod audit;
mod core;
mod disk;
#[cfg(test)]
mod disk_test;
mod divergence;
#[cfg(test)]
mod divergence_test;
mod event;
mod gate;
mod grace;
mod handover;
#[cfg(test)]
mod handover_test;
mod history;
mod lag;
mod leases;
mod log_clock;
mod members;
mod options;
mod output;
mod pings;
mod recover;
mod replaced;
mod requests;
mod retention;
#[cfg(test)]
mod slow_network_test;
mod snapshots;
mod status;
#[cfg(test)]
pub(crate) mod tests;
mod view;

pub use action::{Action, Published};
pub use audit::{AuditRecord, Intervention, Takeover};
pub use core::Replica;
pub use divergence::Divergence;
pub use event::{Event, Now, Ticket};
pub use gate::Gate;
pub use history::epoch::CONTACT_INTERVAL;
pub use leases::agents::candidate::{AgentCandidate, AgentDeparture, AgentDuty, AgentRelease};
pub use leases::agents::lock::{AgentLock, LockDuty};
pub use leases::agents::member::{AgentStep, CandidateLease};
pub use leases::agents::steps::Kept;
pub use leases::deadlines::{DeadlineState, LeaseDeadline, LeaseDeadlines};
pub use leases::ends::processes::{Kinship, Objection, StepCaller};
pub use leases::ends::proofs::{GivenUp, Inheritance, Survey, with_tombstone};
pub use leases::guards::{Creates, Guarded, Guards, RequestEnd};
pub use leases::restart::{PlannedRestart, Polls, RestartAction, RestartNotice, StopReason};
pub use leases::step_terms::Step;
pub use leases::steps::{Departure, Handover, StepAction, StepRequest, Steps, Worker};
pub use leases::timed::Moment;
pub use leases::timed::approach::NEAR_WAITERS_MAX;
pub use leases::timed::grants::TimedGrants;
pub use leases::timed::remote::{AgentGrant, Leeway, SignOfLife};
pub use leases::timed::request::{TimedAction, TimedRequest};
pub use leases::waiter::{LOST_MESSAGE_MARGIN, Loss, Reporting, Standing, Waiter};
pub use members::addresses::AddressChange;
pub use members::known_peers::KnownPeers;
pub use members::last_member::{LastMember, MemberRole, StateSummary};
pub use options::Options;
pub use recover::{RecoverError, Recovery};
pub use requests::Submitter;
pub use requests::reservations::{Origin, Reservations};
pub use snapshots::job::{OpenSnapshots, SnapshotDone, SnapshotJob};
pub use snapshots::{SnapshotPhase, SnapshotStatus};
pub use status::{MemberStatus, Removal, ReplicaStatus, RequestError, UnavailableReason};
pub use view::View;

/// Re-exported because [`ReplicaStatus`] has a field of this type.
pub use crate::raft::Role;
