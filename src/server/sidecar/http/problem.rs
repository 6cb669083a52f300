//! Maps errors to what callers see: HTTP status, `code` and `applied`. No other file does this.
//!
//! The layers below decide why a request failed. In particular, only `replica/` decides that the
//! outcome of a write is unknown.

use http::header::{ALLOW, CONTENT_TYPE, RETRY_AFTER};
use http::{HeaderValue, Response, StatusCode};
use quorumd_base::{Revision, limits};
use quorumd_client::messages::{Applied, Code, Place, Problem, write_json_line};
use quorumd_engine::replica::{Removal, RequestError, UnavailableReason};
use quorumd_engine::state::{Limit, Outcome, QueryError, Refusal};
use quorumd_engine::watch::WatchError;

use super::response::{StoreVersion, stamp};
use super::stream::Body;
use crate::host::Denied;
use crate::node::StartPhase;

/// What the handler of a route returns.
pub type ApiResult = Result<Response<Body>, ApiError>;

/// An error that is returned for a request, or that ends a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApiError(Box<Inner>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct Inner {
    problem: Problem,
    allow: Option<HeaderValue>,
    stamp: Option<StoreVersion>,
}

/// What a caller is told about the holders that it waits for.
pub struct NamedHolders {
    /// The oldest holders, at most [`limits::NAMED_HOLDERS_MAX`].
    pub first: Vec<Place>,
    /// The number of all holders.
    pub count: usize,
}

impl NamedHolders {
    /// Returns the number of holders, unless all of them are named.
    pub fn count_if_cut(&self) -> Option<u64> {
        (self.count > self.first.len()).then_some(self.count as u64)
    }
}

/// Seconds after which the caller may repeat a request that was refused temporarily.
const RETRY_AFTER_SECONDS: HeaderValue = HeaderValue::from_static("1");

impl ApiError {
    fn new(code: Code, detail: impl Into<String>) -> Self {
        let (status, title, _) = describe_code(code);
        let problem = Problem {
            type_uri: None,
            title: title.to_owned(),
            status,
            detail: detail.into(),
            code,
            applied: None,
            compact_revision: None,
            mod_revision: None,
            revision: None,
            holders: None,
            holder_count: None,
            rule: None,
        };
        Self(Box::new(Inner { problem, allow: None, stamp: None }))
    }

    /// 400: the request is malformed. `detail` names the field or parameter.
    pub fn invalid(detail: impl Into<String>) -> Self {
        Self::new(Code::InvalidRequest, detail)
    }

    /// 403: the caller may not do this.
    pub fn forbidden(detail: impl Into<String>) -> Self {
        Self::new(Code::Forbidden, detail)
    }

    /// 403: the key is reserved for the daemon.
    pub fn reserved() -> Self {
        Self::forbidden(
            "keys that begin with \"_\" and a lowercase letter are reserved for the daemon; the \
             only exception is PUT and DELETE of /v1/kv/_access/{name} and /v1/kv/_paused/{name}",
        )
    }

    /// 404: the key does not exist in the state that `stamp` describes.
    pub fn key_not_found(stamp: StoreVersion) -> Self {
        let mut failure = Self::new(Code::KeyNotFound, "the key does not exist");
        failure.0.problem.revision = Some(stamp.revision.get());
        failure.0.stamp = Some(stamp);
        failure
    }

    /// 404: the lease does not exist.
    pub fn lease_not_found() -> Self {
        Self::new(Code::LeaseNotFound, "there is no such lease: it has ended, or never existed")
    }

    /// 409: the lease belongs to a step or a timed lock alone.
    pub fn lease_of_grant() -> Self {
        Self::conflict(
            "this lease belongs to a step or a timed lock, and can end with it at any time: create \
             a lease of your own with POST /v1/leases, or take a further lock with \"for\"",
        )
    }

    /// 404: no entry in the queue has this token.
    pub fn token_not_held() -> Self {
        Self::not_held("no place has this token: it was released, or its lease has ended")
    }

    /// 404: the caller has no entry in the queue, for the reason in `detail`.
    pub fn not_held(detail: impl Into<String>) -> Self {
        Self::new(Code::LockNotHeld, detail)
    }

    /// 404: the join token does not exist.
    pub fn token_not_found(detail: impl Into<String>) -> Self {
        Self::new(Code::KeyNotFound, detail)
    }

    /// 404: the path does not exist.
    pub fn no_such_route() -> Self {
        let detail = "this path does not exist; docs/openapi.yaml lists all paths";
        Self::new(Code::NoSuchRoute, detail)
    }

    /// Adds what to send instead, if that is known.
    pub fn with_advice(mut self, advice: Option<&str>) -> Self {
        if let Some(advice) = advice {
            let detail = &self.0.problem.detail;
            self.0.problem.detail = format!("{detail}. In quorumd, {advice}");
        }
        self
    }

    /// 405: the path exists, but not with this method. `allow` lists its methods.
    pub fn method_not_allowed(allow: &str) -> Self {
        let detail = format!("this path accepts only {allow}");
        let mut failure = Self::new(Code::MethodNotAllowed, detail);
        failure.0.allow = HeaderValue::from_str(allow).ok();
        failure
    }

    /// 409: the request conflicts with the current state.
    pub fn conflict(detail: impl Into<String>) -> Self {
        Self::new(Code::Conflict, detail)
    }

    /// 409: the `Idempotency-Key` belongs to another request.
    pub fn idempotency_key_reused() -> Self {
        Self::conflict("this Idempotency-Key was used for another request: use a new one")
    }

    /// 409: others hold the lock or election, and the caller's wait has timed out.
    pub fn lock_held(holders: NamedHolders) -> Self {
        let detail = match holders.count {
            0 => "another caller is first in the queue".to_owned(),
            1 => "another caller is the holder".to_owned(),
            many => format!("all slots are taken by {many} holders"),
        };
        let mut failure = Self::new(Code::LockHeld, detail);
        failure.0.problem.holder_count = holders.count_if_cut();
        failure.0.problem.holders = Some(holders.first);
        failure
    }

    /// 409: the candidate is granted no step, for the reason in `detail`.
    pub fn step_refused(detail: impl Into<String>) -> Self {
        Self::new(Code::LockHeld, detail).with_leader(None)
    }

    /// Names the leader of an election, as far as this node knows it.
    #[must_use]
    pub fn with_leader(mut self, leader: Option<Place>) -> Self {
        if self.0.problem.code != Code::Forbidden {
            self.0.problem.holders = Some(Vec::from_iter(leader));
        }
        self
    }

    /// 409: too few participants arrived at the barrier in time. `present` does not count the
    /// caller.
    pub fn barrier_incomplete(present: u64, count: u32) -> Self {
        let detail = format!("besides the caller, {present}/{count} participants arrived in time");
        Self::new(Code::BarrierIncomplete, detail)
    }

    /// 410: the history no longer contains the revision, or the revision belongs to another epoch.
    pub fn compacted(compact_revision: Revision) -> Self {
        let detail = format!(
            "the revision was compacted, or belongs to another epoch; the oldest readable revision \
             is {compact_revision}"
        );
        let mut failure = Self::new(Code::Compacted, detail);
        failure.0.problem.compact_revision = Some(compact_revision.get());
        failure
    }

    /// 412: the key was last changed by another revision than the request requires.
    fn precondition_failed(mod_revision: Revision) -> Self {
        let detail = match mod_revision.get() {
            0 => "the key does not exist".to_owned(),
            revision => format!("the key was last changed by revision {revision}"),
        };
        let mut failure = Self::new(Code::PreconditionFailed, detail);
        failure.0.problem.mod_revision = Some(mod_revision.get());
        failure
    }

    /// 412: the token that a write names does not hold. A 404 would seem to be about the key, and
    /// `precondition_failed` would make a compare-and-swap loop try again.
    fn fenced() -> Self {
        let mut failure = Self::not_held(
            "the token does not hold this lock or lead this election, so nothing was written: stop \
             the work, and acquire it again",
        );
        failure.0.problem.status = StatusCode::PRECONDITION_FAILED.as_u16();
        failure
    }

    /// 412: the current state does not allow the request, for the reason in `detail`.
    pub fn precondition_unmet(detail: impl Into<String>) -> Self {
        Self::new(Code::PreconditionFailed, detail)
    }

    /// 504: the request was accepted but is not complete yet.
    pub fn outcome_unknown(detail: impl Into<String>) -> Self {
        Self::new(Code::OutcomeUnknown, detail)
    }

    /// 503: the request was not applied, for the reason in `detail`.
    pub fn unavailable(detail: impl Into<String>) -> Self {
        Self::new(Code::Unavailable, detail)
    }

    /// 413: `what` exceeds its limit.
    pub fn too_large(what: &str, max: usize, unit: &str) -> Self {
        Self::new(Code::TooLarge, format!("{what} exceeds the limit of {max} {unit}"))
    }

    /// 429: a limit on the number of something is reached.
    pub fn too_many(detail: impl Into<String>) -> Self {
        Self::new(Code::TooManyRequests, detail)
    }

    /// 507: the write exceeds the limit of an access rule.
    pub fn quota_exceeded(detail: impl Into<String>) -> Self {
        let mut error = Self::new(Code::QuotaExceeded, detail);
        "Quota exceeded".clone_into(&mut error.0.problem.title);
        error
    }

    /// 504: a request has failed after some of its log entries were applied.
    pub fn partly_applied(detail: impl Into<String>) -> Self {
        Self::new(Code::OutcomeUnknown, detail)
    }

    /// 503: there is no leader.
    pub fn no_leader() -> Self {
        RequestError::NoLeader.into()
    }

    /// 410: as [`compacted`](Self::compacted), for a watch. It needs the changes of its first
    /// revision, of which the oldest readable revision has only the result.
    pub fn watch_compacted(compact_revision: Revision) -> Self {
        let mut failure = Self::compacted(compact_revision);
        failure.0.problem.detail = format!(
            "the revision was compacted, or belongs to another epoch; a watch can start after \
             revision {compact_revision}"
        );
        failure
    }

    /// Ends a stream whose reader is too slow.
    pub fn lagged(last_sent: Revision) -> Self {
        let detail = format!(
            "the reader was too slow, and the history no longer has the next change; everything up \
             to revision {last_sent} was sent: resume after it, or start over with initial=true"
        );
        let mut failure = Self::new(Code::Lagged, detail);
        failure.0.problem.revision = Some(last_sent.get());
        failure
    }

    /// Ends a stream because the daemon stops.
    pub fn shutting_down() -> Self {
        Self::new(Code::ShuttingDown, "this daemon is stopping: resume later, or on another node")
    }

    /// Marks this as the error of a write. If `applied` is not set yet, it becomes `maybe` for an
    /// unknown outcome or a timeout, and `no` for all other errors.
    #[must_use]
    pub fn with_applied(mut self) -> Self {
        let unknown = matches!(self.0.problem.code, Code::OutcomeUnknown | Code::Timeout);
        let applied = if unknown { Applied::Maybe } else { Applied::No };
        self.0.problem.applied.get_or_insert(applied);
        self
    }

    /// Adds the headers for the state that the error depends on. Does nothing if the error does not
    /// depend on the state, or has the headers already.
    #[must_use]
    pub fn with_store_version(mut self, store_version: impl FnOnce() -> StoreVersion) -> Self {
        let of_the_store = matches!(
            self.0.problem.code,
            Code::Compacted
                | Code::Conflict
                | Code::LeaseNotFound
                | Code::LockHeld
                | Code::LockNotHeld
                | Code::PreconditionFailed
        );
        if of_the_store {
            self.0.stamp.get_or_insert_with(store_version);
        }
        self
    }

    /// Returns the JSON document, for the last message of a stream.
    pub fn into_problem(self) -> Problem {
        self.0.problem
    }

    /// Returns the whole HTTP response.
    pub fn into_response(self) -> Response<Body> {
        self.into_response_with(|holder| holder)
    }

    /// Returns the whole HTTP response, in which `describe` completes each holder.
    pub fn into_response_with(self, describe: impl Fn(Place) -> Place) -> Response<Body> {
        let Inner { mut problem, allow, stamp: store_version } = *self.0;
        let status = problem.status;
        let (.., name) = describe_code(problem.code);
        problem.type_uri = Some(format!("/problems/{name}"));
        problem.holders = problem.holders.map(|all| all.into_iter().map(describe).collect());
        let mut text = Vec::new();
        write_json_line(&mut text, &problem).expect("a problem has only plain fields");
        let mut response = Response::new(Body::full(text));
        *response.status_mut() =
            StatusCode::from_u16(status).expect("`row` returns valid statuses");
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
        if matches!(status, 429 | 503) {
            headers.insert(RETRY_AFTER, RETRY_AFTER_SECONDS);
        }
        if let Some(allow) = allow {
            headers.insert(ALLOW, allow);
        }
        if let Some(store_version) = store_version {
            stamp(headers, store_version);
        }
        response
    }

    /// Returns the code.
    pub fn code(&self) -> Code {
        self.0.problem.code
    }
}

/// All codes, for tests that must not miss one.
#[cfg(test)]
pub const CODES: &[Code] = &[
    Code::BarrierIncomplete,
    Code::Compacted,
    Code::Conflict,
    Code::Forbidden,
    Code::InvalidRequest,
    Code::KeyNotFound,
    Code::Lagged,
    Code::LeaseNotFound,
    Code::LockHeld,
    Code::LockNotHeld,
    Code::MethodNotAllowed,
    Code::NoLeader,
    Code::NoSuchRoute,
    Code::NotReady,
    Code::OutcomeUnknown,
    Code::PreconditionFailed,
    Code::QuotaExceeded,
    Code::ShuttingDown,
    Code::Timeout,
    Code::TooLarge,
    Code::TooManyRequests,
    Code::Unavailable,
];

/// Returns the HTTP status, the title and the JSON name of a code.
fn describe_code(code: Code) -> (u16, &'static str, &'static str) {
    match code {
        Code::BarrierIncomplete => (409, "The barrier is not complete", "barrier_incomplete"),
        Code::Compacted => (410, "The revision cannot be read", "compacted"),
        Code::Conflict => (409, "The request conflicts with the state", "conflict"),
        Code::Forbidden => (403, "Not allowed", "forbidden"),
        Code::InvalidRequest => (400, "The request is malformed", "invalid_request"),
        Code::KeyNotFound => (404, "No such key", "key_not_found"),
        Code::Lagged => (503, "The reader is too slow", "lagged"),
        Code::LeaseNotFound => (404, "No such lease", "lease_not_found"),
        Code::LockHeld => (409, "Held by others", "lock_held"),
        Code::LockNotHeld => (404, "Not held", "lock_not_held"),
        Code::MethodNotAllowed => (405, "Method not supported", "method_not_allowed"),
        Code::NoLeader => (503, "No leader", "no_leader"),
        Code::NoSuchRoute => (404, "No such path", "no_such_route"),
        Code::NotReady => (503, "Not ready", "not_ready"),
        Code::OutcomeUnknown => (504, "Outcome unknown", "outcome_unknown"),
        Code::PreconditionFailed => (412, "The precondition did not hold", "precondition_failed"),
        Code::QuotaExceeded => (507, "The store is full", "quota_exceeded"),
        Code::ShuttingDown => (503, "Shutting down", "shutting_down"),
        Code::Timeout => (504, "Not confirmed in time", "timeout"),
        Code::TooLarge => (413, "Too large", "too_large"),
        Code::TooManyRequests => (429, "Too many requests", "too_many_requests"),
        Code::Unavailable | Code::Unknown => (503, "Unavailable", "unavailable"),
    }
}

impl From<RequestError> for ApiError {
    fn from(error: RequestError) -> Self {
        let code = match error {
            RequestError::Forbidden => Code::Forbidden,
            RequestError::NoLeader => Code::NoLeader,
            RequestError::NotReady | RequestError::OldFormat(_) => Code::NotReady,
            RequestError::OutcomeUnknown => Code::OutcomeUnknown,
            RequestError::QuotaExceeded => Code::QuotaExceeded,
            RequestError::Timeout => Code::Timeout,
            RequestError::TooManyRequests => Code::TooManyRequests,
            RequestError::Unavailable(
                UnavailableReason::IdempotencyKeys
                | UnavailableReason::Leases
                | UnavailableReason::Overloaded
                | UnavailableReason::Queue,
            ) => Code::TooManyRequests,
            RequestError::Unavailable(_) => Code::Unavailable,
        };
        Self::new(code, error.to_string())
    }
}

impl From<Denied> for ApiError {
    fn from(denied: Denied) -> Self {
        let mut failure = Self::forbidden(denied.to_string());
        failure.0.problem.rule = denied.rule;
        failure
    }
}

impl From<Removal> for ApiError {
    fn from(removal: Removal) -> Self {
        RequestError::Unavailable(UnavailableReason::Removed(removal)).into()
    }
}

impl From<&StartPhase> for ApiError {
    fn from(phase: &StartPhase) -> Self {
        Self::new(Code::NotReady, format!("this node has no state yet: {}", phase.sentence()))
    }
}

/// Converts a refusal by the state machine. `first` are the oldest holders of a lock, as the API
/// shows them.
impl From<(Refusal, Vec<Place>)> for ApiError {
    fn from((refusal, first): (Refusal, Vec<Place>)) -> Self {
        match refusal {
            Refusal::Compacted { compact_revision } => Self::compacted(compact_revision),
            Refusal::DuplicateKey => Self::invalid("a transaction may not write one key twice"),
            Refusal::Fenced => Self::fenced(),
            Refusal::FutureRevision { revision } => Self::future(revision),
            Refusal::LeaseNotFound { .. } => Self::lease_not_found(),
            Refusal::LeaseOfGrant => Self::lease_of_grant(),
            Refusal::LockHeld { holders } => {
                Self::lock_held(NamedHolders { first, count: holders.len() })
            }
            Refusal::LeasePinned => {
                Self::conflict("the lease belongs to an unmanaged service: see `quorumctl manage`")
            }
            // Supervisors of all versions keep trying after this status.
            Refusal::QueueClosed => Self::unavailable("the service is unmanaged"),
            Refusal::NotHeld => Self::token_not_held(),
            Refusal::PreconditionFailed { mod_revision } => Self::precondition_failed(mod_revision),
            Refusal::OtherMode { token } => Self::conflict(format!(
                "this lease already has a place in the other mode: release its token {token} first"
            )),
            Refusal::IdempotencyKeyReused => Self::idempotency_key_reused(),
            Refusal::RestoreEnded => Self::conflict(
                "nothing was changed, because this restore has stalled, or was overtaken by \
                 another one, by a restart or by other writes: repeat it",
            ),
            Refusal::SlotsDiffer { slots } => Self::conflict(format!(
                "all callers must pass the same number of slots to a lock, and the same count to a \
                 barrier; the others passed {slots}"
            )),
            Refusal::Stale => Self::new(
                Code::Unavailable,
                "the daemon was restarted after it received this request; nothing was applied: \
                 send the request again",
            ),
            Refusal::TooLarge(limit) => match limit {
                Limit::LeaseKeys => {
                    let what = "the number of keys attached to this lease";
                    Self::too_large(what, limits::LEASE_KEYS_MAX, "keys")
                }
                Limit::RestoreLeasedKeys => {
                    let max = limits::RESTORE_LEASED_KEYS_MAX;
                    let what = "the number of keys that are attached to leases or record jobs";
                    Self::too_large(what, max, "keys")
                }
                Limit::TxnDeletes => {
                    let max = limits::ENTRY_CHANGES_MAX;
                    Self::too_large("the number of keys deleted by prefix", max, "keys")
                }
                Limit::TxnReadBytes => {
                    let max = limits::TXN_READ_BYTES_MAX;
                    Self::too_large("the data that the transaction reads", max, "bytes")
                }
                Limit::TxnReadKeys => {
                    let max = limits::TXN_READ_KEYS_MAX;
                    let what =
                        "the number of keys that the transaction reads, including deleted ones,";
                    Self::too_large(what, max, "keys")
                }
            },
        }
    }
}

impl ApiError {
    fn future(revision: Revision) -> Self {
        Self::invalid(format!("\"revision\" is in the future; the newest revision is {revision}"))
    }
}

impl From<QueryError> for ApiError {
    fn from(error: QueryError) -> Self {
        match error {
            QueryError::Compacted { compact_revision } => Self::compacted(compact_revision),
            QueryError::Future { revision } => Self::future(revision),
            QueryError::Skipped { to, .. } => {
                let mut failure = Self::compacted(to);
                failure.0.problem.detail = error.to_string();
                failure
            }
        }
    }
}

impl From<WatchError> for ApiError {
    fn from(error: WatchError) -> Self {
        match error {
            WatchError::Compacted { compact_revision, revision } => {
                let mut failure = Self::watch_compacted(compact_revision);
                failure.0.problem.revision = Some(revision.get());
                failure
            }
        }
    }
}

/// Returns the error for an outcome that does not fit the operation: the `Idempotency-Key` was used
/// for another request before, or an earlier entry has applied the request.
pub fn idempotency_conflict(outcome: &Outcome) -> ApiError {
    match outcome {
        Outcome::Duplicate => RequestError::OutcomeUnknown.into(),
        _ => ApiError::idempotency_key_reused(),
    }
}

#[cfg(test)]
mod tests {
    use quorumd_base::Revision;
    use quorumd_client::messages::{Applied, Code};
    use quorumd_engine::replica::{RequestError, UnavailableReason};
    use quorumd_engine::state::Refusal;

    use super::{ApiError, CODES, describe_code};

    /// Clients rely on this: 503 means that the write was not applied, and only 504 means that it
    /// may have been.
    #[test]
    fn failures_of_writes_say_whether_they_were_applied() {
        for (error, status, code, applied) in [
            (RequestError::Forbidden, 403, Code::Forbidden, Applied::No),
            (RequestError::NoLeader, 503, Code::NoLeader, Applied::No),
            (RequestError::NotReady, 503, Code::NotReady, Applied::No),
            (RequestError::OldFormat(7), 503, Code::NotReady, Applied::No),
            (RequestError::OutcomeUnknown, 504, Code::OutcomeUnknown, Applied::Maybe),
            (RequestError::QuotaExceeded, 507, Code::QuotaExceeded, Applied::No),
            (RequestError::Timeout, 504, Code::Timeout, Applied::Maybe),
            (RequestError::TooManyRequests, 429, Code::TooManyRequests, Applied::No),
            (
                RequestError::Unavailable(UnavailableReason::DiskFull),
                503,
                Code::Unavailable,
                Applied::No,
            ),
        ] {
            let failure = ApiError::from(error).with_applied();
            let response = failure.clone().into_response();
            let problem = failure.into_problem();
            assert_eq!((problem.status, problem.code), (status, code), "{error:?}");
            assert_eq!(problem.applied, Some(applied), "{error:?}");
            assert_eq!(response.status().as_u16(), status, "{error:?}");
            let retry = response.headers().contains_key("retry-after");
            assert_eq!(retry, matches!(status, 429 | 503), "{error:?}");
        }
    }

    #[test]
    fn errors_of_reads_do_not_have_applied() {
        assert_eq!(ApiError::from(RequestError::Timeout).into_problem().applied, None);
    }

    #[test]
    fn the_names_of_codes_are_those_of_their_json() {
        for code in CODES.iter().copied() {
            let json = serde_json::to_string(&code).unwrap();
            assert_eq!(json, format!("\"{}\"", describe_code(code).2));
        }
    }

    #[test]
    fn refusals_carry_what_a_retry_needs() {
        let failed = Refusal::PreconditionFailed { mod_revision: Revision(7) };
        let problem = ApiError::from((failed, Vec::new())).into_problem();
        assert_eq!((problem.status, problem.mod_revision), (412, Some(7)));
        let gone = Refusal::Compacted { compact_revision: Revision(9) };
        let problem = ApiError::from((gone, Vec::new())).into_problem();
        assert_eq!((problem.status, problem.compact_revision), (410, Some(9)));
        let response = ApiError::method_not_allowed("GET, HEAD").into_response();
        assert_eq!(response.headers()["allow"], "GET, HEAD");
    }
}
