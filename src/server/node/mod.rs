//! The running daemon around one replica: its threads, tasks, files and clocks.
//!
//! This folder moves bytes and wakes tasks. It decides nothing that could lose, duplicate or
//! mislabel a request. Start at `start.rs`, which finds the node's cluster (`identity/`), starts
//! the `threads/` of this table, and returns a `handle/`.
//!
//! | thread or task | owns | input | ends |
//! |---|---|---|---|
//! | `replica` thread (`runner.rs`) | `Replica`, waiting callers | mailbox, peers | on request |
//! | tasks of `peer/`, on the same thread | connections | sockets | with the thread |
//! | `writer` thread (`writer.rs`) | `raft.log` | writes, in order | after the replica thread |
//! | `saver` thread (`saver.rs`) | `state.redb` | one save at a time | after the replica thread |
//! | address tasks (`addresses.rs`) | `peer-ips` | announcements | with the callers' runtime |
//! | tasks of `listed_addresses.rs`, `last_contact.rs` | one file | a timer | likewise |
//! | tasks of `rival_revision.rs`, `outage_file.rs` | one file | a timer | likewise |
//! | task of `old_voter.rs` | its probes, `replaced` | refusals | likewise |
//! | task of `former_members.rs` | the names it has seen | the status | likewise |
//! | `audit` thread (`audit.rs`) | `audited` | logged actions | after the replica thread |
//! | `disk` thread (`disk.rs`) | nothing | a timer | after the replica thread |
//! | courier task (`courier.rs`) | nothing | responses | after the replica thread |
//! | callers' tasks (`handle/`) | nothing | their own requests | at any time |
//!
//! Only the replica thread changes the view. All others read it under a read lock, which they never
//! hold over an await. The replica thread handles all waiting events, polls the replica once, and
//! carries out the actions in order. It also runs the connections to other members, so that a frame
//! and the replica need no other thread (`threads/consensus_thread.rs`).
//!
//! Writes and saves run in parallel to the replica thread. A fatal error of either ends the process
//! through [`Ended`]: after a failed sync, the page cache may show data that is not on the disk
//! (Rebello et al., USENIX ATC 2020).

pub(crate) mod handle;
mod identity;
mod ip_file;
mod last_contact;
mod listed_addresses;
mod misled_voter;
#[cfg(test)]
mod node_test;
mod old_voter;
mod original;
mod outage_file;
mod process;
mod recovery_files;
mod rival_revision;
mod start;
mod threads;

pub use crate::peer::PeerStatus;
pub use crate::pki::{Expiry, ExpiryKind};
pub(crate) use handle::introduce::Responder;
pub use handle::introduce::{Introduced, IntroductionError};
pub use handle::status::{NodeStatus, StorageStatus};
pub use handle::wakeups::{Subscription, Topic, Watcher};
pub use handle::{Consistency, Node};
pub use identity::request::BootstrapOutcome;
pub use identity::starting::{StartStatus, Starting};
pub(crate) use ip_file::saved_ips;
pub(crate) use outage_file::resume_outages;
pub use process::clock::Clock;
pub use process::error::{Ended, StartError};
pub use process::heap::Allocator;
pub(crate) use process::housekeeping::sleep_at_most;
pub use process::options::Options;
pub use process::timings::{PeerHistograms, Timings, duration_histogram, observe};
pub use quorumd_engine::bootstrap::{BootstrapRefusal, NO_MAJORITY, StartMode, StartPhase};
pub(crate) use quorumd_engine::wire::{Concern, ConcernKind};
pub(crate) use recovery_files::{REPLACED_FILE, record_recovery};
pub(crate) use rival_revision::RIVAL_REVISION_FILE;
pub use threads::disk::free_bytes;
pub use threads::diverged_file::refuse_diverged;

/// The types of orders about the members and their replies. The local API and the leader use the
/// same ones.
pub use quorumd_engine::raft::{Goal, Member, Membership};
pub use quorumd_engine::wire::{
    ChangeReport, MembersAction, MembersRefusal, MembersReply, Newcomer, WantedMembers,
};
