//! Encodes and decodes the rows of the saved state.
//!
//! `state/` defines the rows, and `storage/` stores them. Encoded keys sort in the same order as
//! [`RowKey`]. The checksum of a value covers its key.

use bytes::Bytes;
use quorumd_base::{LeaseId, NodeId, Revision, Token, limits};

use super::WireError;
use super::codec::{codes, message, one_of};
use super::command::check_process;
use super::seal::{open, seal};
use super::values::{Fixed, Number, check_length};
use crate::state::{
    Author, Cause, EarlyClaim, EndReason, Gap, Hold, HoldEnd, IdempotencyKey, LastClaim, Lease,
    Meta, PendingRestore, QueueKind, QueueName, Remembered, Row, RowKey, TakenOverBy,
};

const ROW_VERSION: u8 = 1;

// In the order of the variants of `RowKey`, so that encoded keys sort like them.
const KEY_IDEMPOTENCY: u8 = 1;
const KEY_LEASE: u8 = 2;
const KEY_META: u8 = 3;
const KEY_QUEUE: u8 = 4;
const KEY_REQUESTS: u8 = 5;
const KEY_VERSION: u8 = 6;
const KEY_HOLD: u8 = 7;
const KEY_REPEATED: u8 = 8;
const KEY_GAP: u8 = 9;
const KEY_LATE_HOLDER: u8 = 10;

/// Encodes the key of a row: its kind, then its parts, so that encoded keys sort like [`RowKey`].
///
/// Numbers are big-endian. In the key of a version, a zero byte becomes `00 ff`, and `00 00` marks
/// the end. So no key is a prefix of another, and shorter keys sort first.
pub fn encode_row_key(key: &RowKey) -> Vec<u8> {
    let mut bytes = Vec::new();
    match key {
        RowKey::Idempotency(key) => {
            bytes.push(KEY_IDEMPOTENCY);
            bytes.extend_from_slice(&key.uid.to_be_bytes());
            bytes.extend_from_slice(&key.name);
        }
        RowKey::Lease(lease) => {
            bytes.push(KEY_LEASE);
            bytes.extend_from_slice(&lease.0.to_be_bytes());
        }
        RowKey::Meta => bytes.push(KEY_META),
        RowKey::Queue(queue) => {
            bytes.push(KEY_QUEUE);
            bytes.push(u8::try_from(queue.kind.to_u64()).expect("the code fits in a byte"));
            bytes.extend_from_slice(&queue.name);
        }
        RowKey::AppliedRequests(node) => {
            bytes.push(KEY_REQUESTS);
            bytes.extend_from_slice(&node.0.to_be_bytes());
        }
        RowKey::Version(key, revision) => {
            bytes.reserve(1 + key.len() + 2 + 8);
            bytes.push(KEY_VERSION);
            for &byte in key {
                bytes.push(byte);
                if byte == 0 {
                    bytes.push(0xff);
                }
            }
            bytes.extend_from_slice(&[0, 0]);
            bytes.extend_from_slice(&revision.0.to_be_bytes());
        }
        RowKey::Hold(token) => {
            bytes.push(KEY_HOLD);
            bytes.extend_from_slice(&token.0.to_be_bytes());
        }
        RowKey::RepeatedAcquire(token) => {
            bytes.push(KEY_REPEATED);
            bytes.extend_from_slice(&token.0.to_be_bytes());
        }
        RowKey::Gap(to) => {
            bytes.push(KEY_GAP);
            bytes.extend_from_slice(&to.0.to_be_bytes());
        }
        RowKey::LateHolder(token) => {
            bytes.push(KEY_LATE_HOLDER);
            bytes.extend_from_slice(&token.0.to_be_bytes());
        }
    }
    bytes
}

/// Decodes the key of a row. Errors if [`encode_row_key`] cannot have made it.
pub fn decode_row_key(bytes: &[u8]) -> Result<RowKey, WireError> {
    let (&kind, rest) = bytes.split_first().ok_or(WireError::Truncated)?;
    match kind {
        KEY_IDEMPOTENCY => {
            let (uid, name) = rest.split_first_chunk().ok_or(WireError::Truncated)?;
            let name = name.try_into().map_err(|_| WRONG_LENGTH)?;
            Ok(RowKey::Idempotency(IdempotencyKey { uid: u32::from_be_bytes(*uid), name }))
        }
        KEY_LEASE => Ok(RowKey::Lease(LeaseId(number(rest)?))),
        KEY_META if rest.is_empty() => Ok(RowKey::Meta),
        KEY_META => Err(WireError::Malformed("bytes after the key of the counters")),
        KEY_QUEUE => {
            let (&kind, name) = rest.split_first().ok_or(WireError::Truncated)?;
            check_length(name.len(), &(1..=limits::NAME_BYTES_MAX))?;
            let kind = QueueKind::from_u64(kind.into())?;
            Ok(RowKey::Queue(QueueName { kind, name: Bytes::copy_from_slice(name) }))
        }
        KEY_REQUESTS => Ok(RowKey::AppliedRequests(NodeId(number(rest)?))),
        KEY_VERSION => version_key(rest),
        KEY_HOLD => Ok(RowKey::Hold(Token(number(rest)?))),
        KEY_REPEATED => Ok(RowKey::RepeatedAcquire(Token(number(rest)?))),
        KEY_GAP => Ok(RowKey::Gap(Revision(number(rest)?))),
        KEY_LATE_HOLDER => Ok(RowKey::LateHolder(Token(number(rest)?))),
        _ => Err(WireError::UnknownKind("row")),
    }
}

/// Encodes a row for storage under `key`, which [`encode_row_key`] made: version, checksum over key
/// and content, content.
///
/// Panics if the key belongs to another kind of row, or to another lease. The field `keys` of a
/// lease is not stored.
pub fn encode_row(key: &[u8], row: &Row) -> Vec<u8> {
    assert_eq!(key.first(), Some(&key_kind(row)), "a row is stored under a key of its own kind");
    if let Row::Lease(lease) = row {
        let expected = encode_row_key(&RowKey::Lease(lease.id));
        assert_eq!(key, expected, "lease {} is stored under its own key", lease.id);
    }
    seal(ROW_VERSION, key, row)
}

/// Decodes the row that is stored under `key`, and the key.
pub fn decode_row(key: &[u8], value: &[u8]) -> Result<(RowKey, Row), WireError> {
    let mut row = open(ROW_VERSION, key, value)?;
    if key.first() != Some(&key_kind(&row)) {
        return Err(WireError::Malformed("a row of another kind than its key"));
    }
    let key = decode_row_key(key)?;
    match (&key, &mut row) {
        (RowKey::Gap(to), Row::Gap(gap)) => gap.to = *to,
        (RowKey::Hold(token), Row::Hold(hold)) => hold.token = *token,
        (RowKey::Lease(id), Row::Lease(lease)) => lease.id = *id,
        _ => {}
    }
    Ok((key, row))
}

/// Returns the first byte of the keys under which such rows are stored.
fn key_kind(row: &Row) -> u8 {
    match row {
        Row::Gap(_) => KEY_GAP,
        Row::Hold(_) => KEY_HOLD,
        Row::Idempotency(_) => KEY_IDEMPOTENCY,
        Row::LateHolder => KEY_LATE_HOLDER,
        Row::Lease(_) => KEY_LEASE,
        Row::Meta(_) => KEY_META,
        Row::Queue { .. } => KEY_QUEUE,
        Row::RepeatedAcquire(_) => KEY_REPEATED,
        Row::AppliedRequests { .. } => KEY_REQUESTS,
        Row::Tombstone { .. } | Row::Version { .. } => KEY_VERSION,
    }
}

one_of! {
    Row, checked by check_row {
        1 Idempotency(0),
        2 Lease(0),
        3 Meta(0),
        4 Queue(slots: 1..=limits::SLOTS_MAX),
        5 AppliedRequests { 1 boot, 2 floor, 3 applied: 0..=limits::DEDUPE_WINDOW_MAX, 4 since },
        6 Tombstone { 1 author },
        7 Version {
            1 value: 0..=limits::STORED_VALUE_BYTES_MAX,
            2 create_revision,
            3 version,
            4 lease,
            5 author,
        },
        8 Hold(0),
        9 RepeatedAcquire(0),
        10 Gap(0),
        11 LateHolder {},
    }
    EndReason {
        1 Released {},
        2 Exited {},
        3 Expired {},
        4 NodeLost {},
        5 NodeRestarted {},
        6 Revoked { 1 node, 2 uid },
        7 Failed {},
    }
}

codes! {
    Cause { 0 Request, 1 LeaseEnded, 2 LeaseExpired, 3 Restore }
}

message! {
    Author { 1 node, 2 uid, 3 at, 4 cause, 5 order }
    EarlyClaim {
        1 request,
        2 term,
        3 at,
        4 ttl: limits::TTL_MIN..=limits::EARLY_CLAIM_TTL_MAX,
        5 owner,
    }
    Gap { _ to, 1 epoch, 2 epoch_revision, 3 from, 4 has_lost_writes, 5 is_rise }
    Hold {
        _ token,
        1 queue,
        2 node,
        3 pid,
        4 uid,
        5 info: 0..=limits::INFO_BYTES_MAX,
        6 since,
        7 end,
        8 cause: 0..=limits::INFO_BYTES_MAX,
    }
    HoldEnd { 1 at, 2 reason, 3 log_time }
    LastClaim { 1 node, 2 boot, 3 at, 4 follows_others }
    Lease {
        _ id,
        1 ttl: limits::TTL_MIN..=limits::STORED_TTL_MAX,
        2 bind,
        3 parent,
        4 node,
        5 boot,
        6 pid,
        7 uid,
        8 info: 0..=limits::INFO_BYTES_MAX,
        9 generation,
        10 owned_by_place,
        11 process: 1..=limits::PROCESS_IDENTITY_BYTES_MAX,
        12 is_timed,
        13 idempotency,
        14 last_claim,
        15 owner,
        17 taken_over_by,
        20 bounds,
        22 covered: 0..=limits::LEASES_MAX,
        23 early_claim,
        _ keys,
    }
    TakenOverBy { 1 node, 2 uid }
    Meta {
        1 applied_index,
        2 applied_term,
        3 revision,
        4 compact_revision,
        5 epoch,
        6 leases_created,
        7 wall,
        8 digest: Fixed::<64>,
        9 restore,
        10 format,
        11 epoch_revision,
        12 members_index,
        13 awaits_restore,
    }
    PendingRestore { 1 id, 2 revision, 3 wall }
    Remembered { 1 wall, 2 outcome, 3 fingerprint }
}

fn check_row(row: Row) -> Result<Row, WireError> {
    match &row {
        Row::AppliedRequests { floor, applied, .. }
            if applied.first().is_some_and(|first| first < floor) =>
        {
            return Err(WireError::Malformed("an applied request below the floor"));
        }
        Row::Lease(lease) if lease.candidate().is_none() => {
            check_process(lease.bind, &lease.process)?
        }
        _ => {}
    }
    Ok(row)
}

const WRONG_LENGTH: WireError = WireError::Malformed("a key of the wrong length");

fn number(bytes: &[u8]) -> Result<u64, WireError> {
    bytes.try_into().map(u64::from_be_bytes).map_err(|_| WRONG_LENGTH)
}

fn version_key(bytes: &[u8]) -> Result<RowKey, WireError> {
    let mut key = Vec::with_capacity(bytes.len());
    let mut rest = bytes.iter();
    loop {
        match rest.next().ok_or(WireError::Truncated)? {
            0 => match rest.next().ok_or(WireError::Truncated)? {
                0 => break,
                0xff => key.push(0),
                _ => return Err(WireError::Malformed("an unknown escape sequence")),
            },
            &byte => key.push(byte),
        }
    }
    let revision = Revision(number(rest.as_slice())?);
    check_length(key.len(), &(1..=limits::KEY_BYTES_MAX))?;
    Ok(RowKey::Version(key.into(), revision))
}
