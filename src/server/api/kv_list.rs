//! Handles `GET /v1/kv?prefix=`: one page of keys, or a long poll for all of them.

use bytes::Bytes;
use http::StatusCode;
use quorumd_base::{Epoch, Revision, limits};
use quorumd_client::messages::{ListAnswer, PrefixAnswer, Record as RecordView};
use quorumd_engine::state::{RangeContent, RangeQuery, Record, Selection};
use quorumd_engine::watch::Filter;
use tokio::time::Instant;

use super::http::params::Params;
use super::http::problem::{ApiError, ApiResult};
use super::http::request::ApiRequest;
use super::http::response::{StoreVersion, json};
use super::http::room::fit;
use super::kv::{check_prefix, until_changed};
use super::shared::context::Context;
use super::shared::memory::{MANY_RECORDS, json_bytes};
use super::shared::page::{limit, read_page};
use super::shared::permit::{AccessPermit, read_prefix};
use super::shared::views::record_view;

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
pub(super) async fn list(context: &Context, request: ApiRequest) -> ApiResult {
    let is_poll = request.has_param("wait_after");
    let params = request.params(if is_poll { POLL_PARAMETERS } else { PAGE_PARAMETERS })?;
    let prefix =
        params.bytes("prefix").ok_or_else(|| ApiError::invalid("\"prefix\" is missing"))?;
    check_prefix(context, &prefix)?;
    let permit = context.permit(&request.subject, vec![read_prefix(&prefix)])?;
    let content = match (params.flag("keys_only")?, params.flag("count_only")?) {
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
    if is_poll {
        poll(context, &params, prefix, &permit).await?;
    } else {
        context.wait_until_fresh(params.consistency()?, params.timeout()?).await?;
    }

    // Most lists are short, and need no room for their records.
    let account = request.account();
    let short = RangeQuery { limit: query.limit.min(MANY_RECORDS), ..query.clone() };
    let (mut page, mut store_version) = read_page(context, &short).await?;
    if page.more && page.records.len() == MANY_RECORDS {
        drop(page);
        account.reserve_records(query.limit).await?;
        (page, store_version) = read_page(context, &query).await?;
    }
    if is_poll && page.more {
        let unit = format!("keys, or of {} bytes", limits::PAGE_BYTES_MAX);
        let error = ApiError::too_large("the content of the prefix", limits::LIST_KEYS_MAX, &unit);
        return Err(error.with_advice(Some("poll a longer prefix, or use GET /v1/watch")));
    }

    store_version.revision = page.revision;
    let with_value = content == RangeContent::Records;
    let view = |record: &Record| match with_value {
        true => record_view(record),
        false => RecordView { value: None, ..record_view(record) },
    };
    let list = ListAnswer {
        revision: page.revision.get(),
        count: page.count,
        keys: page.records.iter().map(view).collect(),
        more: page.more,
    };
    let response = PrefixAnswer::new(list, is_poll.then_some(store_version.epoch.get()));
    let estimate = json_bytes(&page.records);
    drop(page);
    Ok(fit(&account, estimate, || json(StatusCode::OK, &response, store_version)).await?)
}

/// Waits for a change after the caller's position, for the timeout, or not at all if the position
/// is not one of this history.
async fn poll(
    context: &Context,
    params: &Params<'_>,
    prefix: Bytes,
    permit: &AccessPermit,
) -> Result<(), ApiError> {
    let after = Revision(params.number("wait_after")?.unwrap_or_default());
    let epoch = params.number("epoch")?.map(Epoch);
    let freshness = params.consistency()?;
    let timeout = params.timeout()?;
    let deadline = Instant::now() + timeout.as_duration();
    context.wait_until_fresh(freshness, timeout).await?;

    // A revision that this node lacks is from another cluster, unless the epoch says otherwise.
    let current = StoreVersion::of(&context.node.view());
    let may_lag = freshness.local && epoch.is_some();
    if after > Revision(0) && (after <= current.revision || may_lag) {
        let epoch = epoch.unwrap_or(current.epoch);
        until_changed(context, permit, Filter::Prefix(prefix), after, epoch, deadline).await;
    }

    // The access rules may have changed during the wait.
    context.check(permit)
}
