//! Keeps the lease of a step or a timed lock for that grant alone. Format 9.
//!
//! A sidecar ends such a lease as soon as the grant is over, long before it would expire. Any other
//! lock or key would end with it, while its holder still relies on the lease's deadline.
//!
//! Earlier formats let them join. A candidate's lease that has them is *shared*, and one rule
//! protects it: **no sidecar ends or shortens a shared lease, so it lasts until it expires.** A
//! timed lock needs no such rule, because each keepalive of its lease is a grant of its own.

use quorumd_base::{Feature, mutant};

use crate::state::{Claim, Lease, LeaseKind, Refusal};

impl Lease {
    /// Returns true if this is the lease of a candidate, and has a further lock or key.
    pub fn is_shared(&self) -> bool {
        mutant!(SharedLeaseEndsEarly, return false);
        self.candidate().is_some() && self.keys.len() > 1
    }

    /// Returns true if the lease has nothing but a step or a timed lock.
    pub fn is_only_for_grant(&self) -> bool {
        self.kind().is_claimed() && self.keys.len() <= 1
    }

    /// Returns false if the sidecar may end the lease before the deadline of a caller's keepalive.
    pub fn honours_keepalives(&self) -> bool {
        match self.kind() {
            LeaseKind::Candidate => !self.is_only_for_grant(),
            // A waiter has no grant that a keepalive could extend.
            LeaseKind::Timed => self.generation != Claim::NONE_YET,
            _ => true,
        }
    }

    /// Refuses a key or a queue entry, unless it has joined the lease in an earlier format.
    pub(in crate::state) fn check_joinable(&self, key: &[u8], format: u32) -> Result<(), Refusal> {
        mutant!(GrantSharesItsLease, return Ok(()));
        let has_joined = !self.is_only_for_grant() && self.keys.contains(key);
        if Feature::UnsharedLeases.is_in(format) && self.kind().is_claimed() && !has_joined {
            return Err(Refusal::LeaseOfGrant);
        }
        Ok(())
    }
}
