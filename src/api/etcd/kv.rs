//! Reads, writes and transactions of keys.
//!
//! Sorting, limits and previous values are added here: a transaction of the store returns all
//! records that it has read, and every revision stays readable for a while.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;

use crate::api::shared::page::read_page;
use crate::api::txn::{required_access, run_txn};
use crate::base::{LeaseId, Revision, limits};
use crate::host::RequiredRight;
use crate::node::Consistency;
use crate::state::{
    Compare, CompareField, CompareOp, Condition, Operation, Outcome, RangeContent, RangeQuery,
    Record, Selection, Txn, TxnOperation, TxnResult,
};

use super::fault::{
    Fault, KEY_EMPTY, KEY_NOT_FOUND, LEASE_GIVEN, PERMISSION_DENIED, TIMED_OUT, TOO_LARGE,
    TOO_MANY_OPERATIONS, VALUE_GIVEN, accepted, unexpected,
};
use super::messages::{
    CompactionRequest, CompactionResponse, Compare as CompareRequest, DeleteRangeRequest,
    DeleteRangeResponse, KeyValue, PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp,
    ResponseOp, TxnRequest, TxnResponse,
};
use super::server::{Call, signed, unsigned};

/// Maximum size of the keys and values in one answer. etcd has no limit, and a client that reads
/// everything would need as much memory here as the whole store.
const ANSWER_BYTES_MAX: usize = 64 * 1024 * 1024;
/// How often a request that keeps a value or a lease is tried, while others change the key.
const KEPT_TRIES: usize = 20;

/// Returns the keys from `key` up to `range_end`. An empty end means only `key`, and a zero byte
/// means no end.
pub(super) fn selection(key: &Bytes, range_end: &Bytes) -> Result<Selection, Fault> {
    if key.is_empty() {
        return Err(KEY_EMPTY);
    }
    if key.len() > limits::KEY_BYTES_MAX || range_end.len() > limits::KEY_BYTES_MAX {
        return Err(TOO_LARGE);
    }
    Ok(match &range_end[..] {
        b"" => Selection::Key(key.clone()),
        b"\0" => Selection::Range { start: key.clone(), end: Bytes::new() },
        _ => Selection::Range { start: key.clone(), end: range_end.clone() },
    })
}

/// Returns a record as etcd shows it.
pub(super) fn key_value(record: &Record) -> KeyValue {
    KeyValue {
        key: record.key.clone(),
        create_revision: signed(record.create_revision.get()),
        mod_revision: signed(record.mod_revision.get()),
        version: signed(record.version),
        value: record.value.clone(),
        lease: record.lease.map_or(0, |lease| signed(lease.get())),
    }
}

pub(super) async fn range(call: Call, request: RangeRequest) -> Result<RangeResponse, Fault> {
    let selection = selection(&request.key, &request.range_end)?;
    call.permit(vec![RequiredRight::Read(selection.key_range())])?;
    let consistency = match request.serializable {
        true => Consistency::Local { min_revision: None },
        false => Consistency::Linearizable,
    };
    call.barrier(consistency).await?;
    let at = (request.revision > 0).then(|| Revision(unsigned(request.revision)));
    let is_plain = is_in_key_order(&request) && !is_filtered(&request);
    let content = match request.count_only {
        true => RangeContent::Count,
        false if request.keys_only && is_plain => RangeContent::Keys,
        false => RangeContent::Records,
    };
    let limit = match usize::try_from(request.limit) {
        Ok(limit) if limit > 0 && is_plain => limit,
        _ => usize::MAX,
    };
    let mut found = Found::default();
    let mut query = RangeQuery {
        selection,
        start_after: None,
        limit,
        bytes_max: limits::PAGE_BYTES_MAX,
        at,
        content,
    };
    let mut bytes = 0;
    loop {
        let (page, version) = read_page(&call.context, &query).await?;
        // Clients watch from the revision in the header on, so it must not be newer than the keys.
        found.revision = if at.is_some() { version.revision } else { page.revision };
        found.count += page.count;
        query.at = Some(page.revision);
        query.limit = query.limit.saturating_sub(page.records.len());
        query.start_after = page.records.last().map(|last| last.key.clone());
        bytes += page.records.iter().map(|it| it.key.len() + it.value.len()).sum::<usize>();
        if bytes > ANSWER_BYTES_MAX {
            return Err(Fault::invalid(
                "etcdserver: the answer would have more than 64 MiB: use a limit",
            ));
        }
        found.records.extend(page.records);
        if !page.more {
            break;
        }
        if query.limit == 0 {
            // The count has all keys of the range, whatever the limit is.
            let count = RangeQuery { content: RangeContent::Count, start_after: None, ..query };
            found.count = read_page(&call.context, &count).await?.0.count;
            found.more = true;
            break;
        }
    }
    Ok(found.answer(&call, &request))
}

/// The keys that a range contains.
#[derive(Default)]
struct Found {
    /// All records, or the first ones if only these are needed.
    records: Vec<Record>,
    count: u64,
    more: bool,
    /// The revision for the header.
    revision: Revision,
}

impl Found {
    /// Filters, sorts and shortens the records as the request says.
    fn answer(mut self, call: &Call, request: &RangeRequest) -> RangeResponse {
        let within = |revision: Revision, least: i64, most: i64| {
            let revision = signed(revision.get());
            (least == 0 || revision >= least) && (most == 0 || revision <= most)
        };
        self.records.retain(|record| {
            within(record.mod_revision, request.min_mod_revision, request.max_mod_revision)
                && within(
                    record.create_revision,
                    request.min_create_revision,
                    request.max_create_revision,
                )
        });
        if !is_in_key_order(request) {
            self.sort(request.sort_target, request.sort_order == 2);
        }
        if let Ok(limit) = usize::try_from(request.limit)
            && limit > 0
            && self.records.len() > limit
        {
            self.records.truncate(limit);
            self.more = true;
        }
        let mut kvs: Vec<KeyValue> = match request.count_only {
            true => Vec::new(),
            false => self.records.iter().map(key_value).collect(),
        };
        if request.keys_only {
            kvs.iter_mut().for_each(|kv| kv.value = Bytes::new());
        }
        let header = Some(call.header(self.revision));
        RangeResponse { header, kvs, more: self.more, count: signed(self.count) }
    }

    /// Sorts the records, which are in the order of their keys. Equal ones stay in this order, as
    /// in etcd.
    fn sort(&mut self, target: i32, is_descending: bool) {
        self.records.sort_by(|one, other| {
            let (one, other) = if is_descending { (other, one) } else { (one, other) };
            match target {
                1 => one.version.cmp(&other.version),
                2 => one.create_revision.cmp(&other.create_revision),
                3 => one.mod_revision.cmp(&other.mod_revision),
                4 => one.value.cmp(&other.value),
                _ => one.key.cmp(&other.key),
            }
        });
    }
}

fn is_in_key_order(request: &RangeRequest) -> bool {
    request.sort_target == 0 && request.sort_order != 2
}

fn is_filtered(request: &RangeRequest) -> bool {
    let filters = [
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    ];
    filters.into_iter().any(|filter| filter != 0)
}

/// Returns the records that a write replaced or deleted in this revision, without the reserved
/// ones. Returns none if the history is compacted already.
fn previous(call: &Call, selection: &Selection, revision: Revision) -> Vec<KeyValue> {
    let view = call.context.node.view();
    match view.machine.records(selection, None, revision.previous()) {
        Ok(records) => records.map(|record| key_value(&record)).collect(),
        Err(_) => Vec::new(),
    }
}

pub(super) async fn put(call: Call, request: PutRequest) -> Result<PutResponse, Fault> {
    if request.ignore_value || request.ignore_lease {
        let request_put = Some(request);
        let success = vec![RequestOp { request_put, ..RequestOp::default() }];
        let answer = txn(call, TxnRequest { success, ..TxnRequest::default() }).await?;
        let put = answer.responses.into_iter().next().and_then(|answer| answer.response_put);
        return Ok(PutResponse { header: answer.header, ..put.unwrap_or_default() });
    }
    let (key, value, lease) = read_put(&call, &request)?;
    call.permit(written(&Selection::Key(key.clone()), request.prev_kv))?;
    check_leases(&call, lease).await?;
    let operation = Operation::Put { key, value, lease, condition: Condition::None };
    match call.submit(operation).await? {
        Outcome::Put { revision, .. } => Ok(put_answer(&call, &request, revision)),
        other => Err(unexpected(&other)),
    }
}

fn put_answer(call: &Call, request: &PutRequest, revision: Revision) -> PutResponse {
    let prev_kv = match request.prev_kv {
        true => previous(call, &Selection::Key(request.key.clone()), revision).into_iter().next(),
        false => None,
    };
    PutResponse { header: Some(call.header(revision)), prev_kv }
}

/// Returns the rights for writing these keys. Previous values are shown only to callers who may
/// read them.
fn written(selection: &Selection, shows_previous: bool) -> Vec<RequiredRight> {
    let mut wanted = vec![RequiredRight::Write(selection.key_range())];
    if shows_previous {
        wanted.push(RequiredRight::Read(selection.key_range()));
    }
    wanted
}

/// Adds the rights for everything in a transaction that reveals something about written keys.
fn revealed(request: &TxnRequest, wanted: &mut Vec<RequiredRight>) -> Result<(), Fault> {
    for operation in request.success.iter().chain(&request.failure) {
        if let Some(put) = &operation.request_put
            && (put.prev_kv || put.ignore_value || put.ignore_lease)
        {
            wanted.extend(written(&Selection::Key(put.key.clone()), true));
        }
        if let Some(delete) = operation.request_delete_range.as_ref().filter(|it| it.prev_kv) {
            wanted.extend(written(&selection(&delete.key, &delete.range_end)?, true));
        }
        if let Some(txn) = &operation.request_txn {
            revealed(txn, wanted)?;
        }
    }
    Ok(())
}

fn read_put(call: &Call, request: &PutRequest) -> Result<(Bytes, Bytes, Option<LeaseId>), Fault> {
    if request.key.is_empty() {
        return Err(KEY_EMPTY);
    }
    if request.key.starts_with(b"_") {
        return Err(PERMISSION_DENIED);
    }
    call.context.check_written_key(&request.key)?;
    call.context.check_value(&request.value)?;
    let lease = (request.lease != 0).then(|| LeaseId(unsigned(request.lease)));
    Ok((request.key.clone(), request.value.clone(), lease))
}

async fn check_leases(call: &Call, leases: impl IntoIterator<Item = LeaseId>) -> Result<(), Fault> {
    Ok(call.context.check_lease_owners(&call.requester(), leases).await?)
}

pub(super) async fn delete(
    call: Call,
    request: DeleteRangeRequest,
) -> Result<DeleteRangeResponse, Fault> {
    let selection = selection(&request.key, &request.range_end)?;
    check_deleted(&selection)?;
    call.permit(written(&selection, request.prev_kv))?;
    let then = vec![TxnOperation::Delete(selection.clone())];
    let operation = Operation::Txn(Txn { then, ..Txn::default() });
    let outcome = match call.submit(operation).await {
        // More keys than one entry may delete: they end in several revisions.
        Err(fault) if fault == TOO_LARGE && !request.prev_kv => {
            let (selection, condition) = (selection.clone(), Condition::None);
            let operation = Operation::Delete { selection, condition };
            call.submit(operation).await
        }
        outcome => outcome,
    };
    let (deleted, revision) = match outcome? {
        Outcome::Txn { results, revision, .. } => match results.first() {
            Some(TxnResult::Deleted(deleted)) => (*deleted, revision),
            _ => (0, revision),
        },
        Outcome::Deleted { deleted, revision } => (deleted, revision),
        other => return Err(unexpected(&other)),
    };
    Ok(deleted_answer(&call, &request, &selection, deleted, revision))
}

/// Refuses to delete reserved keys. Leases and locks have their own methods.
fn check_deleted(selection: &Selection) -> Result<(), Fault> {
    let (Selection::Key(start) | Selection::Prefix(start) | Selection::Range { start, .. }) =
        selection;
    if start.starts_with(b"_") { Err(PERMISSION_DENIED) } else { Ok(()) }
}

fn deleted_answer(
    call: &Call,
    request: &DeleteRangeRequest,
    selection: &Selection,
    deleted: u64,
    revision: Revision,
) -> DeleteRangeResponse {
    let prev_kvs = match request.prev_kv && deleted > 0 {
        true => previous(call, selection, revision),
        false => Vec::new(),
    };
    let header = Some(call.header(revision));
    DeleteRangeResponse { header, deleted: signed(deleted), prev_kvs }
}

pub(super) async fn txn(call: Call, request: TxnRequest) -> Result<TxnResponse, Fault> {
    let max = call.context.options.txn_operations_max;
    let (then, or_else) = (count(&request.success), count(&request.failure));
    let keeps = keeps_something(&request);
    // To keep something, the whole transaction is nested in another one.
    let size = if keeps { 1 + request.compare.len() + then + or_else } else { then.max(or_else) };
    if request.compare.len().max(size) > max
        || depth(&request) + usize::from(keeps) > limits::TXN_DEPTH_MAX
    {
        return Err(TOO_MANY_OPERATIONS);
    }
    if request.encoded_len() > limits::REQUEST_BYTES_MAX {
        return Err(TOO_LARGE);
    }
    let mut wanted = Vec::new();
    revealed(&request, &mut wanted)?;
    call.permit(wanted)?;
    for _ in 0..KEPT_TRIES {
        if keeps {
            call.context.node.barrier(Consistency::Linearizable, call.timeout).await?;
        }
        let mut kept = BTreeMap::new();
        let (txn, is_possible) = read_lists(&call, &request, &mut kept)?;
        let (wanted, leases) = required_access(&txn);
        call.permit(wanted)?;
        check_leases(&call, leases).await?;
        let txn = if keeps { unless_changed(txn, kept) } else { txn };
        let outcome = run_txn(&call.context, txn, None, call.timeout).await?;
        match accepted(outcome)? {
            Outcome::Txn { succeeded, revision, results } if !keeps => {
                return Ok(txn_answer(&call, &request, succeeded, results, revision));
            }
            Outcome::Txn { succeeded: true, revision, results } => {
                if let Some(TxnResult::Txn { succeeded, results }) = results.into_iter().next() {
                    return match is_possible[usize::from(!succeeded)] {
                        true => Ok(txn_answer(&call, &request, succeeded, results, revision)),
                        false => Err(KEY_NOT_FOUND),
                    };
                }
            }
            // Another caller has changed a kept key since it was read.
            Outcome::Txn { .. } => {}
            other => return Err(unexpected(&other)),
        }
    }
    Err(TIMED_OUT)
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

/// Returns true if a put keeps the present value or lease of its key.
fn keeps_something(request: &TxnRequest) -> bool {
    request.success.iter().chain(&request.failure).any(|operation| {
        operation.request_put.as_ref().is_some_and(|put| put.ignore_value || put.ignore_lease)
            || operation.request_txn.as_ref().is_some_and(keeps_something)
    })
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

/// Reads a transaction. If a list keeps the value or lease of a key that does not exist, the list
/// is empty and is marked as impossible: the request fails only if this list is chosen.
fn read_lists(
    call: &Call,
    request: &TxnRequest,
    kept: &mut BTreeMap<Bytes, Revision>,
) -> Result<(Txn, [bool; 2]), Fault> {
    let mut read = |operations| match read_operations(call, operations, kept) {
        Err(fault) if fault == KEY_NOT_FOUND => Ok((Vec::new(), false)),
        list => list.map(|list| (list, true)),
    };
    let compares = read_compares(request)?;
    let (then, or_else) = (read(&request.success)?, read(&request.failure)?);
    Ok((Txn { compares, then: then.0, or_else: or_else.0 }, [then.1, or_else.1]))
}

fn read_operations(
    call: &Call,
    operations: &[RequestOp],
    kept: &mut BTreeMap<Bytes, Revision>,
) -> Result<Vec<TxnOperation>, Fault> {
    operations.iter().map(|operation| read_operation(call, operation, kept)).collect()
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
        4 => CompareField::Lease(LeaseId(number(request.lease))),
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

fn read_operation(
    call: &Call,
    operation: &RequestOp,
    kept: &mut BTreeMap<Bytes, Revision>,
) -> Result<TxnOperation, Fault> {
    if let Some(range) = &operation.request_range {
        if range.revision > 0 {
            return Err(Fault::unsupported(
                "a range in a transaction cannot read a past revision: read it before",
            ));
        }
        return Ok(TxnOperation::Get(selection(&range.key, &range.range_end)?));
    }
    if let Some(range) = &operation.request_delete_range {
        let selection = selection(&range.key, &range.range_end)?;
        check_deleted(&selection)?;
        return Ok(TxnOperation::Delete(selection));
    }
    if let Some(txn) = &operation.request_txn {
        return Ok(TxnOperation::Txn(Txn {
            compares: read_compares(txn)?,
            then: read_operations(call, &txn.success, kept)?,
            or_else: read_operations(call, &txn.failure, kept)?,
        }));
    }
    let Some(put) = &operation.request_put else { return Err(KEY_EMPTY) };
    let (key, mut value, mut lease) = read_put(call, put)?;
    if put.ignore_value && !put.value.is_empty() {
        return Err(VALUE_GIVEN);
    }
    if put.ignore_lease && put.lease != 0 {
        return Err(LEASE_GIVEN);
    }
    if put.ignore_value || put.ignore_lease {
        let record = call.context.node.view().machine.get(&key, None)?;
        let revision = record.as_ref().map_or(Revision(0), |record| record.mod_revision);
        kept.insert(key.clone(), revision);
        let record = record.ok_or(KEY_NOT_FOUND)?;
        value = if put.ignore_value { record.value } else { value };
        lease = if put.ignore_lease { record.lease } else { lease };
    }
    Ok(TxnOperation::Put { key, value, lease })
}

fn txn_answer(
    call: &Call,
    request: &TxnRequest,
    succeeded: bool,
    results: Vec<TxnResult>,
    revision: Revision,
) -> TxnResponse {
    let operations = if succeeded { &request.success } else { &request.failure };
    let answers = operations.iter().zip(results);
    let answers =
        answers.map(|(operation, result)| operation_answer(call, operation, result, revision));
    TxnResponse { header: Some(call.header(revision)), succeeded, responses: answers.collect() }
}

fn operation_answer(
    call: &Call,
    operation: &RequestOp,
    result: TxnResult,
    revision: Revision,
) -> ResponseOp {
    let mut answer = ResponseOp::default();
    match result {
        TxnResult::Deleted(deleted) => {
            let request = operation.request_delete_range.clone().unwrap_or_default();
            let selection = selection(&request.key, &request.range_end);
            answer.response_delete_range = selection
                .ok()
                .map(|selection| deleted_answer(call, &request, &selection, deleted, revision));
        }
        TxnResult::Got(records) => {
            let request = operation.request_range.clone().unwrap_or_default();
            let found = Found { count: records.len() as u64, records, more: false, revision };
            answer.response_range = Some(found.answer(call, &request));
        }
        TxnResult::Put { .. } => {
            let request = operation.request_put.clone().unwrap_or_default();
            answer.response_put = Some(put_answer(call, &request, revision));
        }
        TxnResult::Txn { succeeded, results } => {
            let request = operation.request_txn.clone().unwrap_or_default();
            answer.response_txn = Some(txn_answer(call, &request, succeeded, results, revision));
        }
    }
    answer
}

pub(super) async fn compact(
    call: Call,
    request: CompactionRequest,
) -> Result<CompactionResponse, Fault> {
    call.permit(vec![RequiredRight::Admin])?;
    let operation = Operation::Compact { revision: Revision(unsigned(request.revision)) };
    match call.submit(operation).await? {
        Outcome::Compacted { revision, .. } => {
            Ok(CompactionResponse { header: Some(call.header(revision)) })
        }
        other => Err(unexpected(&other)),
    }
}
