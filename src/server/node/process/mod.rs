//! What all parts of a node use: its settings, its clocks, its allocator, and its reasons to stop.
//!
//! Start at `clock.rs`, the only file that reads the time for a node.

pub(super) mod clock;
pub(super) mod error;
pub(super) mod heap;
pub(super) mod housekeeping;
pub(super) mod options;
pub(super) mod timings;
