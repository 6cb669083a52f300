//! Queues and leases with the fields that the exhaustive types of `queue.rs` cannot gain.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{BarrierView, ElectionView, LeaseView, PastHolder, Place, text};

/// When a timed lock ends, unless it is extended or released. The times are for people: they are
/// milliseconds since 1970 on the Raft leader's clock. Both are absent for a waiter, and before
/// format 6.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Timed {
    /// When the granted time is over, to within a second.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ends_at_ms: Option<u64>,
    /// When the lock expires instead, if the daemon that granted it fails or restarts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_at_ms: Option<u64>,
}

impl Timed {
    #[doc(hidden)]
    pub fn new(ends_at_ms: u64, expires_at_ms: u64) -> Self {
        Self { ends_at_ms: Some(ends_at_ms), expires_at_ms: Some(expires_at_ms) }
    }
}

/// A queue entry or a lease that may belong to a timed lock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MaybeTimed<T> {
    /// The queue entry or the lease.
    #[serde(flatten)]
    pub view: T,
    /// Present if it belongs to a timed lock.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timed: Option<Timed>,
    /// When a queue entry without `since_ms` has joined, in milliseconds since 1970. Present only
    /// if the request had `joined=true`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub joined_ms: Option<u64>,
    /// True for the queue entry of `quorumctl lock` or `quorumctl elect` without a command.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub no_command: bool,
}

impl<T> MaybeTimed<T> {
    #[doc(hidden)]
    pub fn new(view: T, timed: Option<Timed>) -> Self {
        Self { view, timed, joined_ms: None, no_command: false }
    }
}

impl<T> From<T> for MaybeTimed<T> {
    fn from(view: T) -> Self {
        Self::new(view, None)
    }
}

/// A [`LockView`](super::LockView) that shows which entries are timed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FullLockView {
    /// The name of the lock.
    #[serde(flatten, with = "text::name")]
    pub name: Bytes,
    /// Number of holders that the lock can have at once.
    pub slots: u32,
    /// The holders, oldest first.
    #[serde(default)]
    pub holders: Vec<MaybeTimed<Place>>,
    /// The waiters, in their order.
    #[serde(default)]
    pub waiters: Vec<MaybeTimed<Place>>,
    /// The previous holders, newest first. Absent in lists.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub history: Option<Vec<PastHolder>>,
    /// The store's revision that this response reflects.
    #[serde(default)]
    pub revision: u64,
}

impl FullLockView {
    #[doc(hidden)]
    pub fn free(name: Bytes, revision: u64) -> Self {
        Self { name, slots: 1, holders: Vec::new(), waiters: Vec::new(), history: None, revision }
    }
}

/// An [`ElectionView`] that shows the candidates which lead in steps as timed.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FullElectionView {
    #[serde(flatten, with = "text::name")]
    pub name: Bytes,
    pub leader: Option<MaybeTimed<Place>>,
    #[serde(default)]
    pub candidates: Vec<MaybeTimed<Place>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub history: Option<Vec<PastHolder>>,
    #[serde(default)]
    pub revision: u64,
    /// Only in the response to a long poll.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub epoch: Option<u64>,
}

impl FullElectionView {
    pub fn new(view: ElectionView, describe: impl Fn(Place) -> MaybeTimed<Place>) -> Self {
        let ElectionView { name, leader, candidates, history, revision } = view;
        let candidates = candidates.into_iter().map(&describe).collect();
        Self { name, leader: leader.map(describe), candidates, history, revision, epoch: None }
    }
}

/// An [`ElectionsAnswer`](super::ElectionsAnswer) with all fields of its entries.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FullElectionsAnswer {
    pub elections: Vec<FullElectionView>,
    #[serde(default)]
    pub more: bool,
    pub revision: u64,
}

impl FullElectionsAnswer {
    pub fn new(elections: Vec<FullElectionView>, more: bool, revision: u64) -> Self {
        Self { elections, more, revision }
    }
}

/// A [`BarrierView`] with all fields of its entries.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FullBarrierView {
    #[serde(flatten, with = "text::name")]
    pub name: Bytes,
    pub count: Option<u32>,
    #[serde(default)]
    pub waiting: Vec<MaybeTimed<Place>>,
    #[serde(default)]
    pub ready: Vec<MaybeTimed<Place>>,
    #[serde(default)]
    pub revision: u64,
}

impl FullBarrierView {
    pub fn new(view: BarrierView, describe: impl Fn(Place) -> MaybeTimed<Place>) -> Self {
        let BarrierView { name, count, waiting, ready, revision } = view;
        let [waiting, ready] = [waiting, ready].map(|it| it.into_iter().map(&describe).collect());
        Self { name, count, waiting, ready, revision }
    }
}

/// A [`BarriersAnswer`](super::BarriersAnswer) with all fields of its entries.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FullBarriersAnswer {
    pub barriers: Vec<FullBarrierView>,
    #[serde(default)]
    pub more: bool,
    pub revision: u64,
}

impl FullBarriersAnswer {
    pub fn new(barriers: Vec<FullBarrierView>, more: bool, revision: u64) -> Self {
        Self { barriers, more, revision }
    }
}

/// A [`LocksAnswer`](super::LocksAnswer) that shows which locks are timed.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FullLocksAnswer {
    pub locks: Vec<FullLockView>,
    #[serde(default)]
    pub more: bool,
    pub revision: u64,
}

impl FullLocksAnswer {
    pub fn new(locks: Vec<FullLockView>, more: bool, revision: u64) -> Self {
        Self { locks, more, revision }
    }
}

/// A [`LeasesAnswer`](super::LeasesAnswer) that shows which leases are timed.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FullLeasesAnswer {
    pub leases: Vec<MaybeTimed<LeaseView>>,
    #[serde(default)]
    pub more: bool,
    pub revision: u64,
}

impl FullLeasesAnswer {
    pub fn new(leases: Vec<MaybeTimed<LeaseView>>, more: bool, revision: u64) -> Self {
        Self { leases, more, revision }
    }
}
