//! Converts keys to the names for which access rules grant rights.
//!
//! `access.rs` checks the rights.

use std::borrow::Cow;

use bytes::Bytes;
use percent_encoding::percent_decode;
use quorumd_base::{DRAINED_KEY, KeyRange, MOVE_PREFIX, PAUSE_PREFIX, UNMANAGED_PREFIX};

/// The names to which one or more keys belong.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Resource {
    /// Keys of applications.
    Keys(KeyRange),
    /// Queue entries of locks and barriers with these names.
    Locks(KeyRange),
    /// Queue entries of elections with these names.
    Elections(KeyRange),
    /// Pauses and moves of the services under locks and elections with these names.
    Pauses(KeyRange),
    /// The list of the drained hosts.
    Drained,
    /// Reservations of names for nodes.
    Reservations,
    /// Other keys in the reserved namespace, or keys of more than one kind.
    Internal,
}

/// Namespaces in which rights depend on the name of the lock or barrier.
const LOCKS: [&[u8]; 2] = [b"_locks/", b"_barriers/"];
const ELECTIONS: &[u8] = b"_elections/";
const RESERVATIONS: &[u8] = b"_access/";

impl Resource {
    pub(super) fn of(range: &KeyRange) -> Self {
        let (KeyRange::Key(bytes) | KeyRange::Prefix(bytes)) = range;
        if !range.has_reserved() {
            return Self::Keys(range.clone());
        }

        if bytes.starts_with(RESERVATIONS) {
            return Self::Reservations;
        }
        if matches!(range, KeyRange::Key(key) if key == DRAINED_KEY) {
            return Self::Drained;
        }

        let prefixes = [PAUSE_PREFIX, MOVE_PREFIX, UNMANAGED_PREFIX].into_iter();
        if let Some(name) = prefixes.filter_map(|it| bytes.strip_prefix(it.as_bytes())).next() {
            let name = bytes.slice_ref(name);
            return Self::Pauses(match range {
                KeyRange::Key(_) => KeyRange::Key(name),
                KeyRange::Prefix(_) => KeyRange::Prefix(name),
            });
        }

        let within = |namespace: &[u8]| {
            let rest = bytes.strip_prefix(namespace)?;
            name_range(rest, matches!(range, KeyRange::Prefix(_)))
        };
        if let Some(names) = LOCKS.into_iter().find_map(within) {
            return Self::Locks(names);
        }
        within(ELECTIONS).map_or(Self::Internal, Self::Elections)
    }
}

/// Returns the names to which keys with the beginning `rest` belong. A key has the percent-encoded
/// name, a slash, and more.
fn name_range(rest: &[u8], is_prefix: bool) -> Option<KeyRange> {
    match rest.iter().position(|byte| *byte == b'/') {
        Some(end) => decoded(&rest[..end], false).map(KeyRange::Key),
        // An incomplete escape at the end can become several bytes. The prefix before it covers all
        // of them.
        None if is_prefix => decoded(rest, true).map(KeyRange::Prefix),
        None => None,
    }
}

fn decoded(text: &[u8], may_be_cut: bool) -> Option<Bytes> {
    let whole = match text {
        [rest @ .., b'%'] | [rest @ .., b'%', _] if may_be_cut => rest,
        _ => text,
    };
    percent_decoded(whole).map(|name| Bytes::copy_from_slice(&name))
}

/// Decodes percent-encoded text. Returns `None` if a `%` is not followed by two hexadecimal digits.
pub fn percent_decoded(text: &[u8]) -> Option<Cow<'_, [u8]>> {
    if !text.contains(&b'%') {
        return Some(Cow::Borrowed(text));
    }

    let is_escape =
        |rest: &[u8]| rest.get(..2).is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit));
    let escapes = text.split(|byte| *byte == b'%').skip(1);
    escapes.into_iter().all(is_escape).then(|| percent_decode(text).into())
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorumd_base::KeyRange;
    use quorumd_engine::state::{QueueKind, QueueName, queue_prefix};

    use super::Resource;

    fn key(text: &'static str) -> KeyRange {
        KeyRange::Key(Bytes::from_static(text.as_bytes()))
    }

    fn prefix(text: &'static str) -> KeyRange {
        KeyRange::Prefix(Bytes::from_static(text.as_bytes()))
    }

    #[test]
    fn keys_of_queues_are_converted_to_names() {
        for (range, named) in [
            (prefix(""), Resource::Keys(prefix(""))),
            (prefix("a/_locks/"), Resource::Keys(prefix("a/_locks/"))),
            (prefix("_"), Resource::Internal),
            (prefix("_locks"), Resource::Internal),
            (key("_lockz/a/"), Resource::Internal),
            (key("_tokens/a"), Resource::Internal),
            (key("_ca/a"), Resource::Internal),
            (key("_access/web"), Resource::Reservations),
            (prefix("_locks/"), Resource::Locks(prefix(""))),
            (prefix("_locks/a"), Resource::Locks(prefix("a"))),
            (prefix("_locks/a/"), Resource::Locks(key("a"))),
            (prefix("_locks/a%2F"), Resource::Locks(prefix("a/"))),
            (prefix("_locks/a%2"), Resource::Locks(prefix("a"))),
            (prefix("_locks/a%"), Resource::Locks(prefix("a"))),
            (prefix("_locks/a%zz"), Resource::Internal),
            (prefix("_locks/a%2/"), Resource::Internal),
            (key("_locks/a"), Resource::Internal),
            (key("_locks/a%2Fb/1f"), Resource::Locks(key("a/b"))),
            (key("_barriers/a/1f"), Resource::Locks(key("a"))),
            (key("_elections/a/1f"), Resource::Elections(key("a"))),
        ] {
            assert_eq!(Resource::of(&range), named, "{range:?}");
        }
        let name = Bytes::from((0..=255).collect::<Vec<u8>>());
        let queue = QueueName { kind: QueueKind::Lock, name: name.clone() };
        let named = Resource::of(&KeyRange::Prefix(queue_prefix(&queue)));
        assert_eq!(named, Resource::Locks(KeyRange::Key(name)), "every byte of a name is decoded");
    }
}
