//! The JSON of a holder that the cluster cannot reach.

use serde::{Deserialize, Serialize};

/// A lease is still valid, but nobody knows whether its holder works: the holder's member does not
/// respond to the leader, or its agent is connected to no member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Unreachable {
    /// When the leader noticed it, in milliseconds since 1970.
    pub since_ms: u64,
    /// When the lease ends unless it is renewed, in milliseconds since 1970.
    pub lease_ends_ms: u64,
}

impl Unreachable {
    /// The prefix of the keys in which the leader stores these values. The id of a lease follows.
    #[doc(hidden)]
    pub const KEY_PREFIX: &str = "_services/@/unreachable/";

    #[doc(hidden)]
    pub fn new(since_ms: u64, lease_ends_ms: u64) -> Self {
        Self { since_ms, lease_ends_ms }
    }
}
