//! Decides when the state is saved in the background, and which part of the log is cut after that.
//!
//! One save is under way at a time. The log is cut only up to the saved state. Entries before that
//! are cut when every member has them, or when the log is longer than it may be for members that
//! lag. Such members receive a snapshot.

use quorumd_base::{Index, Instant, limits, mutant, write_lock};

use crate::raft::Retain;
use crate::replica::{Action, Now, Options, Replica};
use crate::state::UnsavedRows;
use crate::storage::LogCut;

/// A cut is worthwhile if it frees this many bytes, however few entries it removes.
const CUT_BYTES_MIN: u64 = 1024 * 1024;

/// The last save, the save under way, and the entries applied since it began.
///
/// Invariants:
/// - `saved` never decreases and never exceeds the applied index.
/// - At most one save is under way.
/// - The state on disk is never ahead of the log on disk. An entry can be committed and applied
///   before it is durable here, so a save may have to wait for the log.
#[derive(Debug)]
pub(crate) struct Checkpoint {
    saved: Index,
    saving: Option<Index>,
    /// A save that waits until the entries that it contains are durable in the log here.
    held: Option<UnsavedRows>,
    entries: u64,
    bytes: u64,
    due: Option<Instant>,
    save_interval: quorumd_base::Span,
}

impl Checkpoint {
    pub(crate) fn new(saved: Index, options: &Options) -> Self {
        Self {
            saved,
            saving: None,
            held: None,
            entries: 0,
            bytes: 0,
            due: None,
            save_interval: options.save_interval,
        }
    }

    /// Returns the applied index of the last durable save.
    pub(crate) fn saved_index(&self) -> Index {
        self.saved
    }

    /// Counts an applied entry.
    pub(crate) fn applied(&mut self, size_bytes: usize, now: Instant) {
        self.entries += 1;
        self.bytes += size_bytes as u64;
        if self.due.is_none() {
            self.due = Some(now + self.save_interval);
        }
    }

    /// Notes that the save under way is durable.
    pub(crate) fn saved(&mut self) {
        if let Some(index) = self.saving.take() {
            assert!(index >= self.saved, "the save of {index} is older than {}", self.saved);
            self.saved = index;
        }
    }

    /// Returns true if a save is under way.
    pub(crate) fn is_saving(&self) -> bool {
        self.saving.is_some()
    }

    /// Notes that another member's state at `index` has replaced the saved one.
    pub(crate) fn installed(&mut self, index: Index) {
        assert!(self.saving.is_none(), "a save was under way when {index} was installed");
        assert!(index > self.saved, "the installed state {index} is not newer than {}", self.saved);
        self.saved = index;
        self.entries = 0;
        self.bytes = 0;
        self.due = None;
    }

    /// Returns when the next save is due even if nothing more is applied.
    fn next_deadline(&self) -> Option<Instant> {
        if self.saving.is_some() { None } else { self.due }
    }

    fn is_due(&self, options: &Options, now: Instant) -> bool {
        self.saving.is_none()
            && (self.entries >= options.save_after_entries
                || self.bytes >= options.save_after_bytes
                || self.due.is_some_and(|due| due <= now))
    }
}

impl Replica {
    /// Returns when the next save is due. Nothing is saved while a snapshot arrives, because it
    /// will replace the state.
    pub(crate) fn save_deadline(&self) -> Option<Instant> {
        if self.receiver.is_active() { None } else { self.checkpoint.next_deadline() }
    }

    /// Starts a save if one is due, and cuts the log up to the last durable save.
    pub(crate) fn save_and_cut(&mut self, now: Now) {
        if self.checkpoint.is_due(&self.options, now.instant) && !self.receiver.is_active() {
            let mut view = write_lock(&self.view);
            let changes = view.machine.take_unsaved();
            let index = view.machine.applied_index();
            drop(view);
            self.checkpoint.saving = Some(index);
            self.checkpoint.entries = 0;
            self.checkpoint.bytes = 0;
            self.checkpoint.due = None;
            self.checkpoint.held = Some(changes);
        }

        // Both indexes are needed. An entry that was durable here may have been replaced by one
        // that is not durable yet, which only the core knows. And where the log begins anew after
        // an install, only the finished write shows what is durable.
        let durable = self.writes.durable_last.1.min(self.raft.durable());
        mutant!(SaveAheadOfLog, let durable = Index(u64::MAX));
        mutant!(SaveTrustsReplacedEntry, let durable = self.writes.durable_last.1);
        if self.checkpoint.held.is_some()
            && self.checkpoint.saving.is_some_and(|index| index <= durable)
            && let Some(changes) = self.checkpoint.held.take()
        {
            self.actions.push(Action::Save(changes));
        }

        let retain = Retain {
            entries: self.options.log_retained_entries,
            bytes: self.options.log_retained_bytes,
            catch_up_bytes: if self.disk.refuses_writes() {
                0
            } else {
                limits::LOG_CATCH_UP_BYTES_MAX
            },
        };
        let saved = self.checkpoint.saved;
        mutant!(LogCutBeyondSave, let saved = self.raft.status().applied);
        // Most polls end here, without a look at each of hundreds of members.
        if !self.is_worth_cutting(saved) {
            return;
        }

        let up_to = saved.min(self.raft.compactable(retain));
        if self.is_worth_cutting(up_to) {
            let (term, membership) = self.raft.compact(up_to);
            self.write_cut(LogCut { index: up_to, term, membership: Some(membership) });
        }
    }

    /// Returns true if the log has enough entries or bytes up to `index` to pay for a write.
    fn is_worth_cutting(&self, index: Index) -> bool {
        let bytes_min = CUT_BYTES_MIN.min(self.options.log_retained_bytes.div_ceil(8));
        index >= self.raft.first_index().previous().plus(self.options.cut_entries_min)
            || (self.raft.log_bytes() >= bytes_min && self.raft.log_bytes_up_to(index) >= bytes_min)
    }
}
