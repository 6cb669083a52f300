//! Decides whether the token that a write names holds its lock or leads its election. Format 7.
//!
//! The log orders the write and the end of the lock, so no clock is involved: a write that passes
//! precedes everything that the next holder reads.
//!
//! A token from before a restore, a recovery or a jump passes as long as it holds. It may be too
//! small for a resource that compares tokens, but its queue entry still excludes all others.
//! A waiter from that time passes only with its new token (`requeue.rs`).

use quorumd_base::{Token, mutant};

use crate::state::{Claim, QueueName, StateMachine};

/// The condition that a token holds a lock or leads an election.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fence {
    /// The lock or election.
    pub queue: QueueName,
    /// The token of the holder.
    pub token: Token,
}

impl StateMachine {
    /// Returns true if the token holds, alone or as one of several holders.
    pub fn holds(&self, fence: &Fence) -> bool {
        let Some(lease) = self.entry_lease(&fence.queue, fence.token) else {
            mutant!(FenceAcceptsFormerHolder, return true);
            return false;
        };

        let is_waiting = self.is_waiting(&fence.queue, fence.token);
        mutant!(FenceAcceptsWaiter, let is_waiting = false);

        // A candidate or a timed lock whose turn has come is granted nothing before its claim.
        let is_unclaimed = lease.kind().is_claimed() && lease.generation == Claim::NONE_YET;
        mutant!(FenceAcceptsUnclaimed, let is_unclaimed = false);

        !is_waiting && !is_unclaimed && !self.is_late_holder(fence.token)
    }
}
