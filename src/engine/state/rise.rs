//! Lets the numbers rise to the clock after the voters have restarted. Format 9.
//!
//! Voters cannot tell a restart from a rollback of their volumes, so a rise must be enough for a
//! rollback, and harmless after a restart. Like a jump (`jump.rs`), it leaves a gap, which contains
//! all revisions of a lost history. Unlike a jump:
//!
//! - It adds no fixed amount, with which quick restarts would outrun the clock.
//! - The epoch stays, and holders keep their tokens. Waiters get new ones (`queue/requeue.rs`).
//! - A watch crosses the gap, unless it has seen a revision within the gap.

use quorumd_base::limits::RISES_KEPT;
use quorumd_base::{Revision, mutant};

use super::{Gap, Outcome, QueryError, StateMachine};

impl StateMachine {
    /// Applies `Operation::Rise`.
    pub(super) fn rise(&mut self, to: Revision) -> Outcome {
        if to <= self.revision {
            return Outcome::Done { revision: self.revision };
        }

        // The revision that a restore has reserved may be in the gap.
        self.discard_staged();
        self.open_gap(Gap { is_rise: true, ..self.gap_to(to) });
        self.raise_lease_numbers();

        // To compact here would be unbounded work. The leader does it (`replica/retention.rs`).
        let compacted = self.surplus_rises().take_while(|gap| gap.to <= self.compact_revision);
        for gap in Vec::from_iter(compacted.copied()) {
            self.forget_gap(&gap);
        }
        Outcome::Done { revision: self.revision }
    }

    /// Returns the gaps of the rises since the last restore or recovery, the oldest first.
    pub fn rises(&self) -> impl Iterator<Item = &Gap> {
        self.gaps.iter().filter(|gap| gap.is_rise)
    }

    /// Returns the gaps of all rises but the last [`RISES_KEPT`], the oldest first.
    pub(crate) fn surplus_rises(&self) -> impl Iterator<Item = &Gap> {
        self.rises().take(self.rises().count().saturating_sub(RISES_KEPT))
    }

    /// Moves the position of a watch past the rises that directly follow it. Fails if a rise has
    /// skipped the position, because the watcher has then seen changes that are lost.
    pub(crate) fn cross_rises(&self, mut position: Revision) -> Result<Revision, QueryError> {
        for &Gap { from, to, is_rise, .. } in self.gaps_after(position) {
            if !is_rise || position < from {
                break;
            }

            // Clients of etcd begin a watch *at* a revision that they have read, such as `to`.
            let is_lost = position != from && position.next() != to;
            mutant!(WatchCrossesLostRevisions, let is_lost = false);
            if is_lost {
                return Err(QueryError::Skipped { from, to });
            }
            position = to;
        }
        Ok(position)
    }

    /// Returns true if the revision is within the gap of a rise.
    pub fn is_skipped_by_rise(&self, revision: Revision) -> bool {
        self.gaps_after(revision).first().is_some_and(|gap| gap.is_rise && gap.from < revision)
    }
}

#[cfg(test)]
mod tests {
    use quorumd_base::{
        Boot, Epoch, NodeId, RequestId, Revision, Sequence, Term, Token, WallMillis,
    };

    use super::RISES_KEPT;
    use crate::replica::tests::cluster::put;
    use crate::state::{Command, Operation, QueueKind, QueueName, StateMachine, check};

    fn apply(machine: &mut StateMachine, operation: Operation) {
        let index = machine.applied_index().next();
        let floor = Sequence(index.get());
        let request = RequestId { node: NodeId(1), boot: Boot(1), sequence: floor };
        let (idempotency, agent, fence, uid) = Default::default();
        let command = Command { request, floor, idempotency, agent, fence, uid, operation };
        machine.apply(index, Term(1), WallMillis(0), &command);
    }

    #[test]
    fn a_further_rise_does_not_hide_that_a_former_entry_may_have_been_late() {
        let mut machine = StateMachine::founded(Some(Epoch(5))).at_least_in_format(9);
        for revision in [100, 200] {
            apply(&mut machine, put("k", "v"));
            apply(&mut machine, Operation::Rise { revision: Revision(revision) });
        }

        let name = QueueName { kind: QueueKind::Election, name: "e".into() };
        let late =
            |token, revision| machine.may_have_been_late(&name, Token(token), Revision(revision));
        assert_eq!([late(2, 2), late(2, 101), late(101, 101)], [false, true, false]);
    }

    #[test]
    fn thousands_of_rises_leave_a_bounded_state_and_compact_nothing_themselves() {
        let mut machine = StateMachine::founded(Some(Epoch(5))).at_least_in_format(9);
        for round in 1..=3 * RISES_KEPT as u64 {
            let compacted = machine.compact_revision();
            apply(&mut machine, Operation::Rise { revision: Revision(round * 1_000) });
            apply(&mut machine, put("k", "v"));
            assert_eq!(machine.compact_revision(), compacted);
            assert!(machine.gaps.len() <= RISES_KEPT + 1, "round {round}");

            if let Some(revision) = machine.surplus_rises().last().map(|rise| rise.to) {
                apply(&mut machine, Operation::Compact { revision });
            }
        }
        check(&machine);
        assert_eq!(machine.kept_revisions(), RISES_KEPT as u64 + 1);
        assert!(!machine.has_jumped() && machine.origin_revision() == Revision(1));
    }
}
