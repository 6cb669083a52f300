//! Finds out which files belong together, because their keys have changed in the same revision.
//!
//! The revisions come from the logs of the keys, not from the watches. So they are also known after
//! a restart, with `--once`, and if one key of a pair was changed again.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorumd_client::{Client, Error, ListOptions, LogOptions, ReadOptions, Target};

use super::inputs::{Inputs, Position, TargetKeys, count, list};

/// Number of keys of one file whose logs are read. Only the last change of the other keys counts.
const LOGS_MAX: usize = 64;
/// Number of changes that are read from one log.
const LOG_CHANGES_MAX: u64 = 64;

/// The past of the keys at one position. No part of it is read twice, however many files need it.
pub(super) struct Past<'a> {
    client: &'a Client,
    now: Position,
    /// The keys of a prefix that existed at a revision, and no longer do.
    deleted: BTreeMap<(Bytes, u64), Vec<Bytes>>,
    /// The revisions of the last changes of a key.
    logs: BTreeMap<Bytes, Vec<u64>>,
}

impl<'a> Past<'a> {
    pub(super) fn new(client: &'a Client, now: Position) -> Self {
        Self { client, now, deleted: BTreeMap::new(), logs: BTreeMap::new() }
    }

    /// Returns the revisions after `since` in which one of the inputs was set or deleted.
    pub(super) async fn revisions(
        &mut self,
        inputs: &Inputs,
        since: Position,
    ) -> Result<BTreeSet<u64>, Error> {
        let since = if self.now.continues(&since) { since.revision } else { 0 };
        let changed = || inputs.records().filter(|record| record.mod_revision > since);
        let mut revisions: BTreeSet<u64> = changed().map(|record| record.mod_revision).collect();

        let mut keys = Vec::new();
        for part in inputs.parts() {
            keys.extend(self.absent_keys(part, since).await?);
        }
        keys.extend(changed().filter(|record| record.version > 1).map(|record| record.key.clone()));
        for key in keys.iter().take(LOGS_MAX) {
            revisions.extend(self.log(key).await?.iter().filter(|revision| **revision > since));
        }
        Ok(revisions)
    }

    /// Returns the keys that may have been deleted after `since`.
    async fn absent_keys(&mut self, part: &TargetKeys, since: u64) -> Result<Vec<Bytes>, Error> {
        match &part.target {
            Target::Key(key) if part.records().is_empty() => Ok(vec![key.clone()]),
            Target::Prefix(prefix) if since > 0 => {
                let id = (prefix.clone(), since);
                if !self.deleted.contains_key(&id) {
                    let read = self.now.read_options(self.client);
                    let deleted = deleted_keys(self.client, prefix, part, since, read).await;
                    self.deleted.insert(id.clone(), if_available(deleted)?);
                }
                Ok(self.deleted[&id].clone())
            }
            Target::Key(_) | Target::Prefix(_) => Ok(Vec::new()),
        }
    }

    async fn log(&mut self, key: &Bytes) -> Result<&[u64], Error> {
        if !self.logs.contains_key(key) {
            let options = LogOptions {
                limit: Some(LOG_CHANGES_MAX),
                revision: Some(self.now.revision),
                read: self.now.read_options(self.client),
            };
            let log = if_available(self.client.log(key, &options).await.map(|log| log.changes))?;
            self.logs.insert(key.clone(), log.iter().map(|change| change.revision).collect());
        }
        Ok(&self.logs[key])
    }
}

/// Returns the keys that a prefix had at the revision `since`, and that `current` lacks.
async fn deleted_keys(
    client: &Client,
    prefix: &[u8],
    current: &TargetKeys,
    since: u64,
    read: ReadOptions,
) -> Result<Vec<Bytes>, Error> {
    // Usually all keys have survived, which their number shows without a list.
    let survivors = current.records().iter().filter(|it| it.create_revision <= since).count();
    if count(client, prefix, since, read).await? == survivors {
        return Ok(Vec::new());
    }

    let revision = Some(since);
    let options = ListOptions { keys_only: true, revision, read, ..ListOptions::default() };
    let former = list(client, prefix, options).await?.into_iter().map(|record| record.key);
    Ok(former.filter(|key| current.get(key).is_none()).collect())
}

/// A past that was compacted must not keep a file from being rendered.
fn if_available<T>(past: Result<Vec<T>, Error>) -> Result<Vec<T>, Error> {
    past.or_else(|error| if error.is_transient() { Err(error) } else { Ok(Vec::new()) })
}

/// Divides `items` into the smallest sets that keep all linked items together.
pub(super) fn linked_sets<T>(items: Vec<T>, are_linked: impl Fn(&T, &T) -> bool) -> Vec<Vec<T>> {
    let mut sets: Vec<Vec<T>> = Vec::new();
    for item in items {
        let linked = sets.extract_if(.., |set| set.iter().any(|other| are_linked(other, &item)));
        let mut set: Vec<T> = linked.flatten().collect();
        set.push(item);
        sets.push(set);
    }
    sets
}

#[cfg(test)]
mod tests {
    use super::linked_sets;

    #[test]
    fn a_later_item_joins_the_sets_that_it_links() {
        let sets = linked_sets(vec![1_u8, 3, 7, 2], |one, other| one.abs_diff(*other) == 1);
        assert_eq!(sets, [vec![7], vec![1, 3, 2]]);
    }
}
