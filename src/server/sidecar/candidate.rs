//! Reads the candidate and the step of `/v1/lead`, in the same way on members and agents.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD_NO_PAD;
use http::header::RETRY_AFTER;
use http::{HeaderValue, Response};
use quorumd_engine::replica::Step;
use ring::digest::{SHA256, digest};

use super::http::params::Params;
use super::http::problem::ApiError;
use super::http::stream::Body;
use crate::host::{Caller, ProcessIdentity};

/// The parameters of a request for a step. `DELETE` accepts them too, so that one URL serves both.
pub(crate) const PARAMETERS: &[&str] = &["for", "id", "pid", "ttl", "value", "wait"];

/// Returns the step that `for` and `ttl` request.
pub(crate) fn requested_step(params: &Params<'_>) -> Result<Step, ApiError> {
    let step = params.length()?.map(Step::of).ok_or_else(|| {
        ApiError::invalid("the query must give the length of a step, as in ?for=5s")
    })?;
    let Some(ttl) = params.duration("ttl")? else { return Ok(step) };
    step.with_ttl(ttl).ok_or_else(|| {
        let least = step.least_ttl().as_micros().div_ceil(1_000);
        ApiError::invalid(format!(
            "with this \"for\", \"ttl\" must be from {least}ms to 24h: it needs at least 2s, and \
             1.2 times the step"
        ))
    })
}

/// Returns the refusal that ends a `wait` early.
pub(crate) fn repeat_now() -> Response<Body> {
    let refusal = ApiError::step_refused("the wait is over: send the request again now");
    let mut response = refusal.with_applied().into_response();
    response.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("0"));
    response
}

/// The result is stored, so a new version must compute the same one to keep the leader.
pub(crate) fn identity(caller: &Caller, name: &str, id: Option<&str>) -> Result<String, ApiError> {
    // The calling process is no substitute, because all its threads would lead together.
    let Some(id) = id else {
        return Err(ApiError::invalid(
            "\"id\" is missing: give each process, thread or task that competes a random text, \
             which it sends with all its requests, as in ?for=5s&id=RANDOM",
        ));
    };

    // A clone of this host runs the same scripts with the same ids, but on another kernel.
    let kernel = ProcessIdentity::current_kernel();
    let all = format!("{kernel} {} {} {name} id {id}", caller.uid, name.len());
    Ok(BASE64_STANDARD_NO_PAD.encode(digest(&SHA256, all.as_bytes())))
}
