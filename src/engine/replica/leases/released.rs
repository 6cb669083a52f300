//! Remembers which renewed leases have ended because a user released their queue entry.
//!
//! A waiter whose lease has expired enters the queue again, but one that an operator has removed
//! must not. The state cannot tell the two apart if the lease was created for the entry, and so
//! ends with it. This is only the reason in a message, so it is neither stored nor complete.

use std::collections::VecDeque;

use quorumd_base::LeaseId;

use crate::state::{LeaseKind, Operation, StateMachine};

/// A stream reads its reason as soon as it is woken, so only the latest releases matter.
const REMEMBERED_MAX: usize = 1_024;

/// The latest such leases, the oldest first.
#[derive(Debug, Default)]
pub(crate) struct ReleasedLeases(VecDeque<LeaseId>);

impl ReleasedLeases {
    /// Returns the lease that an operation may end in this way. Call it before the operation is
    /// applied.
    pub(crate) fn target(operation: &Operation, machine: &StateMachine) -> Option<LeaseId> {
        let (Operation::Release { queue, token, by: Some(_) }
        | Operation::TakeOverEntry { queue, token, .. }) = operation
        else {
            return None;
        };
        let lease = machine.lease_ending_with(queue, *token)?;
        (lease.kind() == LeaseKind::Plain).then_some(lease.id)
    }

    /// Notes the [`target`](Self::target) of an applied operation, if that lease has ended.
    pub(crate) fn note(&mut self, target: Option<LeaseId>, machine: &StateMachine) {
        self.0.extend(target.filter(|lease| machine.lease(*lease).is_none()));
        if self.0.len() > REMEMBERED_MAX {
            self.0.pop_front();
        }
    }

    pub(super) fn contains(&self, lease: LeaseId) -> bool {
        self.0.contains(&lease)
    }
}
