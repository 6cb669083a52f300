//! Classifies operations. Nothing here has a default, so the compiler asks about each new one.

use std::slice;

use bytes::Bytes;
use quorumd_base::Feature::{
    self, Claims, EndCauses, JumpKeepsHistory, KeepsOtherLocks, Lapses, Steps, Unmanaged, Withdraw,
};
use quorumd_base::{LeaseId, Token};

use super::{Acquire, Candidacy, Claim, Operation, QueueName, Txn};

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

macro_rules! operations {
    ($($name:ident $feature:expr, $delivery:ident;)*) => {
        impl Operation {
            /// Returns what the cluster's format must have before a leader accepts this operation.
            /// Only their senders check the additions of format 2 (`replica/members/upgrade.rs`).
            pub(crate) fn needed_feature(&self) -> Option<Feature> {
                match self { $(Self::$name { .. } => $feature,)* }
            }

            pub(crate) fn delivery(&self) -> Delivery {
                match self { $(Self::$name { .. } => Delivery::$delivery,)* }
            }
        }
    };
}

operations! {
    AbortRestore      None,                   Waits;
    Acquire           None,                   Overtakes;
    AcquireTimed      Some(Claims),           Overtakes;
    AdoptLeases       None,                   Overtakes;
    Audit             Some(Feature::Audit),   Waits;
    BeginRestore      None,                   Waits;
    BeginRestoreAt    None,                   Waits;
    BindLease         None,                   Overtakes;
    CancelWait        None,                   Overtakes;
    Claim             Some(Claims),           Overtakes;
    Compact           None,                   Waits;
    Delete            None,                   Waits;
    DeleteRest        None,                   Waits;
    End               Some(Feature::Owners),  Releases;
    ExpireLeases      None,                   Overtakes;
    FinishRestore     None,                   Waits;
    Forget            None,                   Waits;
    Forgo             Some(Claims),           Releases;
    GrantChosenLease  None,                   Overtakes;
    GrantLease        None,                   Overtakes;
    Jump              Some(JumpKeepsHistory), Overtakes;
    Lapse             Some(Lapses),           Releases;
    Lead              Some(Steps),            Overtakes;
    Manage            Some(Unmanaged),        Waits;
    NodeBooted        None,                   Waits;
    Proclaim          None,                   Waits;
    Put               None,                   Waits;
    RaiseFormat       None,                   Overtakes;
    Release           None,                   Releases;
    RestoreKeys       None,                   Waits;
    RevokeIdle        Some(KeepsOtherLocks),  Overtakes;
    RevokeLeases      None,                   Releases;
    RevokeWithCause   Some(EndCauses),        Releases;
    StartEpoch        None,                   Overtakes;
    Txn               None,                   Waits;
    Withdraw          Some(Withdraw),         Overtakes;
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
    /// Returns true if this operation names who relies on a grant.
    pub(crate) fn has_owner(&self) -> bool {
        matches!(
            self,
            Self::AcquireTimed { owner: Some(_), .. }
                | Self::Claim(Claim { owner: Some(_), .. })
                | Self::Lead(Candidacy { owner: Some(_), .. })
        )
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
            | Self::Withdraw { queue, token } => LeaseUse::Leave(queue, *token),
            Self::Claim(_) => LeaseUse::Claim,
            Self::GrantChosenLease { .. } | Self::GrantLease(_) => LeaseUse::Grant,
            Self::Lead(candidacy) => LeaseUse::Lead(candidacy),
            Self::Put { key, lease: Some(lease), .. } => LeaseUse::Attach(key, *lease),
            Self::RevokeIdle { leases, .. } | Self::RevokeLeases { leases, by: Some(_) } => {
                LeaseUse::Revoke(leases)
            }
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
            | Self::RestoreKeys { .. }
            | Self::RevokeLeases { by: None, .. }
            | Self::StartEpoch { .. } => LeaseUse::None,
        }
    }
}
