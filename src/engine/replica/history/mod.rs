//! Deals with disks that go back in time, as when the voters' volumes are restored from snapshots.
//!
//! Raft assumes that a majority keeps what it has acknowledged. If it does not, the cluster
//! continues a second history under the same identity, and would use its numbers a second time.
//!
//! - `lost.rs` stops the members that still have the first history.
//! - `kept.rs` lets them return if the first history goes on after all.
//! - `epoch.rs` makes the numbers of the second history exceed those of the first.
//! - `starts.rs` and `clocks.rs` tell it when the numbers must rise, and how far.
//! - `short_rise.rs` tells it when a rise has followed a slow clock.
//! - `late_holders.rs` keeps the waiters from before a rise from blocking their queues.

mod clocks;
pub(super) mod epoch;
#[cfg(test)]
mod history_test;
mod kept;
pub(super) mod late_holders;
pub(super) mod lost;
mod short_rise;
pub(super) mod starts;
