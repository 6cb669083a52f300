//! Handles `/v1/log`, `/v1/diff` and `/v1/jumps`: shows the history, and forgets former values.

use bytes::Bytes;
use http::StatusCode;
use quorumd_base::{Revision, Span, limits, log};
use quorumd_client::messages::{
    ChangedKey as ChangedView, DiffAnswer, ForgetAnswer, HexId, KeyChange as ChangeView,
    KeyChangeKind, LogAnswer, PrefixChange, PrefixLogAnswer,
};
use quorumd_engine::replica::RequestError;
use quorumd_engine::state::{
    Cause, ChangedKey, DiffReader, FormerState, KeyChange, LogReader, Operation, Outcome, Refusal,
    Selection, StateMachine,
};
use tokio::sync::oneshot;

use super::kv::check_prefix;
use crate::api::context::Context;
use crate::api::context::page::limit;
use crate::api::context::scans::Extent;
use crate::api::context::views::jumps_view;
use crate::api::rights::permit::{read_key, read_prefix};
use crate::node::{Consistency, Node, NodeStatus};
use crate::sidecar::http::params::Params;
use crate::sidecar::http::problem::{ApiError, ApiResult};
use crate::sidecar::http::request::ApiRequest;
use crate::sidecar::http::response::{StoreVersion, json};
use crate::sidecar::http::room::{fit, in_turn};

/// The approximate size of a change in JSON, without its key and value.
const CHANGE_BYTES: usize = 150;

/// `GET /v1/log/{key}`
pub(crate) async fn get(context: &Context, request: ApiRequest) -> ApiResult {
    let account = request.account();
    let key = request.key()?;
    let params = request.params(&["consistency", "min_revision", "limit", "revision"])?;
    context.check_key(&key)?;
    let limit = limit(&params)?;
    let last = params.revision("revision")?;

    context.permit(&request.subject, vec![read_key(&key)])?;
    context.wait_until_fresh(params.consistency()?, params.timeout()?).await?;
    context.node.view().machine.check_not_skipped(last.unwrap_or_default())?;

    let _turn = context.scan_turn(Extent::Unknown, params.timeout()?).await?;
    let encode = || {
        context.render(|view, status| {
            let revision = view.machine.revision();
            let mut log = view.machine.key_log(&key, last.unwrap_or(revision));
            let mut changes = Vec::new();
            let mut bytes = 0;
            while changes.len() < limit
                && bytes < limits::PAGE_BYTES_MAX
                && let Some(change) = log.next()
            {
                bytes += change.record.as_ref().map_or(0, |record| record.value.len());
                changes.push(change_view(&view.machine, status, change));
            }
            LogAnswer { changes, more: log.next().is_some(), revision: revision.get() }
        })
    };
    Ok(in_turn(&account, encode).await)
}

/// `GET /v1/log?prefix=`
pub(crate) async fn get_prefix(context: &Context, request: ApiRequest) -> ApiResult {
    let account = request.account();
    let names = ["prefix", "revision", "start_after", "limit", "consistency", "min_revision"];
    let params = request.params(&names)?;
    let limit = limit(&params)?;
    let last = params.revision("revision")?;
    let start_after = params.bytes("start_after").unwrap_or_default();
    if last.is_none() && !start_after.is_empty() {
        return Err(ApiError::invalid("\"start_after\" needs the \"revision\" of that change"));
    }
    let prefix = readable_prefix(context, &request, &params)?;
    context.wait_until_fresh(params.consistency()?, params.timeout()?).await?;
    context.node.view().machine.check_not_skipped(last.unwrap_or_default())?;
    let turn = context.scan_turn(Extent::Unknown, params.timeout()?).await?;
    account.reserve_records(limit).await?;

    let version = StoreVersion::of(&context.node.view());
    let mut reader = LogReader::new(prefix, last.unwrap_or(version.revision), start_after, limit);
    read_in_steps(context, version, |machine| reader.step(machine)).await?;
    let page = reader.into_page();
    drop(turn);

    let mut response = PrefixLogAnswer::default();
    let estimate = page.bytes + page.items.len() * CHANGE_BYTES;
    let oldest = page.items.last().filter(|_| page.more).map(|(_, change)| change.revision);
    {
        let status = context.node.status();
        let machine = &context.node.view().machine;
        // A history begins with a compaction, even in a new cluster.
        let reached = oldest.unwrap_or(machine.origin_revision().next());
        response.compacted = reached <= machine.compact_revision();
        for (key, change) in page.items {
            response.changes.push(PrefixChange::new(key, change_view(machine, &status, change)));
        }
    }
    response.more = page.more;
    response.revision = version.revision.get();
    Ok(fit(&account, estimate, || json(StatusCode::OK, &response, version)).await?)
}

/// `GET /v1/diff`
pub(crate) async fn diff(context: &Context, request: ApiRequest) -> ApiResult {
    let account = request.account();
    let names = ["prefix", "since", "start_after", "limit", "consistency", "min_revision"];
    let params = request.params(&names)?;
    let limit = limit(&params)?;
    let since = params.number("since")?.map(Revision);
    let since = since.ok_or_else(|| ApiError::invalid("\"since\" is missing"))?;
    let prefix = readable_prefix(context, &request, &params)?;
    context.wait_until_fresh(params.consistency()?, params.timeout()?).await?;
    context.node.view().machine.check_not_skipped(since)?;
    let turn = context.scan_turn(Extent::Unknown, params.timeout()?).await?;
    account.reserve_records(2 * limit).await?;

    let version = StoreVersion::of(&context.node.view());
    let mut reader = DiffReader::new(prefix, since, params.bytes("start_after"), limit);
    read_in_steps(context, version, |machine| reader.step(machine)).await?;
    let (page, unchanged) = reader.into_page();
    drop(turn);

    let mut response = DiffAnswer::default();
    let estimate = page.bytes + page.items.len() * 2 * CHANGE_BYTES;
    {
        let status = context.node.status();
        let machine = &context.node.view().machine;
        response.compacted = since < machine.compact_revision();
        response.evicted = machine.has_evicted_after(since);
        response.epoch_revision = machine.origin_revision().get();
        for ChangedKey { key, former, current } in page.items {
            let mut changed = ChangedView::new(key, change_view(machine, &status, current));
            match former {
                FormerState::Absent => {}
                FormerState::Lost => changed.lost = true,
                FormerState::Set(change) => {
                    changed.former = Some(change_view(machine, &status, change))
                }
            }
            response.keys.push(changed);
        }
    }
    response.unchanged = unchanged;
    response.more = page.more;
    response.revision = version.revision.get();
    Ok(fit(&account, estimate, || json(StatusCode::OK, &response, version)).await?)
}

/// `GET /v1/jumps`
pub(crate) async fn jumps(context: &Context, request: ApiRequest) -> ApiResult {
    let timeout = request.params(&[])?.timeout()?;
    context.node.barrier(Consistency::Linearizable, timeout).await?;

    Ok(context.render(|view, _| jumps_view(&view.machine)))
}

fn readable_prefix(
    context: &Context,
    request: &ApiRequest,
    params: &Params<'_>,
) -> Result<Bytes, ApiError> {
    let prefix =
        params.bytes("prefix").ok_or_else(|| ApiError::invalid("\"prefix\" is missing"))?;
    check_prefix(context, &prefix)?;
    context.permit(&request.subject, vec![read_prefix(&prefix)])?;
    Ok(prefix)
}

/// Calls `step` until it returns true. Releases the view in between, because the replica needs the
/// same lock for every entry.
async fn read_in_steps(
    context: &Context,
    start: StoreVersion,
    mut step: impl FnMut(&StateMachine) -> bool,
) -> Result<(), ApiError> {
    loop {
        {
            let machine = &context.node.view().machine;
            if machine.epoch() != start.epoch {
                return Err(ApiError::unavailable("the store was restored meanwhile: read again"));
            }
            if step(machine) {
                return Ok(());
            }
        }
        tokio::task::yield_now().await;
    }
}

fn change_view(machine: &StateMachine, status: &NodeStatus, change: KeyChange) -> ChangeView {
    let KeyChange { revision, record, author } = change;
    let kind = match (&record, author.map(|author| author.cause)) {
        (None, Some(Cause::LeaseEnded)) => KeyChangeKind::LeaseEnded,
        (None, Some(Cause::LeaseExpired)) => KeyChangeKind::LeaseExpired,
        (None, _) => KeyChangeKind::Delete,
        (Some(_), Some(Cause::Restore)) => KeyChangeKind::Restore,
        // Without an author, a first version may also come from a backup.
        (Some(record), Some(_)) if record.version == 1 => KeyChangeKind::Create,
        (Some(_), _) => KeyChangeKind::Put,
    };
    let sender = author.filter(|author| author.cause != Cause::LeaseExpired);
    ChangeView {
        revision: revision.get(),
        kind,
        lease: record.as_ref().and_then(|record| record.lease).map(|lease| HexId(lease.get())),
        value: record.map(|record| record.value),
        time_ms: author.map(|author| author.at.0),
        node: sender.and_then(|sender| status.recorded_name(machine, sender.node)),
        uid: sender.and_then(|sender| sender.uid),
    }
}

/// `DELETE /v1/log/{key}`
pub(crate) async fn forget_key(context: &Context, request: ApiRequest) -> ApiResult {
    let key = request.key()?;
    let timeout = request.params(&[])?.timeout()?;
    context.check_key(&key)?;
    forget(context, request.caller.uid, Selection::Key(key), timeout).await
}

/// `DELETE /v1/log?prefix=`
pub(crate) async fn forget_prefix(context: &Context, request: ApiRequest) -> ApiResult {
    let params = request.params(&["prefix", "all"])?;
    let prefix =
        params.bytes("prefix").ok_or_else(|| ApiError::invalid("\"prefix\" is missing"))?;
    match (prefix.is_empty(), params.flag("all")?) {
        (false, _) => context.check_key(&prefix)?,
        (true, true) => {}
        (true, false) => {
            let detail =
                "an empty prefix deletes the history of all keys: confirm this with all=true";
            return Err(ApiError::invalid(detail));
        }
    }
    forget(context, request.caller.uid, Selection::Prefix(prefix), params.timeout()?).await
}

async fn forget(context: &Context, uid: u32, selection: Selection, timeout: Span) -> ApiResult {
    let node = &context.node;
    node.barrier(Consistency::Linearizable, timeout).await?;
    let matched = node.view().machine.remembers(&selection);
    let revision = last_change(context, &selection);
    // The journal has no keys.
    let keys = if matches!(selection, Selection::Key(_)) { "a key" } else { "a prefix" };
    let action = format!("erased the history of {keys}, and compacted up to revision {revision}");

    let (sender, result) = oneshot::channel();
    let node = node.clone();
    // A compaction goes on after its caller has left or timed out. If the work ended there, the
    // values would seem to be gone, although the key's log still shows them.
    tokio::spawn(async move {
        let result = erase(&node, revision, &selection, timeout).await;
        let is_unknown = matches!(result, Err(RequestError::OutcomeUnknown));
        // The caller may no longer wait.
        let _ = sender.send(result);
        if is_unknown
            && let Err(error) = erase(&node, revision, &selection, limits::TIMEOUT_MAX).await
        {
            log::warn!(%error, "old values may remain: run `quorumctl forget` again");
        }
    });

    context.accepted_outcome(result.await.unwrap_or(Err(RequestError::OutcomeUnknown))?)?;
    context.node.audit(uid, action).await;
    Ok(context.render(|view, _| {
        let machine = &view.machine;
        ForgetAnswer::new(machine.compact_revision().get(), machine.revision().get(), matched)
    }))
}

/// Erases the old values up to `revision`. Compacts first, because the history must have no holes
/// for those who read or watch it.
async fn erase(
    node: &Node,
    revision: Revision,
    selection: &Selection,
    timeout: Span,
) -> Result<Outcome, RequestError> {
    match node.submit(Operation::Compact { revision }, None, timeout).await? {
        Outcome::Refused(Refusal::Compacted { .. }) => {}
        refused @ Outcome::Refused(_) => return Ok(refused),
        _ => {}
    }
    node.submit(Operation::Forget { selection: selection.clone() }, None, timeout).await
}

/// Returns a revision after which none of the selected keys has changed.
fn last_change(context: &Context, selection: &Selection) -> Revision {
    let machine = &context.node.view().machine;
    let Selection::Key(key) = selection else { return machine.revision() };
    machine.key_log(key, machine.revision()).next().map_or(Revision(0), |change| change.revision)
}
