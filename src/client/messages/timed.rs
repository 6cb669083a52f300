//! The JSON of timed locks.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::text;

/// A lock that was granted or extended by `POST /v1/locks/{name}?for=DURATION`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct TimedLockAnswer {
    /// The name of the lock.
    #[serde(flatten, with = "text::name")]
    #[cfg_attr(feature = "schema", schemars(!flatten, with = "Bytes"))]
    pub name: Bytes,
    /// The fencing token, which also extends and releases the lock.
    pub token: u64,
    /// Nobody else holds the lock until this long after the request was sent.
    pub until_ms: u64,
    /// The store's revision that this response reflects.
    pub revision: u64,
    /// True if the exit of the process `pid` ends this grant. Missing without `pid`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub watches_pid: Option<bool>,
    /// Why `pid` was ignored, for people. The grant then lasts its time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pid_ignored: Option<String>,
}

impl TimedLockAnswer {
    #[doc(hidden)]
    pub fn new(name: Bytes, token: u64, until_ms: u64, revision: u64) -> Self {
        Self { name, token, until_ms, revision, watches_pid: None, pid_ignored: None }
    }
}

/// When a timed lock ends, unless it is extended or released. The times are for people: they are
/// milliseconds since 1970 on the Raft leader's clock. Both are absent for a waiter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Timed {
    /// When the granted time is over, to within a second.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ends_at_ms: Option<u64>,
    /// When the lock expires instead, if the daemon that granted it fails or restarts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_at_ms: Option<u64>,
}

impl Timed {
    #[doc(hidden)]
    pub fn new(ends_at_ms: u64, expires_at_ms: u64) -> Self {
        Self { ends_at_ms: Some(ends_at_ms), expires_at_ms: Some(expires_at_ms) }
    }
}
