//! Checks an etcd transaction, and runs it. `txn_plan.rs` translates it into a transaction of the
//! store, and `txn_response.rs` builds the response.
//!
//! Every member executes the entry of a transaction, which therefore reads only a limited number of
//! current keys. Larger ranges and past revisions are left out of it, and this node alone reads
//! them from the history afterwards.

use bytes::Bytes;
use prost::Message;
use quorumd_base::limits;
use quorumd_engine::state::{Limit, Operation, Outcome, Refusal, TxnResult};

use super::call::Call;
use super::keys::{check_put, read_delete, selection};
use super::range::past_revision;
use super::txn_plan::{Plan, plan};
use super::txn_response::{RECORDS_MAX, Ran, Reads, respond};
use super::wire::fault::{
    Fault, KEY_NOT_FOUND, LEASE_GIVEN, TIMED_OUT, TOO_LARGE, TOO_MANY_OPERATIONS, VALUE_GIVEN,
    unexpected,
};
use super::wire::messages::{RequestOp, TxnRequest, TxnResponse};
use crate::api::context::page::count_keys;
use crate::api::keys::txn::required_access;
use crate::host::RequiredRight;
use crate::node::Consistency;

/// How often a request is tried, while others change what its plan has assumed.
const TRIES: usize = 20;

pub(super) async fn txn(call: Call, request: TxnRequest) -> Result<TxnResponse, Fault> {
    let mut wanted = rights(&request, operations_max(&call))?;
    if request.encoded_len() > limits::REQUEST_BYTES_MAX {
        return Err(TOO_LARGE);
    }
    if wanted.is_empty() {
        // The transaction accesses no key, but it still costs the leader a confirmation.
        wanted.push(RequiredRight::Lease);
    }
    call.permit(wanted)?;
    check_writes(&call, &request)?;

    let keeps = any(&request, keeps_something);
    let mut reads = Reads::InEntry;
    for _ in 0..TRIES {
        if keeps || any(&request, reads_past) || !any(&request, writes) {
            call.barrier(consistency(&request)).await?;
        }
        reserve_records(&call, &request).await?;

        let Plan { txn, is_guarded } = plan(&call.context.node.view().machine, &request, reads)?;
        call.context.check_attachable(&call.requester(), required_access(&txn).1).await?;

        let outcome = match any(&request, writes) {
            true => call.outcome_of(Operation::Txn(txn)).await?,
            false => call.context.node.view().machine.read_txn(&txn),
        };
        let ran = match outcome {
            Outcome::Txn { succeeded, revision, results } if !is_guarded => {
                Ran { succeeded, revision, results }
            }
            Outcome::Txn { revision, mut results, .. } => match results.pop() {
                Some(TxnResult::Txn { succeeded, results }) => Ran { succeeded, revision, results },
                // Another caller has changed what the plan has assumed.
                _ => continue,
            },
            Outcome::Refused(Refusal::TooLarge(Limit::TxnReadBytes | Limit::TxnReadKeys))
                if reads == Reads::InEntry && any(&request, |it| it.request_range.is_some()) =>
            {
                reads = Reads::FromHistory;
                continue;
            }
            Outcome::Refused(refusal) => return Err(refusal.into()),
            other => return Err(unexpected(&other)),
        };

        return respond(&call, &request, reads, ran).await;
    }
    Err(TIMED_OUT)
}

/// Returns the maximum length of a list in a transaction, which is at most etcd's default.
pub(super) fn operations_max(call: &Call) -> usize {
    call.context.options.txn_operations_max.min(limits::TXN_OPERATIONS_MAX)
}

/// Waits for room for the records that the transaction may return, before it writes anything.
async fn reserve_records(call: &Call, request: &TxnRequest) -> Result<(), Fault> {
    let mut records = 0;
    let mut operations: Vec<_> = request.success.iter().chain(&request.failure).collect();
    while records < RECORDS_MAX
        && !call.account.has_records()
        && let Some(operation) = operations.pop()
    {
        if let Some(range) = &operation.request_range {
            // The entry reads its keys regardless of the limit.
            let limit = usize::try_from(range.limit).ok().filter(|limit| *limit > 0);
            let most = limit.unwrap_or(usize::MAX).max(limits::TXN_READ_KEYS_MAX);
            let keys = selection(&range.key, &range.range_end)?;
            records += count_keys(&call.context, keys, past_revision(range)).await.min(most);
        } else if let Some(delete) = &operation.request_delete_range
            && delete.prev_kv
        {
            let keys = selection(&delete.key, &delete.range_end)?;
            records += count_keys(&call.context, keys, None).await;
        } else if let Some(txn) = &operation.request_txn {
            operations.extend(txn.success.iter().chain(&txn.failure));
        }
    }
    Ok(call.account.reserve_records(records).await?)
}

/// Refuses the request if one of its lists has a write that is not allowed.
fn check_writes(call: &Call, request: &TxnRequest) -> Result<(), Fault> {
    for operation in request.success.iter().chain(&request.failure) {
        if let Some(put) = &operation.request_put {
            check_put(call, put)?;
        } else if let Some(delete) = &operation.request_delete_range {
            read_delete(call, delete)?;
        } else if let Some(txn) = &operation.request_txn {
            check_writes(call, txn)?;
        }
    }
    Ok(())
}

/// Returns true if an operation in any list passes the test, also in a nested transaction.
fn any(request: &TxnRequest, test: fn(&RequestOp) -> bool) -> bool {
    let mut operations = request.success.iter().chain(&request.failure);
    operations.any(|it| test(it) || it.request_txn.as_ref().is_some_and(|txn| any(txn, test)))
}

/// Returns true for a put that keeps the current value or lease of its key.
fn keeps_something(operation: &RequestOp) -> bool {
    operation.request_put.as_ref().is_some_and(|put| put.ignore_value || put.ignore_lease)
}

fn reads_past(operation: &RequestOp) -> bool {
    operation.request_range.as_ref().and_then(past_revision).is_some()
}

fn writes(operation: &RequestOp) -> bool {
    operation.request_put.is_some() || operation.request_delete_range.is_some()
}

/// A transaction that consists of serializable ranges needs no leader.
fn consistency(request: &TxnRequest) -> Consistency {
    let is_local = any(request, |it| it.request_range.is_some())
        && !any(request, |it| it.request_range.as_ref().is_none_or(|range| !range.serializable));
    if is_local { Consistency::Local { min_revision: None } } else { Consistency::Linearizable }
}

/// Validates both lists in the order of etcd, and returns their rights. A write that reveals
/// something about its keys also reads.
///
/// The longest list may have `room` items, and leaves the rest to each nested transaction.
fn rights(request: &TxnRequest, room: usize) -> Result<Vec<RequiredRight>, Fault> {
    let longest = request.compare.len().max(request.success.len()).max(request.failure.len());
    let room = room.checked_sub(longest).ok_or(TOO_MANY_OPERATIONS)?;

    let keys = |key: &Bytes, end: &Bytes| selection(key, end).map(|keys| keys.key_range());
    let mut wanted = Vec::new();
    for compare in &request.compare {
        wanted.push(RequiredRight::Read(keys(&compare.key, &compare.range_end)?));
    }

    for operation in request.success.iter().chain(&request.failure) {
        let RequestOp { request_range, request_put, request_delete_range, request_txn } = operation;
        let (keys, reads) = match (request_range, request_put, request_delete_range, request_txn) {
            (Some(range), None, None, None) => (keys(&range.key, &range.range_end)?, true),
            (None, Some(put), None, None) => {
                let key = keys(&put.key, &Bytes::new())?;
                if put.ignore_value && !put.value.is_empty() {
                    return Err(VALUE_GIVEN);
                }
                if put.ignore_lease && put.lease != 0 {
                    return Err(LEASE_GIVEN);
                }
                (key, put.prev_kv || keeps_something(operation))
            }
            (None, None, Some(it), None) => (keys(&it.key, &it.range_end)?, it.prev_kv),
            (None, None, None, Some(txn)) => {
                wanted.extend(rights(txn, room)?);
                continue;
            }
            _ => return Err(KEY_NOT_FOUND),
        };

        wanted.extend(writes(operation).then(|| RequiredRight::Write(keys.clone())));
        wanted.extend(reads.then_some(RequiredRight::Read(keys)));
    }
    Ok(wanted)
}
