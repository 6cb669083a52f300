//! Checks what the callers of `POST /v1/lead` are told, on true time:
//!
//! - Steps of different candidates never overlap, and a later leader has a greater token.
//! - On a calm cluster, a silent candidate is gone after its longest `ttl`, or 3 s if that is more.
//!   Without `ttl`, that is 1.2 times its longest step plus 3 s.
//! - On a calm cluster, the next caller leads once that time has passed for each granted step.
//!
//! A step ends when the caller's own clock says so, or when the caller sends `DELETE` or exits.

use std::collections::BTreeMap;

use quorumd_base::{LeaseId, Token};
use quorumd_engine::replica::Step;
use quorumd_engine::state::{Lease, StateMachine};

use crate::clocks::DRIFT_PPM_MAX;

/// The time for the messages and writes of the last request and of the expiry, in microseconds.
const LATENCY_MAX: u64 = 250_000;

/// The steps of one election.
#[derive(Debug, Default)]
pub struct StepsExclusive {
    /// The candidate that was last granted a step, with its token.
    leader: (String, Token),
    /// Its lease, which stays when a jump gives the leader a new token.
    lease: LeaseId,
    /// The true time at which all its steps have ended.
    until: u64,
    /// For each candidate, the true time of its last request and its longest TTL.
    requests: BTreeMap<String, (u64, u64)>,
    /// The true time until which a granted step may keep others from leading.
    leads_until: u64,
    /// When a request was first refused after that time, unless a step was granted since.
    refused_at: Option<u64>,
    /// Number of tokens for which a step was granted.
    pub leaders: u64,
}

impl StepsExclusive {
    /// Records that a candidate sends a request.
    pub fn requested(&mut self, now: u64, candidate: &str, step: Step) {
        let (sent, longest) = self.requests.entry(candidate.to_owned()).or_default();
        *sent = now;
        *longest = stated_ttl(step).max(3_000_000).max(*longest);
    }

    /// Checks a step that lasts from now until a true time.
    pub fn granted(&mut self, now: u64, candidate: &str, lease: LeaseId, token: Token, until: u64) {
        // The response came so late that it allows no work.
        if until <= now {
            return;
        }

        let leader = (candidate.to_owned(), token);
        if leader != self.leader {
            let former = &self.leader;
            crate::ensure!(
                self.until <= now || (candidate == former.0 && lease == self.lease),
                "steps_exclusive",
                "{leader:?} is granted a step, but the step of {former:?} lasts {} us more",
                self.until - now
            );
            crate::ensure!(token > former.1, "token_increases", "{leader:?} follows {former:?}");
            self.leader = leader;
            self.lease = lease;
            self.leaders += 1;
        }
        self.until = self.until.max(until);
    }

    /// Records for how long a granted step keeps its candidate the leader.
    pub fn leads(&mut self, now: u64, step: Step) {
        self.leads_until = self.leads_until.max(now + keeps_entry_for(step));
        self.refused_at = None;
    }

    /// Records that a request is refused because of another candidate.
    pub fn refused(&mut self, now: u64) {
        if now > self.leads_until {
            self.refused_at.get_or_insert(now);
        }
    }

    /// Checks that a caller was refused only for a leader, whose response may have come later.
    pub fn check_served(&self, now: u64) {
        crate::ensure!(
            self.refused_at.is_none_or(|at| now <= at + LATENCY_MAX),
            "somebody_leads",
            "a caller was refused at {:?} us, and nobody leads since {} us",
            self.refused_at,
            self.leads_until
        );
    }

    /// Records that a candidate stops its work and sends `DELETE`.
    pub fn leaves(&mut self, candidate: &str) {
        if self.leader.0 == candidate {
            self.until = 0;
        }
    }

    /// Records that a process of a candidate exits. The steps of the others last until a true time.
    pub fn exits(&mut self, candidate: &str, until: u64) {
        if self.leader.0 == candidate {
            self.until = self.until.min(until);
        }
    }

    /// Checks that no silent candidate is still in the queue of a cluster without faults.
    pub fn check_silent(&self, now: u64, machine: &StateMachine) {
        for candidate in machine.leases().filter_map(Lease::candidate) {
            let (sent, longest) = self.requests[candidate];
            crate::ensure!(
                now <= sent + on_slowest_clock(longest) + LATENCY_MAX,
                "silent_leader_replaced",
                "{candidate} is silent since {sent} us, and its longest TTL was {longest} us"
            );
        }
    }
}

/// Returns for how many microseconds after its grant a step may keep others from leading.
pub fn keeps_entry_for(step: Step) -> u64 {
    // A daemon looks for silent candidates four times a second.
    on_slowest_clock(stated_ttl(step)) + 2 * LATENCY_MAX
}

/// Returns for how many microseconds the manual lets a step keep its entry.
fn stated_ttl(step: Step) -> u64 {
    let default = step.length().as_micros() * 12 / 10 + 3_000_000;
    if step == Step::of(step.length()) { default } else { step.ttl().as_micros() }
}

fn on_slowest_clock(micros: u64) -> u64 {
    micros * 1_000_000 / (1_000_000 - DRIFT_PPM_MAX)
}
