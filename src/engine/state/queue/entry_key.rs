//! Encodes and decodes the keys of queue entries.
//!
//! The key, its value and its create revision are all that is stored about a queue entry.
//! `mod.rs` and `barrier.rs` derive everything else from them.

use bytes::Bytes;
use quorumd_base::{LeaseId, is_reserved};

use crate::state::{Mode, QueueKind, QueueName};

/// The end of the key of a shared queue entry.
const SHARED: &str = ".shared";

/// Returns the key of a lease's queue entry: `_locks/<name>/<lease>`, `_elections/<name>/<lease>`
/// or `_barriers/<name>/<lease>`. The lease is in hexadecimal. In the name, every byte but
/// `A-Za-z0-9._~-` is written as `%XX`, so that the queue entries of `a` and `a/b` never mix. The
/// key of a shared queue entry in a lock is `_locks/<name>/<lease>.shared`.
pub fn queue_key(queue: &QueueName, lease: LeaseId, mode: Mode) -> Bytes {
    let mut key = prefix_with_room(queue);
    key.extend_from_slice(lease.to_string().as_bytes());
    if mode == Mode::Shared {
        key.extend_from_slice(SHARED.as_bytes());
    }
    key.into()
}

/// Returns the prefix of the keys of all entries in a queue.
pub fn queue_prefix(queue: &QueueName) -> Bytes {
    prefix_with_room(queue).into()
}

fn prefix_with_room(queue: &QueueName) -> Vec<u8> {
    let mut key = Vec::with_capacity(queue.name.len() + 48);
    key.extend_from_slice(kind_prefix(queue.kind));
    for &byte in &queue.name {
        if byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'~' | b'-') {
            key.push(byte);
        } else {
            let digit = |nibble: u8| b"0123456789ABCDEF"[usize::from(nibble)];
            key.extend_from_slice(&[b'%', digit(byte >> 4), digit(byte & 15)]);
        }
    }
    key.push(b'/');
    key
}

/// Returns the queue, the lease and the mode that a key names. `None` if `queue_key` would write
/// another key for them. Only locks have shared queue entries.
pub fn parse_queue_key(key: &[u8]) -> Option<(QueueName, LeaseId, Mode)> {
    // Each put asks several times, and nearly always about a key of an application.
    if !is_reserved(key) {
        return None;
    }

    let kinds = [QueueKind::Barrier, QueueKind::Election, QueueKind::Lock];
    let kind = kinds.into_iter().find(|kind| key.starts_with(kind_prefix(*kind)))?;

    let rest = &key[kind_prefix(kind).len()..];
    let slash = rest.iter().position(|byte| *byte == b'/')?;
    let lease = std::str::from_utf8(&rest[slash + 1..]).ok()?;
    let (lease, mode) = match lease.strip_suffix(SHARED) {
        Some(lease) if kind == QueueKind::Lock => (lease, Mode::Shared),
        _ => (lease, Mode::Exclusive),
    };
    let lease = LeaseId(u64::from_str_radix(lease, 16).ok()?);
    let queue = QueueName { kind, name: decode(&rest[..slash])?.into() };

    // Another spelling of the same name and lease is not a queue entry, because one entry would
    // have two keys.
    let exact = lease != LeaseId(0) && queue_key(&queue, lease, mode) == key;
    exact.then_some((queue, lease, mode))
}

/// Returns the prefix of the keys of all entries in queues of a kind.
pub fn kind_prefix(kind: QueueKind) -> &'static [u8] {
    match kind {
        QueueKind::Barrier => b"_barriers/",
        QueueKind::Election => b"_elections/",
        QueueKind::Lock => b"_locks/",
    }
}

fn decode(mut name: &[u8]) -> Option<Vec<u8>> {
    let mut decoded = Vec::with_capacity(name.len());
    while let Some((&byte, rest)) = name.split_first() {
        name = rest;
        if byte != b'%' {
            decoded.push(byte);
            continue;
        }
        let digits = std::str::from_utf8(name.get(..2)?).ok()?;
        decoded.push(u8::from_str_radix(digits, 16).ok()?);
        name = &name[2..];
    }
    Some(decoded)
}
