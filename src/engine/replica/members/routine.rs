//! Names the commands that learners need not get at once (`raft/urgency.rs`): those that a host
//! causes by joining and leaving, and that no application on another host waits for.

use quorumd_base::{
    CERTIFICATE_PREFIX, EPHEMERAL_PREFIX, FORMER_PREFIX, JOIN_PREFIX, Revision, TOKEN_PREFIX,
};

use crate::raft::{Role, Urgency};
use crate::replica::{Replica, Ticket};
use crate::state::{Bind, Operation, Selection, TxnOperation};

/// The prefixes of the records with which voters admit and remove hosts (`server/enroll/`).
const RECORDS: [&str; 5] =
    [CERTIFICATE_PREFIX, EPHEMERAL_PREFIX, FORMER_PREFIX, JOIN_PREFIX, TOKEN_PREFIX];
/// The ticket of a read whose result nobody needs.
const NOBODY: Ticket = Ticket(u64::MAX);

/// Returns how soon the learners need an operation, apart from the one that has requested it.
pub(crate) fn urgency(operation: &Operation) -> Urgency {
    let is_routine = match operation {
        Operation::AnnounceRestart { .. } => true,
        // Only its own host renews a bound lease.
        Operation::GrantLease(lease) => lease.bind != Bind::None,
        Operation::Txn(txn) => txn.or_else.is_empty() && txn.then.iter().all(changes_record),
        _ => false,
    };
    if is_routine { Urgency::Routine } else { Urgency::Urgent }
}

fn changes_record(operation: &TxnOperation) -> bool {
    match operation {
        TxnOperation::Put { key, .. } | TxnOperation::Delete(Selection::Key(key)) => {
            RECORDS.iter().any(|prefix| key.starts_with(prefix.as_bytes()))
        }
        _ => false,
    }
}

impl Replica {
    /// Makes the leader send a revision that a caller has seen on another host, and that may be a
    /// routine one. A read does that.
    pub(crate) fn request_revision(&mut self, revision: Revision) {
        if self.raft.role() == Role::Learner && revision > self.view().machine.revision() {
            self.reads.queue(NOBODY);
        }
    }
}
