//! Decides how long the watchers of a node can still read revisions that were compacted.
//!
//! `watch::History` keeps the newest revisions beyond a compaction, for watchers that are a moment
//! behind. After a large deletion they contain all deleted values, and on a quiet cluster no later
//! revision would replace them.

use super::Replica;
use crate::base::{Instant, Revision, limits};

/// The oldest compaction whose grace period has not ended.
#[derive(Clone, Copy, Debug)]
pub(super) struct Grace {
    pub(super) ends: Instant,
    compacted: Revision,
}

impl Grace {
    pub(super) fn begin(compacted: Revision, now: Instant) -> Self {
        Self { ends: now + limits::WATCH_GRACE, compacted }
    }
}

impl Replica {
    /// Frees the revisions whose grace period is over. Later compactions then begin theirs.
    pub(super) fn end_grace(&mut self, now: Instant) {
        let Some(ended) = self.grace.take_if(|grace| grace.ends <= now) else { return };
        let mut view = Self::view_mut(&self.view);
        view.history.end_grace(ended.compacted);
        let compacted = view.machine.compact_revision();
        self.grace = (compacted > ended.compacted).then(|| Grace::begin(compacted, now));
    }
}

#[cfg(test)]
mod tests {
    use crate::base::{Span, limits};
    use crate::engine::replica::tests::cluster::{Cluster, put};
    use crate::engine::state::{Condition, Operation, Selection};

    #[test]
    fn compacted_values_are_freed_without_further_writes() {
        let (mut cluster, second) = (Cluster::new(3), Span::from_secs(1));
        let leader = cluster.elect();
        // The second compaction comes during the grace period of the first.
        for _ in 0..2 {
            for key in 0..20 {
                cluster.submit(leader, put(&key.to_string(), &"v".repeat(100_000)), second);
            }
            let (selection, condition) = (Selection::Prefix("".into()), Condition::None);
            cluster.submit(leader, Operation::Delete { selection, condition }, second);
            cluster.advance(second);
            let revision = cluster.replicas[&leader].view().machine.revision();
            cluster.submit(leader, Operation::Compact { revision }, second);
            cluster.advance(second);
        }
        assert!(cluster.replicas.values().all(|it| it.view().history.len() == 42));
        cluster.advance(limits::WATCH_GRACE.times(2));
        for replica in cluster.replicas.values() {
            assert!(replica.view().history.bytes() <= limits::WATCH_GRACE_BYTES);
        }
    }
}
