//! Stops a voter whose cluster `quorumd recover` has replaced. The daemon decides that.
//!
//! The voter retires from Raft. So it has no leader, and nothing is written, granted or renewed
//! through it or with its vote. Its state stays readable, so that an operator can save it.
//!
//! After a crash, a voter does not know that its last entries were committed, and no leader will
//! tell it any more. So its view gets the whole log, as `quorumd recover` would keep it. That view
//! is neither saved nor claimed: if the operator undoes the stop, a leader may replace the entries.

use quorumd_base::{Instant, write_lock};

use super::core::NEVER;
use super::members::last_member::apply;
use super::{Gate, Replica, RequestError, UnavailableReason, View};
use crate::watch::History;

impl Replica {
    pub(super) fn retire(&mut self, now: Instant) {
        self.raft.retire(now);
        self.published.status = true;

        let error = RequestError::Unavailable(UnavailableReason::Replaced);
        for ticket in self.callers.overdue(NEVER) {
            self.give_up(ticket, Some(error));
        }

        // A waiter with a lease deadline would take an uncommitted release for its grant. A node
        // that has served has also applied all that it has acknowledged to its callers.
        if !self.caught_up && self.view().deadlines.is_empty() {
            self.show_whole_log(now);
        }
    }

    fn show_whole_log(&mut self, now: Instant) {
        let mut view = write_lock(&self.view);
        let View { machine, gate, history, claims, .. } = &mut *view;
        while let Some(entry) = self.raft.entry(machine.applied_index().next()) {
            // An entry of a newer version ends what this one can show.
            if apply(machine, entry).is_err() {
                break;
            }
        }

        *gate = Gate::of(machine);
        *history = History::of(self.options.watch_history(), machine);
        claims.assume_unseen(machine, now);
        self.leases.install(machine, now);
        self.published.installed = Some(machine.revision());
    }
}

#[cfg(test)]
mod tests {
    use quorumd_base::{Boot, Index, NodeId, Rng, Span, Term};

    use super::*;
    use crate::raft::HardState;
    use crate::replica::tests::cluster::{Cluster, blank_log, put};
    use crate::replica::{Event, Options, Recovery};
    use crate::state::Bind;
    use crate::storage::RecoveredLog;

    const TIMEOUT: Span = Span::from_secs(5);
    const MINUTE: Span = Span::from_secs(60);
    const REPLACED: RequestError = RequestError::Unavailable(UnavailableReason::Replaced);

    #[test]
    fn stopped_voters_neither_lead_nor_let_the_last_voter_write_or_renew() {
        let (mut cluster, leader) = Cluster::with_leader();
        let other = cluster.node_other_than(leader);
        let last = (1..=3).map(NodeId).find(|node| ![leader, other].contains(node)).unwrap();
        let lease = cluster.grant(last, MINUTE, Bind::None);

        cluster.event(leader, Event::ClusterReplaced);
        cluster.event(other, Event::ClusterReplaced);
        let refused = cluster.submit(leader, put("k", "v"), TIMEOUT);
        let tickets =
            [cluster.submit(last, put("k", "v"), TIMEOUT), cluster.keepalive(last, lease, TIMEOUT)];
        cluster.advance(MINUTE);

        assert!(matches!(cluster.answer(leader, refused), Some(Err(REPLACED))));
        for ticket in tickets {
            assert!(matches!(cluster.answer(last, ticket), Some(Err(_))));
        }
        assert!(cluster.replicas.values().all(|replica| replica.status().leader.is_none()));
        assert_eq!(cluster.replicas[&leader].next_deadline(), None);
    }

    #[test]
    fn a_voter_that_has_crashed_shows_its_last_write_but_neither_saves_nor_claims_it() {
        let (mut cluster, node) = Cluster::with_leader();
        cluster.submit(node, put("k", "acknowledged"), TIMEOUT);
        cluster.advance(TIMEOUT);

        let raft = cluster.replicas[&node].raft();
        let entries =
            (1..=raft.last_index().get()).map(|it| raft.entry(Index(it)).unwrap().clone());
        let hard_state = HardState { term: Term(99), vote: None, commit: Index(1) };
        let log = RecoveredLog {
            boot: Boot(9),
            hard_state,
            entries: entries.collect(),
            ..blank_log(node, 3)
        };
        let options = Options { is_replaced: true, ..Options::default() };
        let recovery = Recovery { log, machine: None };
        let replica = Replica::recover(recovery, options, Rng::new(1), cluster.now).unwrap();
        cluster.replicas.insert(node, replica);
        cluster.advance(MINUTE);

        assert_eq!(cluster.value(node, "k").as_deref(), Some(&b"acknowledged"[..]));
        let replica = &cluster.replicas[&node];
        assert_eq!(replica.status().saved, Index(0));
        assert_eq!(replica.known_peers().profile().position.map(|it| it.index), Some(Index(1)));
    }
}
