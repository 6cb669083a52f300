//! Records who relies on the lease of a candidate or a timed lock. Format 7.
//!
//! Each claim names an [`Owner`], and the lease keeps only what is true of all its claims. Nothing
//! is granted unless the lease [admits](Lease::admits) it. So the log alone proves that a queue
//! entry is no longer needed once its process has exited, its deadline has passed, or its agent has
//! given up its number. `replica/leases/ends/` draws these conclusions.
//!
//! The owner changes only together with the generation, so a later claim voids an `End`.

use quorumd_base::{Feature, LeaseId, NodeId, Span, Token, limits, mutant};
use serde::{Deserialize, Serialize};

use super::history::EndCause;
use crate::state::machine::Effects;
use crate::state::{
    Claim, EndReason, IdempotencyKey, Lease, Outcome, QueueName, Refusal, StateMachine,
    parse_queue_key,
};

/// What the history says about a leader whose process has exited.
pub(crate) const LEADER_EXITED: &str = "its process has exited";

/// What is true of one grant, or of all grants under a lease. Agents send this to members as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owner {
    /// The sidecar that has made the first grant.
    pub sidecar: Sidecar,
    /// The random number under which an agent passes the grants on.
    pub number: Option<u64>,
    /// The process that does all the work, in a form that only its sidecar understands.
    pub process: Option<String>,
    /// When the granted time of a timed lock is over at the latest.
    pub deadline: Option<ClockReading>,
}

/// One run of a daemon or an agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sidecar {
    /// Stands for a boot of the kernel and the offsets of a time namespace. A process or a deadline
    /// means nothing under another number.
    pub kernel: u64,
    /// Differs for each start.
    pub start: u64,
}

/// One moment on both clocks of a sidecar, in microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockReading {
    /// The clock that runs at the rate of the hardware.
    pub raw_us: u64,
    /// The clock that NTP may slew.
    pub slewed_us: u64,
}

/// Why the grants of an owner are over. Agents send these names to members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OwnerEnd {
    /// The process has exited.
    Exited,
    /// The granted time is over.
    OnTime,
    /// No caller was told of a grant, so a retry with its idempotency key is a new attempt.
    Unused,
}

impl Owner {
    /// Returns false if a log entry cannot have this owner.
    pub fn is_valid(&self) -> bool {
        let lengths = 1..=limits::PROCESS_IDENTITY_BYTES_MAX;
        self.process.as_ref().is_none_or(|process| lengths.contains(&process.len()))
    }

    /// Returns the same owner with a later deadline.
    pub(crate) fn prolonged(&self, by: Span) -> Self {
        let deadline = self.deadline.map(|it| ClockReading {
            raw_us: it.raw_us.saturating_add(by.as_micros()),
            slewed_us: it.slewed_us.saturating_add(by.as_micros()),
        });
        Self { deadline, ..self.clone() }
    }

    /// Returns what is true of the grants of both owners.
    fn shared_with(&self, later: Option<&Self>) -> Option<Self> {
        let later = later.filter(|later| later.sidecar.kernel == self.sidecar.kernel)?;
        let deadline = self.deadline.zip(later.deadline).map(|(one, other)| ClockReading {
            raw_us: one.raw_us.max(other.raw_us),
            slewed_us: one.slewed_us.max(other.slewed_us),
        });
        Some(Self {
            sidecar: self.sidecar,
            number: self.number.filter(|_| self.number == later.number),
            process: self.process.clone().filter(|_| self.process == later.process),
            deadline,
        })
    }
}

impl IdempotencyKey {
    /// Returns the key that refuses late requests under a number which an agent has given up. As an
    /// idempotency key, it lasts ten minutes and counts against the limits of the agent's rule.
    pub fn tombstone(uid: u32, host: NodeId, number: u64) -> Self {
        // No header can have a line feed.
        Self::new(uid, &format!("\n{} {number}", host.get()))
    }
}

impl Lease {
    /// Returns true if all that the lease says about its owner stays true with this grant.
    pub(crate) fn admits(&self, grant: Option<&Owner>) -> bool {
        mutant!(OwnerNotChecked, return true);
        self.owner.as_deref().is_none_or(|owner| owner.shared_with(grant).as_ref() == Some(owner))
    }

    /// Adds the owner of a claim from `host`, before the generation is raised.
    pub(super) fn add_owner(&mut self, host: NodeId, claimant: Option<&Owner>) {
        let claimant = claimant.filter(|_| host == self.node);
        let is_first = self.generation == Claim::NONE_YET;
        mutant!(OwnerOfLastClaim, let is_first = true);
        let owner = if is_first {
            claimant.cloned()
        } else {
            self.owner.as_ref().and_then(|owner| owner.shared_with(claimant))
        };
        self.owner = owner.map(Box::new);
    }
}

impl StateMachine {
    /// Returns the owner for a write, unless the cluster's format has no owners.
    pub(crate) fn storable(&self, owner: Option<Owner>) -> Option<Box<Owner>> {
        owner.filter(|_| Feature::Owners.is_in(self.format)).map(Box::new)
    }

    /// Returns true if the agent of a request has reported the end of its grants.
    pub(crate) fn has_given_up(&self, uid: u32, host: NodeId, owner: Option<&Owner>) -> bool {
        mutant!(OwnerReturnsLate, return false);
        let number = owner.and_then(|owner| owner.number);
        let tombstone = number.map(|number| IdempotencyKey::tombstone(uid, host, number));
        tombstone.is_some_and(|key| self.idempotent_outcome(&key).is_some())
    }

    /// Returns the leases of a host that `End` can end: all, or those with one number.
    pub(crate) fn owned_leases(
        &self,
        host: NodeId,
        number: Option<u64>,
    ) -> impl Iterator<Item = (&Lease, &Owner)> {
        let first = (host, number, LeaseId(0));
        let last = (host, number.or(Some(u64::MAX)), LeaseId(u64::MAX));
        let leases = self.leases.owned.range(first..=last).filter_map(|&(.., id)| self.lease(id));
        leases
            .filter(|lease| self.may_end(lease) && !lease.is_shared())
            .filter_map(|lease| Some((lease, lease.owner.as_deref()?)))
    }

    fn may_end(&self, lease: &Lease) -> bool {
        // The sender of an `End` may have a stale state, in which the lease is not shared.
        let is_shared = match Feature::UnsharedLeases.is_in(self.format) {
            true => lease.is_shared(),
            false => lease.keys.iter().filter_map(|key| parse_queue_key(key)).count() > 1,
        };
        lease.owner.is_some() && !is_shared && !self.is_pinned(lease.id)
    }

    /// Applies `Operation::End`.
    pub(crate) fn end_owned(
        &mut self,
        queue: &QueueName,
        token: Token,
        generation: u64,
        reason: OwnerEnd,
        effects: &mut Effects,
    ) -> Outcome {
        let Some(lease) = self.entry_lease(queue, token) else { return Refusal::NotHeld.into() };
        mutant!(OwnerEndIgnoresClaim, let generation = lease.generation);
        if lease.generation != generation || !self.may_end(lease) {
            return Refusal::NotHeld.into();
        }

        // The history must read as if the sidecar had ended the grant from its memory.
        match (reason, lease.idempotency.clone()) {
            (OwnerEnd::Exited, _) if !lease.is_timed => {
                effects.cause = EndCause::Request { node: lease.node, uid: lease.uid };
                effects.stated_end = Some((EndReason::Failed, LEADER_EXITED.to_owned()));
            }
            (OwnerEnd::OnTime, _) => return self.lapse(queue, token, generation, effects),
            (OwnerEnd::Unused, Some(key)) => self.forget_attempt(&key, lease.id),
            (OwnerEnd::Exited | OwnerEnd::Unused, _) => {}
        }
        self.release(queue, token, effects)
    }
}
