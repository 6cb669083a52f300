//! Finds the revisions of published keys for a user who may write them, but not read them.
//!
//! Such a user can neither list nor watch the keys. A conditional write that fails still returns
//! the revision of its key, which shows whether the publisher's own write is the last one.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorumd_client::{Client, DeleteOptions, Error};
use tokio::time::Instant;

use super::follow::IDLE_MAX;

/// A revision that no key has.
const NEVER: u64 = i64::MAX.unsigned_abs();
/// Each probe is an entry in the Raft log, so a large directory is probed less often: on average,
/// at most one key in this time.
const INTERVAL_PER_KEY: Duration = Duration::from_millis(100);

/// The revisions of the keys under one prefix, within one epoch of the store.
pub(super) struct KeyProbe {
    /// The last known revision of each file's key, or zero if the key does not exist.
    revisions: BTreeMap<String, u64>,
    /// No entry of `revisions` is older than this.
    since: Instant,
}

impl KeyProbe {
    pub(super) fn new() -> Self {
        Self { revisions: BTreeMap::new(), since: Instant::now() }
    }

    /// Returns the revisions of those of the named keys that exist. Probes only the keys whose
    /// revisions are unknown or too old.
    pub(super) async fn existing(
        &mut self,
        client: &Client,
        prefix: &str,
        names: BTreeSet<&String>,
    ) -> Result<Vec<(String, u64)>, Error> {
        let count = u32::try_from(names.len()).unwrap_or(u32::MAX);
        if self.since.elapsed() >= IDLE_MAX.max(INTERVAL_PER_KEY * count) {
            *self = Self::new();
        }

        self.revisions.retain(|name, _| names.contains(name));
        for name in names {
            if !self.revisions.contains_key(name) {
                let revision = probe(client, &format!("{prefix}{name}")).await?;
                self.revisions.insert(name.clone(), revision);
            }
        }

        let existing = self.revisions.iter().filter(|(_, revision)| **revision != 0);
        Ok(existing.map(|(name, revision)| (name.clone(), *revision)).collect())
    }

    /// Forgets the revision of a key before a write, which may fail or have an unknown outcome.
    pub(super) fn forget(&mut self, name: &str) {
        self.revisions.remove(name);
    }

    /// Records the revision at which the publisher has set a key.
    pub(super) fn record(&mut self, name: &str, revision: u64) {
        self.revisions.insert(name.to_owned(), revision);
    }
}

/// Returns the revision of a key, or zero if the key does not exist. Changes nothing.
async fn probe(client: &Client, key: &str) -> Result<u64, Error> {
    let options = DeleteOptions { if_revision: Some(NEVER), ..DeleteOptions::default() };
    match client.delete_with(key, &options).await {
        Ok(_) => Ok(0),
        Err(error) => error.problem().and_then(|problem| problem.mod_revision).ok_or(error),
    }
}
