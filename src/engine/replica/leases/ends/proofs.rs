//! Finds the queue entries whose owners no longer rely on them (`state/queue/owner.rs`), and
//! the announcements of restarts whose time is over.
//!
//! A sidecar reports only what stays true for ever: it has given up a number, a process has exited,
//! or its clocks have reached a time. So a report may arrive late, twice, or at any member, and
//! that member's state may be stale.

use std::collections::BTreeSet;

use quorumd_base::{NodeId, Span, mutant};
use serde::{Deserialize, Serialize};

use crate::replica::Moment;
use crate::replica::leases::timed::GRACE;
use crate::state::{
    Bind, Candidate, Claim, ClockReading, IdempotencyKey, Lease, Operation, Owner, OwnerEnd,
    Sidecar, StateMachine, Txn,
};

/// Maximum number of queue entries that one survey ends.
const ENDS_MAX: usize = 512;

/// An agent's report that it passes on nothing more under a number, and that its grants are over.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GivenUp {
    /// The number.
    pub number: u64,
    /// Why the grants are over.
    pub reason: OwnerEnd,
    /// True if a request may still arrive, which a tombstone must refuse.
    pub has_unanswered: bool,
}

/// A sidecar's request to end what its earlier runs have granted, as far as that is over.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Survey {
    /// The current run.
    pub sidecar: Sidecar,
    /// Its clocks.
    pub now: ClockReading,
    /// A process that has exited.
    pub exited: Option<String>,
    /// The identity of that process's candidate, if an agent still keeps it for earlier steps.
    pub candidate: Option<String>,
}

/// What the grants of a sidecar's earlier runs wait for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Inheritance {
    /// The processes whose exits end grants.
    pub processes: BTreeSet<String>,
    /// The time until the next timed lock or announced restart ends.
    pub next_end_ms: Option<u64>,
    /// True if no step relies on the survey's candidate. This needs a current state.
    pub has_not_led: bool,
}

impl GivenUp {
    /// Returns the next release for this report from `host`.
    pub fn release(&self, host: NodeId, machine: &StateMachine) -> Option<Operation> {
        let mut leases = machine.owned_leases(host, Some(self.number));
        leases.find_map(|(lease, _)| end(lease, self.reason, machine))
    }
}

/// Returns the next write for an agent's report. The report is settled once a current state needs
/// none: the tombstone then refuses later requests, and what earlier ones have created is released.
pub fn with_tombstone(
    release: Option<Operation>,
    tombstone: Option<IdempotencyKey>,
    machine: &StateMachine,
) -> Option<(Operation, Option<IdempotencyKey>)> {
    match tombstone.filter(|key| machine.idempotent_outcome(key).is_none()) {
        Some(key) => Some((release.unwrap_or(Operation::Txn(Txn::default())), Some(key))),
        None => Some((release?, None)),
    }
}

impl Survey {
    /// Returns the releases that are due for the sidecar of `host`.
    pub fn releases(&self, host: NodeId, machine: &StateMachine) -> Vec<Operation> {
        let release = |(lease, owner): (&Lease, &Owner)| {
            if self.exited.is_some() && owner.process == self.exited {
                end(lease, OwnerEnd::Exited, machine)
            } else if self.time_left(lease, owner) == Some(Span::ZERO) {
                end(lease, OwnerEnd::OnTime, machine)
            } else {
                None
            }
        };
        self.leases(host, machine).filter_map(release).take(ENDS_MAX).collect()
    }

    /// Returns what the sidecar of `host` must watch for.
    pub fn inheritance(&self, host: NodeId, machine: &StateMachine) -> Inheritance {
        let inherited = || self.leases(host, machine).filter(|(_, it)| it.sidecar != self.sidecar);
        let next_end = inherited().filter_map(|(lease, owner)| self.time_left(lease, owner)).min();
        let has_not_led = self.candidate.as_deref().is_some_and(|identity| {
            let mut leases = machine.candidates(host).map(|candidate| candidate.lease);
            leases.all(|lease| lease.candidate() != Some(identity) || lease.awaits_first_step())
        });
        Inheritance {
            has_not_led,
            processes: inherited().filter_map(|(_, owner)| owner.process.clone()).collect(),
            next_end_ms: next_end.map(Span::as_millis),
        }
    }

    fn leases<'a>(
        &self,
        host: NodeId,
        machine: &'a StateMachine,
    ) -> impl Iterator<Item = (&'a Lease, &'a Owner)> {
        let kernel = self.sidecar.kernel;
        machine.owned_leases(host, None).filter(move |(_, owner)| owner.sidecar.kernel == kernel)
    }

    /// Returns `None` for a waiter, and for a lock whose exact end the sidecar remembers.
    fn time_left(&self, lease: &Lease, owner: &Owner) -> Option<Span> {
        let is_waiter = lease.kind().is_claimed() && lease.generation == Claim::NONE_YET;
        if owner.sidecar == self.sidecar || is_waiter {
            return None;
        }
        let end = Moment::from(owner.deadline?).after(GRACE);
        mutant!(OwnerIgnoresSlew, return Some(end.since(self.now.into())));
        Some(Moment::from(self.now).until(end))
    }
}

fn end(lease: &Lease, reason: OwnerEnd, machine: &StateMachine) -> Option<Operation> {
    if lease.bind == Bind::Restart {
        return Some(Operation::RevokeLeases { leases: vec![lease.id], by: None });
    }
    let Candidate { queue, token, .. } = machine.candidate_of(lease)?;
    Some(Operation::End { queue, token, generation: lease.generation, reason })
}
