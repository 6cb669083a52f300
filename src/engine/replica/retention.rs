//! Decides how much history to keep: the leader proposes compaction by count, by bytes and by age.
//! The history also spans only a limited number of rises, each of which takes a row.
//!
//! Compaction is on by default: without it, a few keys that change often can fill gigabytes
//! (etcd#11352). `state/` decides what a compaction removes.

use quorumd_base::{Instant, Revision, Span, WallMillis, limits};

use super::{Now, Options};
use crate::state::StateMachine;

/// Schedules the checks of the history. A check is cheap, but a compaction is an entry in the log.
#[derive(Debug, Default)]
pub(super) struct Retention {
    next: Option<Instant>,
    last_revision: Revision,
    /// The revision of the last compaction that was proposed. That proposal is retried until it is
    /// applied, so a second one would only add entries to the log.
    proposed: Revision,
}

/// Time between two checks of the history's size and age.
const INTERVAL: Span = Span::from_millis(200);
/// The most revisions by which the history exceeds its limit before it is compacted. All members
/// compact at the same time, and writes wait meanwhile, so a busy cluster needs small, even steps.
const SURPLUS_REVISIONS_MAX: u64 = 100;

/// Returns how many of the oldest revisions to drop because of their number.
fn surplus_revisions(machine: &StateMachine, options: &Options) -> u64 {
    let surplus = machine.kept_revisions().saturating_sub(options.history_revisions);
    let tolerated = (options.history_revisions / 10).min(SURPLUS_REVISIONS_MAX);
    if surplus > tolerated { surplus } else { 0 }
}

/// Returns the bytes that old versions may take. They yield to the current keys, so that they never
/// keep the store full.
fn history_budget(machine: &StateMachine, options: &Options) -> u64 {
    let free = options.store_bytes_max.saturating_sub(machine.live_bytes());

    // Backups, paged lists and resumed watches need some history even in a full store.
    let least = (options.store_bytes_max / 8).min(limits::OVER_QUOTA_BYTES_MAX as u64 / 2);
    options.history_bytes.min(free.max(least))
}

impl Retention {
    /// Returns the revision to compact to, or `None` if there is nothing to compact.
    pub(super) fn due(
        &mut self,
        machine: &StateMachine,
        options: &Options,
        now: Now,
    ) -> Option<Revision> {
        let revision = machine.revision();
        let is_pending = machine.compact_revision() < self.proposed;
        let surplus = if is_pending { 0 } else { surplus_revisions(machine, options) };
        if surplus < SURPLUS_REVISIONS_MAX && self.next.is_some_and(|next| now.instant < next) {
            return None;
        }

        let is_idle =
            !is_pending && revision == self.last_revision && options.history_age_ms.is_none();
        self.last_revision = revision;
        self.next = if is_idle { None } else { Some(now.instant + INTERVAL) };
        if is_pending {
            return None;
        }

        let kept = machine.kept_revisions();
        let mut target = machine.compact_revision();
        if surplus > 0 {
            target = target.max(machine.revision_dropping(surplus));
        }
        if machine.history_bytes() - machine.live_bytes() > history_budget(machine, options) {
            // The size of a single revision is unknown. Removing the older half reaches the limit
            // quickly.
            target = target.max(machine.revision_dropping(kept.div_ceil(2)));
        }
        if let Some(age) = options.history_age_ms {
            let oldest = WallMillis(now.wall.0.saturating_sub(age));
            target = target.max(machine.revision_at(oldest));
        }

        if let Some(rise) = machine.surplus_rises().last() {
            target = target.max(rise.to);
        }

        let target = target.min(revision);
        let due = (target > machine.compact_revision()).then_some(target);
        if let Some(revision) = due {
            self.proposed = revision;
            self.next = Some(now.instant + INTERVAL);
        }
        due
    }

    /// Returns when to check the history next.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.next
    }
}
