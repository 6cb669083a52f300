//! Lets members of different versions work together, while an operator upgrades one after the
//! other.
//!
//! A *format* is the number of all formats in `docs/internals/formats.md` together. Each program
//! can read the formats up to [`Options::format`](crate::replica::Options::format). The members
//! write in the format that the replicated state names. Each member says in its hello what it can
//! read, and the leader raises the format when all members can read the next one. So nothing new is
//! written before, and until then every upgrade can be undone.
//!
//! Formats below [`FORMAT_MIN`] are only replayed. While its state has one, a member sends and
//! appends no request, and begins no read and no renewal. A leader appends the raise to
//! `FORMAT_MIN` instead. That needs only a quorum, because no node that cannot read this format is
//! let in. Converting the state at the start would be wrong: a node cannot know whether the end of
//! its log is committed, so the members would convert at different indexes.

use quorumd_base::{Index, Instant, log, mutant};

use crate::raft::{Progress, Urgency};
use crate::replica::{Action, Now, Replica};
use crate::state::Operation;
use crate::wire::{FORMAT_MIN, stamp_command};

/// The format in which the members write.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Format {
    /// The format in the state; zero before the first poll.
    pub(crate) current: u32,
    /// The format that this leader has proposed last; zero if it has proposed none.
    pub(crate) proposed: u32,
}

impl Replica {
    /// Returns true if the state has a format in which members serve. It never loses that again.
    pub(crate) fn may_serve(&self) -> bool {
        mutant!(OldFormatServes, return true);
        self.format.current >= FORMAT_MIN
    }

    /// Notices a change of the format. Returns false if the process must stop, because it cannot
    /// read what the others write.
    pub(crate) fn follow_format(&mut self, current: u32) -> bool {
        if current == self.format.current {
            return true;
        }
        if self.format.current != 0 {
            log::info!(format = current, "the cluster writes a newer format from now on");
        }
        self.format.current = current;
        self.known_peers().set_format(current);
        self.published.status = true;
        let known = self.options.format;
        if current > known {
            self.stopped = true;
            self.actions.push(Action::Fatal(format!(
                "the cluster writes format {current}, and this version can read only formats up to \
                 {known}: install the version of the other members"
            )));
        }
        current <= known
    }

    /// Raises a format that is only replayed, if this node leads. The entry is no pending request:
    /// no limit may refuse it, and each leader appends its own.
    pub(crate) fn leave_old_format(&mut self, now: Now) {
        // Entries of earlier terms may raise the format already.
        let is_old = self.format.current.max(self.format.proposed) < FORMAT_MIN;
        if !(is_old && self.leadership.leads && self.has_applied_own_term()) {
            return;
        }
        let raise = Operation::RaiseFormat { term: self.raft.term(), format: FORMAT_MIN };
        let entry = stamp_command(self.next_stamp(now), &self.requests.encode_once(raise));
        if self.raft.propose_with(now.instant, vec![entry], Urgency::Urgent).is_ok() {
            self.format.proposed = FORMAT_MIN;
        }
    }

    /// Raises the format if this node leads and all members can read a newer one.
    pub(crate) fn raise_format(&mut self, now: Instant) {
        let last = self.format.current.max(self.format.proposed);
        if last >= self.options.format {
            return;
        }
        let readable = self.known_peers().format_of_all(self.raft.membership());
        if readable > last && self.all_members_respond() {
            self.format.proposed = readable;
            let term = self.raft.term();
            let format = readable;
            self.requests.submit_own(Operation::RaiseFormat { term, format }, now);
        }
    }

    /// Returns true if all other members have the entries of this term and have responded within an
    /// election timeout. A member that does not respond may be down because its operator installs
    /// an older version.
    fn all_members_respond(&self) -> bool {
        let progress = self.raft.status().progress;
        let responds = |progress: &Progress| progress.recent_active && progress.matched > Index(0);
        progress.iter().all(|(&node, progress)| node == self.node || responds(progress))
    }
}
