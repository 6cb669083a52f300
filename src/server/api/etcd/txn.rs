//! Translates an etcd transaction into a transaction of the store, and runs it. `txn_response.rs`
//! builds the response.
//!
//! Every member executes the entry of a transaction, which therefore reads only a limited number of
//! current keys. Larger ranges and past revisions are left out of it, and this node alone reads
//! them from the history afterwards.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;
use quorumd_base::{Revision, limits};
use quorumd_engine::state::{
    Compare, CompareField, CompareOp, Limit, Operation, Outcome, Refusal, Selection, Txn,
    TxnOperation, TxnResult,
};

use super::call::{Call, lease_id, unsigned};
use super::keys::{read_delete, read_put, selection};
use super::range::past_revision;
use super::txn_response::{RECORDS_MAX, Ran, Reads, respond};
use super::wire::fault::{
    COMPACTED, FUTURE_REVISION, Fault, KEY_EMPTY, KEY_NOT_FOUND, LEASE_GIVEN, TIMED_OUT, TOO_LARGE,
    TOO_MANY_OPERATIONS, VALUE_GIVEN, unexpected,
};
use super::wire::messages::{
    Compare as CompareRequest, PutRequest, RequestOp, TxnRequest, TxnResponse,
};
use crate::api::context::page::count_keys;
use crate::api::keys::txn::required_access;
use crate::host::RequiredRight;
use crate::node::Consistency;

/// How often a request that keeps a value or a lease is tried, while others change the key.
const KEPT_TRIES: usize = 20;

pub(super) async fn txn(call: Call, request: TxnRequest) -> Result<TxnResponse, Fault> {
    check_size(&call, &request)?;
    let mut wanted = rights(&request)?;
    if wanted.is_empty() {
        // The transaction accesses no key, but it still costs the leader a confirmation.
        wanted.push(RequiredRight::Lease);
    }
    call.permit(wanted)?;

    let keeps = any(&request, keeps_something);
    let mut reads = Reads::InEntry;
    for _ in 0..KEPT_TRIES {
        if keeps || any(&request, reads_past) || !any(&request, writes) {
            call.barrier(consistency(&request)).await?;
        }
        reserve_records(&call, &request).await?;

        let mut translation = Translation { call: &call, reads, kept: BTreeMap::new() };
        let (txn, [then_fails, else_fails]) = translation.outermost(&request)?;
        call.context.check_attachable(&call.requester(), required_access(&txn).1).await?;
        let txn = if keeps { unless_changed(txn, translation.kept) } else { txn };

        let outcome = match any(&request, writes) {
            true => call.outcome_of(Operation::Txn(txn)).await?,
            false => call.context.node.view().machine.read_txn(&txn),
        };
        let ran = match outcome {
            Outcome::Txn { succeeded, revision, results } if !keeps => {
                Ran { succeeded, revision, results }
            }
            Outcome::Txn { revision, mut results, .. } => match results.pop() {
                Some(TxnResult::Txn { succeeded, results }) => Ran { succeeded, revision, results },
                // Another caller has changed a kept key since it was read.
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

        return match if ran.succeeded { then_fails } else { else_fails } {
            Some(fault) => Err(fault),
            None => respond(&call, &request, reads, ran).await,
        };
    }
    Err(TIMED_OUT)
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

fn check_size(call: &Call, request: &TxnRequest) -> Result<(), Fault> {
    let max = call.context.options.txn_operations_max;
    let then = count(&request.success);
    let or_else = count(&request.failure);
    let keeps = any(request, keeps_something);
    // To keep something, the whole transaction is nested in another one.
    let size = if keeps { 1 + request.compare.len() + then + or_else } else { then.max(or_else) };
    if request.compare.len().max(size) > max
        || depth(request) + usize::from(keeps) > limits::TXN_DEPTH_MAX
    {
        return Err(TOO_MANY_OPERATIONS);
    }
    if request.encoded_len() > limits::REQUEST_BYTES_MAX {
        return Err(TOO_LARGE);
    }
    Ok(())
}

/// Returns the number of operations, including the operations of nested transactions.
fn count(operations: &[RequestOp]) -> usize {
    let one = |operation: &RequestOp| match &operation.request_txn {
        Some(txn) => 1 + txn.compare.len() + count(&txn.success) + count(&txn.failure),
        None => 1,
    };
    operations.iter().map(one).sum()
}

/// Returns the number of transactions inside of each other.
fn depth(request: &TxnRequest) -> usize {
    let operations = request.success.iter().chain(&request.failure);
    1 + operations.filter_map(|it| it.request_txn.as_ref()).map(depth).max().unwrap_or(0)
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

/// Returns the rights for both lists. A write that reveals something about its keys also reads.
fn rights(request: &TxnRequest) -> Result<Vec<RequiredRight>, Fault> {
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
                (keys(&put.key, &Bytes::new())?, put.prev_kv || keeps_something(operation))
            }
            (None, None, Some(it), None) => (keys(&it.key, &it.range_end)?, it.prev_kv),
            (None, None, None, Some(txn)) => {
                wanted.extend(rights(txn)?);
                continue;
            }
            _ => return Err(KEY_EMPTY),
        };

        wanted.extend(writes(operation).then(|| RequiredRight::Write(keys.clone())));
        wanted.extend(reads.then_some(RequiredRight::Read(keys)));
    }
    Ok(wanted)
}

/// Returns a transaction that runs `txn` if the kept keys still have these revisions.
fn unless_changed(txn: Txn, kept: BTreeMap<Bytes, Revision>) -> Txn {
    let same = |(key, revision)| Compare {
        keys: Selection::Key(key),
        field: CompareField::ModRevision(revision),
        op: CompareOp::Equal,
    };
    let compares = kept.into_iter().map(same).collect();
    Txn { compares, then: vec![TxnOperation::Txn(txn)], or_else: Vec::new() }
}

/// One attempt to say a transaction in the terms of the store.
struct Translation<'a> {
    call: &'a Call,
    reads: Reads,
    /// The keys whose value or lease was copied into a put, with their revisions.
    kept: BTreeMap<Bytes, Revision>,
}

impl Translation<'_> {
    /// A list that needs a missing key or revision becomes empty. Its error is returned beside the
    /// transaction, because the request fails only if this list is chosen.
    fn outermost(&mut self, request: &TxnRequest) -> Result<(Txn, [Option<Fault>; 2]), Fault> {
        let mut read = |operations| match self.list(operations) {
            Err(fault) if [KEY_NOT_FOUND, COMPACTED, FUTURE_REVISION].contains(&fault) => {
                Ok((Vec::new(), Some(fault)))
            }
            list => list.map(|list| (list, None)),
        };
        let compares = read_compares(request)?;
        let then = read(&request.success)?;
        let or_else = read(&request.failure)?;
        Ok((Txn { compares, then: then.0, or_else: or_else.0 }, [then.1, or_else.1]))
    }

    fn list(&mut self, operations: &[RequestOp]) -> Result<Vec<TxnOperation>, Fault> {
        let mut list = Vec::new();
        for operation in operations {
            if let Some(range) = &operation.request_range {
                if self.reads.is_in_entry(range) {
                    list.push(TxnOperation::Get(selection(&range.key, &range.range_end)?));
                } else {
                    // Nothing may be written if the revision cannot be read.
                    self.call.context.node.view().machine.get(&range.key, past_revision(range))?;
                }
            } else if let Some(put) = &operation.request_put {
                list.push(self.put(put)?);
            } else if let Some(delete) = &operation.request_delete_range {
                list.push(TxnOperation::Delete(read_delete(self.call, delete)?));
            } else if let Some(txn) = &operation.request_txn {
                let then = self.list(&txn.success)?;
                let or_else = self.list(&txn.failure)?;
                list.push(TxnOperation::Txn(Txn { compares: read_compares(txn)?, then, or_else }));
            }
        }
        Ok(list)
    }

    fn put(&mut self, put: &PutRequest) -> Result<TxnOperation, Fault> {
        let (key, mut value, mut lease) = read_put(self.call, put)?;
        if put.ignore_value && !put.value.is_empty() {
            return Err(VALUE_GIVEN);
        }
        if put.ignore_lease && put.lease != 0 {
            return Err(LEASE_GIVEN);
        }
        if put.ignore_value || put.ignore_lease {
            let record = self.call.context.node.view().machine.get(&key, None)?;
            let revision = record.as_ref().map_or(Revision(0), |record| record.mod_revision);
            self.kept.insert(key.clone(), revision);
            let record = record.ok_or(KEY_NOT_FOUND)?;
            value = if put.ignore_value { record.value } else { value };
            lease = if put.ignore_lease { record.lease } else { lease };
        }
        Ok(TxnOperation::Put { key, value, lease })
    }
}

fn read_compares(request: &TxnRequest) -> Result<Vec<Compare>, Fault> {
    request.compare.iter().map(read_compare).collect()
}

fn read_compare(request: &CompareRequest) -> Result<Compare, Fault> {
    let number = |number: Option<i64>| unsigned(number.unwrap_or_default());
    let field = match request.target {
        0 => CompareField::Version(number(request.version)),
        1 => CompareField::CreateRevision(Revision(number(request.create_revision))),
        2 => CompareField::ModRevision(Revision(number(request.mod_revision))),
        3 => CompareField::Value(request.value.clone().unwrap_or_default()),
        4 => CompareField::Lease(lease_id(request.lease.unwrap_or_default())),
        _ => return Err(Fault::invalid("etcdserver: unknown target of a comparison")),
    };
    let op = match request.result {
        0 => CompareOp::Equal,
        1 => CompareOp::Greater,
        2 => CompareOp::Less,
        3 => CompareOp::NotEqual,
        _ => return Err(Fault::invalid("etcdserver: unknown result of a comparison")),
    };
    Ok(Compare { keys: selection(&request.key, &request.range_end)?, field, op })
}
