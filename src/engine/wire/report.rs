//! The digest by which members compare their states.
//!
//! `replica/divergence.rs` decides when a member sends it, and what the others do with it.

use quorumd_base::Index;

use super::codec::message;
use super::values::Fixed;

/// The digest of a member's state at one index. If the digests of two members differ there, one of
/// them has diverged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DigestReport {
    /// The index of the last entry that was applied to the state.
    pub index: Index,
    /// The digest (`StateMachine::digest`).
    pub digest: u64,
}

message! {
    DigestReport { 1 index, 2 digest: Fixed::<64> }
}
