//! Lets the numbers jump without a compaction, and remembers the gaps that this leaves. Format 7.
//!
//! After a jump from revision 40 to 9,000, both revisions show the same keys, and the next change
//! makes 9,001. If the volumes were restored, a lost history has used 41 and more. So the revisions
//! between 40 and 9,000 are refused, and no watch crosses them.
//!
//! A rise leaves such a gap too (`rise.rs`).

use quorumd_base::{Epoch, Revision};

use super::digest::gap_hash;
use super::machine::Effects;
use super::{EpochStart, Outcome, QueryError, Row, RowKey, StateMachine};

/// A further jump compacts the history before the oldest one. Must be equal on all replicas.
pub(super) const JUMPS_MAX: usize = 1_000;

/// The revisions that one jump or rise has skipped: those between `from` and `to`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Gap {
    /// The epoch that the jump has ended.
    pub epoch: Epoch,
    /// The revision at which that epoch began.
    pub epoch_revision: Revision,
    /// The last revision of that epoch.
    pub from: Revision,
    /// The revision at which the next epoch began. It has no changes.
    pub to: Revision,
    /// True if a member had writes that this history lacks, or if a rise was too short to rule that
    /// out. Their revisions may have been issued again before the jump.
    pub has_lost_writes: bool,
    /// True if the epoch went on after the gap. Format 9.
    pub is_rise: bool,
}

impl StateMachine {
    /// Applies `Operation::Jump`.
    pub(super) fn jump(&mut self, start: EpochStart, has_lost_writes: bool) -> Outcome {
        self.discard_staged();
        if self.jumps().count() >= JUMPS_MAX {
            let oldest = self.gaps.iter().take_while(|gap| gap.is_rise).count();
            self.compact_at_once(self.gaps[oldest].to);
            self.forget_oldest_gaps(oldest + 1);
        }

        let to = self.next_epoch_revision(start.revision);
        self.open_gap(Gap { has_lost_writes, ..self.gap_to(to) });
        self.enter_epoch(Some(start.epoch));
        Outcome::Done { revision: self.revision }
    }

    /// Returns the gap between the current revision and `to`.
    pub(super) fn gap_to(&self, to: Revision) -> Gap {
        let (epoch, epoch_revision) = (self.epoch, self.epoch_revision);
        Gap { epoch, epoch_revision, from: self.revision, to, ..Gap::default() }
    }

    /// Stores a gap, and continues at its end.
    pub(super) fn open_gap(&mut self, gap: Gap) {
        self.gaps.push(gap);
        self.digest.add(gap_hash(&gap));
        self.unsaved.create(RowKey::Gap(gap.to), Row::Gap(gap));
        self.revision = gap.to;
    }

    /// Compacts in one entry. Few callers wait for that, because the voters have just started.
    pub(super) fn compact_at_once(&mut self, revision: Revision) {
        while self.compact_revision < revision {
            self.compact(revision, &mut Effects::default());
        }
    }

    pub(super) fn forget_oldest_gaps(&mut self, count: usize) {
        for gap in Vec::from_iter(self.gaps.iter().take(count).rev().copied()) {
            self.forget_gap(&gap);
        }
    }

    pub(super) fn forget_gap(&mut self, gap: &Gap) {
        self.gaps.remove(self.gaps.partition_point(|it| it.to < gap.to));
        self.digest.subtract(gap_hash(gap));
        self.unsaved.remove(RowKey::Gap(gap.to));
    }

    /// Returns the jumps since the last restore or recovery, the oldest first. They outlast their
    /// compaction, because they tell programs which of their writes this history contains.
    pub fn jumps(&self) -> impl DoubleEndedIterator<Item = &Gap> {
        self.gaps.iter().filter(|gap| !gap.is_rise)
    }

    /// Returns true if a jump has begun this epoch, and not a bootstrap, restore or recovery.
    pub fn has_jumped(&self) -> bool {
        self.gaps.first().is_some_and(|gap| gap.epoch != self.epoch)
    }

    /// Returns the revision of the last bootstrap, restore or recovery.
    pub fn origin_revision(&self) -> Revision {
        self.gaps.first().map_or(self.epoch_revision, |gap| gap.epoch_revision)
    }

    /// Returns the oldest revision after which a watch can continue.
    pub fn watch_floor(&self) -> Revision {
        self.compact_revision.max(self.jumps().next_back().map(|gap| gap.to).unwrap_or_default())
    }

    /// Refuses a revision that a jump or a rise has skipped.
    pub fn check_not_skipped(&self, revision: Revision) -> Result<(), QueryError> {
        match self.gaps_after(revision).first() {
            Some(&Gap { from, to, .. }) if from < revision => Err(QueryError::Skipped { from, to }),
            _ => Ok(()),
        }
    }

    /// Returns the revision that the first change after `revision` has, or would have now.
    pub(super) fn change_after(&self, mut revision: Revision) -> Revision {
        for gap in self.gaps_after(revision) {
            if gap.from > revision {
                break;
            }
            revision = gap.to;
        }
        revision.next()
    }

    /// Returns the number of revisions after the last compaction, without the gaps.
    pub(crate) fn kept_revisions(&self) -> u64 {
        let gaps = self.gaps_after(self.compact_revision).iter();
        let skipped: u64 = gaps.map(|gap| gap.to.get() - gap.from.get()).sum();
        self.revision.get() - self.compact_revision.get() - skipped
    }

    /// Returns the revision of the compaction that drops `count` of the kept revisions.
    pub(crate) fn revision_dropping(&self, count: u64) -> Revision {
        let mut target = self.compact_revision.get() + count;
        for gap in self.gaps_after(self.compact_revision) {
            if gap.from.get() < target {
                target += gap.to.get() - gap.from.get();
            }
        }
        Revision(target)
    }

    /// Returns the gaps that end after `revision`.
    pub(super) fn gaps_after(&self, revision: Revision) -> &[Gap] {
        &self.gaps[self.gaps.partition_point(|gap| gap.to <= revision)..]
    }
}
