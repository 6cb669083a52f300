//! Decides when the replica thread moves the keys to new allocations, so that the memory of deleted
//! keys and of replaced values among them can return to the operating system.
//!
//! A pass needs freed versions of half the size of the store, so it moves at most twice the bytes
//! that were freed. It follows at once if the store has shrunk by that much. Otherwise new values
//! are filling the gaps, and the pass waits for the end of the writes.
//!
//! Shared values are not moved, so the pass waits until the saver thread has dropped the saved rows
//! or the state that a snapshot replaced, and the watchers' history has dropped the compacted
//! revisions.

use bytes::Bytes;
use quorumd_base::{Instant, Span, limits, log};
use quorumd_engine::replica::View;

/// Fewer freed bytes are not worth a pass.
const FREED_BYTES_MIN: u64 = 8 * 1024 * 1024;
/// Time without a freed version after which the writes have ended, and their rows are saved.
const CALM: Span = Span::from_secs(35);
/// Bytes of the store that one step moves, while requests and heartbeats wait.
const STEP_BYTES: u64 = 1024 * 1024;
/// Pause between two steps.
const STEP_PAUSE: Span = Span::from_millis(10);
/// Pause between two looks at the watchers' history.
const GRACE_PAUSE: Span = Span::from_secs(1);

/// The schedule of the passes over the keys.
#[derive(Debug)]
pub(super) struct Defragmenter {
    /// The largest size of the store since the last pass was planned.
    peak_bytes: u64,
    store_bytes: u64,
    /// The sum of all decreases of that size since then, and the time of the last one.
    freed_bytes: u64,
    freed_at: Instant,
    /// The latest end of the grace periods that began before this pass.
    grace_ends: Instant,
    next_step: Option<Step>,
}

#[derive(Debug)]
struct Step {
    at: Instant,
    /// The last key that this pass has moved.
    after: Option<Bytes>,
}

impl Defragmenter {
    /// Creates the schedule for a store that was loaded with this size.
    pub(super) fn new(store_bytes: u64) -> Self {
        Self {
            peak_bytes: store_bytes,
            store_bytes,
            freed_bytes: 0,
            freed_at: Instant::ZERO,
            grace_ends: Instant::ZERO,
            next_step: None,
        }
    }

    /// Notes the current size of the store.
    pub(super) fn store_changed(&mut self, bytes: u64, now: Instant) {
        if bytes < self.store_bytes {
            self.freed_bytes += self.store_bytes - bytes;
            self.freed_at = now;
        }
        self.store_bytes = bytes;
        self.peak_bytes = self.peak_bytes.max(bytes);
    }

    /// Returns true, once, if the store has shrunk enough for a pass.
    pub(super) fn plan_pass_after_save(&mut self) -> bool {
        self.plan_pass(self.peak_bytes - self.store_bytes)
    }

    /// Returns true, once, if enough values were replaced for a pass, and the writes have ended.
    pub(super) fn plan_pass_if_calm(&mut self, now: Instant) -> bool {
        now >= self.freed_at + CALM && self.plan_pass(self.freed_bytes)
    }

    fn plan_pass(&mut self, freed_bytes: u64) -> bool {
        let is_worthwhile = freed_bytes >= FREED_BYTES_MIN.max(self.store_bytes / 2);
        if is_worthwhile {
            self.peak_bytes = self.store_bytes;
            self.freed_bytes = 0;
        }
        is_worthwhile
    }

    /// Begins a planned pass, which replaces an unfinished one.
    pub(super) fn begin_pass(&mut self, now: Instant) {
        // A period can wait for one earlier period (`replica/grace.rs`).
        self.grace_ends = now + limits::WATCH_GRACE.times(2);
        self.next_step = Some(Step { at: now, after: None });
    }

    /// Returns when the next step is due, if a pass is under way.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.next_step.as_ref().map(|step| step.at)
    }

    /// Moves the next keys of the pass.
    pub(super) fn step(&mut self, view: &mut View, now: Instant) {
        let Some(Step { after, .. }) = self.next_step.take() else { return };
        if now < self.grace_ends && keeps_compacted_revisions(view) {
            self.next_step = Some(Step { at: now + GRACE_PAUSE, after });
            return;
        }
        let last = view.machine.reallocate(after.as_ref(), STEP_BYTES);
        if last.is_none() {
            let store_bytes = view.machine.history_bytes();
            log::info!(store_bytes, "repacked the remaining keys after large deletions or changes");
        }
        self.next_step = last.map(|last| Step { at: now + STEP_PAUSE, after: Some(last) });
    }
}

fn keeps_compacted_revisions(View { history, machine, .. }: &View) -> bool {
    history.floor().next() < machine.compact_revision()
        && history.bytes() > limits::WATCH_GRACE_BYTES
}

#[cfg(test)]
mod tests {
    use quorumd_base::{Instant, Span};

    use super::{CALM, Defragmenter};

    /// Loads a store with the first of these sizes in MiB, and changes it to each of the others.
    /// Returns the sizes at which a pass was planned.
    fn passes(sizes: &[u64]) -> Vec<u64> {
        let mut defragmenter = Defragmenter::new(sizes[0] << 20);
        let plans_pass = |size: &u64| {
            defragmenter.store_changed(size << 20, Instant::ZERO);
            defragmenter.plan_pass_after_save()
        };
        sizes[1..].iter().copied().filter(plans_pass).collect()
    }

    #[test]
    fn a_deletion_right_after_the_start_counts() {
        assert_eq!(passes(&[90, 10, 10]), [10]);
    }

    #[test]
    fn a_pass_follows_each_loss_of_a_third() {
        assert_eq!(passes(&[30, 90, 70, 61, 60, 59, 41, 40, 90, 10]), [60, 40, 10]);
    }

    #[test]
    fn replaced_values_cause_one_pass_after_the_writes() {
        let mut defragmenter = Defragmenter::new(90 << 20);
        let mut now = Instant::ZERO;
        for _ in 0..100 {
            now += Span::from_secs(1);
            defragmenter.store_changed(91 << 20, now);
            defragmenter.store_changed(90 << 20, now);
            assert!(!defragmenter.plan_pass_after_save() && !defragmenter.plan_pass_if_calm(now));
        }
        assert_eq!([(); 2].map(|()| defragmenter.plan_pass_if_calm(now + CALM)), [true, false]);
    }

    #[test]
    fn a_small_store_is_left_alone() {
        assert!(passes(&[7, 0, 20, 13]).is_empty());
    }
}
