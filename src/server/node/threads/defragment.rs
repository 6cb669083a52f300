//! Decides when the replica thread moves the keys to new allocations, so that the memory of deleted
//! keys among them can return to the operating system.
//!
//! A pass needs a store that has shrunk by a third, so it moves at most twice the bytes that were
//! deleted. Shared values are not moved, so the pass waits until the saver thread has dropped the
//! saved rows or the state that a snapshot replaced, and the watchers' history has dropped the
//! compacted revisions.

use bytes::Bytes;
use quorumd_base::{Instant, Span, limits, log};
use quorumd_engine::replica::View;

/// A store that has shrunk by less than this is not worth a pass.
const SHRUNK_BYTES_MIN: u64 = 8 * 1024 * 1024;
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
    /// The latest end of the grace periods that began before this pass.
    grace_ends: Instant,
    next_step: Option<Slice>,
}

#[derive(Debug)]
struct Slice {
    at: Instant,
    /// The last key that this pass has moved.
    after: Option<Bytes>,
}

impl Defragmenter {
    /// Creates the schedule for a store that was loaded with this size.
    pub(super) fn new(store_bytes: u64) -> Self {
        Self { peak_bytes: store_bytes, grace_ends: Instant::ZERO, next_step: None }
    }

    /// Notes the current size of the store.
    pub(super) fn store_changed(&mut self, bytes: u64) {
        self.peak_bytes = self.peak_bytes.max(bytes);
    }

    /// Returns true, once, if the store has shrunk enough for a pass.
    pub(super) fn plan_pass(&mut self, store_bytes: u64) -> bool {
        let shrunk = self.peak_bytes.saturating_sub(store_bytes);
        let is_worthwhile = shrunk >= SHRUNK_BYTES_MIN.max(self.peak_bytes / 3);
        if is_worthwhile {
            self.peak_bytes = store_bytes;
        }
        is_worthwhile
    }

    /// Begins a planned pass, which replaces an unfinished one.
    pub(super) fn begin_pass(&mut self, now: Instant) {
        // A period can wait for one earlier period (`replica/grace.rs`).
        self.grace_ends = now + limits::WATCH_GRACE.times(2);
        self.next_step = Some(Slice { at: now, after: None });
    }

    /// Returns when the next step is due, if a pass is under way.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.next_step.as_ref().map(|step| step.at)
    }

    /// Moves the next keys of the pass.
    pub(super) fn step(&mut self, view: &mut View, now: Instant) {
        let Some(Slice { after, .. }) = self.next_step.take() else { return };
        if now < self.grace_ends && keeps_compacted_revisions(view) {
            self.next_step = Some(Slice { at: now + GRACE_PAUSE, after });
            return;
        }
        let last = view.machine.reallocate(after.as_ref(), STEP_BYTES);
        if last.is_none() {
            let store_bytes = view.machine.history_bytes();
            log::info!(store_bytes, "repacked the remaining keys after a large deletion");
        }
        self.next_step = last.map(|last| Slice { at: now + STEP_PAUSE, after: Some(last) });
    }
}

fn keeps_compacted_revisions(View { history, machine, .. }: &View) -> bool {
    history.floor().next() < machine.compact_revision()
        && history.bytes() > limits::WATCH_GRACE_BYTES
}

#[cfg(test)]
mod tests {
    use super::Defragmenter;

    /// Loads a store with the first of these sizes in MiB, and changes it to each of the others.
    /// Returns the sizes at which a pass was planned.
    fn passes(sizes: &[u64]) -> Vec<u64> {
        let mut defragmenter = Defragmenter::new(sizes[0] << 20);
        let plans_pass = |size: &u64| {
            defragmenter.store_changed(size << 20);
            defragmenter.plan_pass(size << 20)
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
    fn a_small_store_is_left_alone() {
        assert!(passes(&[7, 0, 20, 13]).is_empty());
    }
}
