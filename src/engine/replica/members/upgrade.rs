//! Lets members of different versions work together, while an operator upgrades one after the
//! other.
//!
//! A *format* is the number of all formats in `docs/internals/formats.md` together. Each program
//! can read the formats up to [`Options::format`](crate::replica::Options::format). The members
//! write in the format that the replicated state names. Each member says in its hello what it can
//! read, and the leader raises the format when all members can read the next one. So nothing new is
//! written before, and until then every upgrade can be undone.

use quorumd_base::{Feature, Index, Instant, is_reserved, limits, log};

use crate::raft::Progress;
use crate::replica::{Action, Replica};
use crate::state::{Compare, CompareField, Operation, Txn, TxnOperation};

/// The format in which the members write.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Format {
    /// The format in the state; zero before the first poll.
    pub(crate) current: u32,
    /// The format that this leader has proposed last; zero if it has proposed none.
    pub(crate) proposed: u32,
}

/// Returns true if a member that knows only format 1 could not read what a caller requests, or
/// would take one of its keys for reserved.
pub(crate) fn exceeds_format_1(operation: &Operation) -> bool {
    match operation {
        Operation::GrantChosenLease { .. } => true,
        Operation::GrantLease(lease) => lease.ttl > limits::TTL_MAX,
        Operation::Put { key, value, .. } => record_exceeds(key, value),
        Operation::RestoreKeys { records, .. } => {
            records.iter().any(|it| record_exceeds(&it.key, &it.value))
        }
        Operation::Txn(txn) => txn_exceeds(txn),
        _ => false,
    }
}

fn record_exceeds(key: &[u8], value: &[u8]) -> bool {
    value.len() > limits::VALUE_BYTES_MAX || (key.starts_with(b"_") && !is_reserved(key))
}

fn txn_exceeds(txn: &Txn) -> bool {
    let is_long = |compare: &Compare| match &compare.field {
        CompareField::Value(value) => value.len() > limits::VALUE_BYTES_MAX,
        _ => false,
    };
    txn.compares.iter().any(is_long)
        || txn.then.iter().chain(&txn.or_else).any(|operation| match operation {
            TxnOperation::Delete(_) | TxnOperation::Get(_) => false,
            TxnOperation::Put { key, value, .. } => record_exceeds(key, value),
            TxnOperation::Txn(txn) => txn_exceeds(txn),
        })
}

impl Replica {
    /// Notices a change of the format. Returns false if the process must stop, because it cannot
    /// read what the others write.
    pub(crate) fn follow_format(&mut self, current: u32) -> bool {
        if current == self.format.current {
            return true;
        }
        if self.format.current != 0 {
            log::info!(format = current, "all members write a newer format from now on");
        }
        self.format.current = current;
        self.known_peers().set_format(current);
        if self.options.has_voter_list && Feature::HistoryChecks.is_in(current) {
            self.known_peers().set_voter_list();
        }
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

    /// Raises the format if this node leads and all members can read a newer one.
    pub(crate) fn raise_format(&mut self, now: Instant) {
        let last = self.format.current.max(self.format.proposed);
        if last == 0 || last >= self.options.format {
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
