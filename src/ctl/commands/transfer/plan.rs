//! Compares a source with the store, and divides the differences into transactions.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorumd_base::limits;
use quorumd_client::messages::DiffAnswer;
use quorumd_client::{
    Compare, CompareOp, Field, KeyChange, Operand, Record, Target, TxnOperation, TxnRequest,
};

use super::keys::{Skip, shown};
use super::source::Source;

/// The size in bytes of the JSON around the lists of a transaction.
const ENVELOPE_BYTES: usize = r#"{"if":[],"then":[]}"#.len();
/// Maximum size in bytes of the changes in a request. It leaves room for an empty `else`.
pub(super) const BATCH_BYTES_MAX: usize = limits::REQUEST_BYTES_MAX - 2 * ENVELOPE_BYTES;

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
    /// The revision of the store that the plan has compared with.
    pub(super) revision: u64,
    /// Keys that need no change, but must still have this `mod_revision`.
    pub(super) guards: Vec<(Bytes, u64)>,
}

impl Plan {
    pub(super) fn empty(revision: u64) -> Self {
        let (changes, skipped, guards) = Default::default();
        Self { changes, unchanged: 0, skipped, revision, guards }
    }

    /// `stored` has all keys with the prefix of the source, as they were at `revision`.
    pub(super) fn new(
        source: &Source,
        stored: &[Record],
        revision: u64,
        extra: Extra,
    ) -> Result<Self, String> {
        let stored: BTreeMap<_, _> = stored.iter().map(|record| (&record.key, record)).collect();
        let mut plan = Self { skipped: source.skipped.clone(), ..Self::empty(revision) };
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

    /// Refuses changes that a dry run at the revision `reviewed` cannot have shown. `diff` has the
    /// keys that have changed since.
    ///
    /// A key that already matches the source is no obstacle, so that an interrupted import can be
    /// repeated under the same condition.
    pub(super) fn check_reviewed(&self, reviewed: u64, diff: &DiffAnswer) -> Result<(), String> {
        if !(diff.epoch_revision..=diff.revision).contains(&reviewed) {
            return Err(format!("revision {reviewed} is not in this cluster's history"));
        }
        let changed: BTreeMap<_, _> = diff.keys.iter().map(|it| (&it.key, &it.current)).collect();
        for Change { key, old, .. } in &self.changes {
            if let Some(KeyChange { revision, .. }) = changed.get(key) {
                let key = shown(key);
                return Err(format!("{key} has changed at revision {revision}, after {reviewed}"));
            }
            // `forget` erases even a deletion, and leaves no trace but a compaction.
            if old.is_none() && diff.compacted {
                let key = shown(key);
                return Err(format!(
                    "the history after {reviewed} is compacted, so {key} may have been deleted"
                ));
            }
        }
        Ok(())
    }

    /// Makes the changes depend on the keys that already match the source too. Otherwise two
    /// imports of different keys could both succeed at once, and leave a mix of their sources.
    pub(super) fn guard_unchanged(&mut self, source: &Source, stored: &[Record]) {
        let unchanged = stored.iter().filter(|it| source.values.get(&it.key) == it.value.as_ref());
        self.guards = unchanged.map(|it| (it.key.clone(), it.mod_revision)).collect();
    }

    /// Describes the deletions if they take more than half of the keys that pruning could delete.
    pub(super) fn mass_deletion(&self, stored: &[Record]) -> Option<String> {
        let deleted = self.changes.iter().filter(|change| change.new.is_none()).count();
        let all = stored.iter().filter(|record| Skip::of(record).is_none()).count();
        (2 * deleted > all).then(|| format!("--prune deletes {deleted} of {all} keys"))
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
    let compare = |change: &Change| has_revision(&change.key, required(change));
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

pub(super) fn has_revision(key: &Bytes, mod_revision: u64) -> Compare {
    Compare {
        key: key.clone(),
        field: Field::ModRevision,
        op: CompareOp::Equal,
        value: Operand::Number(mod_revision),
    }
}

/// Returns an upper bound of the bytes that a change takes in a request.
pub(super) fn request_bytes(change: &Change) -> usize {
    let alone = transaction(std::slice::from_ref(change), |_| u64::MAX);
    serde_json::to_vec(&alone).map_or(0, |json| json.len() - ENVELOPE_BYTES + ",,".len())
}

/// Divides changes into the fewest batches that fit these limits. A change that fits none is a
/// batch of its own.
pub(super) fn batches(
    mut changes: &[Change],
    operations_max: usize,
    bytes_max: usize,
) -> Vec<&[Change]> {
    let mut batches = Vec::new();
    while !changes.is_empty() {
        let mut bytes = 0;
        let fits = |change: &&Change| {
            bytes += request_bytes(change);
            bytes <= bytes_max
        };
        let count = changes.iter().take(operations_max).take_while(fits).count();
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
