//! The JSON of `/v1/lead`.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::text;

/// A granted step, or the response to `GET /v1/lead/{name}` on the leader's host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct LeadAnswer {
    /// The name of the election.
    #[serde(flatten, with = "text::name")]
    #[cfg_attr(feature = "schema", schemars(!flatten, with = "Bytes"))]
    pub name: Bytes,
    /// The fencing token. It stays the same from step to step, and every later leader has a greater
    /// one.
    pub token: u64,
    /// The store's revision that this response reflects.
    pub revision: u64,
    /// True if the exit of the process `pid` ends this grant. Missing without `pid`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub watches_pid: Option<bool>,
    /// Why `pid` was ignored, for people. The grant then lasts its time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pid_ignored: Option<String>,
}

impl LeadAnswer {
    #[doc(hidden)]
    pub fn new(name: Bytes, token: u64, revision: u64) -> Self {
        Self { name, token, revision, watches_pid: None, pid_ignored: None }
    }
}

/// The response to `DELETE /v1/lead/{name}`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct LeaveAnswer {
    /// False if the candidate was not in the queue.
    pub released: bool,
    /// The store's revision that this response reflects.
    pub revision: u64,
}

impl LeaveAnswer {
    #[doc(hidden)]
    pub fn new(released: bool, revision: u64) -> Self {
        Self { released, revision }
    }
}
