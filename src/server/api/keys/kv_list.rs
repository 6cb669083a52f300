//! Handles `GET /v1/kv?prefix=`: one page of keys, or a long poll for all of them.

use std::slice;

use http::StatusCode;
use quorumd_base::limits;
use quorumd_client::messages::{ListAnswer, Record as RecordView};
use quorumd_engine::state::{Page, RangeContent, RangeQuery, Record, Selection};

use super::kv::check_prefix;
use super::long_poll::{self, Awaited};
use crate::api::context::Context;
use crate::api::context::page::{limit, read_page};
use crate::api::context::scans::Extent;
use crate::api::context::views::record_view;
use crate::api::rights::permit::read_prefix;
use crate::api::tables::poll_cache::{Encoded, Polled};
use crate::sidecar::http::memory::{Account, MANY_RECORDS, json_bytes};
use crate::sidecar::http::problem::{ApiError, ApiResult};
use crate::sidecar::http::request::ApiRequest;
use crate::sidecar::http::response::{StoreVersion, encode, encoded_json, json};
use crate::sidecar::http::room::fit;

const PAGE_PARAMETERS: &[&str] = &[
    "prefix",
    "limit",
    "start_after",
    "keys_only",
    "count_only",
    "revision",
    "consistency",
    "min_revision",
];
/// A long poll returns all current keys, so nothing may select a part of them.
const POLL_PARAMETERS: &[&str] =
    &["prefix", "wait_after", "epoch", "keys_only", "consistency", "min_revision"];

/// `GET /v1/kv?prefix=`
pub(crate) async fn list(context: &Context, request: ApiRequest) -> ApiResult {
    let is_poll = request.has_param("wait_after");
    let params = request.params(if is_poll { POLL_PARAMETERS } else { PAGE_PARAMETERS })?;
    let prefix =
        params.bytes("prefix").ok_or_else(|| ApiError::invalid("\"prefix\" is missing"))?;
    check_prefix(context, &prefix)?;
    let permit = context.permit(&request.subject, vec![read_prefix(&prefix)])?;
    let keys_only = params.flag("keys_only")?;
    let content = match (keys_only, params.flag("count_only")?) {
        (_, true) => RangeContent::Count,
        (true, false) => RangeContent::Keys,
        (false, false) => RangeContent::Records,
    };
    let query = RangeQuery {
        selection: Selection::Prefix(prefix.clone()),
        start_after: params.bytes("start_after"),
        limit: if is_poll { limits::LIST_KEYS_MAX } else { limit(&params)? },
        bytes_max: limits::PAGE_BYTES_MAX,
        at: params.revision("revision")?,
        content,
    };

    let account = request.account();
    if is_poll {
        let awaited = Awaited::Prefix(prefix.clone());
        let oldest = long_poll::wait(context, &params, &awaited, &permit).await?;
        return respond_to_poll(context, &account, &query, Polled { prefix, keys_only }, oldest)
            .await;
    }

    context.wait_until_fresh(params.consistency()?, params.timeout()?).await?;
    let turn = context.scan_turn(Extent::Keys(slice::from_ref(&query)), params.timeout()?).await?;
    let (page, version) = read(context, &account, &query).await?;
    drop(turn);

    let estimate = json_bytes(&page.records);
    let response = list_view(page, content);
    Ok(fit(&account, estimate, || json(StatusCode::OK, &response, version)).await?)
}

/// Responds with all keys of the prefix. The polls that one change wakes share the body.
async fn respond_to_poll(
    context: &Context,
    account: &Account,
    query: &RangeQuery,
    polled: Polled,
    oldest: StoreVersion,
) -> ApiResult {
    let cache = &context.poll_cache;
    let respond = |Encoded { body, version }| encoded_json(StatusCode::OK, body, version);
    let mut shared = cache.get(&polled, oldest);
    let mut turn = None;
    if shared.is_none() {
        let extent = Extent::Keys(slice::from_ref(query));
        turn = context.scan_turn(extent, limits::TIMEOUT_DEFAULT).await?;
        // The poll that had the turn before may have read the same keys.
        shared = cache.get(&polled, oldest);
    }
    if let Some(shared) = shared {
        drop(turn);
        return Ok(fit(account, shared.body.len(), || respond(shared.clone())).await?);
    }

    let (page, version) = read(context, account, query).await?;
    drop(turn);
    if page.more {
        let rest = format!(
            "keys, or of {} bytes: poll a longer prefix, or use GET /v1/watch",
            limits::PAGE_BYTES_MAX
        );
        return Err(ApiError::too_large("the content of the prefix", limits::LIST_KEYS_MAX, &rest));
    }

    let estimate = json_bytes(&page.records);
    let mut response = list_view(page, query.content);
    response.epoch = Some(version.epoch.get());
    let encode_and_keep = || {
        let encoded = Encoded { body: encode(&response), version };
        cache.keep(&polled, &encoded);
        encoded
    };
    // Another poll may have encoded the response while this one read the keys or waited for room.
    let encoded = || respond(cache.get(&polled, oldest).unwrap_or_else(encode_and_keep));
    Ok(fit(account, estimate, encoded).await?)
}

/// Reads a page, and returns it with its version.
async fn read(
    context: &Context,
    account: &Account,
    query: &RangeQuery,
) -> Result<(Page, StoreVersion), ApiError> {
    // Most lists are short, and need no room for their records.
    let short = RangeQuery { limit: query.limit.min(MANY_RECORDS), ..query.clone() };
    let (mut page, mut version) = read_page(context, &short).await?;
    if page.more && page.records.len() == MANY_RECORDS {
        drop(page);
        account.reserve_records(query.limit).await?;
        (page, version) = read_page(context, query).await?;
    }
    version.revision = page.revision;
    Ok((page, version))
}

fn list_view(page: Page, content: RangeContent) -> ListAnswer {
    let view = |record: &Record| match content {
        RangeContent::Records => record_view(record),
        _ => RecordView { value: None, ..record_view(record) },
    };
    let keys = page.records.iter().map(view).collect();
    ListAnswer::new(page.revision.get(), page.count, keys, page.more)
}
