//! Remembers the hellos and responses which show that this node's place in its cluster is disputed.
//!
//! Only certificates of this node's CA get this far. `enroll/members/split.rs` and the health
//! problems decide what follows.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use quorumd_base::Revision;
use quorumd_engine::wire::Overlap;

use super::rivals::Rivals;

/// Nodes that meet do so again every few seconds, even if DNS is slow.
pub(super) const REMEMBERED_FOR: Duration = Duration::from_secs(15);

/// The last observation of each kind.
#[derive(Clone, Debug, Default)]
pub(crate) struct Encounters {
    /// The name of a node of another cluster that has dialed this node, or responded to it.
    pub(crate) stranger: Recent<String>,
    /// What such a node has said about the addresses of its `voters`.
    pub(crate) overlap: Recent<Overlap>,
    /// The nodes of clusters that programs may take for this one.
    pub(crate) rivals: Rivals,
    /// The highest revision of such a cluster, even from before a restart (`rival_revision.rs`).
    pub(crate) rival_revision: Option<Revision>,
    /// The name of a member that has dialed this node as a later incarnation of its name.
    pub(crate) expecting_successor: Recent<String>,
    /// The name of a voter that calls this node rolled back, although it cannot be.
    pub(crate) misled: Recent<String>,
    /// The voters that this node has refused as rolled back, and not accepted since. They exit, so
    /// the observation is not repeated.
    pub(crate) rolled_back: BTreeSet<String>,
}

/// A value that is forgotten unless it is set again.
#[derive(Clone, Debug)]
pub(crate) struct Recent<T>(Option<(T, Instant)>);

impl<T> Default for Recent<T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<T> Recent<T> {
    pub(crate) fn set(&mut self, value: T) {
        self.0 = Some((value, Instant::now()));
    }

    pub(crate) fn get(&self) -> Option<&T> {
        self.0.as_ref().filter(|(_, at)| at.elapsed() < REMEMBERED_FOR).map(|(value, _)| value)
    }
}
