//! Lets an agent end the timed locks of its callers, whose clocks and processes only it can see.
//!
//! The agent gives each lock a number, which takes the place of a local caller's process.
//! A member that has granted nothing under that number does nothing, and the lease expires.

use http::Response;
use quorumd_engine::replica::Worker;

use super::protocol::{GRANT_HEADER, read_header};
use crate::api::http::problem::{ApiError, ApiResult};
use crate::api::http::request::ApiRequest;
use crate::api::http::stream::Body;
use crate::api::shared::agent::short_hash;
use crate::api::shared::context::Context;

/// Returns what stands for the process in an agent's request for a timed lock.
pub(in crate::api) fn worker_of(context: &Context, request: &ApiRequest) -> Option<Worker> {
    worker(context, read_header(&request.parts.headers, GRANT_HEADER)?)
}

/// Refuses a `pid` from an agent, which would name a process of another kernel.
pub(in crate::api) fn refuse_pid(context: &Context, request: &ApiRequest) -> Result<(), ApiError> {
    if context.agent.is_some() && request.has_param("pid") {
        return Err(ApiError::invalid("a member accepts no \"pid\" from an agent"));
    }
    Ok(())
}

/// `DELETE /agent/grants/{number}?exited=BOOL`
pub(in crate::api) async fn end(context: &Context, request: ApiRequest) -> ApiResult {
    let has_exited = request.params(&["exited"])?.flag("exited")?;
    let worker = request.rest.parse().ok().and_then(|number| worker(context, number));
    let worker = worker.ok_or_else(ApiError::no_such_route)?;

    context.grants.with_locks(|locks, _, now| locks.end_grants(worker, has_exited, now));
    Ok(Response::new(Body::empty()))
}

/// Local processes are counted from zero, so the highest bit keeps agents from naming one.
fn worker(context: &Context, number: u64) -> Option<Worker> {
    let agent = context.agent.as_ref()?;
    Some(Worker(short_hash(&format!("{} {number}", agent.name)) | 1 << 63))
}
