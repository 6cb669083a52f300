//! Checks when steps and timed locks end, on true time:
//!
//! - A grant lasts its time, unless the process that it has named exits.
//! - On a calm cluster, a timed lock is gone a second after its last deadline, and at once if all
//!   its grants have ended with their processes or its request has failed. So is such a leader.
//! - One idempotency key is never granted two tokens.

use std::collections::BTreeMap;

use quorumd_base::{LeaseId, Token};
use quorumd_engine::replica::Worker;
use quorumd_engine::state::{IdempotencyKey, StateMachine};

/// The time that "at once" may take, in microseconds.
const AT_ONCE: u64 = 250_000;

/// What one response has granted.
#[derive(Clone, Copy, Debug)]
pub struct Grant {
    pub worker: Option<Worker>,
    /// The caller may work until then.
    pub until: u64,
    /// The grant may keep the queue entry until then.
    pub gone_by: u64,
}

/// The grants of all leases.
#[derive(Debug, Default)]
pub struct GrantsEnd {
    grants: BTreeMap<LeaseId, Vec<Grant>>,
    /// When a request for each lease was last being served.
    requested: BTreeMap<LeaseId, u64>,
    tokens: BTreeMap<IdempotencyKey, Token>,
}

impl GrantsEnd {
    /// Records that a request is being served, which keeps the entry meanwhile.
    pub fn requested(&mut self, now: u64, lease: LeaseId) {
        self.requested.insert(lease, now);
    }

    pub fn granted(&mut self, lease: LeaseId, grant: Grant) {
        self.grants.entry(lease).or_default().push(grant);
    }

    /// Checks a grant to a request with an idempotency key.
    pub fn granted_to(&mut self, key: IdempotencyKey, token: Token) {
        let first = *self.tokens.entry(key).or_insert(token);
        crate::ensure!(first == token, "exactly_once", "one key is granted {first} and {token}");
    }

    /// Records that the caller stops all work under a lease.
    pub fn released(&mut self, lease: LeaseId) {
        for grant in self.grants.get_mut(&lease).into_iter().flatten() {
            grant.until = 0;
        }
    }

    /// Ends the grants of a process. Returns their leases, each with the time until which other
    /// grants last.
    pub fn exited(&mut self, now: u64, worker: Worker) -> Vec<(LeaseId, u64)> {
        let is_own = |grant: &Grant| grant.worker == Some(worker);
        let mut left = Vec::new();
        for (&lease, grants) in self.grants.iter_mut().filter(|(_, all)| all.iter().any(is_own)) {
            // The exit counts for the grants since the last one that has not named the process.
            for grant in grants.iter_mut().rev().take_while(|grant| is_own(grant)) {
                grant.gone_by = now + AT_ONCE;
            }
            for grant in grants.iter_mut().filter(|grant| is_own(grant)) {
                grant.until = 0;
            }
            left.push((lease, grants.iter().map(|grant| grant.until).max().unwrap_or(0)));
        }
        left
    }

    /// Checks that no lease of a cluster without faults has outlasted its grants.
    pub fn check_gone(&self, now: u64, machine: &StateMachine) {
        for lease in machine.leases() {
            let grants = self.grants.get(&lease.id).map_or(&[][..], Vec::as_slice);
            let served_by = self.requested.get(&lease.id).map(|at| at + AT_ONCE);
            let gone_by = grants.iter().map(|grant| grant.gone_by).max().max(served_by);
            crate::ensure!(
                gone_by.is_none_or(|gone_by| now <= gone_by),
                "ends_on_time",
                "lease {} has outlasted {grants:?}",
                lease.id
            );
        }
    }
}
