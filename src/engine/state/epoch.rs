//! Begins epochs, so that no two histories give out the same number.
//!
//! A history begins when a cluster is bootstrapped, when it is recovered from one member, when a
//! backup is restored, and when its volumes may have been (`replica/history/epoch.rs`). The files
//! from which it continues may know only a part of what came before, so all numbers are also
//! derived from the clock:
//!
//! - An **epoch** is a second since 1970 and 20 random bits. If the clock is behind, it takes the
//!   second after that of the epoch before.
//! - **Leases** are numbered from 512 times the epoch, which leaves 500 million for each second.
//! - **Revisions**, and tokens with them, jump to the microseconds since 2026, which no earlier
//!   history can have reached. A new cluster begins there too, by its genesis or by its first rise
//!   (`rise.rs`). If the clock is far behind, they jump by
//!   [`EPOCH_REVISIONS`](limits::EPOCH_REVISIONS) instead.
//!
//! In format 1, epochs count from 1, and leases from 0.

use quorumd_base::{Epoch, Feature, Revision, Token, WallMillis, limits, mutant};

use super::machine::Effects;
use super::{Outcome, StateMachine};

const RANDOM_BITS: u32 = 20;
const RANDOM_MASK: u64 = (1 << RANDOM_BITS) - 1;
const LEASES_PER_EPOCH: u64 = 512;
/// The last second since 1970 whose epochs programs can read from JSON exactly.
const SECOND_MAX: u64 = limits::EXACT_NUMBER_MAX >> RANDOM_BITS;
const REVISIONS_PER_MILLISECOND: u64 = 1_000;
/// The beginning of 2026.
const REVISIONS_SINCE: WallMillis = WallMillis(1_767_225_600_000);
/// Leaves 100,000 leases for each second. No client can choose the ids that a rise skips, so it
/// must not skip many.
const REVISIONS_PER_LEASE: u64 = 10;

/// The least numbers with which a new history begins. The state machine raises them if its own are
/// greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EpochStart {
    /// The new epoch.
    pub epoch: Epoch,
    /// The revision of the store when the epoch begins.
    pub revision: Revision,
}

impl EpochStart {
    /// Returns the numbers of a history that begins at `wall`.
    pub fn draw(wall: WallMillis, random: u64) -> Self {
        let second = (wall.0 / 1_000).clamp(1, SECOND_MAX);
        let epoch = Epoch(second << RANDOM_BITS | random & RANDOM_MASK);
        Self { epoch, revision: Self::revision_at(wall) }
    }

    /// Returns the microseconds since 2026. Whole seconds could be below the rise of a moment ago.
    pub fn revision_at(wall: WallMillis) -> Revision {
        let millis = wall.0.min(SECOND_MAX * 1_000).saturating_sub(REVISIONS_SINCE.0);
        Revision(millis * REVISIONS_PER_MILLISECOND)
    }

    /// Returns the time from which a rise goes beyond `revision`.
    pub fn time_at(revision: Revision) -> WallMillis {
        WallMillis(REVISIONS_SINCE.0 + revision.get() / REVISIONS_PER_MILLISECOND)
    }

    /// Returns the second in which an epoch was drawn, unless the clock was behind then.
    pub fn time_of(epoch: Epoch) -> WallMillis {
        WallMillis((epoch.get() >> RANDOM_BITS) * 1_000)
    }

    /// Moves the revision towards a clock that nobody has confirmed. That clock may be years ahead,
    /// so it counts only up to a fixed distance from the highest `known` revision.
    #[must_use]
    pub fn towards(self, wall: WallMillis, known: Revision) -> Self {
        let trusted = Self::revision_at(wall).min(at_fixed_distance(known));
        Self { revision: self.revision.max(trusted), ..self }
    }

    /// Raises the numbers above those of an earlier history.
    #[must_use]
    pub fn after(self, epoch: Epoch, revision: Revision) -> Self {
        Self {
            epoch: epoch_after(self.epoch, epoch),
            revision: revision_after(self.revision, revision),
        }
    }

    /// Returns true if programs can read both numbers from JSON exactly.
    pub fn is_exact(self) -> bool {
        self.epoch.get().max(self.revision.get()) <= limits::EXACT_NUMBER_MAX
    }
}

/// Returns `drawn`, or its random bits in the second after `earlier`.
fn epoch_after(drawn: Epoch, earlier: Epoch) -> Epoch {
    let next_second = (earlier.get() | RANDOM_MASK).saturating_add(1);
    drawn.max(Epoch(next_second | drawn.get() & RANDOM_MASK))
}

/// Returns the first revision of an epoch that follows `earlier`.
///
/// A correct clock is above all histories, and a revision ahead of it would be out of reach for the
/// next rise. So only a clock that is unset or far behind is replaced by a fixed distance.
fn revision_after(clock: Revision, earlier: Revision) -> Revision {
    mutant!(JumpOutrunsClock, return clock.max(at_fixed_distance(earlier)));
    if clock == Revision(0) || at_fixed_distance(clock) <= earlier {
        return at_fixed_distance(earlier);
    }
    clock.max(Revision(earlier.get().saturating_add(REVISIONS_PER_MILLISECOND)))
}

fn at_fixed_distance(revision: Revision) -> Revision {
    Revision(revision.get().saturating_add(limits::EPOCH_REVISIONS))
}

impl StateMachine {
    /// Returns the state before the first entry of a cluster. A cluster that was bootstrapped in
    /// format 1 has drawn no epoch.
    pub fn founded(epoch: Option<Epoch>) -> Self {
        let mut machine = Self::new(Epoch(1));
        if epoch.is_some() {
            machine.format = Feature::UniqueEpochs.first_format();
            mutant!(FoundingRepeatsNumbers, return machine);
            machine.enter_epoch(epoch);
        }
        machine
    }

    /// Lets a state without entries begin in a later format.
    pub fn at_least_in_format(self, format: u32) -> Self {
        assert!(self.applied_index.get() == 0, "only an entry raises the format later");
        Self { format: self.format.max(format), ..self }
    }

    /// Lets a state without entries begin at a later revision, before which it has no history.
    pub(crate) fn at_revision(self, revision: Revision) -> Self {
        assert!(self.applied_index.get() == 0, "only an entry raises the revision later");
        if revision <= self.revision {
            return self;
        }
        Self { revision, compact_revision: revision, epoch_revision: revision, ..self }
    }

    /// Returns the revision at which the epoch began; zero if it began in format 1. Programs may
    /// have seen changes at lower revisions that this history does not contain.
    pub fn epoch_revision(&self) -> Revision {
        self.epoch_revision
    }

    /// Returns true if the token is from before this epoch. A database may have seen greater tokens
    /// from another history, and then refuses this one.
    pub fn is_outdated(&self, token: Token) -> bool {
        mutant!(OutdatedTokenGranted, return false);
        token.get() <= self.epoch_revision.get()
    }

    /// Returns the first revision of the next epoch, which is at least `least`.
    pub(super) fn next_epoch_revision(&self, least: Revision) -> Revision {
        if Feature::JumpsFollowClock.is_in(self.format) {
            revision_after(least, self.revision)
        } else {
            least.max(at_fixed_distance(self.revision))
        }
    }

    /// Returns true if a lease of this epoch has had this number.
    pub(super) fn has_used_lease_number(&self, number: u64) -> bool {
        self.leases_before_epoch() < number && number <= self.leases_created
    }

    /// Skips the lease numbers that a lost history of this epoch may have used before a rise.
    pub(super) fn raise_lease_numbers(&mut self) {
        // An epoch that begins at revision 1 is dated only by its second. After quick jumps, that
        // second is still in the future.
        let second = EpochStart::revision_at(EpochStart::time_of(self.epoch));
        let began = if self.epoch_revision > Revision(1) {
            second.min(self.epoch_revision)
        } else {
            second
        };
        let elapsed = self.revision.get().saturating_sub(began.get());
        let least = self.leases_before_epoch() + elapsed / REVISIONS_PER_LEASE;
        self.leases_created = self.leases_created.max(least);
    }

    fn leases_before_epoch(&self) -> u64 {
        let is_drawn = self.epoch_revision > Revision(0);
        if is_drawn { self.epoch.get() * LEASES_PER_EPOCH } else { 0 }
    }

    /// Applies `Operation::StartEpoch`.
    pub(super) fn start_epoch(
        &mut self,
        start: Option<EpochStart>,
        effects: &mut Effects,
    ) -> Outcome {
        mutant!(RecoveryKeepsRevision, let start = None);
        if let Some(start) = start {
            self.discard_staged();
            self.compact_at_once(self.revision);
            self.jump_to(self.next_epoch_revision(start.revision), effects);
        }
        self.enter_epoch(start.map(|start| start.epoch));
        Outcome::Done { revision: self.revision }
    }

    /// Continues at a much later revision. The caller has removed the history.
    pub(super) fn jump_to(&mut self, revision: Revision, effects: &mut Effects) {
        assert!(revision > self.revision, "a jump from {} back to {revision}", self.revision);
        assert!(self.changed.is_empty(), "the history before {revision} is still there");
        self.forget_oldest_gaps(self.gaps.len());
        self.revision = revision;
        self.compact_revision = revision;
        self.revision_times.forget_before(revision);
        self.revision_times.add_sample(self.wall, revision);
        effects.compacted = Some(revision);
    }

    /// Begins the next epoch at the current revision. Entries of format 1 have drawn none.
    pub(super) fn enter_epoch(&mut self, drawn: Option<Epoch>) {
        let Some(drawn) = drawn else {
            self.epoch = self.epoch.next();
            return;
        };
        self.epoch = epoch_after(drawn, self.epoch);
        self.epoch_revision = self.revision;
        self.leases_created = self.leases_created.max(self.epoch.get() * LEASES_PER_EPOCH);
    }
}

#[cfg(test)]
mod tests {
    use quorumd_base::limits::EPOCH_REVISIONS;
    use quorumd_base::{Epoch, Revision, WallMillis};

    use super::{EpochStart, StateMachine};

    const NOW: u64 = 1_800_000_000_000;
    const DAY: u64 = 86_400_000;

    #[test]
    fn numbers_grow_although_the_clock_goes_back() {
        let first = EpochStart::draw(WallMillis(NOW), u64::MAX);
        for wall in [0, NOW - DAY, NOW] {
            let after = |random| {
                EpochStart::draw(WallMillis(wall), random).after(first.epoch, first.revision)
            };
            assert!(after(0).epoch > first.epoch && after(0).revision > first.revision);
            assert_ne!(after(0).epoch, after(1).epoch, "two histories from the same files");
        }
    }

    #[test]
    fn an_old_backup_continues_above_a_history_that_it_does_not_know() {
        let restore = |wall| EpochStart::draw(WallMillis(wall), 7).after(Epoch(1), Revision(40));
        let written_in_a_day = 20_000 * 86_400;
        let (first, second) = (restore(NOW), restore(NOW + DAY));
        assert!(second.epoch > first.epoch);
        assert!(second.revision.get() > first.revision.get() + written_in_a_day);
    }

    #[test]
    fn a_jump_passes_the_clock_only_if_that_is_wrong() {
        let earlier = EpochStart::revision_at(WallMillis(NOW));
        let distance = |format, wall| {
            let machine = StateMachine::founded(Some(Epoch(5))).at_least_in_format(format);
            let clock = EpochStart::revision_at(WallMillis(wall));
            machine.at_revision(earlier).next_epoch_revision(clock).get() - earlier.get()
        };

        let walls = [0, NOW - DAY, NOW - 50, NOW, NOW + 50, NOW + DAY];
        let (fixed, day) = (EPOCH_REVISIONS, DAY * 1_000);
        assert_eq!(walls.map(|wall| distance(9, wall)), [fixed, fixed, 1_000, 1_000, 50_000, day]);
        assert_eq!(walls.map(|wall| distance(8, wall)), [fixed, fixed, fixed, fixed, fixed, day]);
    }

    #[test]
    fn one_clock_can_shorten_a_jump_but_not_lengthen_it() {
        let known = EpochStart::revision_at(WallMillis(NOW));
        let distance = |wall| {
            let start = EpochStart::draw(WallMillis(0), 7).towards(WallMillis(wall), known);
            start.after(Epoch(1), known).revision.get() - known.get()
        };
        let fixed = EPOCH_REVISIONS;
        assert_eq!(
            [0, NOW - DAY, NOW + 50, NOW + DAY].map(distance),
            [fixed, fixed, 50_000, fixed]
        );
    }

    #[test]
    fn only_a_forged_backup_leads_to_inexact_numbers() {
        let start = EpochStart::draw(WallMillis(u64::MAX), u64::MAX);
        assert!(start.is_exact());
        assert!(!start.after(Epoch(u64::MAX), Revision(1)).is_exact());
        assert!(!start.after(Epoch(1), Revision(u64::MAX)).is_exact());
    }
}
