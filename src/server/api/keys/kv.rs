//! Handles `/v1/kv`: reads, writes and deletes keys. `kv_list.rs` lists them.

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderName, HeaderValue, Response, StatusCode};
use quorumd_base::{Revision, Span, is_reserved_prefix};
use quorumd_client::messages::{DeleteAnswer, PutAnswer};
use quorumd_engine::state::{Condition, Fence, Operation, Outcome, Record, Selection};
use tokio::time::Instant;

use super::fence;
use super::long_poll::{Awaited, LongPoll, PollEnd};
use crate::api::context::Context;
use crate::api::context::page::count_of;
use crate::api::context::scans::Extent;
use crate::api::context::views::record_view;
use crate::api::rights::permit::{AccessPermit, Requester, read_key, write_key, write_prefix};
use crate::api::rights::reservation;
use crate::sidecar::http::body;
use crate::sidecar::http::params::{self, Freshness, IfNoneMatch, prefers};
use crate::sidecar::http::problem::{ApiError, ApiResult, idempotency_conflict};
use crate::sidecar::http::request::ApiRequest;
use crate::sidecar::http::response::{StoreVersion, etag, json, number, stamp};
use crate::sidecar::http::room::fit;
use crate::sidecar::http::stream::Body;

const CREATE_REVISION: HeaderName = HeaderName::from_static("quorumd-create-revision");
const MOD_REVISION: HeaderName = HeaderName::from_static("quorumd-mod-revision");
const VERSION: HeaderName = HeaderName::from_static("quorumd-version");
const LEASE: HeaderName = HeaderName::from_static("quorumd-lease");
/// The response with a value has more headers than a new map has room for.
const RECORD_HEADERS_MAX: usize = 8;

/// `GET /v1/kv/{key}`
pub(crate) async fn get(context: &Context, request: ApiRequest) -> ApiResult {
    let key = request.key()?;
    let params =
        request.conditional_params(&["consistency", "min_revision", "revision", "wait_after"])?;
    context.check_key(&key)?;
    let none_match = IfNoneMatch::parse(&request.parts.headers)?;
    let at = params.revision("revision")?;
    let wait_after = params.revision("wait_after")?;
    if at.is_some() && wait_after.is_some() {
        return Err(ApiError::invalid("\"revision\" and \"wait_after\" exclude each other"));
    }
    let timeout = params.timeout()?;

    let permit = context.permit(&request.subject, vec![read_key(&key)])?;
    let freshness = params.consistency()?;
    if let Some(after) = wait_after {
        // Boxing keeps the wait from enlarging every read.
        let end = Box::pin(wait(context, &permit, &key, after, freshness, timeout)).await?;

        // The access rules may have changed during the wait.
        context.check(&permit)?;
        if let PollEnd::Unchanged(version) = end {
            let (record, _) = read(context, &key, None)?;
            if record.as_ref().is_none_or(|record| record.mod_revision <= after) {
                return Ok(not_modified(record.as_ref(), version));
            }
        }
    } else {
        context.wait_until_fresh(freshness, timeout).await?;
    }

    let as_json = prefers(&request.parts.headers, "application/json", "application/octet-stream");
    let (record, store_version) = read(context, &key, at)?;
    let Some(record) = record else { return Err(ApiError::key_not_found(store_version)) };
    if none_match.holds(record.mod_revision) {
        return Ok(not_modified(Some(&record), store_version));
    }

    let mut response = if as_json {
        let encode = || json(StatusCode::OK, &record_view(&record), store_version);
        let account = request.account();
        fit(&account, record.value.len(), encode).await?
    } else {
        let mut response = Response::new(Body::full(record.value.clone()));
        response.headers_mut().reserve(RECORD_HEADERS_MAX);
        let media_type = HeaderValue::from_static("application/octet-stream");
        response.headers_mut().insert(CONTENT_TYPE, media_type);
        response
    };
    add_record_headers(&mut response, &record, store_version);
    Ok(response)
}

fn read(
    context: &Context,
    key: &Bytes,
    at: Option<Revision>,
) -> Result<(Option<Record>, StoreVersion), ApiError> {
    let view = context.node.view();
    let mut store_version = StoreVersion::of(&view);
    store_version.revision = at.unwrap_or(store_version.revision);
    Ok((view.machine.get(key, at)?, store_version))
}

/// Waits until the key is changed or deleted after the revision `after`.
async fn wait(
    context: &Context,
    permit: &AccessPermit,
    key: &Bytes,
    after: Revision,
    freshness: Freshness,
    timeout: Span,
) -> Result<PollEnd, ApiError> {
    let poll = LongPoll::begin(context, permit, freshness, timeout).await?;
    let (record, fresh) = read(context, key, None)?;
    let changed = Ok(PollEnd::Changed(fresh));

    // The cluster has not reached this revision, so the caller has it from an earlier cluster.
    if after > fresh.revision && !freshness.local {
        return changed;
    }

    // If the key exists and is unchanged, no event up to `fresh` matters.
    // If it does not exist, it may have been deleted at any revision after `after`.
    let may_be_lost = {
        let machine = &context.node.view().machine;
        after < machine.epoch_revision() || machine.check_not_skipped(after).is_err()
    };
    let from = match record {
        Some(record) if record.mod_revision > after => return changed,
        // The caller may have seen a later value, which a recovery or a rollback has lost.
        Some(record) if record.mod_revision < after && may_be_lost => return changed,
        Some(_) => after.max(fresh.revision),
        None => after,
    };
    poll.until_changed(&Awaited::Key(key.clone()), from, fresh.epoch).await
}

fn not_modified(record: Option<&Record>, store_version: StoreVersion) -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::NOT_MODIFIED;
    match record {
        Some(record) => add_record_headers(&mut response, record, store_version),
        None => stamp(response.headers_mut(), store_version),
    }
    response
}

fn add_record_headers(response: &mut Response<Body>, record: &Record, store_version: StoreVersion) {
    let headers = response.headers_mut();
    stamp(headers, store_version);
    etag(headers, record.mod_revision);
    headers.insert(CREATE_REVISION, number(record.create_revision.get()));
    headers.insert(MOD_REVISION, number(record.mod_revision.get()));
    headers.insert(VERSION, number(record.version));
    if let Some(lease) = record.lease {
        let text = HeaderValue::from_maybe_shared(Bytes::from(lease.to_string()));
        headers.insert(LEASE, text.expect("hexadecimal digits are a legal header"));
    }
}

/// `PUT /v1/kv/{key}`
pub(crate) async fn put(context: &Context, request: ApiRequest) -> ApiResult {
    let key = request.key()?;
    let params = request.conditional_params(&["lease", "lock", "election", "token"])?;
    let fence = fence::parse(&params)?;
    reservation::check_writable_key(context, &key)?;
    let lease = params.lease("lease")?;
    let timeout = params.timeout()?;
    let is_reservation = reservation::name(&key).is_some();
    if is_reservation && lease.is_some() {
        return Err(ApiError::invalid("\"lease\": a reservation cannot be attached to a lease"));
    }
    let condition = params::condition(&request.parts.headers)?;
    let idempotency = request.idempotency()?;

    // The rights are checked before the body is read, so a refused caller takes no memory.
    let wanted = fence::with_right(vec![write_key(&key)], fence.as_deref());
    let permit = context.permit(&request.subject, wanted)?;
    let requester =
        Requester { subject: &request.subject, idempotency: idempotency.as_ref(), timeout };
    let started = Instant::now();
    context.check_attachable(&requester, lease).await?;
    let requester = requester.since(started);

    let value = body::read(request.body, context.options.value_bytes_max, "the value").await?;
    let value = if is_reservation { reservation::canonical(context, &value)? } else { value };

    let operation = Operation::Put { key: key.clone(), value, lease, condition };
    let outcome =
        context.submit_under(fence, &requester, Some(request.caller.uid), operation).await;
    let outcome = outcome.map_err(|error| context.name_reservation(&permit, error))?;

    match context.accepted_outcome(outcome)? {
        Outcome::Put { revision, create_revision, version } => {
            let created = version == 1;
            let body = PutAnswer {
                key,
                revision: revision.get(),
                create_revision: create_revision.get(),
                mod_revision: revision.get(),
                version,
            };
            let status = if created { StatusCode::CREATED } else { StatusCode::OK };
            let mut response = json(status, &body, context.stamp(revision));
            etag(response.headers_mut(), revision);
            Ok(response)
        }
        other => Err(idempotency_conflict(&other)),
    }
}

/// `DELETE /v1/kv/{key}`
pub(crate) async fn delete(context: &Context, request: ApiRequest) -> ApiResult {
    let key = request.key()?;
    let params = request.conditional_params(fence::PARAMETERS)?;
    let fence = fence::parse(&params)?;
    let timeout = params.timeout()?;
    reservation::check_writable_key(context, &key)?;
    if request.parts.headers.contains_key(http::header::IF_NONE_MATCH) {
        return Err(ApiError::invalid("a deletion does not accept \"If-None-Match\""));
    }
    let condition = params::condition(&request.parts.headers)?;
    let wanted = fence::with_right(vec![write_key(&key)], fence.as_deref());
    let permit = context.permit(&request.subject, wanted)?;

    let operation = Operation::Delete { selection: Selection::Key(key), condition };
    remove(context, &request, &permit, operation, fence, timeout).await
}

/// `DELETE /v1/kv?prefix=`
pub(crate) async fn delete_prefix(context: &Context, request: ApiRequest) -> ApiResult {
    if fence::PARAMETERS.iter().any(|name| request.has_param(name)) {
        return Err(ApiError::invalid(
            "the deletion of a prefix cannot be fenced, because it may take several revisions: \
             delete the prefix in a transaction",
        ));
    }
    let params = request.params(&["prefix", "all"])?;
    let timeout = params.timeout()?;
    let all = params.flag("all")?;
    let prefix =
        params.bytes("prefix").ok_or_else(|| ApiError::invalid("\"prefix\" is missing"))?;
    if prefix.is_empty() && !all {
        let detail = "an empty prefix deletes all keys: confirm this with all=true";
        return Err(ApiError::invalid(detail));
    }
    check_prefix(context, &prefix)?;
    if is_reserved_prefix(&prefix) {
        return Err(ApiError::reserved());
    }
    let permit = context.permit(&request.subject, vec![write_prefix(&prefix)])?;
    let count = [count_of(Selection::Prefix(prefix.clone()), None)];
    let started = Instant::now();
    let turn = context.scan_turn(Extent::Keys(&count), timeout).await?;
    let _turn = turn.and_then(|turn| turn.prepay(&context.node.view().machine, &count));

    let timeout = permit.requester(timeout).since(started).timeout;
    let operation =
        Operation::Delete { selection: Selection::Prefix(prefix), condition: Condition::None };
    remove(context, &request, &permit, operation, None, timeout).await
}

async fn remove(
    context: &Context,
    request: &ApiRequest,
    permit: &AccessPermit,
    operation: Operation,
    fence: Option<Box<Fence>>,
    timeout: Span,
) -> ApiResult {
    let idempotency = request.idempotency()?;
    let author = Some(request.caller.uid);
    let outcome = context.node.submit_under(fence, author, operation, idempotency, timeout).await;
    let outcome = outcome.map_err(|error| context.name_reservation(permit, error))?;
    match context.accepted_outcome(outcome)? {
        Outcome::Deleted { deleted, revision } => {
            let response = DeleteAnswer { deleted, revision: revision.get() };
            Ok(json(StatusCode::OK, &response, context.stamp(revision)))
        }
        other => Err(idempotency_conflict(&other)),
    }
}

pub(super) fn check_prefix(context: &Context, prefix: &[u8]) -> Result<(), ApiError> {
    let max = context.options.key_bytes_max;
    if prefix.len() > max { Err(ApiError::too_large("the prefix", max, "bytes")) } else { Ok(()) }
}
