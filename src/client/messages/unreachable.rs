//! What views say about a holder that the cluster cannot reach, or that is being taken over.

use std::time::Duration;

use quorumd_base::AgentName;
use quorumd_support::os::time_text;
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

    /// Returns the end of the lease for people.
    #[doc(hidden)]
    pub fn end_text(self) -> String {
        time_text(Duration::from_millis(self.lease_ends_ms))
    }

    /// Says what has happened to `host`, and for how long others must wait.
    #[doc(hidden)]
    pub fn describe(self, host: &str) -> String {
        let cause = match AgentName::parse(host) {
            Some(_) => "its agent is disconnected",
            None => "it is down or partitioned",
        };
        format!("{host} is unreachable: {cause}, and its lease ends by {}", self.end_text())
    }
}
