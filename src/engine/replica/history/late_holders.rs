//! Lets the leader remove the waiters that do not fetch their new tokens.
//!
//! Only its own request gives a late holder a new token (`state/queue/requeue.rs`). A caller that
//! renews its lease and polls the queue sends none, and would block the queue for ever. To requeue
//! its entry would not help, because the caller would not recognize the new token.
//!
//! The release names the old token, so it has no effect on an entry that has a new one by then.

use std::collections::BTreeMap;

use quorumd_base::{Instant, Span, Token};

use crate::state::{Operation, StateMachine};

/// The time for a late holder's request. It covers a restart of its sidecar, or a slow disk.
const PATIENCE: Span = Span::from_secs(10);
/// A check visits every queue, so it is rare.
const CHECK_INTERVAL: Span = Span::from_secs(1);

/// The late holders that a leader has seen.
#[derive(Debug, Default)]
pub(crate) struct LateHolders {
    deadlines: BTreeMap<Token, Instant>,
    next_check: Option<Instant>,
}

impl LateHolders {
    /// Returns the releases that are due.
    pub(crate) fn due(&mut self, machine: &StateMachine, now: Instant) -> Vec<Operation> {
        if !machine.has_late_holders() {
            *self = Self::default();
            return Vec::new();
        }
        if now < *self.next_check.get_or_insert(now + CHECK_INTERVAL) {
            return Vec::new();
        }
        self.next_check = Some(now + CHECK_INTERVAL);

        let earlier = std::mem::take(&mut self.deadlines);
        let mut releases = Vec::new();
        for (queue, token) in machine.late_holders_without_sidecar() {
            let deadline = earlier.get(&token).copied().unwrap_or(now + PATIENCE);
            if deadline <= now {
                releases.push(Operation::Release { queue: queue.clone(), token, by: None });
            } else {
                self.deadlines.insert(token, deadline);
            }
        }
        releases
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.next_check
    }
}
