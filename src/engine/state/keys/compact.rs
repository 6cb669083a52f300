//! Compacts the history: removes old versions when the oldest readable revision moves up.
//!
//! The leader decides in `replica/` when to compact; operators may also request a compaction.
//!
//! After a compaction at `C`, a reader at `C` or later sees the same as before. Every change of a
//! revision above `C` is still there with its previous value, including tombstones. So a watch that
//! resumes at `C + 1` misses nothing (etcd#18089, etcd#19179). A tombstone at `C` or below is
//! removed, because no watch can request it any more. `retained.rs` keeps some of what is removed.
//!
//! The size of the store does not matter, because only keys that changed in the revisions that
//! become unreadable can have versions to remove. One entry compacts whole revisions up to a limit
//! of changes, and leaves the rest to further entries.

use std::sync::Arc;

use quorumd_base::{Revision, limits};

use super::retained::retains_versions;
use crate::state::machine::Effects;
use crate::state::{
    EventKind, Operation, Outcome, QueryError, Refusal, RevisionEvents, StateMachine,
};

impl StateMachine {
    /// Applies `Operation::Compact`.
    pub(crate) fn compact(&mut self, revision: Revision, effects: &mut Effects) -> Outcome {
        if revision <= self.compact_revision {
            return Refusal::Compacted { compact_revision: self.compact_revision }.into();
        }
        if revision > self.revision {
            return Refusal::FutureRevision { revision: self.revision }.into();
        }
        // A caller that subtracts from the current revision must neither fail because of a restart,
        // nor lose the history that it wants to keep.
        if self.is_skipped_by_rise(revision) {
            let (compact_revision, revision) = (self.compact_revision, self.revision);
            return Outcome::Compacted { compact_revision, revision };
        }
        if let Err(QueryError::Skipped { to, .. }) = self.check_not_skipped(revision) {
            return Refusal::Compacted { compact_revision: to }.into();
        }

        let wanted = self.changed.partition_point(|events| events.revision <= revision);

        // Larger steps if many revisions wait, so that compaction always keeps up with the writes.
        let limit = (wanted / 16).clamp(limits::COMPACTED_CHANGES_MAX, limits::ENTRY_CHANGES_MAX);
        let mut changes = 0;
        let fits = |revision: &&Arc<RevisionEvents>| {
            changes += revision.events.len();
            changes <= limit || changes == revision.events.len()
        };
        let count = self.changed.iter().take(wanted).take_while(fits).count();
        let requested = revision;
        let revision = if count == wanted { requested } else { self.changed[count - 1].revision };
        effects.rest = (revision < requested).then_some(Operation::Compact { revision: requested });

        for reached in self.changed.drain(..count) {
            for event in &reached.events {
                if event.kind == EventKind::Put && event.previous.is_none() {
                    // An older version can only be a tombstone, which its own event removes.
                    continue;
                }
                let key = &event.record.key;
                let Some(trimmed) = self.keys.trim(key, revision) else { continue };
                if retains_versions(self.format, key) {
                    self.retained.extend(key, trimmed, &mut self.unsaved);
                } else {
                    for version in trimmed.versions {
                        self.unsaved.drop_version(key, version.revision);
                    }
                }
            }
        }

        self.retained.shrink(&mut self.unsaved);
        if self.changed.capacity() > 4 * self.changed.len() + 1_024 {
            self.changed.shrink_to_fit();
        }

        self.compact_revision = revision;
        self.revision_times.forget_before(revision);
        effects.compacted = Some(revision);
        Outcome::Compacted { compact_revision: revision, revision: self.revision }
    }
}
