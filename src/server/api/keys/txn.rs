//! Handles `POST /v1/txn` and `POST /v1/compact`.

use http::StatusCode;
use quorumd_base::{Feature, LeaseId, Revision, is_reserved_prefix, limits};
use quorumd_client::messages::{
    CompactAnswer, CompactRequest, Compare as CompareView, CompareOp as CompareOpView, Field,
    Operand, Target, TxnAnswer, TxnOperation as OperationView, TxnRequest, TxnResult as ResultView,
};
use quorumd_engine::replica::RequestError;
use quorumd_engine::state::{
    Compare, CompareField, CompareOp, Fence, Operation, Outcome, RangeQuery, Refusal, Selection,
    Txn, TxnOperation, TxnResult,
};
use tokio::time::Instant;

use super::fence;
use crate::api::context::Context;
use crate::api::context::page::{count_keys, count_of};
use crate::api::context::scans::Extent;
use crate::api::context::views::record_view;
use crate::api::rights::permit::{Requester, read_key, write_key};
use crate::host::{RequiredRight, Subject};
use crate::node::Consistency;
use crate::sidecar::http::memory::json_bytes;
use crate::sidecar::http::problem::{ApiError, ApiResult, idempotency_conflict};
use crate::sidecar::http::request::ApiRequest;
use crate::sidecar::http::response::json;
use crate::sidecar::http::room::fit;
use crate::sidecar::http::{body, params};

/// `POST /v1/txn`
pub(crate) async fn txn(context: &Context, request: ApiRequest) -> ApiResult {
    let params = request.params(fence::PARAMETERS)?;
    let fence = fence::parse(&params)?;
    let timeout = params.timeout()?;
    let idempotency = request.idempotency()?;
    let account = request.account();
    let payload: TxnRequest =
        body::non_null_json(request.body, context.options.request_bytes_max).await?;
    let txn = read(context, payload)?;

    refuse_guard_of_writer(context, &request.subject, &txn)?;
    let (wanted, leases) = required_access(&txn);
    let permit = context.permit(&request.subject, fence::with_right(wanted, fence.as_deref()))?;
    let requester =
        Requester { subject: &request.subject, idempotency: idempotency.as_ref(), timeout };
    let started = Instant::now();
    context.check_attachable(&requester, leases).await?;

    let patience = requester.since(started).timeout;
    let prefixes = prefixes_of(&txn);
    let turn = context.scan_turn(Extent::Keys(&prefixes), patience).await?;
    account.reserve_records(count_reads(context, &txn).await).await?;
    let turn = turn.and_then(|turn| turn.prepay(&context.node.view().machine, &prefixes));

    let writes = txn.writes();
    // Only a request with an idempotency key can receive a stored response.
    let reads = idempotency.is_some().then(|| reads_of(&txn));
    let outcome = run_txn(context, &requester.since(started), txn, fence).await;
    drop(turn);
    let outcome = outcome.map_err(|error| context.name_reservation(&permit, error))?;

    match context.accepted_outcome(outcome)? {
        Outcome::Txn { results, .. }
            if reads.as_ref().is_some_and(|it| !has_read_only(&results, it)) =>
        {
            Err(ApiError::idempotency_key_reused())
        }
        Outcome::Txn { succeeded, revision, results } => {
            let estimate: usize = results.iter().map(result_bytes).sum();
            let result = |result| result_view(result, revision);
            let results = results.into_iter().map(result).collect::<Option<_>>();
            // This API has no nested transactions.
            let results =
                results.ok_or_else(|| idempotency_conflict(&Outcome::Done { revision }))?;
            let response = TxnAnswer { succeeded, revision: revision.get(), results };

            let store_version = context.stamp(revision);
            account.release_body();
            match fit(&account, estimate, || json(StatusCode::OK, &response, store_version)).await {
                // A 429 would say that nothing was written.
                Err(_) if writes => Err(RequestError::OutcomeUnknown.into()),
                response => Ok(response?),
            }
        }
        other => Err(idempotency_conflict(&other)),
    }
}

/// Refuses a put that is guarded by its key's lease, if the caller may write the key but not read
/// it. Logs no warning, because `quorumctl put` tries this first, and then sends a plain `PUT`.
fn refuse_guard_of_writer(context: &Context, subject: &Subject, txn: &Txn) -> Result<(), ApiError> {
    if let [Compare { keys, field: CompareField::Lease(LeaseId(0)), .. }] = &txn.compares[..]
        && let ([TxnOperation::Put { key, .. }], []) = (&txn.then[..], &txn.or_else[..])
        && keys.contains(key)
        && context.may(subject, write_key(key))
        && !context.may(subject, read_key(key))
    {
        return Err(ApiError::forbidden("the comparison needs the right to read its key"));
    }
    Ok(())
}

/// Returns how many records a transaction may return.
async fn count_reads(context: &Context, txn: &Txn) -> usize {
    let mut records = 0;
    for selection in reads_of(txn) {
        records += count_keys(context, selection, None).await;
        if records >= limits::TXN_READ_KEYS_MAX {
            return limits::TXN_READ_KEYS_MAX;
        }
    }
    records
}

/// Returns a count of each prefix that a transaction may read or delete.
fn prefixes_of(txn: &Txn) -> Vec<RangeQuery> {
    let counts = txn.then.iter().chain(&txn.or_else).filter_map(|operation| match operation {
        TxnOperation::Get(keys @ Selection::Prefix(_))
        | TxnOperation::Delete(keys @ Selection::Prefix(_)) => Some(count_of(keys.clone(), None)),
        _ => None,
    });
    counts.collect()
}

fn result_bytes(result: &TxnResult) -> usize {
    if let TxnResult::Got(records) = result { json_bytes(records) } else { 0 }
}

fn reads_of(txn: &Txn) -> Vec<Selection> {
    let reads = txn.then.iter().chain(&txn.or_else).filter_map(|operation| match operation {
        TxnOperation::Get(selection) => Some(selection.clone()),
        _ => None,
    });
    reads.collect()
}

/// Returns true if the results contain only keys that the request reads. A stored response can come
/// from a process with other rights, and a fingerprint can be forged.
fn has_read_only(results: &[TxnResult], reads: &[Selection]) -> bool {
    results.iter().all(|result| match result {
        TxnResult::Got(records) => {
            reads.iter().any(|read| records.iter().all(|record| read.contains(&record.key)))
        }
        TxnResult::Deleted(_) | TxnResult::Put { .. } | TxnResult::Txn { .. } => true,
    })
}

/// Runs a transaction that was checked. One that only reads needs no log entry and no idempotency
/// key. If it is repeated, it reads again.
async fn run_txn(
    context: &Context,
    requester: &Requester<'_>,
    txn: Txn,
    fence: Option<Box<Fence>>,
) -> Result<Outcome, ApiError> {
    if txn.writes() {
        let author = Some(requester.subject.uid());
        return context.submit_under(fence, requester, author, Operation::Txn(txn)).await;
    }
    context.node.barrier(Consistency::Linearizable, requester.timeout).await?;
    let machine = &context.node.view().machine;
    if fence.is_some_and(|fence| !machine.holds(&fence)) {
        return Ok(Outcome::Refused(Refusal::Fenced));
    }
    Ok(machine.read_txn(&txn))
}

/// Returns the maximum length of a list in a transaction. Every member must be able to decode it.
fn operations_max(context: &Context) -> usize {
    let configured = context.options.txn_operations_max;
    match Feature::LargeTxns.is_in(context.node.view().machine.format()) {
        true => configured,
        false => configured.min(limits::TXN_OPERATIONS_MAX),
    }
}

fn read(context: &Context, request: TxnRequest) -> Result<Txn, ApiError> {
    let max = operations_max(context);
    let lists = [
        ("\"if\"", request.compares.len()),
        ("\"then\"", request.then.len()),
        ("\"else\"", request.or_else.len()),
    ];
    if let Some((name, _)) = lists.into_iter().find(|(_, length)| *length > max) {
        return Err(ApiError::too_large(name, max, "operations"));
    }
    let compares = request.compares.into_iter().map(|compare| read_compare(context, compare));
    let operations = |list: Vec<OperationView>| {
        let operations = list.into_iter().map(|operation| read_operation(context, operation));
        operations.collect::<Result<Vec<_>, _>>()
    };
    Ok(Txn {
        compares: compares.collect::<Result<_, _>>()?,
        then: operations(request.then)?,
        or_else: operations(request.or_else)?,
    })
}

/// Returns all accesses that a transaction may need, for both of its lists, and the leases that it
/// attaches keys to.
pub(crate) fn required_access(txn: &Txn) -> (Vec<RequiredRight>, Vec<LeaseId>) {
    let mut wanted = Vec::new();
    let mut leases = Vec::new();
    collect_access(txn, &mut wanted, &mut leases);
    if wanted.is_empty() {
        // The transaction accesses no key, but it still costs the leader a confirmation.
        wanted.push(RequiredRight::Lease);
    }
    (wanted, leases)
}

/// A comparison reveals something about its keys, so it needs read access.
fn collect_access(txn: &Txn, wanted: &mut Vec<RequiredRight>, leases: &mut Vec<LeaseId>) {
    let compared = |compare: &Compare| RequiredRight::Read(compare.keys.key_range());
    wanted.extend(txn.compares.iter().map(compared));
    for operation in txn.then.iter().chain(&txn.or_else) {
        match operation {
            TxnOperation::Delete(selection) => {
                wanted.push(RequiredRight::Write(selection.key_range()));
            }
            TxnOperation::Get(selection) => wanted.push(RequiredRight::Read(selection.key_range())),
            TxnOperation::Put { key, lease, .. } => {
                leases.extend(*lease);
                wanted.push(write_key(key));
            }
            TxnOperation::Txn(txn) => collect_access(txn, wanted, leases),
        }
    }
}

fn read_compare(context: &Context, compare: CompareView) -> Result<Compare, ApiError> {
    context.check_key(&compare.key)?;
    let field = match (compare.field, compare.value) {
        (Field::CreateRevision, Operand::Number(number)) => {
            CompareField::CreateRevision(Revision(number))
        }
        (Field::ModRevision, Operand::Number(number)) => {
            CompareField::ModRevision(Revision(number))
        }
        (Field::Version, Operand::Number(number)) => CompareField::Version(number),
        (Field::Lease, Operand::Bytes(text)) => {
            CompareField::Lease(params::lease_id(&text, "value")?)
        }
        (Field::Lease, Operand::Number(0)) => CompareField::Lease(LeaseId(0)),
        (Field::Value, Operand::Bytes(value)) => {
            context.check_value(&value)?;
            CompareField::Value(value)
        }
        (Field::Value, Operand::Number(_)) => {
            return Err(ApiError::invalid("\"value\" must be a string when values are compared"));
        }
        (Field::Lease, Operand::Number(_)) => {
            return Err(ApiError::invalid(
                "\"value\" must be an id string when leases are compared",
            ));
        }
        (_, Operand::Bytes(_)) => {
            return Err(ApiError::invalid(
                "\"value\" must be a number when revisions are compared",
            ));
        }
    };

    let op = match compare.op {
        CompareOpView::Equal => CompareOp::Equal,
        CompareOpView::Greater => CompareOp::Greater,
        CompareOpView::Less => CompareOp::Less,
        CompareOpView::NotEqual => CompareOp::NotEqual,
    };
    Ok(Compare { keys: Selection::Key(compare.key), field, op })
}

fn read_operation(context: &Context, operation: OperationView) -> Result<TxnOperation, ApiError> {
    match operation {
        OperationView::Delete(target) => {
            match &target {
                Target::Key(key) => context.check_written_key(key)?,
                Target::Prefix(prefix) if is_reserved_prefix(prefix) => {
                    return Err(ApiError::reserved());
                }
                Target::Prefix(prefix) if prefix.is_empty() => {
                    return Err(ApiError::invalid(
                        "a transaction may not delete an empty \"prefix\"",
                    ));
                }
                Target::Prefix(prefix) => context.check_key(prefix)?,
            }
            Ok(TxnOperation::Delete(selection(target)))
        }
        OperationView::Get(target) => {
            let (Target::Key(bytes) | Target::Prefix(bytes)) = &target;
            match matches!(target, Target::Prefix(_)) && bytes.is_empty() {
                true => {}
                false => context.check_key(bytes)?,
            }
            Ok(TxnOperation::Get(selection(target)))
        }
        OperationView::Put { key, value, lease } => {
            context.check_written_key(&key)?;
            context.check_value(&value)?;
            Ok(TxnOperation::Put { key, value, lease: lease.map(|lease| LeaseId(lease.0)) })
        }
    }
}

fn selection(target: Target) -> Selection {
    match target {
        Target::Key(key) => Selection::Key(key),
        Target::Prefix(prefix) => Selection::Prefix(prefix),
    }
}

/// Returns a result as the API shows it. Returns `None` for the result of a nested transaction.
fn result_view(result: TxnResult, revision: Revision) -> Option<ResultView> {
    Some(match result {
        TxnResult::Deleted(deleted) => ResultView::Delete { deleted },
        TxnResult::Got(records) => ResultView::Get {
            count: records.len() as u64,
            keys: records.iter().map(record_view).collect(),
        },
        TxnResult::Put { create_revision, version } => ResultView::Put {
            create_revision: create_revision.get(),
            mod_revision: revision.get(),
            version,
        },
        TxnResult::Txn { .. } => return None,
    })
}

/// `POST /v1/compact`
pub(crate) async fn compact(context: &Context, request: ApiRequest) -> ApiResult {
    let timeout = request.params(&[])?.timeout()?;
    let idempotency = request.idempotency()?;
    let payload: CompactRequest =
        body::json(request.body, context.options.request_bytes_max).await?;
    let revision = Revision(payload.revision);
    {
        let machine = &context.node.view().machine;
        if !machine.is_skipped_by_rise(revision) {
            machine.check_not_skipped(revision)?;
        }
    }
    let operation = Operation::Compact { revision };
    let outcome =
        context.node.submit_as(Some(request.caller.uid), operation, idempotency, timeout).await?;
    match context.accepted_outcome(outcome)? {
        Outcome::Compacted { compact_revision, revision } => {
            let response = CompactAnswer {
                compact_revision: compact_revision.get(),
                revision: revision.get(),
            };
            Ok(json(StatusCode::OK, &response, context.stamp(revision)))
        }
        other => Err(idempotency_conflict(&other)),
    }
}
