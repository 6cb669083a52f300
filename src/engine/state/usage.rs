//! Counts what each user and each key prefix takes, so that limits and warnings need no scan.
//!
//! The counts are derived from the state. They are not saved, and `apply` never reads them.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;

use super::keys::Version;
use super::{Lease, Selection, StateMachine};
use crate::base::{is_reserved, limits};

/// An amount for each user. No amount is zero.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UserTotals(BTreeMap<u32, u64>);

impl UserTotals {
    /// Returns the amount of one user.
    pub fn of(&self, uid: u32) -> u64 {
        self.0.get(&uid).copied().unwrap_or(0)
    }

    /// Returns the user with the largest amount, and that amount.
    pub fn largest(&self) -> Option<(u32, u64)> {
        self.0.iter().map(|(uid, amount)| (*uid, *amount)).max_by_key(|(_, amount)| *amount)
    }

    pub(super) fn add_lease(&mut self, lease: &Lease) {
        if !lease.bind.is_of_daemon() {
            self.add(lease.uid, 1);
        }
    }

    pub(super) fn remove_lease(&mut self, lease: &Lease) {
        if !lease.bind.is_of_daemon() {
            self.subtract(lease.uid, 1);
        }
    }

    fn add(&mut self, uid: u32, amount: u64) {
        *self.0.entry(uid).or_default() += amount;
    }

    fn subtract(&mut self, uid: u32, amount: u64) {
        match self.of(uid).saturating_sub(amount) {
            0 => self.0.remove(&uid),
            rest => self.0.insert(uid, rest),
        };
    }
}

/// The bytes of the current keys, by their last writer and by prefix.
#[derive(Debug, Default)]
pub(super) struct KeyUsage {
    by_user: UserTotals,
    /// Has only the prefixes that were requested, grouped by length. Readers add them, so a state
    /// that comes from a snapshot or a backup needs to know no access rules.
    by_prefix: Mutex<BTreeMap<usize, BTreeMap<Bytes, u64>>>,
}

impl Clone for KeyUsage {
    fn clone(&self) -> Self {
        Self { by_user: self.by_user.clone(), by_prefix: Mutex::default() }
    }
}

impl PartialEq for KeyUsage {
    fn eq(&self, other: &Self) -> bool {
        self.by_user == other.by_user
    }
}

impl Eq for KeyUsage {}

impl KeyUsage {
    /// Counts a version that has become the current value of its key.
    pub(super) fn add(&mut self, key: &[u8], version: &Version) {
        let bytes = version.bytes(key);
        if let Some(uid) = version.author.and_then(|author| author.uid) {
            self.by_user.add(uid, bytes);
        }
        self.change_prefixes(key, |total| total + bytes);
    }

    /// Stops counting a version that was replaced or deleted.
    pub(super) fn remove(&mut self, key: &[u8], version: &Version) {
        let bytes = version.bytes(key);
        if let Some(uid) = version.author.and_then(|author| author.uid) {
            self.by_user.subtract(uid, bytes);
        }
        self.change_prefixes(key, |total| total.saturating_sub(bytes));
    }

    fn change_prefixes(&mut self, key: &[u8], change: impl Fn(u64) -> u64) {
        if is_reserved(key) {
            return;
        }
        let by_prefix = self.by_prefix.get_mut().unwrap_or_else(PoisonError::into_inner);
        for (length, totals) in by_prefix.range_mut(..=key.len()) {
            if let Some(total) = totals.get_mut(&key[..*length]) {
                *total = change(*total);
            }
        }
    }
}

/// Returns the bytes that a key with this value counts for.
pub fn stored_bytes(key: &[u8], value: &[u8]) -> u64 {
    (key.len() + value.len() + limits::VERSION_OVERHEAD_BYTES) as u64
}

impl StateMachine {
    /// Returns the number of leases of each user, without those of the daemons.
    pub fn leases_by_user(&self) -> &UserTotals {
        &self.leases.by_user
    }

    /// Returns the bytes of the current keys that each user has written.
    pub fn bytes_by_user(&self) -> &UserTotals {
        &self.keys.usage.by_user
    }

    /// Returns the bytes of a current key, or zero.
    pub fn bytes_of_key(&self, key: &[u8]) -> u64 {
        self.keys.content(key).map_or(0, |(_, content)| stored_bytes(key, &content.value))
    }

    /// Returns the bytes of the current keys with a prefix, without reserved keys.
    ///
    /// The first call reads the keys, and every write updates the sum from then on. So the prefix
    /// must come from the configuration, not from a request.
    pub fn bytes_under(&self, prefix: &Bytes) -> u64 {
        let by_prefix = &self.keys.usage.by_prefix;
        let mut by_prefix = by_prefix.lock().unwrap_or_else(PoisonError::into_inner);
        *by_prefix.entry(prefix.len()).or_default().entry(prefix.clone()).or_insert_with(|| {
            let selection = Selection::Prefix(prefix.clone());
            self.keys
                .selected(&selection)
                .filter(|(key, history)| !is_reserved(key) && history.newest().content.is_some())
                .map(|(key, history)| history.newest().bytes(key))
                .sum()
        })
    }
}
