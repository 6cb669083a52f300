//! The response of `/v1/takeover`.

use serde::{Deserialize, Serialize};

use super::RevokeLeasesAnswer;

/// The progress of a takeover.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct TakeoverAnswer {
    /// The number of leases that were taken over and have not ended yet. The takeover is complete
    /// when this is 0.
    pub remaining: u64,
    /// The time in milliseconds until the last of them expires. They can end earlier, and later
    /// after a change of the Raft leader or a restart of their daemon.
    pub expires_in_ms: u64,
    /// For a `POST` with `uid`: how many of the user's leases were taken over, and how many kept.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<RevokeLeasesAnswer>,
    /// The store's revision.
    pub revision: u64,
}

impl TakeoverAnswer {
    #[doc(hidden)]
    pub fn new(remaining: u64, expires_in_ms: u64, revision: u64) -> Self {
        Self { remaining, expires_in_ms, user: None, revision }
    }
}
