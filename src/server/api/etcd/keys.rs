//! Converts keys and records between the messages and the store, and checks those that are written.

use bytes::Bytes;
use quorumd_base::{LeaseId, limits};
use quorumd_engine::state::{Record, Selection};

use super::alarm;
use super::call::{Call, lease_id, signed};
use super::wire::fault::{Fault, KEY_EMPTY, PERMISSION_DENIED, TOO_LARGE};
use super::wire::messages::{DeleteRangeRequest, KeyValue, PutRequest};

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
        lease: record.lease.map_or(0, |lease| lease.get().cast_signed()),
    }
}

/// Refuses a put whose key or value cannot be stored now.
pub(super) fn check_put(call: &Call, request: &PutRequest) -> Result<(), Fault> {
    if request.key.is_empty() {
        return Err(KEY_EMPTY);
    }
    call.context.check_written_key(&request.key)?;
    // The limit is that of etcd, unless the operator has lowered the one of the local API.
    let is_default = call.context.options.value_bytes_max == limits::VALUE_BYTES_MAX;
    if !is_default {
        call.context.check_value(&request.value)?;
    } else if request.value.len() > limits::STORED_VALUE_BYTES_MAX {
        return Err(TOO_LARGE);
    }
    alarm::check_growth(call)
}

/// Returns the lease that a put names.
pub(super) fn lease_of(request: &PutRequest) -> Option<LeaseId> {
    (request.lease != 0).then(|| lease_id(request.lease))
}

/// Returns the keys to delete. Refuses reserved keys, because locks have their own methods.
pub(super) fn read_delete(call: &Call, request: &DeleteRangeRequest) -> Result<Selection, Fault> {
    let selection = selection(&request.key, &request.range_end)?;
    if selection.key_range().has_reserved() {
        return Err(PERMISSION_DENIED);
    }
    alarm::check_removal(call)?;
    Ok(selection)
}
