//! Keeps one copy of each key and prefix that the rendered files read, and reads it again only if
//! it has changed.
//!
//! The silence of a watch does not show that a copy is current, because the watch may be late. So
//! the daemon confirms each copy before it is used at another revision. Each confirmation needs the
//! same right as the read that it replaces.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quorumd_base::limits;
use quorumd_client::{
    Client, Code, Compare, CompareOp, Error, Field, ListOptions, Operand, Record, Target,
    TxnRequest, WriteOptions,
};
use tokio::time::Instant;

use super::follow::IDLE_MAX;
use super::inputs::{Inputs, Position, TargetKeys, count, list};

/// Up to this size, one read of a prefix is cheaper than the two requests that confirm a copy.
const SMALL_KEYS_MAX: usize = 32;
const SMALL_BYTES_MAX: usize = 16 * 1024;

/// The keys of all rendered files.
pub(super) struct KeyCache {
    client: Client,
    /// The state of the store that [`inputs`](Self::inputs) returns.
    position: Position,
    copies: BTreeMap<Target, Cached>,
}

/// The copy of one target.
struct Cached {
    /// The keys, or the reason why the daemon has refused them.
    keys: Result<Arc<TargetKeys>, String>,
    /// The newest revision at which the store is known to have had these keys.
    revision: u64,
    /// True if the daemon must confirm the copy even at that revision.
    is_doubted: bool,
    read_at: Instant,
}

impl Cached {
    fn is_current(&self, position: Position) -> bool {
        self.revision == position.revision && !self.is_doubted
    }

    fn confirm(&mut self, position: Position) {
        self.revision = position.revision;
        self.is_doubted = false;
    }
}

impl KeyCache {
    pub(super) fn new(client: Client) -> Self {
        Self { client, position: Position::default(), copies: BTreeMap::new() }
    }

    /// Sets the state of the store that all further inputs show.
    pub(super) fn move_to(&mut self, position: Position) {
        if !position.continues(&self.position) {
            self.copies.clear();
        }
        self.position = position;
    }

    /// Makes the next use of a target ask the daemon, because access rules change without a
    /// revision.
    pub(super) fn doubt(&mut self, target: &Target) {
        let Some(copy) = self.copies.get_mut(target) else { return };
        copy.is_doubted = true;

        // After a rollback of the volumes, the same revisions can stand for other changes.
        if copy.read_at.elapsed() >= IDLE_MAX {
            self.copies.remove(target);
        }
    }

    /// Returns the inputs of one file, or the reason why that file has none. The outer error
    /// concerns all files, because this one could be one half of a pair.
    pub(super) async fn inputs(
        &mut self,
        targets: &[Target],
    ) -> Result<Result<Inputs, String>, Error> {
        let mut inputs = Inputs::new(self.position);
        for target in targets {
            if let Err(reason) = self.keys(target).await?.and_then(|keys| inputs.add(keys)) {
                return Ok(Err(reason));
            }
        }
        Ok(Ok(inputs))
    }

    /// Confirms the copies of single keys, many in one request. If one of them has changed, the
    /// keys of its request are left to be read one by one.
    pub(super) async fn confirm_single_keys(&mut self) -> Result<(), Error> {
        let position = self.position;
        let mut unconfirmed = Vec::new();
        for (target, copy) in self.copies.iter_mut().filter(|(_, it)| !it.is_current(position)) {
            // A key that was absent, and is absent again, may have existed at the position.
            if let (Target::Key(key), Ok(keys)) = (target, &copy.keys)
                && let Some(record) = keys.get(key)
            {
                let compare = Compare {
                    key: key.clone(),
                    field: Field::ModRevision,
                    op: CompareOp::Equal,
                    value: Operand::Number(record.mod_revision),
                };
                unconfirmed.push((compare, copy));
            }
        }

        for chunk in unconfirmed.chunks_mut(limits::TXN_OPERATIONS_MAX) {
            let compares = chunk.iter().map(|(compare, _)| compare.clone()).collect();
            let request = TxnRequest { compares, ..TxnRequest::default() };
            let response = self.client.txn(&request, &WriteOptions::default()).await;
            if is_confirmed(response.map(|response| response.succeeded))? {
                chunk.iter_mut().for_each(|(_, copy)| copy.confirm(position));
            }
        }
        Ok(())
    }

    async fn keys(&mut self, target: &Target) -> Result<Result<Arc<TargetKeys>, String>, Error> {
        let client = &self.client;
        let position = self.position;
        if let Some(copy) = self.copies.get_mut(target) {
            if copy.is_current(position) {
                return Ok(copy.keys.clone());
            }
            if let (Target::Prefix(prefix), Ok(keys)) = (target, &copy.keys)
                && (keys.records().len() > SMALL_KEYS_MAX || keys.bytes() > SMALL_BYTES_MAX)
                && is_confirmed(is_unchanged(client, prefix, keys, copy.revision, position).await)?
            {
                copy.confirm(position);
                return Ok(copy.keys.clone());
            }
        }

        let keys = match TargetKeys::read(client, target, position).await {
            Err(error) if error.is_transient() || is_compacted(&error) => return Err(error),
            Err(error) => Err(error.to_string()),
            Ok(keys) => Ok(Arc::new(keys)),
        };
        let copy = Cached {
            keys: keys.clone(),
            revision: position.revision,
            is_doubted: false,
            read_at: Instant::now(),
        };
        self.copies.insert(target.clone(), copy);
        Ok(keys)
    }
}

/// Returns true if a prefix that had `keys` at the revision `since` has the same at `position`.
async fn is_unchanged(
    client: &Client,
    prefix: &Bytes,
    keys: &TargetKeys,
    since: u64,
    position: Position,
) -> Result<bool, Error> {
    let read = position.read_options(client);

    // A diff would wait for all scans of the agent's rule, but a list of so few keys is no scan.
    if client.is_behind_agent() && keys.records().len() <= limits::SCAN_FREE_KEYS {
        let revision = Some(position.revision);
        let options = ListOptions { keys_only: true, revision, read, ..ListOptions::default() };
        let listed = list(client, prefix, options).await?;
        return Ok(listed.iter().map(version).eq(keys.records().iter().map(version)));
    }

    if client.may_differ(prefix, since, &read).await? {
        return Ok(false);
    }

    // Only a part of such a prefix was read, and no file is rendered from it.
    if keys.exceed_limits() {
        return Ok(true);
    }

    // The difference lacks a key that was created before the position and deleted after it.
    Ok(count(client, prefix, position.revision, read).await? == keys.records().len())
}

fn version(record: &Record) -> (&Bytes, u64) {
    (&record.key, record.mod_revision)
}

/// A refusal confirms nothing. The read that follows reports it for the files that it concerns.
fn is_confirmed(response: Result<bool, Error>) -> Result<bool, Error> {
    response.or_else(|error| if error.is_transient() { Err(error) } else { Ok(false) })
}

pub(super) fn is_compacted(error: &Error) -> bool {
    error.code() == Some(Code::Compacted)
}
