//! Puts, deletions and compactions. Whatever needs more than one plain operation of the store is a
//! transaction.

use quorumd_base::{KeyRange, Revision};
use quorumd_engine::state::{Condition, Operation, Outcome};

use super::alarm;
use super::call::{Call, signed, unsigned};
use super::keys::{check_put, lease_of, read_delete};
use super::range::range;
use super::txn::txn;
use super::wire::fault::{Fault, KEY_NOT_FOUND, LEASE_NOT_FOUND, TOO_LARGE, unexpected};
use super::wire::messages::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, KeyValue,
    PutRequest, PutResponse, RangeRequest, RequestOp, TxnRequest, TxnResponse,
};
use crate::host::RequiredRight;

/// Runs operations in one revision.
async fn run(call: &Call, success: Vec<RequestOp>) -> Result<TxnResponse, Fault> {
    txn(call.clone(), TxnRequest { success, ..TxnRequest::default() }).await
}

pub(super) async fn put(call: Call, request: PutRequest) -> Result<PutResponse, Fault> {
    if request.ignore_value || request.ignore_lease || request.prev_kv {
        let lease = lease_of(&request);
        let is_missing = |lease| call.context.node.view().machine.lease(lease).is_none();
        let put = RequestOp { request_put: Some(request), ..RequestOp::default() };
        let TxnResponse { header, mut responses, .. } = match run(&call, vec![put]).await {
            // Outside of a transaction, etcd looks for the lease first.
            Err(fault) if fault == KEY_NOT_FOUND && lease.is_some_and(is_missing) => {
                return Err(LEASE_NOT_FOUND);
            }
            response => response?,
        };
        let prev_kv = responses.pop().and_then(|it| it.response_put?.prev_kv);
        return Ok(PutResponse { header, prev_kv });
    }
    check_put(&call, &request)?;
    let lease = lease_of(&request);
    let PutRequest { key, value, .. } = request;
    call.permit(vec![RequiredRight::Write(KeyRange::Key(key.clone()))])?;
    call.context.check_attachable(&call.requester(), lease).await?;
    match call.submit(Operation::Put { key, value, lease, condition: Condition::None }).await? {
        Outcome::Put { revision, .. } => {
            Ok(PutResponse { header: Some(call.header(revision)), prev_kv: None })
        }
        other => Err(unexpected(&other)),
    }
}

fn deletion(request: DeleteRangeRequest) -> RequestOp {
    RequestOp { request_delete_range: Some(request), ..RequestOp::default() }
}

/// Deletes keys in one revision, or in several if they are more than one entry may delete.
pub(super) async fn delete(
    call: Call,
    request: DeleteRangeRequest,
) -> Result<DeleteRangeResponse, Fault> {
    match run(&call, vec![deletion(request.clone())]).await {
        Err(fault) if fault == TOO_LARGE => {}
        response => {
            let TxnResponse { header, mut responses, .. } = response?;
            let deleted = responses.pop().and_then(|it| it.response_delete_range);
            return Ok(DeleteRangeResponse { header, ..deleted.unwrap_or_default() });
        }
    }

    let selection = read_delete(&call, &request)?;
    call.permit(vec![RequiredRight::Write(selection.key_range())])?;
    if request.prev_kv {
        return delete_by_name(&call, request).await;
    }

    match call.submit(Operation::Delete { selection, condition: Condition::None }).await? {
        Outcome::Deleted { deleted, revision } => {
            let header = Some(call.header(revision));
            Ok(DeleteRangeResponse { header, deleted: signed(deleted), prev_kvs: Vec::new() })
        }
        other => Err(unexpected(&other)),
    }
}

/// Lists the keys, and deletes them in transactions, because only those tell which values they have
/// deleted. The list also fails before anything is deleted if the response would be too large.
async fn delete_by_name(
    call: &Call,
    request: DeleteRangeRequest,
) -> Result<DeleteRangeResponse, Fault> {
    let DeleteRangeRequest { key, range_end, prev_kv } = request;
    let listed = range(call.clone(), RangeRequest { key, range_end, ..Default::default() }).await?;
    let mut all = DeleteRangeResponse { header: listed.header, ..Default::default() };
    let one = |kv: &KeyValue| {
        deletion(DeleteRangeRequest { key: kv.key.clone(), prev_kv, ..Default::default() })
    };
    for part in listed.kvs.chunks(super::txn::operations_max(call)) {
        let responses = run(call, part.iter().map(one).collect()).await;
        let responses =
            responses.map_err(|it| if all.deleted > 0 { it.after_write() } else { it })?;
        all.header = responses.header;
        for response in
            responses.responses.into_iter().filter_map(|response| response.response_delete_range)
        {
            all.deleted += response.deleted;
            all.prev_kvs.extend(response.prev_kvs);
        }
    }
    Ok(all)
}

pub(super) async fn compact(
    call: Call,
    request: CompactionRequest,
) -> Result<CompactionResponse, Fault> {
    call.permit(vec![RequiredRight::Admin])?;
    alarm::check_removal(&call)?;
    let operation = Operation::Compact { revision: Revision(unsigned(request.revision)) };
    match call.submit(operation).await? {
        Outcome::Compacted { revision, .. } => {
            Ok(CompactionResponse { header: Some(call.header(revision)) })
        }
        other => Err(unexpected(&other)),
    }
}
