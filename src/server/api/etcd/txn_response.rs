//! Builds the response to a transaction from its results, the events of its revision, and the
//! history.
//!
//! A transaction writes each key at most once. What one of its operations has seen is therefore the
//! state at its revision, without the events that no operation before this one has caused.

use std::pin::Pin;
use std::sync::Arc;

use quorumd_base::Revision;
use quorumd_engine::state::{Event, RevisionEvents, Selection, TxnResult};

use super::call::{Call, signed};
use super::keys::{key_value, selection};
use super::range::{self, Found, RESPONSE_BYTES_MAX, past_revision};
use super::wire::fault::{COMPACTED, Fault, RESPONSE_TOO_LARGE};
use super::wire::messages::{
    DeleteRangeResponse, KeyValue, PutResponse, RangeRequest, RangeResponse, RequestOp,
    ResponseHeader, ResponseOp, TxnRequest, TxnResponse,
};

/// Number of returned keys after which a transaction reads no further range. Their size is no
/// bound, because a short key needs far more memory than it has bytes.
pub(super) const RECORDS_MAX: usize = 500_000;

/// Where a transaction reads the current keys.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reads {
    /// Together with its writes, where no compaction can come in between.
    InEntry,
    FromHistory,
}

impl Reads {
    pub(super) fn is_in_entry(self, range: &RangeRequest) -> bool {
        self == Self::InEntry && past_revision(range).is_none()
    }
}

/// The outcome of a transaction that the store has run.
pub(super) struct Ran {
    pub(super) succeeded: bool,
    pub(super) revision: Revision,
    pub(super) results: Vec<TxnResult>,
}

pub(super) async fn respond(
    call: &Call,
    request: &TxnRequest,
    reads: Reads,
    ran: Ran,
) -> Result<TxnResponse, Fault> {
    let Ran { succeeded, revision, results } = ran;
    let has_written = results.iter().any(has_written);
    let events = has_written.then(|| events_of(call, revision));
    let seen = Revision(revision.get() - u64::from(has_written));
    let mut replay =
        Replay { call, reads, revision, seen, events, written: Vec::new(), bytes: 0, records: 0 };
    let response = replay.list(request, succeeded, results).await;
    let response =
        response.map_err(|fault| if has_written { fault.after_write() } else { fault })?;
    Ok(TxnResponse { header: Some(call.header(revision)), ..response })
}

/// Returns the header of an operation, which has only the revision, as in etcd.
fn inner_header(revision: Revision) -> ResponseHeader {
    ResponseHeader { revision: signed(revision.get()), ..ResponseHeader::default() }
}

fn has_written(result: &TxnResult) -> bool {
    match result {
        TxnResult::Deleted(deleted) => *deleted > 0,
        TxnResult::Got(_) => false,
        TxnResult::Put { .. } => true,
        TxnResult::Txn { results, .. } => results.iter().any(has_written),
    }
}

/// The history of the watchers keeps a new revision even if the store has compacted it at once.
fn events_of(call: &Call, revision: Revision) -> Result<Arc<RevisionEvents>, Fault> {
    let view = call.context.node.view();
    let first = match revision > view.history.floor() {
        true => view.history.since(revision).next(),
        false => view.machine.events_from(revision).next(),
    };
    first.filter(|events| events.revision == revision).cloned().ok_or(COMPACTED)
}

/// Goes through the operations that have run, in their order.
struct Replay<'a> {
    call: &'a Call,
    reads: Reads,
    revision: Revision,
    /// The revision that the operations so far have left: the one before, until the first change.
    seen: Revision,
    /// `None` if the transaction has changed nothing.
    events: Option<Result<Arc<RevisionEvents>, Fault>>,
    /// The keys of the writes so far.
    written: Vec<Selection>,
    /// The size of the ranges so far.
    bytes: usize,
    /// The number of their keys.
    records: usize,
}

impl Replay<'_> {
    fn list<'a>(
        &'a mut self,
        request: &'a TxnRequest,
        succeeded: bool,
        results: Vec<TxnResult>,
    ) -> Pin<Box<dyn Future<Output = Result<TxnResponse, Fault>> + Send + 'a>> {
        Box::pin(async move {
            let mut results = results.into_iter();
            let mut responses = Vec::new();
            for operation in if succeeded { &request.success } else { &request.failure } {
                let result = match &operation.request_range {
                    Some(range) if !self.reads.is_in_entry(range) => None,
                    _ => results.next(),
                };
                responses.push(self.operation(operation, result).await?);
            }
            Ok(TxnResponse { header: Some(inner_header(self.revision)), succeeded, responses })
        })
    }

    async fn operation(
        &mut self,
        operation: &RequestOp,
        result: Option<TxnResult>,
    ) -> Result<ResponseOp, Fault> {
        if matches!(result, Some(TxnResult::Put { .. } | TxnResult::Deleted(1..))) {
            self.seen = self.revision;
        }

        let mut response = ResponseOp::default();
        let header = Some(inner_header(self.seen));
        match (operation, result) {
            (RequestOp { request_range: Some(range), .. }, result) => {
                response.response_range = Some(self.range(range, result).await?);
            }
            (RequestOp { request_put: Some(put), .. }, _) => {
                let key = Selection::Key(put.key.clone());
                let prev_kv = if put.prev_kv { self.previous(&key)?.pop() } else { None };
                self.written.push(key);
                response.response_put = Some(PutResponse { header, prev_kv });
            }
            (RequestOp { request_delete_range: Some(it), .. }, Some(TxnResult::Deleted(count))) => {
                let keys = selection(&it.key, &it.range_end)?;
                let deleted = signed(count);
                let prev_kvs = if it.prev_kv { self.previous(&keys)? } else { Vec::new() };
                self.written.push(keys);
                response.response_delete_range =
                    Some(DeleteRangeResponse { header, deleted, prev_kvs });
            }
            (
                RequestOp { request_txn: Some(txn), .. },
                Some(TxnResult::Txn { succeeded, results }),
            ) => {
                response.response_txn = Some(self.list(txn, succeeded, results).await?);
            }
            _ => unreachable!("each operation has a result of its kind"),
        }
        Ok(response)
    }

    async fn range(
        &mut self,
        request: &RangeRequest,
        result: Option<TxnResult>,
    ) -> Result<RangeResponse, Fault> {
        if self.records >= RECORDS_MAX {
            return Err(RESPONSE_TOO_LARGE);
        }

        let found = match (result, past_revision(request)) {
            (Some(TxnResult::Got(records)), _) => {
                let mut found = Found::new(request);
                found.add(records)?;
                found
            }
            (_, Some(past)) => range::read(self.call, request, past, &[]).await?,
            (_, None) => {
                let undone = self.still_to_come(&selection(&request.key, &request.range_end)?)?;
                range::read(self.call, request, self.revision, &undone).await?
            }
        };

        let response = found.into_response(inner_header(self.seen))?;
        self.records += response.kvs.len();
        self.bytes += response.kvs.iter().map(|kv| kv.key.len() + kv.value.len()).sum::<usize>();
        if self.bytes > RESPONSE_BYTES_MAX { Err(RESPONSE_TOO_LARGE) } else { Ok(response) }
    }

    /// Returns the events of these keys that the operations so far have not caused.
    fn still_to_come(&self, keys: &Selection) -> Result<Vec<&Event>, Fault> {
        let Some(revision) = &self.events else { return Ok(Vec::new()) };
        let comes =
            |key: &[u8]| keys.contains(key) && !self.written.iter().any(|it| it.contains(key));
        let events = revision.as_ref().map_err(Fault::clone)?.events.iter();
        Ok(events.filter(|event| comes(&event.record.key)).collect())
    }

    /// Returns the records that the next write replaces or deletes.
    fn previous(&self, keys: &Selection) -> Result<Vec<KeyValue>, Fault> {
        let events = self.still_to_come(keys)?.into_iter();
        Ok(events.filter_map(|event| event.previous.as_ref()).map(key_value).collect())
    }
}
