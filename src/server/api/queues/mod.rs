//! Waiting and holding, which are the same for locks, elections and barriers.
//!
//! Start at `waiter.rs`, which joins a queue with a lease from `new_lease.rs`. `waiter_stream.rs`
//! reports on the entry: `changes.rs` wakes the stream for its own entry, `progress.rs` for the
//! rest of the queue, and `validity.rs` decides what it says. `exits.rs` releases an entry after
//! the exit of its process.

pub(super) mod agent_grants;
pub(super) mod changes;
pub(super) mod exits;
pub(super) mod new_lease;
pub(super) mod progress;
pub(super) mod queue;
pub(super) mod validity;
pub(super) mod waiter;
mod waiter_stream;
