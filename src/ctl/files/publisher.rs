//! Keeps keys equal to the files of one directory.
//!
//! - A file is published after two turns have found it unchanged, and not while a writer has it
//!   open (`writers.rs`), so that no half-written file is published.
//! - An unreadable directory deletes no key. Neither does one with another inode and none of the
//!   published files: its file system is probably not mounted.
//! - The note about a write is on disk before the write. After a crash, the publisher still knows
//!   its own keys, and deletes no others.
//! - The right to write the keys is enough. Without the right to read them, the publisher knows
//!   only their revisions (`key_probe.rs`), and the values that it wrote itself.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::time::Duration;

use bytes::Bytes;
use quorumd_base::{limits, log};
use quorumd_client::messages::{JumpsAnswer, StatusAnswer};
use quorumd_client::{
    AccessRight, Client, Code, Compare, CompareOp, DeleteOptions, Error, Field, ListOptions,
    Operand, PutCondition, PutOptions, Target, TxnOperation, TxnRequest, TxnResult, WriteOptions,
};

use super::follow::Next;
use super::inputs::status;
use super::key_probe::KeyProbe;
use super::options::{OnConflict, PublishOptions};
use super::publish_note::Note;
use super::publish_rule::{
    Hash, KeyNow, UNREADABLE, Verdict, Written, has_unknown_writer, is_disputed, judge,
};
use super::publish_start::open_note;
use super::published_directory::{PublishedDirectory, Stamp};
use super::state_file::StateFile;
use super::target_file::hash;
use super::writers::Writers;
use crate::own_rights::right_to_prefix;

/// Time after which a file that a writer keeps open counts as a failure.
pub(super) const WRITER_PATIENCE: Duration = Duration::from_secs(60);
/// Time during which a write is repeated until its outcome is known.
const RETRY_FOR: Duration = Duration::from_secs(10);
/// Most bytes of files in one transaction. Escaping in JSON makes them up to six times as long.
const BATCH_BYTES_MAX: usize = 192 * 1024;
/// A longer file is written alone, as the plain body of a request.
const BATCHED_FILE_BYTES_MAX: usize = 64 * 1024;
/// Most files whose problems are named in one line of the log.
const LOGGED_MAX: usize = 20;

pub(super) struct Publisher {
    name: String,
    client: Client,
    entry: PublishOptions,
    writers: Writers,
    state_file: StateFile,
    /// Empty until a turn has loaded the note.
    note: Note,
    /// The end of the last rise with which this process has compared the note.
    last_rise: Option<u64>,
    /// Hash of each published file, and the stamp at which the file was read.
    known: BTreeMap<String, (Stamp, Hash)>,
    /// Stamp of each file that only one turn has seen so far.
    seen: BTreeMap<String, Stamp>,
    /// The keys under the prefix at the last turn.
    keys: BTreeMap<String, KeyNow>,
    /// Present while the access rules do not let this user read the prefix.
    probe: Option<KeyProbe>,
    /// Files and keys that the last turn left out, with the reasons.
    skipped: Vec<String>,
    /// Files whose keys the last turn could not bring up to date, with the reasons.
    failed: Vec<String>,
}

/// A key to be changed.
struct Write {
    name: String,
    condition: PutCondition,
    /// Stamp and hash of the file. `None` deletes the key.
    put: Option<(Stamp, Hash)>,
}

impl Write {
    /// Returns the revision that the key must have, which is zero if the key must not exist.
    fn required_revision(&self) -> Option<u64> {
        match self.condition {
            PutCondition::Absent => Some(0),
            PutCondition::Always => None,
            PutCondition::Revision(revision) => Some(revision),
        }
    }
}

impl Publisher {
    pub(super) fn new(
        name: &str,
        client: Client,
        entry: PublishOptions,
        state_file: StateFile,
        writers: Writers,
    ) -> Self {
        Self {
            name: name.to_owned(),
            client,
            entry,
            writers,
            state_file,
            note: Note::default(),
            last_rise: None,
            known: BTreeMap::new(),
            seen: BTreeMap::new(),
            keys: BTreeMap::new(),
            probe: None,
            skipped: Vec::new(),
            failed: Vec::new(),
        }
    }

    /// Returns the prefix to watch. The prefix is known after the first successful turn, because it
    /// can contain the name of the node.
    pub(super) fn targets(&self) -> Vec<Target> {
        // The daemon would refuse the watch, and log each attempt.
        if self.probe.is_some() {
            return Vec::new();
        }

        let prefix = Some(&self.note.prefix).filter(|prefix| !prefix.is_empty());
        prefix.map(|prefix| Target::Prefix(prefix.clone().into())).into_iter().collect()
    }

    /// Names the files that the last turn could not publish, although it published the others.
    pub(super) fn failure(&self) -> Option<String> {
        (!self.failed.is_empty()).then(|| format!("not published: {}", listed(&self.failed)))
    }

    /// Compares all files with their keys, and writes the keys that differ. Dropping the future has
    /// the effect of a crash, which the next turn repairs.
    pub(super) async fn turn(&mut self) -> Result<Next, String> {
        // The directory is watched even while the daemon is down.
        self.writers.watch(&self.entry.directory);
        let status = status(&self.client).await?;
        let directory = PublishedDirectory::list(&self.entry.directory)
            .map_err(|error| format!("{error}; its keys stay"))?;
        let prefix = self.entry.prefix.replace("{node}", &status.node);
        if self.note.prefix != prefix {
            self.note = open_note(&self.state_file, &directory, &prefix)?;
            // These belong to the former prefix.
            (self.last_rise, self.probe) = (None, None);
            self.keys.clear();
        }
        self.note.check_mounted(&directory)?;

        self.failed.clone_from(&directory.misnamed);
        let mut skipped = Vec::new();
        let mut next = self.read_settled(&directory);

        let history = self.history().await?;
        if self.is_current(&status, &history) {
            let known = self.known_keys();
            self.read_keys(&directory, known).await?;
        } else {
            self.enter_history(&directory, &status, &history).await?;
        }

        self.note_obstacles(&directory, &mut skipped);
        let noted = self.note.files.len();
        let (writes, disputed) = self.judge_all(&directory, &mut skipped);
        if self.entry.on_conflict == OnConflict::KeyWins {
            self.save_corrections().await?;
        }

        // The new hashes are saved before the writes, so that the keys are still recognized as
        // ours after a crash.
        let is_moved = self.note.note_directory(&directory);
        if !writes.is_empty() || is_moved || self.note.files.len() != noted {
            for (write, (_, hash)) in writes.iter().filter_map(|it| Some((it, it.put.as_ref()?))) {
                let note = self.note.files.entry(write.name.clone()).or_default();
                note.next = Some(hash.clone());
            }
            self.save()?;
        }

        if !writes.is_empty() {
            let written = self.write_all(&directory, writes).await;
            self.save()?;
            if !written.map_err(|error| format!("cannot write keys: {error}"))? {
                next = Next::Settle;
            }
        }

        self.log_skipped(skipped);
        Ok(if disputed { Next::Dispute } else { next })
    }

    /// Unlike the status of a daemon that has just started, this is never older than the note.
    async fn history(&self) -> Result<JumpsAnswer, String> {
        self.client.jumps().await.map_err(|error| error.to_string())
    }

    /// Returns true if the store cannot have lost a write since the note was compared with it.
    fn is_current(&self, status: &StatusAnswer, history: &JumpsAnswer) -> bool {
        self.note.is_of(status.cluster_id, history.epoch)
            && self.last_rise == history.rises.last().map(|rise| rise.to)
    }

    /// Reads the keys after a rise or in a new epoch, and finds the own ones among them.
    async fn enter_history(
        &mut self,
        directory: &PublishedDirectory,
        status: &StatusAnswer,
        history: &JumpsAnswer,
    ) -> Result<(), String> {
        // What was read or probed may belong to a lost history.
        self.probe = None;
        self.keys.clear();

        if self.note.is_continued_by(status.cluster_id, history) {
            self.note.forget_lost_writes(history);
            let known = self.known_keys();
            self.read_keys(directory, known).await?;
            self.note.follow_gaps(history.epoch, &self.keys);
        } else {
            self.read_keys(directory, BTreeMap::new()).await?;
            self.note.enter(status.cluster_id, history.epoch, &self.keys);
        }
        self.last_rise = history.rises.last().map(|rise| rise.to);
        self.save()
    }

    /// Remembers the changes of other clients that a restore would otherwise take back.
    async fn save_corrections(&mut self) -> Result<(), String> {
        let corrections = self.note.new_corrections(&self.keys);
        if corrections.is_empty() {
            return Ok(());
        }

        // A restore or rollback during this turn looks like a client that has changed the keys.
        let status = status(&self.client).await?;
        if !self.is_current(&status, &self.history().await?) {
            return Ok(());
        }
        for (name, correction) in corrections {
            self.note.add_correction(name, correction);
        }
        self.save()
    }

    fn save(&mut self) -> Result<(), String> {
        self.note.trim();
        self.state_file.save(&self.note)
    }

    /// Reports what cannot be published. A subdirectory or a pipe is a failure only if a key has
    /// its name, because readers take that key for its content.
    fn note_obstacles(&mut self, directory: &PublishedDirectory, skipped: &mut Vec<String>) {
        for (name, obstacle) in &directory.present {
            if self.keys.contains_key(name) {
                self.failed.push(format!("{name}: {obstacle}, and its key has an old content"));
            } else if obstacle.hides_content() {
                self.failed.push(format!("{name}: {obstacle}"));
            } else {
                skipped.push(format!("{name}: {obstacle}"));
            }
        }
    }

    /// Reads the files that two turns have found unchanged, and that no writer has open.
    fn read_settled(&mut self, directory: &PublishedDirectory) -> Next {
        self.known.retain(|name, (stamp, _)| directory.files.get(name) == Some(stamp));
        let seen = take(&mut self.seen);
        let mut next = Next::Change;

        for (name, stamp) in &directory.files {
            if self.known.contains_key(name) {
                continue;
            }

            if let Some(since) = self.writers.open_since(&directory.path, name) {
                self.seen.insert(name.clone(), *stamp);
                if since.elapsed() >= WRITER_PATIENCE {
                    self.failed.push(format!(
                        "{name}: its writer has not closed it for a minute (`touch` the file to \
                         publish it as it is)"
                    ));
                } else if next == Next::Change {
                    next = Next::Writer;
                }
                continue;
            }

            let settled = seen.get(name) == Some(stamp);
            match settled.then(|| directory.read(name, *stamp)).transpose().map(Option::flatten) {
                Ok(Some(content)) => {
                    self.known.insert(name.clone(), (*stamp, hash(&content)));
                }
                Ok(None) => {
                    self.seen.insert(name.clone(), *stamp);
                    next = Next::Settle;
                }
                Err(error) => {
                    self.seen.insert(name.clone(), *stamp);
                    self.failed.push(error);
                }
            }
        }
        next
    }

    /// Returns the newest content that is known of each key: from the last turn, or from the note.
    fn known_keys(&mut self) -> BTreeMap<String, KeyNow> {
        let mut keys = take(&mut self.keys);
        keys.retain(|_, key| key.hash != UNREADABLE);
        for (name, Written { hash, revision, .. }) in &self.note.files {
            if keys.get(name).is_none_or(|key| key.revision < *revision) {
                keys.insert(name.clone(), KeyNow { hash: hash.clone(), revision: *revision });
            }
        }
        keys
    }

    /// Finds out as much about the keys as the access rules allow, which can change at any time.
    async fn read_keys(
        &mut self,
        directory: &PublishedDirectory,
        before: BTreeMap<String, KeyNow>,
    ) -> Result<(), String> {
        let request = right_to_prefix(AccessRight::Read, self.note.prefix.as_bytes());
        let access = self.client.check_access(&request).await.map_err(|error| error.to_string())?;
        if !access.allowed {
            return self.probe_keys(directory, before).await.map_err(|error| error.to_string());
        }

        self.probe = None;
        self.list_keys(directory, before).await
    }

    /// Probes the keys of all current and published files. A value is known only if its key has not
    /// changed since `before`.
    async fn probe_keys(
        &mut self,
        directory: &PublishedDirectory,
        mut before: BTreeMap<String, KeyNow>,
    ) -> Result<(), Error> {
        let current = directory.files.keys().chain(directory.present.keys());
        let mut names: BTreeSet<&String> = current.chain(self.note.files.keys()).collect();
        if self.entry.on_conflict == OnConflict::FileWins {
            // A file about whose key nothing is known is written, whatever a probe would find.
            names.retain(|name| {
                self.note.knows(name)
                    || before.contains_key(*name)
                    || directory.present.contains_key(*name)
            });
        }
        let probe = self.probe.get_or_insert_with(KeyProbe::new);

        // The decision about a changed file must not rest on an old revision of its key.
        for (name, (_, hash)) in &self.known {
            if self.note.files.get(name).is_some_and(|written| written.hash != *hash) {
                probe.forget(name);
            }
        }

        self.keys.clear();
        for (name, revision) in probe.existing(&self.client, &self.note.prefix, names).await? {
            let unchanged = before.remove(&name).filter(|key| key.revision == revision);
            let hash = unchanged.map_or_else(|| UNREADABLE.to_owned(), |key| key.hash);
            self.keys.insert(name, KeyNow { hash, revision });
        }
        Ok(())
    }

    /// Lists all keys under the prefix, and reads the values that have changed since `before`.
    async fn list_keys(
        &mut self,
        directory: &PublishedDirectory,
        mut before: BTreeMap<String, KeyNow>,
    ) -> Result<(), String> {
        let prefix = self.note.prefix.clone();
        let options = ListOptions { keys_only: true, ..ListOptions::default() };
        let listed = self.client.list_all_with(&prefix, options).await;

        self.keys.clear();
        let mut changed = Vec::new();
        for record in listed.map_err(|error| error.to_string())? {
            let name =
                record.key.get(prefix.len()..).and_then(|name| std::str::from_utf8(name).ok());
            let Some(name) = name.filter(|name| directory.has(name) || self.note.knows(name))
            else {
                continue;
            };

            match before.remove(name).filter(|it| it.revision == record.mod_revision) {
                Some(known) => {
                    self.keys.insert(name.to_owned(), known);
                }
                None => changed.push(name.to_owned()),
            }
        }
        self.read_values(&changed).await.map_err(|error| error.to_string())
    }

    /// Reads the named keys, many in one request. A list would also transfer the values of all
    /// other keys under the prefix.
    async fn read_values(&mut self, mut names: &[String]) -> Result<(), Error> {
        let mut batch_max = limits::TXN_OPERATIONS_MAX;
        while !names.is_empty() {
            let (batch, rest) = names.split_at(names.len().min(batch_max));
            let then = batch.iter().map(|name| TxnOperation::Get(Target::Key(self.key(name))));
            let request = TxnRequest { then: then.collect(), ..TxnRequest::default() };
            let results = match self.client.txn(&request, &WriteOptions::default()).await {
                // The sizes of the values are not known before they are read.
                Err(error) if error.code() == Some(Code::TooLarge) && batch.len() > 1 => {
                    batch_max = batch.len() / 2;
                    continue;
                }
                response => response?.results,
            };

            for (name, result) in batch.iter().zip(results) {
                if let TxnResult::Get { keys, .. } = result
                    && let Some(record) = keys.first()
                {
                    let hash = hash(record.value.as_deref().unwrap_or_default());
                    self.keys.insert(name.clone(), KeyNow { hash, revision: record.mod_revision });
                }
            }
            names = rest;
            batch_max = (batch_max * 2).min(limits::TXN_OPERATIONS_MAX);
        }
        Ok(())
    }

    /// Returns the necessary writes, and true if another client keeps changing a key.
    fn judge_all(
        &mut self,
        directory: &PublishedDirectory,
        skipped: &mut Vec<String>,
    ) -> (Vec<Write>, bool) {
        let vanished = self.note.files.keys().filter(|name| !directory.has(name));
        let names: BTreeSet<String> = self.known.keys().chain(vanished).cloned().collect();

        let mut writes = Vec::new();
        let mut disputed = false;
        for name in names {
            let put = self.known.get(&name).cloned();
            let file = put.as_ref().map(|(_, hash)| hash);
            let written = self.note.files.get(&name);
            let key = self.keys.get(&name);
            let verdict =
                match judge(self.entry.on_conflict, self.entry.on_vanish, file, written, key) {
                    Verdict::Put(PutCondition::Absent)
                        if file.is_some_and(|file| self.note.was_deleted(&name, file)) =>
                    {
                        Verdict::Conflict
                    }
                    verdict => verdict,
                };
            match verdict {
                Verdict::Put(condition) => {
                    let files_win = self.entry.on_conflict == OnConflict::FileWins;
                    if files_win && file.is_some_and(|file| is_disputed(file, written, key)) {
                        disputed = true;
                        skipped.push(format!("{name}: another client changed the key; set back"));
                    }
                    writes.push(Write { name, condition, put });
                }
                Verdict::Delete(condition) => writes.push(Write { name, condition, put: None }),
                Verdict::Conflict | Verdict::Forget if has_unknown_writer(written, key) => {
                    self.failed.push(format!(
                        "{name}: cannot tell who wrote the key, because this user may not read it \
                         (delete the key to let it follow the file again)"
                    ));
                }
                Verdict::Conflict => {
                    skipped.push(format!("{name}: another client changed the key and keeps it"));
                }
                Verdict::Forget => self.note.remove(&name),
                Verdict::Same { ours } => {
                    if let (true, Some(hash), Some(key)) = (ours, file.cloned(), key) {
                        let written = Written { hash, revision: key.revision, next: None };
                        self.note.set(name, written);
                    }
                }
                Verdict::Stays => {}
            }
        }
        (writes, disputed)
    }

    /// Writes keys in batches. Returns false if a file or a key changed meanwhile.
    async fn write_all(
        &mut self,
        directory: &PublishedDirectory,
        writes: Vec<Write>,
    ) -> Result<bool, Error> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        let mut complete = true;
        for write in writes {
            if let Some(probe) = &mut self.probe {
                probe.forget(&write.name);
            }
            let value = match &write.put {
                None => Bytes::new(),
                Some((stamp, known)) => match directory.read(&write.name, *stamp) {
                    Ok(Some(value)) if hash(&value) == *known => value.into(),
                    Ok(_) => {
                        complete = false;
                        continue;
                    }
                    Err(error) => {
                        self.failed.push(error);
                        continue;
                    }
                },
            };

            // A condition needs the right to read in a transaction, but not in a single write.
            let cannot_compare = self.probe.is_some() && write.condition != PutCondition::Always;
            if cannot_compare || value.len() > BATCHED_FILE_BYTES_MAX {
                complete &= self.write_one(write, value).await?;
                continue;
            }
            if batch.len() == limits::TXN_OPERATIONS_MAX || bytes + value.len() > BATCH_BYTES_MAX {
                complete &= self.submit(take(&mut batch)).await?;
                bytes = 0;
            }
            bytes += value.len();
            batch.push((write, value));
        }
        if !batch.is_empty() {
            complete &= self.submit(batch).await?;
        }
        Ok(complete)
    }

    /// Sets or deletes one key. Returns false if the key has changed meanwhile.
    async fn write_one(&mut self, write: Write, value: Bytes) -> Result<bool, Error> {
        let condition = write.condition;
        let retrying = WriteOptions::retrying(RETRY_FOR);
        let key = self.key(&write.name);
        let written = if write.put.is_some() {
            let options = PutOptions { condition, write: retrying, ..PutOptions::default() };
            self.client.put_with(key, value, &options).await.map(|response| response.mod_revision)
        } else {
            let options = DeleteOptions { if_revision: write.required_revision(), write: retrying };
            self.client.delete_with(key, &options).await.map(|response| response.revision)
        };

        match written {
            Ok(revision) => self.wrote(write, revision),
            Err(error) if error.code() == Some(Code::PreconditionFailed) => return Ok(false),
            Err(error) if error.code() == Some(Code::TooLarge) => {
                self.failed.push(format!("{}: {error}", write.name));
            }
            Err(error) => return Err(error),
        }
        Ok(true)
    }

    /// Changes several keys in one transaction. Returns false if one of them has changed meanwhile.
    async fn submit(&mut self, batch: Vec<(Write, Bytes)>) -> Result<bool, Error> {
        let mut txn = TxnRequest::default();
        for (write, value) in &batch {
            let key = self.key(&write.name);
            txn.compares.extend(write.required_revision().map(|revision| Compare {
                key: key.clone(),
                field: Field::ModRevision,
                op: CompareOp::Equal,
                value: Operand::Number(revision),
            }));
            txn.then.push(match &write.put {
                Some(_) => TxnOperation::Put { key, value: value.clone(), lease: None },
                None => TxnOperation::Delete(Target::Key(key)),
            });
        }
        let response = self.client.txn(&txn, &WriteOptions::retrying(RETRY_FOR)).await?;
        if response.succeeded {
            batch.into_iter().for_each(|(write, _)| self.wrote(write, response.revision));
        }
        Ok(response.succeeded)
    }

    fn wrote(&mut self, write: Write, revision: u64) {
        match write.put {
            Some((_, hash)) => {
                if let Some(probe) = &mut self.probe {
                    probe.record(&write.name, revision);
                }
                self.note.set(write.name, Written { hash, revision, next: None });
            }
            None => self.note.remove(&write.name),
        }
    }

    fn key(&self, name: &str) -> Bytes {
        Bytes::from(format!("{}{name}", self.note.prefix))
    }

    /// Logs the files and keys that were left out, if they have changed since the last turn.
    fn log_skipped(&mut self, skipped: Vec<String>) {
        if !skipped.is_empty() && skipped != self.skipped {
            let count = skipped.len();
            let named = listed(&skipped);
            log::warn!("{}: {count} files or keys need attention: {named}", self.name);
        }
        self.skipped = skipped;
    }
}

/// Puts the first problems on one line.
fn listed(problems: &[String]) -> String {
    match problems.split_at_checked(LOGGED_MAX) {
        Some((named, rest @ [_, ..])) => format!("{}; and {} more", named.join("; "), rest.len()),
        _ => problems.join("; "),
    }
}
