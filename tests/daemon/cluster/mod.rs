//! Tests clusters during failures, membership changes, upgrades and recoveries.

pub mod backup;
pub mod behind;
pub mod clones;
pub mod disk_full;
pub mod divergence;
pub mod handover;
pub mod kill;
pub mod members;
pub mod memory;
pub mod never_back;
pub mod old_voters;
pub mod partition;
pub mod pause;
pub mod pruning;
pub mod recover;
pub mod renumber;
pub mod snapshot;
pub mod store_full;
pub mod upgrade;
