//! Decides what happens to one published key, from its file, the note about it, and the store.
//!
//! A key is *ours* if this publisher made its last change. If keys win, only such a key is changed
//! or deleted. If files win, only a key that was ours once is deleted.

use quorumd_client::PutCondition;
use serde::{Deserialize, Serialize};

use super::options::{OnConflict, OnVanish};

/// SHA-256 of a content, in hexadecimal digits.
pub(super) type Hash = String;

/// Stands for the hash of a value that the user may not read. It equals the hash of no file.
pub(super) const UNREADABLE: &str = "unreadable";

/// A note about the key of one file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Written {
    /// Hash of the last written content, empty before the first write.
    pub(super) hash: Hash,
    /// Revision of that write, zero before the first write.
    pub(super) revision: u64,
    /// Hash of a content whose write has begun. A crash may have hidden the result.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) next: Option<Hash>,
}

/// A key as it is in the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct KeyNow {
    pub(super) hash: Hash,
    pub(super) revision: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// Another client changed the key, and keeps it.
    Conflict,
    /// Delete the key under this condition.
    Delete(PutCondition),
    /// Remove the note: the file and our key are gone.
    Forget,
    /// Write the file into the key under this condition.
    Put(PutCondition),
    /// The key has the content of the file. `ours` is true if there is a note about the key.
    Same { ours: bool },
    /// Do nothing, and keep the note.
    Stays,
}

/// Decides about one key.
pub(super) fn judge(
    on_conflict: OnConflict,
    on_vanish: OnVanish,
    file: Option<&Hash>,
    written: Option<&Written>,
    key: Option<&KeyNow>,
) -> Verdict {
    let files_win = on_conflict == OnConflict::FileWins;
    let ours = written.zip(key).is_some_and(|(written, key)| is_ours(written, key));
    let condition = match key {
        _ if files_win => PutCondition::Always,
        Some(key) => PutCondition::Revision(key.revision),
        None => PutCondition::Absent,
    };

    match (file, key) {
        (Some(file), Some(key)) if key.hash == *file => Verdict::Same { ours: written.is_some() },
        (Some(_), Some(_)) if files_win || ours => Verdict::Put(condition),
        (Some(_), Some(_)) => Verdict::Conflict,
        // Another client deleted the key after this very content was written.
        (Some(file), None) if !files_win && written.is_some_and(|it| it.has_written(file)) => {
            Verdict::Conflict
        }
        (Some(_), None) => Verdict::Put(condition),
        (None, None) if written.is_some() => Verdict::Forget,
        (None, _) if written.is_none() || on_vanish == OnVanish::Keep => Verdict::Stays,
        (None, _) if files_win || ours => Verdict::Delete(condition),
        (None, _) => Verdict::Forget,
    }
}

/// Returns true if another client has changed the key since this very content was written.
pub(super) fn is_disputed(file: &Hash, written: Option<&Written>, key: Option<&KeyNow>) -> bool {
    let Some(written) = written.filter(|written| written.has_written(file)) else { return false };
    key.is_none_or(|key| key.hash != *file && !is_ours(written, key))
}

/// Returns true if only the unreadable value could show whether the key is ours, because a crash or
/// a new epoch has hidden the revision of our last write.
pub(super) fn has_unknown_writer(written: Option<&Written>, key: Option<&KeyNow>) -> bool {
    let lacks_revision = written.is_some_and(|it| it.revision == 0 || it.next.is_some());
    lacks_revision && key.is_some_and(|key| key.hash == UNREADABLE)
}

/// Returns true if this publisher made the last change of the key.
pub(super) fn is_ours(written: &Written, key: &KeyNow) -> bool {
    let last = written.revision != 0 && written.revision == key.revision;
    last || written.next.as_ref() == Some(&key.hash)
}

impl Written {
    fn has_written(&self, file: &Hash) -> bool {
        self.revision != 0 && self.hash == *file
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use quorumd_client::PutCondition::{Absent, Always, Revision};

    use super::{KeyNow, OnConflict, OnVanish, Verdict, Written, is_disputed, judge};

    const FILE_WINS: OnConflict = OnConflict::FileWins;
    const KEY_WINS: OnConflict = OnConflict::KeyWins;

    fn key(hash: &str, revision: u64) -> Option<KeyNow> {
        Some(KeyNow { hash: hash.to_owned(), revision })
    }

    fn written(hash: &str, revision: u64, next: Option<&str>) -> Option<Written> {
        Some(Written { hash: hash.to_owned(), revision, next: next.map(str::to_owned) })
    }

    #[track_caller]
    fn check(
        rule: OnConflict,
        file: Option<&str>,
        written: Option<Written>,
        key: Option<KeyNow>,
        expect: Verdict,
    ) {
        let file = file.map(str::to_owned);
        let verdict = judge(rule, OnVanish::Delete, file.as_ref(), written.as_ref(), key.as_ref());
        assert_eq!(verdict, expect, "{rule:?}: file {file:?}, {written:?}, {key:?}");
    }

    #[test]
    fn a_key_follows_its_file() {
        for (rule, condition) in [(FILE_WINS, [Always; 2]), (KEY_WINS, [Absent, Revision(5)])] {
            check(rule, Some("a"), None, None, Verdict::Put(condition[0]));
            check(rule, Some("a"), None, key("a", 5), Verdict::Same { ours: false });
            check(rule, Some("b"), written("a", 5, None), key("a", 5), Verdict::Put(condition[1]));
            check(rule, None, written("a", 5, None), key("a", 5), Verdict::Delete(condition[1]));
            check(rule, None, written("a", 5, None), None, Verdict::Forget);
            check(rule, None, None, key("a", 5), Verdict::Stays);
        }
    }

    #[test]
    fn a_key_that_another_client_changed_is_set_back_or_left_alone() {
        let ours = || written("a", 5, None);
        check(FILE_WINS, Some("a"), ours(), key("x", 9), Verdict::Put(Always));
        check(KEY_WINS, Some("a"), ours(), key("x", 9), Verdict::Conflict);
        check(FILE_WINS, Some("a"), ours(), None, Verdict::Put(Always));
        check(KEY_WINS, Some("a"), ours(), None, Verdict::Conflict);
        check(KEY_WINS, Some("a"), None, key("x", 9), Verdict::Conflict);
        check(KEY_WINS, None, ours(), key("x", 9), Verdict::Forget);
        assert!(is_disputed(&"a".into(), ours().as_ref(), key("x", 9).as_ref()));
        assert!(is_disputed(&"a".into(), ours().as_ref(), None));
        assert!(!is_disputed(&"b".into(), ours().as_ref(), key("a", 5).as_ref()));
    }

    /// A crash can hide the result of a write. After the crash, the publisher must still know that
    /// the key is its own.
    #[test]
    fn a_write_before_a_crash_is_recognised() {
        let unsure = || written("a", 5, Some("b"));
        check(KEY_WINS, Some("b"), unsure(), key("a", 5), Verdict::Put(Revision(5)));
        check(KEY_WINS, Some("b"), unsure(), key("b", 7), Verdict::Same { ours: true });
        check(KEY_WINS, Some("c"), unsure(), key("b", 7), Verdict::Put(Revision(7)));
        check(KEY_WINS, None, unsure(), key("b", 7), Verdict::Delete(Revision(7)));
        check(KEY_WINS, Some("b"), written("", 0, Some("b")), None, Verdict::Put(Absent));
    }

    proptest! {
        /// If keys win, every write has a condition, and only our own keys are deleted.
        #[test]
        fn a_key_that_wins_is_never_overwritten_without_a_condition(
            file in proptest::option::of("[abc]"),
            has in proptest::option::of(("[abc]", 1_u64..4)),
            noted in proptest::option::of(("[abc]", 0_u64..4, proptest::option::of("[abc]"))),
        ) {
            let key = has.map(|(hash, revision)| KeyNow { hash, revision });
            let noted = noted.map(|(hash, revision, next)| Written { hash, revision, next });
            let verdict = judge(
                KEY_WINS, OnVanish::Delete, file.as_ref(), noted.as_ref(), key.as_ref(),
            );
            let expect = key.as_ref().map_or(Absent, |key| Revision(key.revision));
            match verdict {
                Verdict::Put(condition) => prop_assert_eq!(condition, expect),
                Verdict::Delete(condition) => {
                    prop_assert_eq!(condition, expect);
                    let (noted, key) = (noted.unwrap(), key.unwrap());
                    prop_assert!(
                        noted.revision == key.revision || noted.next == Some(key.hash)
                    );
                }
                _ => {}
            }
        }
    }
}
