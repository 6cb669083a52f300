//! The running daemon around one replica: its threads, tasks, files and clocks.
//!
//! This folder moves bytes and wakes tasks. It decides nothing that could lose, duplicate or
//! mislabel a request.
//!
//! | thread or task | owns | input | ends |
//! |---|---|---|---|
//! | `replica` thread (`runner.rs`) | `Replica`, waiting callers | mailbox, peers | on request |
//! | tasks of `peer/`, on the same thread | connections | sockets | with the thread |
//! | `writer` thread (`writer.rs`) | `raft.log` | writes, in order | after the replica thread |
//! | `saver` thread (`saver.rs`) | `state.redb` | one save at a time | after the replica thread |
//! | address tasks (`addresses.rs`) | `peer-ips` | announcements | with the callers' runtime |
//! | tasks of `listed_addresses.rs`, `last_contact.rs` | one file | a timer | likewise |
//! | task of `former_members.rs` | the names it has seen | the status | likewise |
//! | `audit` thread (`audit.rs`) | `audited` | logged actions | after the replica thread |
//! | `disk` thread (`disk.rs`) | nothing | a timer | after the replica thread |
//! | courier task (`courier.rs`) | nothing | responses | after the replica thread |
//! | callers' tasks (`handle.rs`) | nothing | their own requests | at any time |
//!
//! Only the replica thread changes the view. All others read it under a read lock, which they never
//! hold over an await. The replica thread handles all waiting events, polls the replica once, and
//! carries out the actions in order. It also runs the connections to other members, so that a frame
//! and the replica need no other thread (`consensus_thread.rs`).
//!
//! Writes and saves run in parallel to the replica thread. A fatal error of either ends the process
//! through [`Ended`]: after a failed sync, the page cache may show data that is not on the disk
//! (Rebello et al., USENIX ATC 2020).

mod addresses;
pub(crate) mod agent_names;
mod alarm;
mod audit;
mod bootstrap;
mod clock;
mod concerns;
mod consensus_thread;
mod continuity;
mod courier;
mod defragment;
mod disk;
mod disk_wait;
mod diverged_file;
mod empty_voter;
mod encounters;
mod error;
#[cfg(test)]
mod failed_disk_test;
mod former_members;
mod handle;
mod heap;
mod housekeeping;
mod introduce;
mod ip_file;
mod last_contact;
mod listed_addresses;
mod mailbox;
#[cfg(test)]
mod node_test;
mod options;
mod original;
mod pauses;
mod peer_auth;
mod restart;
mod runner;
mod saver;
mod start;
mod starting;
mod status;
mod threads;
mod timings;
mod wakeups;
mod writer;

pub use crate::peer::PeerStatus;
pub use crate::pki::{Expiry, ExpiryKind};
pub use bootstrap::Past;
pub use clock::Clock;
pub use disk::free_bytes;
pub use diverged_file::refuse_diverged;
pub use empty_voter::Obstacle;
pub use error::{Ended, StartError};
pub use handle::{Consistency, Node};
pub use heap::Allocator;
pub(crate) use housekeeping::sleep_at_most;
pub(crate) use introduce::Responder;
pub use introduce::{Introduced, IntroductionError};
pub(crate) use ip_file::saved_ips;
pub use options::Options;
pub(crate) use quorumd_engine::wire::{Concern, ConcernKind};
pub use starting::{NO_MAJORITY, StartPhase, StartStatus, Starting};
pub use status::{NodeStatus, StorageStatus};
pub use timings::{PeerHistograms, Timings, duration_histogram, observe};
pub use wakeups::{Subscription, Topic, Watcher};

/// The types of orders about the members and their replies. The local API and the leader use the
/// same ones.
pub use quorumd_engine::raft::{Goal, Member, Membership};
pub use quorumd_engine::wire::{
    ChangeReport, MembersAction, MembersRefusal, MembersReply, Newcomer, WantedMembers,
};
