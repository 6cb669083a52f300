//! Maps errors to a code of gRPC, and to the text that etcd's clients compare.
//!
//! A client may repeat a request after `Unavailable`, also a write. So a write whose outcome is
//! unknown ends with `DeadlineExceeded` instead.

use std::borrow::Cow;

use http::{Response, StatusCode};
use quorumd_base::log;
use quorumd_client::messages::Code as ApiCode;
use quorumd_engine::replica::RequestError;
use quorumd_engine::state::{Outcome, QueryError, Refusal};
use serde_json::json;
use tonic::body::Body;
use tonic::{Code, Status};

use super::json::json_response;
use crate::sidecar::http::memory::NoRoom;
use crate::sidecar::http::problem::ApiError;

/// Maximum length of an error that quotes a part of the request.
const TEXT_CHARS_MAX: usize = 1_000;

/// The error of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Fault {
    pub(crate) code: Code,
    pub(crate) text: Cow<'static, str>,
}

const fn fault(code: Code, text: &'static str) -> Fault {
    Fault { code, text: Cow::Borrowed(text) }
}

pub(crate) const RESPONSE_TOO_LARGE: Fault =
    fault(Code::InvalidArgument, "etcdserver: the response would exceed 64 MiB: use a limit");
pub(crate) const AUTH_OFF: Fault =
    fault(Code::FailedPrecondition, "etcdserver: authentication is not enabled");
pub(super) const BEYOND_GRPC: Fault =
    fault(Code::ResourceExhausted, "etcdserver: the response would exceed 4 GiB");
pub(crate) const COMPACTED: Fault =
    fault(Code::OutOfRange, "etcdserver: mvcc: required revision has been compacted");
pub(crate) const CORRUPT: Fault = fault(Code::DataLoss, "etcdserver: corrupt cluster");
pub(super) const DUPLICATE_KEY: Fault =
    fault(Code::InvalidArgument, "etcdserver: duplicate key given in txn request");
pub(crate) const FUTURE_REVISION: Fault =
    fault(Code::OutOfRange, "etcdserver: mvcc: required revision is a future revision");
pub(crate) const KEY_EMPTY: Fault = fault(Code::InvalidArgument, "etcdserver: key is not provided");
pub(crate) const KEY_NOT_FOUND: Fault = fault(Code::InvalidArgument, "etcdserver: key not found");
pub(crate) const LEADER_MISSING: Fault = fault(Code::Unknown, "\"leader\" field must be provided");
pub(crate) const LEASE_EXISTS: Fault =
    fault(Code::FailedPrecondition, "etcdserver: lease already exists");
pub(crate) const LEASE_GIVEN: Fault = fault(Code::InvalidArgument, "etcdserver: lease is provided");
pub(crate) const LEASE_NOT_FOUND: Fault =
    fault(Code::NotFound, "etcdserver: requested lease not found");
pub(crate) const LEASE_TOO_LONG: Fault = fault(Code::OutOfRange, "etcdserver: too large lease TTL");
pub(crate) const MEMBER_NOT_FOUND: Fault = fault(Code::NotFound, "etcdserver: member not found");
pub(crate) const NOT_ELECTED: Fault = fault(Code::Unknown, "election: not leader");
pub(crate) const NOT_LEARNER: Fault =
    fault(Code::FailedPrecondition, "etcdserver: can only promote a learner member");
pub(crate) const NO_LEADER: Fault = fault(Code::Unavailable, "etcdserver: no leader");
pub(crate) const NOBODY_ELECTED: Fault = fault(Code::Unknown, "election: no leader");
pub(crate) const PERMISSION_DENIED: Fault =
    fault(Code::PermissionDenied, "etcdserver: permission denied");
pub(crate) const STOPPED: Fault = fault(Code::Unavailable, "etcdserver: server stopped");
pub(crate) const TIMED_OUT: Fault = fault(Code::DeadlineExceeded, "etcdserver: request timed out");
pub(crate) const TOO_LARGE: Fault =
    fault(Code::InvalidArgument, "etcdserver: request is too large");
pub(crate) const TOO_MANY_OPERATIONS: Fault =
    fault(Code::InvalidArgument, "etcdserver: too many operations in txn request");
pub(super) const TOO_MANY_REQUESTS: Fault =
    fault(Code::ResourceExhausted, "etcdserver: too many requests");
pub(crate) const STORE_FULL: Fault =
    fault(Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded");
pub(crate) const URL_EXISTS: Fault =
    fault(Code::FailedPrecondition, "etcdserver: Peer URLs already exists");
pub(crate) const URL_INVALID: Fault =
    fault(Code::InvalidArgument, "etcdserver: given member URLs are invalid");
pub(crate) const VALUE_GIVEN: Fault = fault(Code::InvalidArgument, "etcdserver: value is provided");
pub(crate) const WEB_PAGE: Fault = fault(Code::PermissionDenied, "web pages may not use this port");

impl Fault {
    /// The request is malformed.
    pub(crate) fn invalid(text: impl Into<Cow<'static, str>>) -> Self {
        let text: Cow<'_, str> = text.into();
        Self { code: Code::InvalidArgument, text: text.chars().take(TEXT_CHARS_MAX).collect() }
    }

    /// This daemon does not offer the request. `text` says what to use instead.
    pub(crate) fn unsupported(text: &'static str) -> Self {
        fault(Code::Unimplemented, text)
    }

    /// Returns the error of a request that changes nothing. A client may then always repeat it.
    pub(crate) fn of_read(self) -> Self {
        match self.code {
            Code::DeadlineExceeded => Self { code: Code::Unavailable, ..self },
            _ => self,
        }
    }

    /// Returns the error of a request that has written already, with a code after which no client
    /// repeats it.
    pub(crate) fn after_write(self) -> Self {
        let text =
            format!("the request has changed keys, but its response cannot be sent: {}", self.text);
        Self { code: Code::FailedPrecondition, text: text.into() }
    }

    /// Returns the response of the JSON gateway.
    pub(crate) fn into_json(self) -> Response<Body> {
        let code = self.code as i32;
        let message = json!(self.text);
        let text = format!(r#"{{"error":{message},"code":{code},"message":{message}}}"#);
        json_response(http_status(self.code), text.into())
    }

    /// Returns the last message of a stream of the JSON gateway.
    pub(crate) fn to_message(&self) -> String {
        let code = self.code as i32;
        json!({ "error": { "grpc_code": code, "code": code, "message": self.text } }).to_string()
    }
}

/// Returns the HTTP status for a code of gRPC, as etcd's gateway does.
pub(crate) fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
            StatusCode::BAD_REQUEST
        }
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

impl From<Fault> for Status {
    fn from(fault: Fault) -> Self {
        Self::new(fault.code, fault.text)
    }
}

impl From<Status> for Fault {
    fn from(status: Status) -> Self {
        Self { code: status.code(), text: status.message().to_owned().into() }
    }
}

impl From<NoRoom> for Fault {
    fn from(_: NoRoom) -> Self {
        TOO_MANY_REQUESTS
    }
}

impl From<RequestError> for Fault {
    fn from(error: RequestError) -> Self {
        ApiError::from(error).into()
    }
}

impl From<ApiError> for Fault {
    fn from(error: ApiError) -> Self {
        let problem = error.into_problem();
        let other = |code| Self { code, text: format!("etcdserver: {}", problem.detail).into() };
        match problem.code {
            ApiCode::Compacted => COMPACTED,
            ApiCode::Forbidden => PERMISSION_DENIED,
            ApiCode::InvalidRequest => other(Code::InvalidArgument),
            ApiCode::LeaseNotFound => LEASE_NOT_FOUND,
            ApiCode::NoLeader => NO_LEADER,
            ApiCode::OutcomeUnknown | ApiCode::Timeout => TIMED_OUT,
            ApiCode::QuotaExceeded => STORE_FULL,
            ApiCode::ShuttingDown => STOPPED,
            ApiCode::TooLarge => TOO_LARGE,
            ApiCode::TooManyRequests => TOO_MANY_REQUESTS,
            ApiCode::Lagged | ApiCode::NotReady | ApiCode::Unavailable => other(Code::Unavailable),
            _ => other(Code::FailedPrecondition),
        }
    }
}

impl From<QueryError> for Fault {
    fn from(error: QueryError) -> Self {
        match error {
            QueryError::Compacted { .. } | QueryError::Skipped { .. } => COMPACTED,
            QueryError::Future { .. } => FUTURE_REVISION,
        }
    }
}

impl From<Refusal> for Fault {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Compacted { .. } => COMPACTED,
            Refusal::DuplicateKey => DUPLICATE_KEY,
            Refusal::FutureRevision { .. } => FUTURE_REVISION,
            refusal => ApiError::from((refusal, Vec::new())).into(),
        }
    }
}

/// Returns the outcome, or an error if the state machine refused the operation.
pub(crate) fn accepted(outcome: Outcome) -> Result<Outcome, Fault> {
    match outcome {
        Outcome::Refused(refusal) => Err(refusal.into()),
        outcome => Ok(outcome),
    }
}

/// Returns the error for an outcome that does not fit the operation. There is none, because etcd's
/// requests have no idempotency keys.
pub(crate) fn unexpected(outcome: &Outcome) -> Fault {
    log::error!(
        ?outcome,
        "a request to the etcd-compatible API got the outcome of a different request"
    );
    TIMED_OUT
}
