//! Compares a source with the store, and divides the differences into transactions.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorumd_base::limits;
use quorumd_client::{
    Compare, CompareOp, Field, Operand, Record, Target, TxnOperation, TxnRequest,
};

use super::keys::{Skip, shown};
use super::source::Source;

/// What happens to stored keys that the source lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Extra {
    Keep,
    Prune,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Change {
    pub(super) key: Bytes,
    /// `None` creates the key.
    pub(super) old: Option<Bytes>,
    /// `None` deletes the key.
    pub(super) new: Option<Bytes>,
    /// The key's `mod_revision` when the plan was made, or 0. The change requires it, so that it
    /// cannot hit a key that was changed or attached to a lease meanwhile.
    pub(super) revision: u64,
}

#[derive(Debug)]
pub(super) struct Plan {
    /// Deletions come last, so that an interrupted import has lost no renamed key.
    pub(super) changes: Vec<Change>,
    pub(super) unchanged: usize,
    pub(super) skipped: BTreeMap<Bytes, Skip>,
}

impl Plan {
    /// `stored` has all keys with the prefix of the source.
    pub(super) fn new(source: &Source, stored: &[Record], extra: Extra) -> Result<Self, String> {
        let stored: BTreeMap<_, _> = stored.iter().map(|record| (&record.key, record)).collect();
        let mut plan = Self { changes: Vec::new(), unchanged: 0, skipped: source.skipped.clone() };
        for (key, value) in &source.values {
            match stored.get(key).copied() {
                Some(Record { lease: Some(lease), .. }) => {
                    return Err(format!(
                        "{} is attached to lease {lease}, so a running program owns it: remove \
                         the key from the source, or delete it first",
                        shown(key)
                    ));
                }
                Some(record) if record.value.as_ref() == Some(value) => plan.unchanged += 1,
                record => plan.changes.push(Change::new(key, record, Some(value))),
            }
        }

        if extra == Extra::Keep {
            return Ok(plan);
        }
        for record in stored.values().filter(|record| !source.has(&record.key)) {
            match Skip::of(record) {
                Some(reason) => drop(plan.skipped.insert(record.key.clone(), reason)),
                None => plan.changes.push(Change::new(&record.key, Some(record), None)),
            }
        }

        // This is what `import "$UNSET" config/ --prune` looks like.
        let is_unrelated = !source.values.keys().any(|key| stored.contains_key(key));
        let deletes = plan.changes.iter().any(|change| change.new.is_none());
        if source.prefix.as_bytes().is_empty() && is_unrelated && deletes {
            return Err("the prefix is empty and the source has none of the stored keys, so \
                        --prune would delete them all: name a prefix, or import without --prune \
                        first"
                .to_owned());
        }
        Ok(plan)
    }
}

impl Change {
    fn new(key: &Bytes, stored: Option<&Record>, new: Option<&Bytes>) -> Self {
        Self {
            key: key.clone(),
            old: stored.map(|record| record.value.clone().unwrap_or_default()),
            new: new.cloned(),
            revision: stored.map_or(0, |record| record.mod_revision),
        }
    }
}

/// Returns the transaction that makes these changes if each key has the `mod_revision` that
/// `required` returns for it.
pub(super) fn transaction(changes: &[Change], required: fn(&Change) -> u64) -> TxnRequest {
    let compare = |change: &Change| Compare {
        key: change.key.clone(),
        field: Field::ModRevision,
        op: CompareOp::Equal,
        value: Operand::Number(required(change)),
    };
    let operation = |Change { key, new, .. }: &Change| match new {
        Some(value) => TxnOperation::Put { key: key.clone(), value: value.clone(), lease: None },
        None => TxnOperation::Delete(Target::Key(key.clone())),
    };
    TxnRequest {
        compares: changes.iter().map(compare).collect(),
        then: changes.iter().map(operation).collect(),
        or_else: Vec::new(),
    }
}

/// Divides changes into the fewest batches that fit the default limits of a transaction. A change
/// that fits none is a batch of its own.
pub(super) fn batches(mut changes: &[Change]) -> Vec<&[Change]> {
    let mut batches = Vec::new();
    while !changes.is_empty() {
        let mut bytes = 0;
        let fits = |change: &&Change| {
            let alone = transaction(std::slice::from_ref(*change), |_| u64::MAX);
            bytes += serde_json::to_vec(&alone).map_or(0, |json| json.len());
            bytes <= limits::REQUEST_BYTES_MAX
        };
        let count = changes.iter().take(limits::TXN_OPERATIONS_MAX).take_while(fits).count();
        let (batch, rest) = changes.split_at(count.max(1));
        batches.push(batch);
        changes = rest;
    }
    batches
}

/// Checks that the store has room for the changes. Only the daemon's metrics show its quota.
pub(super) fn check_quota(changes: &[Change], metrics: &str) -> Result<(), String> {
    let metric = |name: &str| {
        metrics.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<usize>().ok())
    };
    let (Some(used), Some(quota)) =
        (metric("quorumd_store_live_bytes "), metric("quorumd_store_max_bytes "))
    else {
        return Ok(());
    };

    // A value that shrinks makes no room, because it may be written last.
    let growth = |Change { key, old, new, .. }: &Change| match (old, new) {
        (_, None) => 0,
        (None, Some(new)) => key.len() + new.len() + limits::VERSION_OVERHEAD_BYTES,
        (Some(old), Some(new)) => new.len().saturating_sub(old.len()),
    };
    let needed: usize = changes.iter().map(growth).sum();
    let free = quota.saturating_sub(used);
    if free < needed {
        return Err(format!(
            "the changes need {needed} bytes, and the store has {free} left: raise \
             quota.store_bytes, or delete keys"
        ));
    }
    Ok(())
}
