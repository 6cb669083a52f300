//! Decides how long the watchers of a node can still read revisions that were compacted.
//!
//! `watch::History` keeps the newest revisions beyond a compaction, for watchers that are a moment
//! behind. After a large deletion they contain all deleted values, and on a quiet cluster no later
//! revision would replace them.

use quorumd_base::{Instant, Revision, limits, write_lock};

use super::Replica;

/// The compactions whose grace period has not ended.
#[derive(Clone, Copy, Debug)]
pub(super) struct Grace {
    pub(super) ends: Instant,
    /// The compacted revision when the period began.
    last: Revision,
    /// The same for all compactions so far. The later ones begin their period when this one ends.
    latest: Revision,
}

impl Grace {
    fn begin(last: Revision, now: Instant) -> Self {
        Self { ends: now + limits::WATCH_GRACE, last, latest: last }
    }
}

impl Replica {
    /// Begins the grace period of a compaction at `last`.
    pub(super) fn begin_grace(&mut self, last: Revision, now: Instant) {
        let grace = self.grace.get_or_insert(Grace::begin(last, now));
        grace.latest = grace.latest.max(last);
    }

    /// Frees the revisions whose grace period is over.
    pub(super) fn end_grace(&mut self, now: Instant) {
        let Some(ended) = self.grace.take_if(|grace| grace.ends <= now) else { return };
        write_lock(&self.view).history.end_grace(ended.last);
        self.grace = (ended.latest > ended.last).then(|| Grace::begin(ended.latest, now));
    }
}

#[cfg(test)]
mod tests {
    use quorumd_base::{Span, limits};

    use crate::replica::Options;
    use crate::replica::tests::cluster::{Cluster, put};
    use crate::state::{Condition, Operation, Selection};

    /// Writes and deletes 2 MB twice, with a compaction and `then` after each deletion, and lets
    /// all grace periods end. Returns the number of revisions that each node keeps for watches.
    fn kept_after_compaction(then: Option<Operation>) -> Vec<usize> {
        let (mut cluster, leader) = Cluster::with_leader();
        let second = Span::from_secs(1);
        // The second compaction comes during the grace period of the first.
        for _ in 0..2 {
            for key in 0..20 {
                cluster.submit(leader, put(&key.to_string(), &"v".repeat(100_000)), second);
            }
            let (selection, condition) = (Selection::Prefix("".into()), Condition::None);
            cluster.submit(leader, Operation::Delete { selection, condition }, second);
            cluster.advance(second);
            let revision = cluster.replicas[&leader].view().machine.revision();
            for operation in [Operation::Compact { revision }].into_iter().chain(then.clone()) {
                cluster.submit(leader, operation, second);
            }
            cluster.advance(second);
        }
        assert!(cluster.replicas.values().all(|it| it.view().history.len() >= 42));
        cluster.advance(limits::WATCH_GRACE.times(2));
        cluster.replicas.values().map(|it| it.view().history.len()).collect()
    }

    #[test]
    fn compacted_values_are_freed_except_the_revision_at_which_a_watch_may_start() {
        assert_eq!(kept_after_compaction(None), [1; 3]);
    }

    #[test]
    fn a_deletion_larger_than_the_history_is_freed_without_another_write() {
        let options = Options { history_bytes: 1_500_000, ..Options::default() };
        let mut cluster = Cluster::with(3, &options);
        let (leader, second) = (cluster.elect(), Span::from_secs(1));
        for key in 0..20 {
            cluster.submit(leader, put(&key.to_string(), &"x".repeat(100_000)), second);
        }
        let (selection, condition) = (Selection::Prefix("".into()), Condition::None);
        cluster.submit(leader, Operation::Delete { selection, condition }, second);
        let kept = |cluster: &Cluster| -> Vec<usize> {
            cluster.replicas.values().map(|replica| replica.view().history.len()).collect()
        };
        cluster.advance(limits::WATCH_GRACE);
        assert_eq!(kept(&cluster), [1; 3], "watchers have time to read the deletion");
        cluster.advance(limits::WATCH_GRACE.times(2));
        assert_eq!(kept(&cluster), [0; 3]);
    }

    #[test]
    fn forgotten_values_are_all_freed() {
        let forget = Operation::Forget { selection: Selection::Prefix("".into()) };
        assert_eq!(kept_after_compaction(Some(forget)), [0; 3]);
    }
}
