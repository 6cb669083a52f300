//! The JSON of errors: problem documents as in RFC 9457.

use serde::{Deserialize, Serialize};

use super::Place;

/// The kind of an error, with the HTTP status that it has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum Code {
    /// 409: too few participants arrived at the barrier in time.
    BarrierIncomplete,
    /// 410: the history no longer contains the revision, or the revision belongs to another epoch.
    Compacted,
    /// 409: the request contradicts the current state, or another change is in progress.
    Conflict,
    /// 403: the access rules or the cluster do not allow this request.
    Forbidden,
    /// 400: the request is malformed. `detail` names the field or parameter.
    InvalidRequest,
    /// 404: the key does not exist.
    KeyNotFound,
    /// The last message of a stream: the reader was too slow.
    Lagged,
    /// 404: the lease has ended or never existed.
    LeaseNotFound,
    /// 409: others hold the lock.
    LockHeld,
    /// 404: no queue entry has this token. 412: the token of a fenced write does not hold.
    LockNotHeld,
    /// 405: the path exists, but not with this method.
    MethodNotAllowed,
    /// 503: there is no leader. The request was not applied.
    NoLeader,
    /// 404: the path does not exist.
    NoSuchRoute,
    /// 503: the node is starting or has not caught up yet. The request was not applied.
    NotReady,
    /// 504: the write may or may not have been applied.
    OutcomeUnknown,
    /// 412: a precondition does not hold, such as `If-Match`.
    PreconditionFailed,
    /// 507: the store has reached its quota.
    QuotaExceeded,
    /// 503, or the last message of a stream: the daemon is stopping.
    ShuttingDown,
    /// 504: the request was not confirmed in time.
    Timeout,
    /// 413: the request exceeds a size limit, which `detail` names.
    TooLarge,
    /// 429: too many connections, requests or other items. `detail` names the limit.
    TooManyRequests,
    /// 503: the request was not applied, for the reason in `detail`.
    Unavailable,
    /// A code that this program does not know.
    #[serde(other)]
    Unknown,
}

/// States if a failed write was applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum Applied {
    /// The write may have been applied. Retry it with the same `Idempotency-Key`.
    Maybe,
    /// The write was certainly not applied.
    No,
    /// The write was certainly applied.
    Yes,
}

/// A description of an error.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Problem {
    /// `/problems/<code>`. In the last message of a stream, `type` is `error` or absent.
    #[serde(rename = "type", default, skip_serializing_if = "Option::is_none")]
    pub type_uri: Option<String>,
    /// A short description of the code.
    pub title: String,
    /// The HTTP status of the error. In a stream, the status of the response itself is a success.
    pub status: u16,
    /// A description for people: what happened, why, and often what to do next.
    pub detail: String,
    /// The kind of the error, for programs.
    pub code: Code,
    /// States if the failed write was applied. Absent for reads.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub applied: Option<Applied>,
    /// With code `compacted`: the oldest revision that can still be read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compact_revision: Option<u64>,
    /// With code `precondition_failed`: the revision that last changed the key, or 0 if the key
    /// does not exist. Absent if the request was not about a key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mod_revision: Option<u64>,
    /// With code `lagged`: the last revision that was sent. With `key_not_found`: the revision that
    /// was read. With `compacted`: the store's newest revision, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
    /// With code `forbidden`: an access rule that applies to the caller but does not allow the
    /// request. Absent if no rule applies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rule: Option<String>,
    /// With code `lock_held`: the oldest of the current holders, at most 10. From `/v1/lead` also
    /// with other codes: the last leader of which the node knows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub holders: Option<Vec<Place>>,
    /// With code `lock_held`: the number of all holders. Absent if `holders` has all of them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub holder_count: Option<u64>,
}
