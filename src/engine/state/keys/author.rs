//! Says who has made a version of a key, when, and why.

use quorumd_base::{NodeId, WallMillis};

use crate::state::{Command, Operation, OwnerEnd};

/// The origin of a version. Versions that were written in format 1 have none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Author {
    /// The node or agent that sent the request.
    pub node: NodeId,
    /// The user on that node. `None` if the daemon acted on its own.
    pub uid: Option<u32>,
    /// The leader's wall clock.
    pub at: WallMillis,
    /// The reason for the change.
    pub cause: Cause,
    /// The number of keys that earlier operations of the same transaction have changed.
    pub order: u32,
}

/// The reason why a key has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// Its lease was revoked, or has ended with its process, connection or queue entry.
    LeaseEnded,
    /// Nobody has kept its lease alive. The author's node is the leader that noticed it.
    LeaseExpired,
    /// A request has set or deleted it.
    Request,
    /// It comes from a backup.
    Restore,
}

impl Author {
    /// Returns the author of all versions that a command makes.
    pub(crate) fn of(command: &Command, at: WallMillis) -> Self {
        let (cause, uid) = match command.operation {
            Operation::End { reason: OwnerEnd::OnTime, .. }
            | Operation::ExpireLeases { .. }
            | Operation::Lapse { has_exited: false, .. } => (Cause::LeaseExpired, None),
            Operation::Release { by, .. } | Operation::RevokeLeases { by, .. } => {
                (Cause::LeaseEnded, by)
            }
            Operation::RevokeIdle { by, .. }
            | Operation::RevokeWithCause { by, .. }
            | Operation::TakeOverEntry { by, .. }
            | Operation::TakeOverLeases { by, .. } => (Cause::LeaseEnded, Some(by)),
            Operation::AdoptLeases { .. }
            | Operation::CancelWait { .. }
            | Operation::Claim(_)
            | Operation::End { reason: OwnerEnd::Exited | OwnerEnd::Unused, .. }
            | Operation::Forgo { .. }
            | Operation::Lapse { has_exited: true, .. }
            | Operation::NodeBooted
            | Operation::Withdraw { .. } => (Cause::LeaseEnded, None),
            Operation::Manage(ref request) => (Cause::Request, Some(request.by)),
            Operation::RestoreKeys { .. } => (Cause::Restore, command.uid),
            Operation::AbortRestore { .. }
            | Operation::Acquire(_)
            | Operation::AcquireTimed { .. }
            | Operation::AnnounceRestart { .. }
            | Operation::Audit { .. }
            | Operation::BeginRestore { .. }
            | Operation::BeginRestoreAt { .. }
            | Operation::BindLease { .. }
            | Operation::Compact { .. }
            | Operation::Delete { .. }
            | Operation::DeleteRest { .. }
            | Operation::FinishRestore { .. }
            | Operation::Forget { .. }
            | Operation::GrantChosenLease { .. }
            | Operation::GrantLease(_)
            | Operation::Jump { .. }
            | Operation::Lead(_)
            | Operation::Proclaim { .. }
            | Operation::Put { .. }
            | Operation::RaiseFormat { .. }
            | Operation::Requeue { .. }
            | Operation::Rise { .. }
            | Operation::StartEpoch { .. }
            | Operation::Txn(_) => (Cause::Request, command.uid),
        };
        Self { node: command.owner().node, uid, at, cause, order: 0 }
    }
}
