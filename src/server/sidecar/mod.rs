//! What a member's API and an agent both need to serve local programs.
//!
//! `http/` reads requests and writes responses. `candidate.rs` identifies the caller of a step,
//! `workers.rs` watches the processes that `pid` names, `id_in_use.rs` keeps other processes from
//! their steps, and `inherited.rs` ends the grants from before a restart. `watched_leases.rs`
//! watches the processes of leases, and `watched_locks.rs` those of queue entries. `key_scope.rs`
//! keeps the retries of different processes apart. Start at `protocol.rs`, which has what agents
//! and members say to each other.

pub(crate) mod candidate;
pub(crate) mod http;
pub(crate) mod id_in_use;
pub(crate) mod inherited;
pub(crate) mod key_scope;
pub(crate) mod protocol;
pub(crate) mod watched_leases;
pub(crate) mod watched_locks;
pub(crate) mod workers;
