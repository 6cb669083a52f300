//! Counts what each user and each key prefix takes, so that limits and warnings need no scan.
//!
//! The counts are derived from the state. They are not saved, and `apply` never reads them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use bytes::Bytes;
use quorumd_base::{is_reserved, limits, lock};

use super::idempotency::total_at_refusal;
use super::keys::Version;
use super::queue::Queue;
use super::{Lease, QueueKind, QueueName, Record, Selection, StateMachine, parse_queue_key};

/// Shorter queues are not ranked by length, which saves memory for each ordinary lock.
const RANKED_LENGTH_MIN: usize = 10;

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
        self.all().max_by_key(|(_, amount)| *amount)
    }

    /// Returns each user with its amount.
    pub fn all(&self) -> impl Iterator<Item = (u32, u64)> {
        self.0.iter().map(|(uid, amount)| (*uid, *amount))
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

    pub(super) fn add(&mut self, uid: u32, amount: u64) {
        if amount > 0 {
            *self.0.entry(uid).or_default() += amount;
        }
    }

    pub(super) fn subtract(&mut self, uid: u32, amount: u64) {
        let Some(total) = self.0.get_mut(&uid) else { return };
        *total = total.saturating_sub(amount);
        if *total == 0 {
            self.0.remove(&uid);
        }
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
        if let Some(uid) = writer(key, version) {
            self.by_user.add(uid, bytes);
        }
        self.change_prefixes(key, |total| total + bytes);
    }

    /// Stops counting a version that was replaced or deleted.
    pub(super) fn remove(&mut self, key: &[u8], version: &Version) {
        let bytes = version.bytes(key);
        if let Some(uid) = writer(key, version) {
            self.by_user.subtract(uid, bytes);
        }
        self.change_prefixes(key, |total| total.saturating_sub(bytes));
    }

    fn change_prefixes(&mut self, key: &[u8], change: impl Fn(u64) -> u64) {
        if is_reserved(key) {
            return;
        }
        let mut by_prefix = lock(&self.by_prefix);
        for (length, totals) in by_prefix.range_mut(..=key.len()) {
            if let Some(total) = totals.get_mut(&key[..*length]) {
                *total = change(*total);
            }
        }
    }
}

/// Returns the user for whom a version counts. [`QueueUsage`] counts the queue entries.
fn writer(key: &[u8], version: &Version) -> Option<u32> {
    let uid = version.author?.uid?;
    if parse_queue_key(key).is_some() { None } else { Some(uid) }
}

/// What the queue entries take. An entry counts for the user of its lease.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct QueueUsage {
    bytes: UserTotals,
    election_bytes: UserTotals,
    by_length: BTreeSet<(usize, QueueName)>,
}

impl QueueUsage {
    /// Counts the change of one entry, after its queue has been updated.
    pub(super) fn count(
        &mut self,
        name: &QueueName,
        queue: &mut Queue,
        uid: u32,
        before: Option<&Record>,
        after: Option<&Record>,
    ) {
        let election_bytes = |record: &Record| match name.kind {
            QueueKind::Election => record.value.len() as u64,
            QueueKind::Barrier | QueueKind::Lock => 0,
        };
        if let Some(record) = before {
            queue.by_user.subtract(uid, 1);
            self.bytes.subtract(uid, stored_bytes(&record.key, &record.value));
            self.election_bytes.subtract(uid, election_bytes(record));
        }
        if let Some(record) = after {
            queue.by_user.add(uid, 1);
            self.bytes.add(uid, stored_bytes(&record.key, &record.value));
            self.election_bytes.add(uid, election_bytes(record));
        }

        let length_before =
            queue.len() + usize::from(before.is_some()) - usize::from(after.is_some());
        self.by_length.remove(&(length_before, name.clone()));
        if queue.len() >= RANKED_LENGTH_MIN {
            self.by_length.insert((queue.len(), name.clone()));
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
    pub fn bytes_by_user(&self) -> UserTotals {
        let mut totals = self.keys.usage.by_user.clone();
        for (uid, bytes) in self.queue_usage.bytes.all() {
            totals.add(uid, bytes);
        }
        totals
    }

    /// Returns the bytes of the queue entries of each user.
    pub fn queue_bytes_by_user(&self) -> &UserTotals {
        &self.queue_usage.bytes
    }

    /// Returns the number of idempotency keys of one user.
    pub fn idempotency_keys_of(&self, uid: u32) -> usize {
        self.idempotency.users.get(&uid).copied().unwrap_or_default()
    }

    /// Returns the bytes of the election values of each user.
    pub fn election_bytes_by_user(&self) -> &UserTotals {
        &self.queue_usage.election_bytes
    }

    /// Returns the length of the longest queue and its largest user. Short queues count as empty.
    pub fn longest_queue(&self) -> (u64, Option<(u32, u64)>) {
        let queue = self.queue_usage.by_length.last().and_then(|(_, name)| self.queues.get(name));
        queue.map_or((0, None), |queue| (queue.len() as u64, queue.by_user.largest()))
    }

    /// Returns the number of idempotency keys, the number at which their largest user is refused,
    /// and that user.
    pub fn idempotency_usage(&self) -> (u64, u64, Option<(u32, u64)>) {
        let used = self.idempotency.len() as u64;
        let largest = self.idempotency.largest_user();
        let others = used - largest.map_or(0, |(_, keys)| keys);
        (used, total_at_refusal(others), largest)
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
        let mut by_prefix = lock(by_prefix);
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
