//! Sets of names: node names, the keys that belong to the daemon, and the patterns of access rules.
//!
//! The rules themselves are evaluated in `host/` for the processes of a host, and in `replica/` for
//! the nodes of a cluster.

use bytes::Bytes;

use crate::Feature;

/// The smallest possible reserved key.
pub const RESERVED_START: &[u8] = b"_a";
/// The smallest key after all reserved keys.
pub const RESERVED_END: &[u8] = b"_{";

/// The prefix of the keys in which `quorumctl once` records the runs of its jobs.
pub const JOB_KEY_PREFIX: &str = "quorumd-once/";
/// The key in which `quorumctl reboot` records the reboot slots.
pub const REBOOT_KEY: &str = "quorumd-reboot";
/// The key that records the last host that has reset itself after a failed stop.
pub const RESET_KEY: &str = "quorumd-reset";

/// The prefix of the keys `NODE/KIND/NAME` in which each node reports on its services.
pub const SERVICE_REPORT_PREFIX: &str = "_services/";
/// The prefix of the keys that pause services. The name of a lock, election or job follows.
pub const PAUSE_PREFIX: &str = "_paused/";
/// The prefix of the keys that move services. The name of a lock or election follows.
pub const MOVE_PREFIX: &str = "_moves/";
/// The prefix of the keys that have the name of each agent's host, after its id.
pub const AGENT_PREFIX: &str = "_agents/";
/// The key that lists the drained hosts.
pub const DRAINED_KEY: &str = "_drained/hosts";

/// The prefix of the records of join tokens, by id.
pub const TOKEN_PREFIX: &str = "_tokens/";
/// The prefix of the records of hosts that have a certificate but are not members yet, by name.
pub const JOIN_PREFIX: &str = "_joins/";
/// The prefix of the records of ephemeral learners, by incarnation.
pub const EPHEMERAL_PREFIX: &str = "_ephemeral/";
/// The prefix of the names of removed members, by incarnation.
pub const FORMER_PREFIX: &str = "_former/";
/// The prefix of the records about each member's certificate and trusted CAs, by name.
pub const CERTIFICATE_PREFIX: &str = "_ca/nodes/";
/// The prefix of the records of members that hold the CA key, by name.
pub const SIGNER_PREFIX: &str = "_ca/signers/";

/// The keys that record what runs where. They can be written to a full store, and are no data to
/// export. A restore keeps those with a feature from its format on, and reserved keys always.
pub static ACTIVITY_RECORDS: [(KeyRange, Option<Feature>); 7] = {
    const fn key(name: &'static str) -> KeyRange {
        KeyRange::Key(Bytes::from_static(name.as_bytes()))
    }
    const fn prefix(name: &'static str) -> KeyRange {
        KeyRange::Prefix(Bytes::from_static(name.as_bytes()))
    }
    [
        (key(DRAINED_KEY), None),
        (prefix(MOVE_PREFIX), None),
        (prefix(PAUSE_PREFIX), None),
        (prefix(SERVICE_REPORT_PREFIX), None),
        (prefix(JOB_KEY_PREFIX), Some(Feature::RestoreKeepsActivity)),
        (key(REBOOT_KEY), Some(Feature::RestoreKeepsActivity)),
        (key(RESET_KEY), Some(Feature::RestoreKeepsReset)),
    ]
};

/// Returns true if the key is one of the [`ACTIVITY_RECORDS`].
pub fn is_activity_record(key: &[u8]) -> bool {
    ACTIVITY_RECORDS.iter().any(|(range, _)| match range {
        KeyRange::Key(whole) => key == whole,
        KeyRange::Prefix(prefix) => key.starts_with(prefix),
    })
}

/// Describes the names that [`is_node_name`] accepts, for error messages.
pub const NODE_NAME_RULE: &str =
    "1 to 63 letters, digits, \"-\", \"_\" or \".\", the first a letter or digit";

/// Returns true if `text` can be the name of a node or a cluster.
pub fn is_node_name(text: &str) -> bool {
    text.len() <= 63
        && text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

/// Returns true if a key belongs to the daemon: it begins with `_` and a lowercase letter. In
/// format 1 no other key begins with `_`.
pub fn is_reserved(key: &[u8]) -> bool {
    matches!(key, [b'_', b'a'..=b'z', ..])
}

/// Returns true if a prefix selects reserved keys. The empty prefix selects all others.
pub fn is_reserved_prefix(prefix: &[u8]) -> bool {
    prefix == b"_" || is_reserved(prefix)
}

/// A pattern that matches names, which are compared byte by byte. A pattern that ends with `*`
/// matches every name that starts with the text before the `*`, also that text itself. Several `*`
/// at the end mean the same as one. Any other pattern matches exactly one name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamePattern {
    stem: Bytes,
    open: bool,
}

/// One name, or all names with a prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyRange {
    /// This name only.
    Key(Bytes),
    /// All names that start with these bytes. An empty prefix of keys means every key outside the
    /// reserved namespace.
    Prefix(Bytes),
}

impl KeyRange {
    /// Returns true if the range contains reserved keys.
    pub fn has_reserved(&self) -> bool {
        match self {
            Self::Key(key) => is_reserved(key),
            Self::Prefix(prefix) => is_reserved_prefix(prefix),
        }
    }

    /// Returns the longest prefix of `start` that all names from `start` up to, but without, `end`
    /// have in common with it. An empty `end` means that there is no end.
    pub fn around(start: &Bytes, end: &[u8]) -> Self {
        let ones = |from: usize| start[from..].iter().take_while(|byte| **byte == 0xff).count();
        let common = start.iter().zip(end).take_while(|(one, other)| one == other).count();
        let length = match (start.get(common), &end[common..]) {
            _ if end.is_empty() => ones(0),
            // The end is the first name after a longer prefix.
            (Some(&last), &[next]) if last.checked_add(1) == Some(next) => {
                common + 1 + ones(common + 1)
            }
            _ => common,
        };
        Self::Prefix(start.slice(..length))
    }
}

impl NamePattern {
    /// Parses a pattern, or returns what is wrong with it.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        let stem = text.trim_end_matches('*');
        if text.is_empty() {
            return Err("an empty pattern matches no name: write \"*\" to match all names");
        }
        if stem.contains('*') {
            return Err("a `*` is only allowed at the end of a pattern");
        }
        let open = stem.len() < text.len();
        Ok(Self { stem: Bytes::copy_from_slice(stem.as_bytes()), open })
    }

    /// Returns true if the pattern matches every name of `range`.
    pub fn covers(&self, range: &KeyRange) -> bool {
        match range {
            KeyRange::Key(name) if self.open => name.starts_with(&self.stem),
            KeyRange::Key(name) => *name == self.stem,
            KeyRange::Prefix(prefix) => self.open && prefix.starts_with(&self.stem),
        }
    }

    /// Returns the part of `range` that the pattern matches, or `None` if it matches no name of it.
    pub fn part_of(&self, range: &KeyRange) -> Option<KeyRange> {
        if self.covers(range) {
            return Some(range.clone());
        }
        match range {
            KeyRange::Prefix(prefix) if self.stem.starts_with(prefix) => Some(match self.open {
                true => KeyRange::Prefix(self.stem.clone()),
                false => KeyRange::Key(self.stem.clone()),
            }),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::{KeyRange, NamePattern};
    use crate::Rng;

    fn key(text: &'static str) -> KeyRange {
        KeyRange::Key(Bytes::from_static(text.as_bytes()))
    }

    fn prefix(text: &'static str) -> KeyRange {
        KeyRange::Prefix(Bytes::from_static(text.as_bytes()))
    }

    #[test]
    fn a_pattern_matches_one_name_or_a_prefix() {
        for (pattern, covered, not_covered) in [
            ("a", vec![key("a")], vec![key("a/"), key("b"), key(""), prefix("a"), prefix("")]),
            (
                "app/*",
                vec![key("app/"), key("app/x/y"), prefix("app/"), prefix("app/x")],
                vec![key("app"), key("apq"), prefix("app"), prefix("")],
            ),
            ("app/**", vec![key("app/x"), prefix("app/")], vec![key("app"), prefix("ap")]),
            ("*", vec![key("x"), key(""), prefix("")], vec![]),
        ] {
            let parsed = NamePattern::parse(pattern).unwrap();
            assert!(covered.iter().all(|range| parsed.covers(range)), "{pattern}");
            assert!(!not_covered.iter().any(|range| parsed.covers(range)), "{pattern}");
        }
        for wrong in ["", "*a", "a*b", "a*b*", "**x"] {
            assert!(NamePattern::parse(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_range_has_the_longest_prefix_that_contains_it() {
        for (start, end, found) in [
            ("app/", "app0", "app/"),
            ("app/x", "app0", "app/"),
            ("app/x", "app/y", "app/x"),
            ("app/x", "app/z", "app/"),
            ("app/", "app1", "app"),
            ("a", "c", ""),
            ("a", "", ""),
            ("", "b", ""),
        ] {
            let range = KeyRange::around(&Bytes::from_static(start.as_bytes()), end.as_bytes());
            assert_eq!(range, prefix(found), "{start}..{end}");
        }
    }

    #[test]
    fn a_range_has_no_longer_prefix_than_a_slow_search_finds() {
        let mut rng = Rng::new(4);
        let mut name = || -> Vec<u8> {
            let length = rng.below(5);
            (0..length).map(|_| [b'a', b'b', 0xfe, 0xff][rng.below(4) as usize]).collect()
        };
        for _ in 0..20_000 {
            let (start, end) = (name(), name());
            if !end.is_empty() && end <= start {
                continue;
            }
            // The first name after a prefix: without the last bytes 0xff, and one greater.
            let after = |prefix: &[u8]| {
                let last = prefix.iter().rposition(|byte| *byte < 0xff)?;
                Some([&prefix[..last], &[prefix[last] + 1]].concat())
            };
            let contains_all =
                |prefix: &[u8]| after(prefix).is_none_or(|after| !end.is_empty() && end <= after);
            let length = (0..=start.len()).rev().find(|length| contains_all(&start[..*length]));
            let expected = KeyRange::Prefix(start[..length.unwrap()].to_vec().into());
            let found = KeyRange::around(&start.clone().into(), &end);
            assert_eq!(found, expected, "{start:x?}..{end:x?}");
        }
    }

    #[test]
    fn part_of_returns_the_covered_part_of_a_range() {
        for (pattern, range, part) in [
            ("app/*", prefix("app/x"), Some(prefix("app/x"))),
            ("app/*", prefix("ap"), Some(prefix("app/"))),
            ("app/*", key("app/x"), Some(key("app/x"))),
            ("app/*", prefix("b"), None),
            ("app/*", key("app"), None),
            ("app", prefix("a"), Some(key("app"))),
            ("app", prefix("app/"), None),
            ("*", prefix(""), Some(prefix(""))),
        ] {
            assert_eq!(NamePattern::parse(pattern).unwrap().part_of(&range), part, "{pattern}");
        }
    }
}
