//! Reads ranges of keys. Filters, order and limit apply while the pages of the store pass by, so
//! that only the size of the response is limited, and not that of the range.

use std::cmp::Ordering;

use bytes::Bytes;
use quorumd_base::{Revision, limits};
use quorumd_engine::state::{Event, RangeContent, RangeQuery, Record};

use super::call::{Call, signed, unsigned};
use super::keys::{key_value, selection};
use super::wire::fault::{COMPACTED, Fault, RESPONSE_TOO_LARGE};
use super::wire::messages::{RangeRequest, RangeResponse, ResponseHeader};
use crate::api::context::page::{count_keys, read_page};
use crate::host::RequiredRight;
use crate::node::Consistency;
use crate::sidecar::http::memory::MANY_RECORDS;

/// Maximum size of the keys and values in one response. etcd has no limit, and a client that reads
/// everything would need as much memory here as the whole store.
pub(super) const RESPONSE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// How often a read of the current keys begins again because a compaction has overtaken it.
const RESTARTS_MAX: usize = 10;
const DESCENDING: i32 = 2;

pub(super) async fn range(call: Call, request: RangeRequest) -> Result<RangeResponse, Fault> {
    let selection = selection(&request.key, &request.range_end)?;
    let consistency = match request.serializable {
        true => Consistency::Local { min_revision: None },
        false => Consistency::Linearizable,
    };
    // In this order, because `etcdctl endpoint health` takes a refusal as a sign of a quorum.
    call.barrier(consistency).await?;
    call.permit(vec![RequiredRight::Read(selection.key_range())])?;
    let mut restarts = 0;
    loop {
        // Clients watch from the revision in the header on, so it must not be newer than the keys.
        let current = call.context.node.view().machine.revision();
        let past = past_revision(&request);
        match read(&call, &request, past.unwrap_or(current), &[]).await {
            Err(fault) if fault == COMPACTED && past.is_none() && restarts < RESTARTS_MAX => {
                restarts += 1
            }
            found => {
                return found?.into_response(call.header(current.max(past.unwrap_or(current))));
            }
        }
    }
}

/// Returns the revision that a request names, or `None` for the current one.
pub(super) fn past_revision(request: &RangeRequest) -> Option<Revision> {
    (request.revision > 0).then(|| Revision(unsigned(request.revision)))
}

/// Reads a range at a revision, as if the changes in `undone` had not happened yet. These lie in
/// the range, and are in key order.
pub(super) async fn read<'a>(
    call: &Call,
    request: &'a RangeRequest,
    at: Revision,
    undone: &[&Event],
) -> Result<Found<'a>, Fault> {
    let mut found = Found::new(request);
    let may_stop = undone.is_empty() && is_in_key_order(request);
    let mut query = RangeQuery {
        selection: selection(&request.key, &request.range_end)?,
        start_after: None,
        limit: found.limit.saturating_add(1).min(MANY_RECORDS),
        bytes_max: usize::MAX,
        at: Some(at),
        content: RangeContent::Records,
    };

    // A key with an undone change counts with its previous record instead of the stored one.
    found.add(undone.iter().filter_map(|event| event.previous.clone()))?;
    let stays =
        |record: &Record| undone.binary_search_by(|it| it.record.key.cmp(&record.key)).is_err();

    while !(may_stop && (request.count_only || found.is_full())) {
        if query.start_after.is_some() {
            query.limit = next_page_keys(call, &found, &query).await?;
        }
        let (page, _) = read_page(&call.context, &query).await?;
        query.start_after = page.records.last().map(|last| last.key.clone());
        found.add(page.records.into_iter().filter(stays))?;
        if !page.more {
            return Ok(found);
        }
    }

    // The count has all keys of the range, whatever the limit and the filters are.
    query.content = RangeContent::Count;
    found.count = read_page(&call.context, &query).await?.0.count;
    Ok(found)
}

/// Returns the size of the next page. Pages stay small until the response turns out to need many
/// records, and has room for them.
async fn next_page_keys(
    call: &Call,
    found: &Found<'_>,
    query: &RangeQuery,
) -> Result<usize, Fault> {
    if found.records.len() < MANY_RECORDS {
        tokio::task::yield_now().await;
        return Ok(MANY_RECORDS);
    }

    if !call.account.has_records() {
        let count = match found.limit {
            // `Found` collects twice its limit before it drops records.
            ..=limits::LIST_KEYS_MAX => 2 * found.limit,
            _ => count_keys(&call.context, query.selection.clone(), query.at).await,
        };
        call.account.reserve_records(count).await?;
    }
    Ok(found.limit.min(limits::LIST_STEP_KEYS))
}

/// The records of a range that may belong in the response.
pub(super) struct Found<'a> {
    request: &'a RangeRequest,
    limit: usize,
    records: Vec<Record>,
    /// The size of all records that have passed the filters.
    bytes: usize,
    count: u64,
    more: bool,
}

impl<'a> Found<'a> {
    pub(super) fn new(request: &'a RangeRequest) -> Self {
        let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0);
        let limit = limit.unwrap_or(usize::MAX);
        Self { request, limit, records: Vec::new(), bytes: 0, count: 0, more: false }
    }

    /// Adds records of the range, in any order.
    pub(super) fn add(&mut self, records: impl IntoIterator<Item = Record>) -> Result<(), Fault> {
        for record in records {
            self.count += 1;
            if !self.request.count_only && passes_filters(self.request, &record) {
                self.bytes += self.size(&record);
                self.records.push(record);
            }
        }
        if self.records.len() / 2 > self.limit {
            self.keep_first();
        }
        if self.request.limit <= 0 && self.is_full() { Err(RESPONSE_TOO_LARGE) } else { Ok(()) }
    }

    fn size(&self, record: &Record) -> usize {
        record.key.len() + if self.request.keys_only { 0 } else { record.value.len() }
    }

    /// Returns true if there are more records than the response can have.
    fn is_full(&self) -> bool {
        self.more || self.records.len() > self.limit || self.bytes > RESPONSE_BYTES_MAX
    }

    fn keep_first(&mut self) {
        self.records.sort_by(|one, other| order(self.request, one, other));
        self.more |= self.records.len() > self.limit;
        self.records.truncate(self.limit);
    }

    /// A page in key order ends early if it is too large, because its client continues after the
    /// last key as long as there are more.
    pub(super) fn into_response(mut self, header: ResponseHeader) -> Result<RangeResponse, Fault> {
        self.keep_first();
        let mut bytes = 0;
        let fitting = self.records.iter().take_while(|record| {
            bytes += self.size(record);
            bytes <= RESPONSE_BYTES_MAX
        });
        let mut kvs: Vec<_> = fitting.map(key_value).collect();
        let is_cut = kvs.len() < self.records.len();
        if is_cut && !is_in_key_order(self.request) {
            return Err(RESPONSE_TOO_LARGE);
        }
        if self.request.keys_only {
            kvs.iter_mut().for_each(|kv| kv.value = Bytes::new());
        }
        let more = self.more || is_cut;
        let count = signed(self.count);
        Ok(RangeResponse { header: Some(header), kvs, more, count })
    }
}

fn passes_filters(request: &RangeRequest, record: &Record) -> bool {
    let within = |revision: Revision, least: i64, most: i64| {
        let revision = signed(revision.get());
        (least == 0 || revision >= least) && (most == 0 || revision <= most)
    };
    within(record.mod_revision, request.min_mod_revision, request.max_mod_revision)
        && within(record.create_revision, request.min_create_revision, request.max_create_revision)
}

fn order(request: &RangeRequest, one: &Record, other: &Record) -> Ordering {
    let order = match request.sort_target {
        1 => one.version.cmp(&other.version),
        2 => one.create_revision.cmp(&other.create_revision),
        3 => one.mod_revision.cmp(&other.mod_revision),
        4 => one.value.cmp(&other.value),
        _ => one.key.cmp(&other.key),
    };
    let order = if request.sort_order == DESCENDING { order.reverse() } else { order };
    order.then_with(|| one.key.cmp(&other.key))
}

fn is_in_key_order(request: &RangeRequest) -> bool {
    request.sort_target == 0 && request.sort_order != DESCENDING
}
