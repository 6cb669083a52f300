//! Handles `/v1/log`: shows who changed a key, and forgets former values.

use quorumd_base::{Feature, Revision, Span, limits, log};
use quorumd_client::messages::{
    ForgetAnswer, HexId, KeyChange as ChangeView, KeyChangeKind, LogAnswer,
};
use quorumd_engine::replica::RequestError;
use quorumd_engine::state::{Cause, KeyChange, Operation, Outcome, Refusal, Selection};
use tokio::sync::oneshot;

use super::http::problem::{ApiError, ApiResult};
use super::http::request::ApiRequest;
use super::http::room::in_turn;
use super::shared::context::Context;
use super::shared::page::limit;
use super::shared::permit::read_key;
use super::shared::views::node_name;
use crate::node::{Consistency, Node, NodeStatus};

/// `GET /v1/log/{key}`
pub(super) async fn get(context: &Context, request: ApiRequest) -> ApiResult {
    let account = request.account();
    let key = request.key()?;
    let params = request.params(&["consistency", "min_revision", "limit", "revision"])?;
    context.check_key(&key)?;
    let limit = limit(&params)?;
    let last = params.revision("revision")?;

    context.permit(&request.subject, vec![read_key(&key)])?;
    context.wait_until_fresh(params.consistency()?, params.timeout()?).await?;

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
                changes.push(change_view(status, change));
            }
            LogAnswer { changes, more: log.next().is_some(), revision: revision.get() }
        })
    };
    Ok(in_turn(&account, encode).await)
}

fn change_view(status: &NodeStatus, change: KeyChange) -> ChangeView {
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
        node: sender.and_then(|sender| node_name(status, sender.node)),
        uid: sender.and_then(|sender| sender.uid),
    }
}

/// `DELETE /v1/log/{key}`
pub(super) async fn forget_key(context: &Context, request: ApiRequest) -> ApiResult {
    let key = request.key()?;
    let timeout = request.params(&[])?.timeout()?;
    context.check_key(&key)?;
    forget(context, Selection::Key(key), timeout).await
}

/// `DELETE /v1/log?prefix=`
pub(super) async fn forget_prefix(context: &Context, request: ApiRequest) -> ApiResult {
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
    forget(context, Selection::Prefix(prefix), params.timeout()?).await
}

async fn forget(context: &Context, selection: Selection, timeout: Span) -> ApiResult {
    let node = &context.node;
    node.barrier(Consistency::Linearizable, timeout).await?;
    let matched = Some(node.view().machine.remembers(&selection));
    let revision = last_change(context, &selection);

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
    Ok(context.render(|view, _| ForgetAnswer {
        matched,
        compact_revision: view.machine.compact_revision().get(),
        revision: view.machine.revision().get(),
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
    let compacted = match node.submit(Operation::Compact { revision }, None, timeout).await? {
        Outcome::Refused(Refusal::Compacted { .. }) => Outcome::Done { revision },
        refused @ Outcome::Refused(_) => return Ok(refused),
        outcome => outcome,
    };
    if !Feature::RetainedVersions.is_in(node.view().machine.format()) {
        return Ok(compacted);
    }
    node.submit(Operation::Forget { selection: selection.clone() }, None, timeout).await
}

/// Returns a revision after which none of the selected keys has changed.
fn last_change(context: &Context, selection: &Selection) -> Revision {
    let machine = &context.node.view().machine;
    let Selection::Key(key) = selection else { return machine.revision() };
    machine.key_log(key, machine.revision()).next().map_or(Revision(0), |change| change.revision)
}
