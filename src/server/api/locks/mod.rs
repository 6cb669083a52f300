//! Locks, semaphores and barriers.
//!
//! Start at `lock.rs`. `timed_lock.rs` handles a lock that ends by itself, and shares `timed.rs`
//! with the keepalive of its lease.

pub(super) mod barrier;
pub(super) mod lock;
pub(super) mod timed;
mod timed_lock;
