//! Finds out which files belong together, because their keys have changed in the same revision.
//!
//! The revisions come from the logs of the keys, not from the watches. So they are also known after
//! a restart, with `--once`, and if one key of a pair was changed again.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorumd_client::{Client, Error, ListOptions, LogOptions, Target};

use super::inputs::{Inputs, Position, list};

/// Number of keys of one file whose logs are read. Only the last change of the other keys counts.
const LOGS_MAX: usize = 64;
/// Number of changes that are read from one log.
const LOG_CHANGES_MAX: u64 = 64;

/// Returns the revisions after `since` in which one of the inputs was set or deleted.
pub(super) async fn revisions(
    client: &Client,
    inputs: &Inputs,
    since: Position,
) -> Result<BTreeSet<u64>, Error> {
    let now = inputs.position;
    let since =
        if now.is_newer_than(&since) && now.epoch == since.epoch { since.revision } else { 0 };
    let changed = || inputs.records().filter(|record| record.mod_revision > since);
    let mut revisions: BTreeSet<u64> = changed().map(|record| record.mod_revision).collect();
    let mut keys = absent_keys(client, inputs, since).await?;
    keys.extend(changed().filter(|record| record.version > 1).map(|record| record.key.clone()));
    let limit = Some(LOG_CHANGES_MAX);
    let revision = Some(now.revision);
    let options = LogOptions { limit, revision, read: now.read_options(client) };
    for key in keys.iter().take(LOGS_MAX) {
        let log = if_available(client.log(key, &options).await.map(|log| log.changes))?;
        revisions.extend(log.iter().map(|change| change.revision).filter(|it| *it > since));
    }
    Ok(revisions)
}

/// Returns the keys that may have been deleted after `since`.
async fn absent_keys(client: &Client, inputs: &Inputs, since: u64) -> Result<Vec<Bytes>, Error> {
    let mut keys = Vec::new();
    for target in inputs.targets() {
        match target {
            Target::Key(key) => keys.push(key.clone()),
            Target::Prefix(_) if since == 0 => {}
            Target::Prefix(prefix) => {
                let revision = Some(since);
                let read = inputs.position.read_options(client);
                let options =
                    ListOptions { keys_only: true, revision, read, ..ListOptions::default() };
                let former = if_available(list(client, prefix, options).await)?;
                keys.extend(former.into_iter().map(|record| record.key));
            }
        }
    }
    keys.retain(|key| !inputs.contains(key));
    Ok(keys)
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
