//! The deterministic core of a daemon: consensus, the replicated state, and its storage.
//!
//! Nothing here reads a clock, starts a thread or opens a socket. Events and the current time come
//! in, and actions go out, so `tests/sim/` runs this very code in a simulated cluster. Each module
//! uses only those above it in this list:
//!
//! | module | job |
//! |---|---|
//! | [`raft`] | the consensus protocol |
//! | [`state`] | the replicated state machine: keys, leases and queues |
//! | [`watch`] | recent changes, and the position of each watcher in them |
//! | [`wire`] | the encoding of everything that is stored or sent to another daemon |
//! | [`storage`] | the write-ahead log and the saved state |
//! | [`replica`] | one member of the cluster, which connects all of these |
//! | [`bootstrap`] | how a node without data finds or creates its cluster |
//! | [`split_brain`] | whether another cluster or daemon runs in place of this one |
//!
//! Start at [`replica`], then read [`raft`] and [`state::StateMachine::apply`].

#![cfg_attr(not(test), warn(clippy::too_many_lines, clippy::wildcard_imports))]
#![deny(clippy::disallowed_types, clippy::disallowed_methods)]

pub mod bootstrap;
#[cfg(test)]
pub(crate) mod fixtures;
pub mod raft;
pub mod replica;
pub mod split_brain;
pub mod state;
pub mod storage;
pub mod watch;
pub mod wire;
