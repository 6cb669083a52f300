//! The note in which a publisher remembers its keys over restarts, recoveries and restores.
//!
//! Within one epoch, the revision of a key shows who wrote it. A new epoch can change revisions,
//! and bring back keys and values from the past, which only their content identifies. A jump or a
//! rise keeps the revisions, so it affects only the writes that fall into its gap.
//!
//! If keys win, the note also has the *corrections* by other clients: deletions, and values that
//! the publisher once wrote itself, as after `undo`. In a backup, those look like lost writes.

use std::collections::BTreeMap;
use std::time::SystemTime;

use quorumd_base::limits;
use quorumd_client::HexId;
use quorumd_client::messages::JumpsAnswer;
use serde::{Deserialize, Serialize};

use super::publish_rule::{Hash, KeyNow, Written, is_ours};
use super::published_directory::{ACCEPTED_MARK, PublishedDirectory};

/// Most earlier contents that are remembered of one file.
const EARLIER_CONTENTS_MAX: usize = 16;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Note {
    cluster: HexId,
    /// The epoch of the revisions in `files`. Notes of version 0.1.0 have none.
    epoch: Option<u64>,
    pub(super) prefix: String,
    /// Device and inode of the directory.
    pub(super) directory: Option<(u64, u64)>,
    /// The time of the newest mark that a published directory has had. A mark counts only once,
    /// because a volume may later be mounted over it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    marked_at: Option<SystemTime>,
    pub(super) files: BTreeMap<String, Written>,
    #[serde(default)]
    earlier: BTreeMap<String, Earlier>,
}

/// What was published of a file before it was changed or removed.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Earlier {
    /// The oldest content comes first.
    hashes: Vec<Hash>,
    /// The revision that wrote the newest of them.
    revision: u64,
    /// The contents that another client has written again, the oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    theirs: Vec<Hash>,
    /// The content whose key another client has deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    deleted: Option<Hash>,
}

/// A change by another client, which only the revisions of this epoch tell from a lost write.
pub(super) enum Correction {
    /// The key was deleted after this content was published.
    Deleted(Hash),
    /// The key was set to this content, which the file has had.
    Rewritten(Hash),
}

/// Moves or adds `hash` to the end of a bounded list.
fn push_newest(hashes: &mut Vec<Hash>, hash: Hash) {
    hashes.retain(|known| *known != hash);
    hashes.push(hash);
    if hashes.len() > EARLIER_CONTENTS_MAX {
        hashes.remove(0);
    }
}

impl Note {
    pub(super) fn new(prefix: String, directory: &PublishedDirectory) -> Self {
        let mut note = Self { prefix, ..Self::default() };
        note.note_directory(directory);
        note
    }

    /// Makes this the published directory, and uses up its mark. Returns true if that is news.
    pub(super) fn note_directory(&mut self, directory: &PublishedDirectory) -> bool {
        let before = (self.directory, self.marked_at);
        self.directory = Some(directory.identity);
        self.marked_at = self.marked_at.max(directory.marked_at);
        before != (self.directory, self.marked_at)
    }

    /// Returns true if this is the noted directory, or one that has a noted file.
    pub(super) fn describes(&self, directory: &PublishedDirectory) -> bool {
        self.directory == Some(directory.identity)
            || self.files.keys().any(|name| directory.has(name))
    }

    /// Fails if nothing shows that the noted files were removed, rather than unmounted. The other
    /// files of such a directory must not be published either, or it would become the noted one.
    pub(super) fn check_mounted(&self, directory: &PublishedDirectory) -> Result<(), String> {
        let is_accepted = directory.marked_at > self.marked_at;
        if self.files.is_empty() || self.describes(directory) || is_accepted {
            return Ok(());
        }
        let is_empty = directory.files.is_empty() && directory.present.is_empty();
        Err(format!(
            "{} {} another directory than before, as if its file system were not mounted; its keys \
             stay. To publish it as it is and give up those keys, run `touch {}`",
            directory.path.display(),
            if is_empty { "is empty and" } else { "has none of the published files and is" },
            directory.path.join(ACCEPTED_MARK).display()
        ))
    }

    /// Returns true if the noted revisions are those of this cluster and epoch.
    pub(super) fn is_of(&self, cluster: HexId, epoch: u64) -> bool {
        self.cluster == cluster && self.epoch == Some(epoch)
    }

    /// Returns true if a file of this name is published, or was.
    pub(super) fn knows(&self, name: &str) -> bool {
        self.files.contains_key(name) || self.earlier.contains_key(name)
    }

    /// Returns true if the store continues the noted history, apart from the gaps of its jumps.
    pub(super) fn is_continued_by(&self, cluster: HexId, history: &JumpsAnswer) -> bool {
        self.is_of(cluster, history.epoch)
            || history.jumps.iter().any(|jump| self.is_of(cluster, jump.epoch) && !jump.lost_writes)
    }

    /// Stops trusting the writes that a restore of the volumes has lost.
    pub(super) fn forget_lost_writes(&mut self, history: &JumpsAnswer) {
        let jumps = history.jumps.iter().map(|it| (it.from, it.to));
        let gaps = jumps.chain(history.rises.iter().map(|it| (it.from, it.to)));
        let is_lost = |revision| gaps.clone().any(|(from, to)| from < revision && revision <= to);
        let lost = self.files.iter().filter(|(_, written)| is_lost(written.revision));
        for name in lost.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            self.set(name, Written::default());
        }
    }

    /// Finds the own keys that are back after a gap, because their change or deletion was lost.
    pub(super) fn follow_gaps(&mut self, epoch: u64, keys: &BTreeMap<String, KeyNow>) {
        self.epoch = Some(epoch);
        for (name, key) in keys {
            let is_noted = self.files.get(name).is_some_and(|written| written.revision != 0);
            // A newer key with an earlier content is the `undo` of another client.
            let is_old = self.earlier.get(name).is_some_and(|it| key.revision <= it.revision);
            if is_old && !is_noted {
                self.adopt(name, key);
            }
        }
    }

    /// Finds the own keys among the `keys` of another history.
    pub(super) fn enter(&mut self, cluster: HexId, epoch: u64, keys: &BTreeMap<String, KeyNow>) {
        let is_other_cluster = self.cluster != cluster;
        let only_lacks_epoch = !is_other_cluster && self.epoch.is_none();
        self.cluster = cluster;
        self.epoch = Some(epoch);
        for name in self.files.keys().cloned().collect::<Vec<_>>() {
            // After a new epoch, a missing key was lost. After a mere upgrade, another client has
            // deleted it, which the note must still show.
            if !only_lacks_epoch || keys.contains_key(&name) {
                self.set(name, Written::default());
            }
        }

        // Another cluster may count from 1 again.
        if is_other_cluster {
            self.earlier.values_mut().for_each(|earlier| earlier.revision = 0);
        }
        for (name, key) in keys {
            self.adopt(name, key);
        }
    }

    /// Takes a key for an own one if it has an earlier content of its file.
    fn adopt(&mut self, name: &str, KeyNow { hash, revision }: &KeyNow) {
        let Some(earlier) = self.earlier.get(name) else { return };
        if earlier.hashes.contains(hash) && !earlier.theirs.contains(hash) {
            let written = Written { hash: hash.clone(), revision: *revision, next: None };
            self.files.insert(name.to_owned(), written);
        }
    }

    /// Returns the corrections that `keys` of the noted epoch show, unless they are noted.
    pub(super) fn new_corrections(
        &self,
        keys: &BTreeMap<String, KeyNow>,
    ) -> Vec<(String, Correction)> {
        let mut corrections = Vec::new();
        for (name, Written { hash, revision, .. }) in &self.files {
            if *revision != 0 && !keys.contains_key(name) && !self.was_deleted(name, hash) {
                corrections.push((name.clone(), Correction::Deleted(hash.clone())));
            }
        }

        for (name, key) in keys {
            let (written, earlier) = (self.files.get(name), self.earlier.get(name));
            let was_published = written.is_some_and(|it| it.hash == key.hash)
                || earlier.is_some_and(|it| it.hashes.contains(&key.hash));
            // A key from before the last own write is back because the volumes were rolled back.
            let is_explained = written
                .is_some_and(|it| is_ours(it, key) || key.revision < it.revision)
                || earlier.is_some_and(|it| it.theirs.contains(&key.hash));
            if was_published && !is_explained {
                corrections.push((name.clone(), Correction::Rewritten(key.hash.clone())));
            }
        }
        corrections
    }

    /// Notes a correction, so that it outlasts this epoch.
    pub(super) fn add_correction(&mut self, name: String, correction: Correction) {
        let revision = self.files.get(&name).map_or(0, |written| written.revision);
        let earlier = self.earlier.entry(name).or_default();
        earlier.revision = earlier.revision.max(revision);
        match correction {
            Correction::Deleted(hash) => earlier.deleted = Some(hash),
            Correction::Rewritten(hash) => push_newest(&mut earlier.theirs, hash),
        }
    }

    /// Returns true if another client has deleted the key of this content, in any epoch.
    pub(super) fn was_deleted(&self, name: &str, hash: &Hash) -> bool {
        self.earlier.get(name).is_some_and(|earlier| earlier.deleted.as_ref() == Some(hash))
    }

    /// Notes the last write of a key.
    pub(super) fn set(&mut self, name: String, written: Written) {
        let is_new_write = written.revision != 0 && self.files.get(&name) != Some(&written);
        if let Some(earlier) = self.earlier.get_mut(&name).filter(|_| is_new_write) {
            earlier.theirs.retain(|hash| *hash != written.hash);
            earlier.deleted = None;
        }

        if let Some(before) = self.files.remove(&name) {
            self.remember(&name, before, &written.hash);
        }
        self.files.insert(name, written);
    }

    /// Notes that a file is not published any more.
    pub(super) fn remove(&mut self, name: &str) {
        if let Some(before) = self.files.remove(name) {
            self.remember(name, before, "");
        }
        if let Some(earlier) = self.earlier.get_mut(name) {
            earlier.deleted = None;
        }
    }

    fn remember(&mut self, name: &str, before: Written, current: &str) {
        let hashes = [before.hash].into_iter().chain(before.next);
        for hash in hashes.filter(|hash| !hash.is_empty() && hash != current) {
            let earlier = self.earlier.entry(name.to_owned()).or_default();
            earlier.revision = earlier.revision.max(before.revision);
            push_newest(&mut earlier.hashes, hash);
        }
    }

    /// Forgets the earlier contents of the oldest files, if there are more than a directory holds.
    pub(super) fn trim(&mut self) {
        let over = self.earlier.len().saturating_sub(limits::PUBLISHED_FILES_MAX);
        if over > 0 {
            let mut all: Vec<_> = std::mem::take(&mut self.earlier).into_iter().collect();
            all.sort_by_key(|(_, earlier)| earlier.revision);
            self.earlier = all.into_iter().skip(over).collect();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(hash: impl ToString, revision: u64) -> Written {
        Written { hash: hash.to_string(), revision, next: None }
    }

    #[test]
    fn a_note_without_an_epoch_is_read_and_follows_into_another_cluster() {
        let text = r#"{"cluster":"1f","prefix":"in/","directory":[1,2],
            "files":{"a":{"hash":"x","revision":5},"b":{"hash":"y","revision":6},
            "c":{"hash":"z","revision":4}}}"#;
        let key = |hash: &str| KeyNow { hash: hash.to_owned(), revision: 6 };
        let keys = BTreeMap::from([("a".to_owned(), key("x")), ("b".to_owned(), key("theirs"))]);
        for (cluster, expect) in [
            (0x1f, [written("x", 6), Written::default(), written("z", 4)]),
            (0x20, [written("x", 6), Written::default(), Written::default()]),
        ] {
            let mut note: Note = serde_json::from_str(text).unwrap();
            note.enter(HexId(cluster), 7, &keys);
            assert!(note.is_of(HexId(cluster), 7));
            assert_eq!(note.files.into_values().collect::<Vec<_>>(), expect);
        }
    }

    #[test]
    fn only_a_jump_from_the_noted_epoch_without_lost_writes_continues_a_note() {
        let history = r#"{"epoch":9,"jumps":[{"epoch":5,"from":1,"to":20,"lost_writes":false},
            {"epoch":7,"from":30,"to":40,"lost_writes":true}]}"#;
        let history = serde_json::from_str(history).unwrap();
        let continues = |cluster, epoch| {
            let note = Note { cluster: HexId(cluster), epoch: Some(epoch), ..Note::default() };
            note.is_continued_by(HexId(1), &history)
        };
        assert_eq!([5, 6, 7, 9].map(|epoch| continues(1, epoch)), [true, false, false, true]);
        assert!(!continues(2, 5));
    }

    #[test]
    fn the_revisions_of_another_cluster_make_no_key_an_own_one() {
        let mut note = Note::default();
        note.set("a".to_owned(), written("x", 5_000));
        note.remove("a");
        note.enter(HexId(1), 7, &BTreeMap::new());

        let theirs = KeyNow { hash: "x".to_owned(), revision: 10 };
        note.follow_gaps(7, &BTreeMap::from([("a".to_owned(), theirs)]));
        assert!(note.files.is_empty(), "{note:?}");
    }

    #[test]
    fn the_oldest_contents_and_files_are_forgotten() {
        let mut note = Note::default();
        for number in 1..=limits::PUBLISHED_FILES_MAX as u64 {
            note.set("busy".to_owned(), written(number, number));
            note.set(number.to_string(), written("x", number));
            note.remove(&number.to_string());
        }
        note.trim();
        assert_eq!(note.earlier["busy"].hashes.len(), EARLIER_CONTENTS_MAX);
        assert!(!note.knows("1") && note.knows("2"));
    }
}
