//! Checks the promises to lock holders, on true time. While a lease is promised to be valid, it
//! does not end, and nobody else holds the lock unless both share it. The tokens of later holders
//! are greater.
//!
//! A promise ends when the clock of the holder's host says so, even if this clock is wrong.

use std::collections::{BTreeMap, BTreeSet};

use quorumd_base::{LeaseId, Span, Token};
use quorumd_engine::state::{Mode, QueueName};

/// All promises to lock holders.
#[derive(Debug, Default)]
pub struct HolderExclusive {
    /// True once a leader with a wrong state has decided about leases. From then on promises may be
    /// wrong, and nothing is checked.
    pub is_disabled: bool,
    /// True time until which each lease was promised to be valid, in microseconds.
    until: BTreeMap<LeaseId, u64>,
    /// The same for further locks under the lease of a grant. The end of the grant voids none.
    further_until: BTreeMap<LeaseId, u64>,
    ended: BTreeSet<LeaseId>,
    /// The leases that somebody else has ended with `--now`, or with a `DELETE`.
    forced: BTreeSet<LeaseId>,
    /// When each queue entry was first known to hold (`Some(true)`) or to be gone (`None`).
    changed: BTreeMap<(Token, Option<bool>), u64>,
    locks: BTreeMap<QueueName, BTreeMap<LeaseId, (Token, Mode)>>,
    /// Number of times that a client became a holder.
    pub holders: u64,
}

impl HolderExclusive {
    /// Records that a node promises a lease until a true time.
    pub fn promised(&mut self, now: u64, lease: LeaseId, until: u64) {
        if self.forced.contains(&lease) {
            return;
        }
        crate::ensure!(
            until <= now || !self.ended.contains(&lease) || self.is_disabled,
            "lease_minimum",
            "lease {lease} has ended, but is promised for {} us more",
            until.saturating_sub(now)
        );
        let known = self.until.entry(lease).or_default();
        *known = until.max(*known);
    }

    /// Records that a node promises the lease of a grant to the holder of a further lock or key.
    pub fn promised_further(&mut self, now: u64, lease: LeaseId, until: u64) {
        let known = self.further_until.entry(lease).or_default();
        *known = until.max(*known);
        if self.ended.contains(&lease) {
            self.ended(now, lease);
        }
    }

    /// Checks a client that a node reports as a holder. The lock has `slots` slots, and the
    /// client's lease was promised to be valid.
    pub fn held(
        &mut self,
        now: u64,
        (lock, slots, mode): (&QueueName, u32, Mode),
        lease: LeaseId,
        token: Token,
    ) {
        if self.forced.contains(&lease) {
            return;
        }
        let holders = self.locks.entry(lock.clone()).or_default();
        let both_share = |other: Mode| (mode, other) == (Mode::Shared, Mode::Shared);
        if holders.insert(lease, (token, mode)).is_none() {
            self.holders += 1;
            // A node that lags may report a reader's earlier queue entry after a later one was
            // reported.
            let is_later =
                |(_, (other, mode)): &(_, &(Token, Mode))| *other > token && !both_share(*mode);
            let later = self.locks[lock].iter().find(is_later);
            crate::ensure!(
                slots > 1 || later.is_none() || self.is_disabled,
                "token_increases",
                "{lock:?}: {lease} holds with {token} after {later:?}"
            );
        }
        let promised = |other: &LeaseId| self.until.get(other).is_some_and(|&until| until > now);
        let others: Vec<&LeaseId> = self.locks[lock]
            .iter()
            .filter(|(other, (_, mode))| **other != lease && !both_share(*mode))
            .map(|(other, _)| other)
            .filter(|other| promised(other))
            .collect();
        crate::ensure!(
            others.len() < slots as usize || self.is_disabled,
            "holder_exclusive",
            "{lock:?} of {slots}: {lease} holds, but so do {others:?}, promised for {:?} us more",
            others.iter().map(|other| self.until[other] - now).collect::<Vec<u64>>()
        );
    }

    /// Checks a validity that a node reports although it does not know what has become of the
    /// queue entry. It may still use a renewal from before that change, but no later one.
    pub fn uninformed(&mut self, now: u64, change: (Token, Option<bool>), until: u64, ttl: Span) {
        let since = *self.changed.entry(change).or_insert(now);
        crate::ensure!(
            until <= since + ttl.as_micros() || self.is_disabled,
            "renewal_informed",
            "{change:?} has happened by {since} us, and its lease is extended to {until} us"
        );
    }

    /// Notes that somebody uses `--now`, which voids what is reported about the lease.
    pub fn forced(&mut self, lease: LeaseId) {
        self.forced.insert(lease);
        self.forget_promise(lease);
    }

    /// Forgets the promise for a lease whose client has released it, or has exited.
    pub fn forget_promise(&mut self, lease: LeaseId) {
        self.until.remove(&lease);
    }

    /// Keeps a promise only until a true time, because one of the processes that had it has exited.
    pub fn shorten_promise(&mut self, lease: LeaseId, until: u64) {
        self.until.entry(lease).and_modify(|known| *known = until.min(*known));
    }

    /// Checks that no promise for a lease lasts beyond its end.
    pub fn ended(&mut self, now: u64, lease: LeaseId) {
        self.ended.insert(lease);
        let until = self.until.remove(&lease).max(self.further_until.remove(&lease)).unwrap_or(0);
        crate::ensure!(
            until <= now || self.is_disabled,
            "lease_minimum",
            "lease {lease} ends, but was promised for {} us more",
            until.saturating_sub(now)
        );
    }
}
