//! Encodes and decodes the keys of queue entries.
//!
//! The key, its value and its create revision are all that is stored about a queue entry.
//! `mod.rs` and `barrier.rs` derive everything else from them.

use bytes::Bytes;
use quorumd_base::{LeaseId, is_reserved};

use crate::state::{Mode, QueueKind, QueueName};

/// The end of the key of a shared queue entry.
const SHARED: &str = ".shared";
/// The digits of an escaped byte in a name.
const NAME_DIGITS: &[u8; 16] = b"0123456789ABCDEF";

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
        if is_plain(byte) {
            key.push(byte);
        } else {
            let digit = |nibble: u8| NAME_DIGITS[usize::from(nibble)];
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

    // Another spelling of the same name and lease is not a queue entry, because one entry would
    // have two keys.
    let lease = decode_lease(lease)?;
    Some((QueueName { kind, name: decode_name(&rest[..slash])?.into() }, lease, mode))
}

/// Returns the prefix of the keys of all entries in queues of a kind.
pub fn kind_prefix(kind: QueueKind) -> &'static [u8] {
    match kind {
        QueueKind::Barrier => b"_barriers/",
        QueueKind::Election => b"_elections/",
        QueueKind::Lock => b"_locks/",
    }
}

/// Returns true for the bytes that stand for themselves in a key.
fn is_plain(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'~' | b'-')
}

fn decode_name(mut name: &[u8]) -> Option<Vec<u8>> {
    let nibble = |digit: u8| NAME_DIGITS.iter().position(|it| *it == digit);
    let mut decoded = Vec::with_capacity(name.len());
    loop {
        let byte;
        (byte, name) = match *name {
            [] => return Some(decoded),
            [byte, ref rest @ ..] if is_plain(byte) => (byte, rest),
            [b'%', high, low, ref rest @ ..] => {
                let byte = u8::try_from(nibble(high)? << 4 | nibble(low)?).ok()?;
                (Some(byte).filter(|byte| !is_plain(*byte))?, rest)
            }
            _ => return None,
        };
        decoded.push(byte);
    }
}

fn decode_lease(digits: &str) -> Option<LeaseId> {
    let is_digit = |digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f');
    if digits.starts_with('0') || !digits.bytes().all(is_digit) {
        return None;
    }
    u64::from_str_radix(digits, 16).ok().map(LeaseId)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn every_key_of_a_queue_entry_is_parsed(name: Vec<u8>, lease in 1_u64.., is_shared: bool) {
            let queue = QueueName { kind: QueueKind::Lock, name: name.into() };
            let mode = if is_shared { Mode::Shared } else { Mode::Exclusive };
            let key = queue_key(&queue, LeaseId(lease), mode);
            prop_assert_eq!(parse_queue_key(&key), Some((queue, LeaseId(lease), mode)));
        }
    }

    #[test]
    fn no_other_spelling_is_parsed() {
        assert!(parse_queue_key(b"_locks/a%2F/1f.shared").is_some());
        for name in ["%2f", "%61", "%+2", "%2", "%", " ", "é", "a/b"] {
            assert_eq!(parse_queue_key(format!("_locks/{name}/1f").as_bytes()), None, "{name}");
        }
        for lease in ["", "0", "01f", "1F", "+1f", "1f.", ".shared", "10000000000000000"] {
            assert_eq!(parse_queue_key(format!("_locks/a/{lease}").as_bytes()), None, "{lease}");
        }
        assert_eq!(parse_queue_key(b"_elections/a/1f.shared"), None);
    }
}
