//! Classifies operations. Nothing here has a default, so the compiler asks about each new one.

use std::slice;

use bytes::Bytes;
use quorumd_base::{LeaseId, Token};

use super::{Acquire, Candidacy, Operation, QueueName, Txn};

/// How an operation is treated on its way to the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Delivery {
    /// It waits in the leader's backlog.
    Waits,
    /// It overtakes the backlog, because a lock or a lease waits for it. So does a new format,
    /// which was checked against the current members.
    Overtakes,
    /// It overtakes the backlog, and even a node that cannot apply it sends it: other hosts wait.
    Releases,
}

/// What a caller's operation does with leases. Quotas, reservations and deadlines depend on it.
#[derive(Clone, Copy, Debug)]
pub enum LeaseUse<'a> {
    /// It attaches this key to a lease.
    Attach(&'a Bytes, LeaseId),
    /// It starts the lease of a queue entry again.
    Claim,
    /// It enters a queue, under a new or an existing lease.
    Enter(&'a Acquire),
    /// It creates a lease without keys.
    Grant,
    /// It enters an election under a new lease, unless the candidate is there.
    Lead(&'a Candidacy),
    /// It removes a queue entry, whose lease may end with it.
    Leave(&'a QueueName, Token),
    /// Nothing, or only what daemons and administrators do.
    None,
    /// It ends these leases for a user.
    Revoke(&'a [LeaseId]),
    /// It may attach the keys that this transaction writes.
    Txn(&'a Txn),
}

impl Operation {
    pub(crate) fn delivery(&self) -> Delivery {
        match self {
            Self::AbortRestore { .. }
            | Self::Audit { .. }
            | Self::BeginRestore { .. }
            | Self::BeginRestoreAt { .. }
            | Self::Compact { .. }
            | Self::Delete { .. }
            | Self::DeleteRest { .. }
            | Self::FinishRestore { .. }
            | Self::Forget { .. }
            | Self::Manage(_)
            | Self::NodeBooted
            | Self::Proclaim { .. }
            | Self::Put { .. }
            | Self::RestoreKeys { .. }
            | Self::Txn(_) => Delivery::Waits,
            Self::Acquire(_)
            | Self::AcquireTimed { .. }
            | Self::AdoptLeases { .. }
            | Self::AnnounceRestart { .. }
            | Self::BindLease { .. }
            | Self::CancelWait { .. }
            | Self::Claim(_)
            | Self::ExpireLeases { .. }
            | Self::GrantChosenLease { .. }
            | Self::GrantLease(_)
            | Self::Jump { .. }
            | Self::Lead(_)
            | Self::RaiseFormat { .. }
            | Self::Requeue { .. }
            | Self::RevokeIdle { .. }
            | Self::Rise { .. }
            | Self::StartEpoch { .. }
            | Self::TakeOverEntry { .. }
            | Self::TakeOverLeases { .. }
            | Self::Withdraw { .. } => Delivery::Overtakes,
            Self::End { .. }
            | Self::Forgo { .. }
            | Self::Lapse { .. }
            | Self::Release { .. }
            | Self::RevokeLeases { .. }
            | Self::RevokeWithCause { .. } => Delivery::Releases,
        }
    }

    /// Returns true if a leader appends this before all else, because disks may have gone back.
    pub(crate) fn raises_numbers(&self) -> bool {
        matches!(self, Self::Jump { .. } | Self::Rise { .. })
    }

    /// Returns true if the operation may stop the renewals of leases, which then end later.
    pub(crate) fn is_takeover(&self) -> bool {
        matches!(self, Self::TakeOverEntry { .. } | Self::TakeOverLeases { .. })
    }

    /// Returns what this operation does with leases.
    pub fn lease_use(&self) -> LeaseUse<'_> {
        match self {
            Self::Acquire(acquire) | Self::AcquireTimed { acquire, .. } => LeaseUse::Enter(acquire),
            Self::CancelWait { queue, token }
            | Self::End { queue, token, .. }
            | Self::Forgo { queue, token, .. }
            | Self::Lapse { queue, token, .. }
            | Self::Release { queue, token, .. }
            | Self::TakeOverEntry { queue, token, .. }
            | Self::Withdraw { queue, token } => LeaseUse::Leave(queue, *token),
            Self::Claim(_) => LeaseUse::Claim,
            Self::AnnounceRestart { .. } | Self::GrantChosenLease { .. } | Self::GrantLease(_) => {
                LeaseUse::Grant
            }
            Self::Lead(candidacy) => LeaseUse::Lead(candidacy),
            Self::Put { key, lease: Some(lease), .. } => LeaseUse::Attach(key, *lease),
            Self::RevokeIdle { leases, .. }
            | Self::RevokeLeases { leases, by: Some(_) }
            | Self::TakeOverLeases { leases, .. } => LeaseUse::Revoke(leases),
            Self::RevokeWithCause { lease, .. } => LeaseUse::Revoke(slice::from_ref(lease)),
            Self::Txn(txn) => LeaseUse::Txn(txn),
            Self::AbortRestore { .. }
            | Self::AdoptLeases { .. }
            | Self::Audit { .. }
            | Self::BeginRestore { .. }
            | Self::BeginRestoreAt { .. }
            | Self::BindLease { .. }
            | Self::Compact { .. }
            | Self::Delete { .. }
            | Self::DeleteRest { .. }
            | Self::ExpireLeases { .. }
            | Self::FinishRestore { .. }
            | Self::Forget { .. }
            | Self::Jump { .. }
            | Self::Manage(_)
            | Self::NodeBooted
            | Self::Proclaim { .. }
            | Self::Put { lease: None, .. }
            | Self::RaiseFormat { .. }
            | Self::Requeue { .. }
            | Self::RestoreKeys { .. }
            | Self::RevokeLeases { by: None, .. }
            | Self::Rise { .. }
            | Self::StartEpoch { .. } => LeaseUse::None,
        }
    }
}
