//! Reads and changes the records of this folder in the replicated store.
//!
//! A change that depends on a record compares the record's revision in the same transaction. If two
//! nodes change the same record at the same time, only one of them succeeds.

use std::time::SystemTime;

use bytes::Bytes;
use quorumd_base::{DRAINED_KEY, Revision, Span};
use quorumd_client::messages::Drained;
use quorumd_engine::replica::RequestError;
use quorumd_engine::state::{
    Compare, CompareField, CompareOp, Operation, Outcome, Record, Selection, Txn, TxnOperation,
};
use quorumd_support::os::millis_since_1970;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::records::{decode, encode};
use crate::node::{Consistency, Node};

/// Timeout of one read or change.
pub(super) const TIMEOUT: Span = Span::from_secs(5);
/// Number of records that one transaction changes.
pub(crate) const RECORDS_PER_CHANGE: usize = 32;

/// A record, with the revision of its last change.
#[derive(Clone, Debug)]
pub(crate) struct Stored<T> {
    pub(crate) record: T,
    pub(crate) revision: Revision,
}

/// Waits until this node has applied all changes that were committed before the call.
pub(crate) async fn wait_until_current(node: &Node) -> Result<(), RequestError> {
    node.barrier(Consistency::Linearizable, TIMEOUT).await
}

/// Returns the record under a key, as this node has it. Returns `None` if there is no readable
/// record.
pub(crate) fn find<T: DeserializeOwned>(node: &Node, key: &str) -> Option<Stored<T>> {
    let record = node.view().machine.get(key.as_bytes(), None).ok().flatten()?;
    Some(Stored { record: decode(&record.value)?, revision: record.mod_revision })
}

/// Returns the record of the drained hosts. Its revision is 0 if there is none.
pub(crate) fn drained(node: &Node) -> Stored<Drained> {
    find(node, DRAINED_KEY).unwrap_or(Stored { record: Drained::default(), revision: Revision(0) })
}

/// Returns all readable records under a prefix, as this node has them. The names are the keys
/// without the prefix.
pub(crate) fn list<T: DeserializeOwned>(node: &Node, prefix: &str) -> Vec<(String, Stored<T>)> {
    let found = under(node, prefix).into_iter().filter_map(|(name, record)| {
        Some((name, Stored { record: decode(&record.value)?, revision: record.mod_revision }))
    });
    found.collect()
}

/// Like [`list`], but leaves the values as they are stored.
pub(crate) fn under(node: &Node, prefix: &str) -> Vec<(String, Record)> {
    let view = node.view();
    let selection = Selection::Prefix(bytes(prefix));
    let records = view.machine.records(&selection, None, view.machine.revision());
    let named = records.into_iter().flatten().filter_map(|record| {
        Some((str::from_utf8(&record.key[prefix.len()..]).ok()?.to_owned(), record))
    });
    named.collect()
}

/// A change of several keys in one transaction.
#[derive(Debug, Default)]
pub(crate) struct Change {
    txn: Txn,
}

impl Change {
    /// Makes the change only if the last change of `key` had this revision. Revision 0 means that
    /// the key must not exist.
    pub(crate) fn only_if(mut self, key: &str, revision: Revision) -> Self {
        self.txn.compares.push(Compare {
            keys: Selection::Key(bytes(key)),
            field: CompareField::ModRevision(revision),
            op: CompareOp::Equal,
        });
        self
    }

    pub(crate) fn put(mut self, key: &str, record: &impl Serialize) -> Self {
        let value = encode(record);
        self.txn.then.push(TxnOperation::Put { key: bytes(key), value, lease: None });
        self
    }

    pub(crate) fn delete(mut self, key: &str) -> Self {
        self.txn.then.push(TxnOperation::Delete(Selection::Key(bytes(key))));
        self
    }

    /// Submits the change. Returns true if it was made, and false if a condition failed. After an
    /// error the change may have been made; the error says whether this is possible.
    pub(crate) async fn submit_to(self, node: &Node) -> Result<bool, RequestError> {
        self.submit_within(node, TIMEOUT).await
    }

    /// Like [`submit_to`](Self::submit_to), with the timeout of a caller's request.
    pub(crate) async fn submit_within(
        self,
        node: &Node,
        timeout: Span,
    ) -> Result<bool, RequestError> {
        match node.submit(Operation::Txn(self.txn), None, timeout).await? {
            Outcome::Txn { succeeded, .. } => Ok(succeeded),
            Outcome::Duplicate => Err(RequestError::OutcomeUnknown),
            _ => Ok(false),
        }
    }
}

fn bytes(key: &str) -> Bytes {
    Bytes::copy_from_slice(key.as_bytes())
}

/// The clock of the log is ignored if it is ahead of the node's own clock by more than this. The
/// cluster was then started with a wrong clock.
const AHEAD_MAX_MS: u64 = 24 * 60 * 60 * 1_000;
/// Longest life of a token's or joining host's record, plus an hour for clock differences.
const LIFE_MAX_MS: u64 = 25 * 60 * 60 * 1_000;

/// Returns true if a record has expired. An expiry that is further ahead than the longest life was
/// written by a node with a wrong clock, and counts as expired.
pub(crate) fn has_expired(expires_ms: u64, now: u64) -> bool {
    expires_ms <= now || expires_ms - now > LIFE_MAX_MS
}

/// Returns the time by which tokens expire, in milliseconds since 1970: the later one of this
/// node's clock and the clock of the log.
pub(crate) fn now_ms(node: &Node) -> u64 {
    let own = millis_since_1970(SystemTime::now());
    trusted_time(own, node.view().machine.wall().0)
}

fn trusted_time(own: u64, log: u64) -> u64 {
    if log.saturating_sub(own) > AHEAD_MAX_MS { own } else { own.max(log) }
}

#[cfg(test)]
mod tests {
    use super::{has_expired, trusted_time};

    const HOUR: u64 = 3_600_000;
    const TEN_YEARS: u64 = 10 * 365 * 24 * HOUR;

    #[test]
    fn a_clock_ten_years_ahead_does_not_change_when_tokens_expire() {
        let now = 56 * TEN_YEARS / 10;
        let made_well = now + HOUR;
        let made_ahead = now + TEN_YEARS + HOUR;
        assert!(!has_expired(made_well, now) && has_expired(made_well, now + HOUR));
        assert!(has_expired(made_ahead, now), "a token cannot live for ten years");
        assert_eq!(trusted_time(now, now + HOUR), now + HOUR, "this node's clock is behind");
        assert_eq!(trusted_time(now, now + TEN_YEARS), now, "the first leader's clock was wrong");
    }
}
