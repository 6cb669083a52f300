//! Checks that a lease which nobody renews ends in time, as `docs/reference/guarantees.md` states
//! it.

use std::collections::BTreeMap;

use quorumd_base::{LeaseId, Span, limits};
use quorumd_engine::state::{Applied, Bind, LeaseChange, Operation, StateMachine};

use crate::clocks::DRIFT_PPM_MAX;

/// The true times from which the end of each lease is counted.
#[derive(Debug, Default)]
pub struct LeaseEnds {
    /// The true time of the current event.
    pub now: u64,
    /// When each lease began, or its holder last asked for a renewal.
    renewed: BTreeMap<LeaseId, u64>,
    /// The latest validity that a node has known for each lease.
    valid_until: BTreeMap<LeaseId, u64>,
    /// The longest time to live that each leading candidate has requested.
    requested: BTreeMap<LeaseId, Span>,
}

impl LeaseEnds {
    /// Records the leases that a committed entry begins.
    pub fn applied(&mut self, operation: &Operation, applied: &Applied, machine: &StateMachine) {
        for change in &applied.leases {
            let LeaseChange::Began(lease) = *change else { continue };

            // Only a first or longer step counts. A host that cannot apply entries repeats its
            // write for ever, and must not block the election with it.
            if let Operation::Lead(candidacy) = operation
                && machine.holders(&candidacy.queue()).iter().any(|it| it.lease == lease)
            {
                let longest = self.requested.entry(lease).or_default();
                if candidacy.ttl <= *longest {
                    continue;
                }
                *longest = candidacy.ttl;
            }
            if let Operation::Claim(claim) = operation {
                self.requested.insert(lease, claim.ttl);
            }
            self.renewed(lease);
        }
    }

    /// Records that a holder requests a renewal, or may just have got one.
    pub fn renewed(&mut self, lease: LeaseId) {
        self.renewed.insert(lease, self.now);
    }

    /// Records the validity of a lease.
    pub fn valid_until(&mut self, lease: LeaseId, until: u64) {
        let known = self.valid_until.entry(lease).or_default();
        *known = until.max(*known);
    }

    /// Checks all leases. A leader that reaches a majority has led since `leads_since`, after
    /// the cluster was `leaderless` for some time.
    pub fn check(&self, machine: &StateMachine, (leads_since, leaderless): (u64, u64), bound: u64) {
        let slowest = |micros: u64| micros * 1_000_000 / (1_000_000 - DRIFT_PPM_MAX);
        let counted = |id: LeaseId| {
            let ttl = machine.lease(id).expect("it exists").ttl;
            let margin = limits::deadline_margin(ttl).as_micros();
            let reported = self.valid_until.get(&id).map_or(0, |until| until + 2 * margin);
            let renewed = self.renewed[&id] + slowest(ttl.as_micros());
            reported.max(renewed).max(leads_since + slowest(leaderless.min(ttl.as_micros() / 3)))
        };
        for lease in machine.leases().filter(|lease| lease.bind != Bind::Node) {
            let all = machine.restarts_before(lease.id).chain([lease.id]);
            let due = all.map(counted).max().unwrap_or_default();
            crate::ensure!(
                self.now <= due + bound,
                "lease_ends_in_time",
                "{lease:?} was due at {due} us, and a leader has led since {leads_since} us"
            );
        }
    }
}
