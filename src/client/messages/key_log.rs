//! The JSON of the log of a key: who changed it, when, and to what.

use std::ops::RangeInclusive;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{HexId, text};

/// The response to `GET /v1/log/{key}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct LogAnswer {
    /// The changes, the newest first, without a gap. Empty if none is remembered.
    pub changes: Vec<KeyChange>,
    /// True if older changes are remembered too.
    pub more: bool,
    /// The store's newest revision.
    pub revision: u64,
}

/// The response to `GET /v1/log?prefix=`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct PrefixLogAnswer {
    /// The changes: the newest revision first, and each revision in key order.
    pub changes: Vec<PrefixChange>,
    /// True if further changes are remembered.
    pub more: bool,
    /// True if the page reaches into compacted revisions, of which changes may be missing.
    pub compacted: bool,
    /// The store's newest revision.
    pub revision: u64,
}

/// One change below a prefix.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct PrefixChange {
    /// The name of the key.
    #[serde(flatten, with = "text::key")]
    #[cfg_attr(feature = "schema", schemars(!flatten, with = "Bytes"))]
    pub key: Bytes,
    /// The change.
    #[serde(flatten)]
    pub change: KeyChange,
}

impl PrefixChange {
    /// Joins a key and its change.
    pub fn new(key: Bytes, change: KeyChange) -> Self {
        Self { key, change }
    }
}

/// The response to `GET /v1/jumps`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct JumpsAnswer {
    /// The current epoch.
    pub epoch: u64,
    /// The jumps since the last restore or recovery, the oldest first. At most the last 1,000.
    pub jumps: Vec<Jump>,
    /// The rises in the same time, the oldest first. Only the last 1,000 are sure to be kept.
    #[serde(default)]
    pub rises: Vec<Rise>,
}

impl JumpsAnswer {
    /// Returns the revisions from `first` to `last` whose writes are all part of the history at
    /// `last`, the oldest first.
    #[doc(hidden)]
    pub fn revisions_leading_to(&self, mut first: u64, last: u64) -> Vec<RangeInclusive<u64>> {
        let jumps = self.jumps.iter().map(|jump| (jump.to, jump.from, jump.lost_writes));
        let rises = self.rises.iter().map(|rise| (rise.to, rise.from, false));
        let mut gaps = Vec::from_iter(jumps.chain(rises).filter(|(to, ..)| *to <= last));
        gaps.sort_unstable();

        let mut ranges = Vec::new();
        for (to, from, has_lost_writes) in gaps {
            ranges.push(first..=from);
            if has_lost_writes {
                // The lost writes may have had the same revisions.
                ranges.clear();
            }
            first = to;
        }
        ranges.push(first..=last);
        ranges
    }
}

/// A rise of the revisions after a restart of the voters, which has kept the epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Rise {
    /// The last revision before the rise. Any write between this revision and `to` is lost.
    pub from: u64,
    /// The revision after the rise.
    pub to: u64,
}

/// A jump of the revisions that has kept the history of the keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Jump {
    /// The epoch that the jump has ended.
    pub epoch: u64,
    /// The last revision of that epoch in this history. Any later write of that epoch is lost.
    pub from: u64,
    /// The revision at which the next epoch began.
    pub to: u64,
    /// True if the cluster has lost writes that a member had, or cannot rule that out. Revisions up
    /// to `from` may then have been issued twice.
    pub lost_writes: bool,
}

/// The response to `GET /v1/diff`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct DiffAnswer {
    /// The keys that have changed, in key order.
    pub keys: Vec<ChangedKey>,
    /// The number of other keys that exist in the range of this page.
    pub unchanged: u64,
    /// True if another page follows.
    pub more: bool,
    /// True if `since` is compacted, so that deleted keys may be missing.
    pub compacted: bool,
    /// True if the store has probably dropped keys that were deleted since then, of any prefix.
    pub evicted: bool,
    /// The revision at which the cluster was last bootstrapped, restored or recovered.
    #[serde(default)]
    pub epoch_revision: u64,
    /// The store's newest revision.
    pub revision: u64,
}

/// A key that has changed since a revision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct ChangedKey {
    /// The name of the key.
    #[serde(flatten, with = "text::key")]
    #[cfg_attr(feature = "schema", schemars(!flatten, with = "Bytes"))]
    pub key: Bytes,
    /// The last change of the key.
    pub current: KeyChange,
    /// The change whose value the key had at that revision. Absent if it had none, or if `lost`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schemars(with = "KeyChange"))]
    pub former: Option<KeyChange>,
    /// True if the state of the key at that revision is no longer remembered.
    pub lost: bool,
}

impl ChangedKey {
    /// Describes a key that did not exist at that revision.
    pub fn new(key: Bytes, current: KeyChange) -> Self {
        Self { key, current, former: None, lost: false }
    }
}

/// One change of a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct KeyChange {
    /// The revision of the change.
    pub revision: u64,
    /// What happened to the key.
    #[serde(rename = "type")]
    pub kind: KeyChangeKind,
    /// The new value. Absent if the key was deleted.
    #[serde(flatten, with = "text::value")]
    #[cfg_attr(feature = "schema", schemars(!flatten, with = "Bytes"))]
    pub value: Option<Bytes>,
    /// The lease that the key was attached to by this change. Null if none.
    pub lease: Option<HexId>,
    /// The time on the leader's clock, in milliseconds since 1970. Null if the change was made in
    /// format 1, which stores neither time, node nor user.
    pub time_ms: Option<u64>,
    /// The name of the node that received the request. Null if there was no request, or if that
    /// node is no longer a member.
    pub node: Option<String>,
    /// The id of the user on that node. Null if no user requested the change.
    pub uid: Option<u32>,
}

/// What happened to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum KeyChangeKind {
    /// It was set, and did not exist before.
    Create,
    /// It was deleted.
    Delete,
    /// It was deleted because its lease was revoked, or ended with its process or connection.
    LeaseEnded,
    /// It was deleted because nobody renewed its lease.
    LeaseExpired,
    /// It was set.
    Put,
    /// It was restored from a backup.
    Restore,
    /// A change that this program does not know.
    #[serde(other)]
    Unknown,
}
