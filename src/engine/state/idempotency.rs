//! Stores the outcomes of requests that carry an idempotency key.
//!
//! Every member remembers every key for at least ten minutes, and clients send one with each write.
//! To save memory, the key is stored as a hash, and the outcome of a put without an allocation of
//! its own. `dedupe.rs` decides when keys are remembered and forgotten.

use std::collections::{BTreeMap, BTreeSet};

use quorumd_base::{Priority, Revision, WallMillis, limits};

use super::usage::UserTotals;
use super::{IdempotencyKey, Outcome, Record, TxnResult};

/// What is remembered of a request with an idempotency key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Remembered {
    /// The stamp of the entry that executed the request.
    pub wall: WallMillis,
    /// The outcome of that entry.
    pub outcome: Outcome,
    /// The fingerprint of the request. Zero in format 1, where every request counts as its retry.
    pub fingerprint: u32,
}

/// All remembered outcomes.
///
/// - `by_age` has exactly the keys of `outcomes`, in order of the stamps of their entries.
/// - `users` has the number of keys of each user that has any.
/// - `bytes` is the sum of [`outcome_bytes`] over the stored outcomes, and of `bytes_by_user`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Idempotency {
    outcomes: BTreeMap<IdempotencyKey, Stored>,
    by_age: BTreeSet<(WallMillis, IdempotencyKey)>,
    pub(super) users: BTreeMap<u32, usize>,
    pub(super) bytes: u64,
    bytes_by_user: UserTotals,
}

/// A [`Remembered`] as it is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Stored {
    wall: WallMillis,
    outcome: StoredOutcome,
    fingerprint: u32,
}

impl Stored {
    fn remembered(&self) -> Remembered {
        let &Self { wall, fingerprint, .. } = self;
        Remembered { wall, outcome: self.outcome.outcome(), fingerprint }
    }
}

/// An outcome as it is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
enum StoredOutcome {
    Other(Box<Outcome>),
    Put { revision: Revision, create_revision: Revision, version: u32 },
}

impl StoredOutcome {
    fn new(outcome: Outcome) -> Self {
        if let Outcome::Put { revision, create_revision, version } = outcome
            && let Ok(version) = u32::try_from(version)
        {
            return Self::Put { revision, create_revision, version };
        }
        Self::Other(Box::new(outcome))
    }

    fn outcome(&self) -> Outcome {
        match self {
            Self::Other(outcome) => (**outcome).clone(),
            &Self::Put { revision, create_revision, version } => {
                Outcome::Put { revision, create_revision, version: u64::from(version) }
            }
        }
    }
}

impl Idempotency {
    /// Returns what is stored under this key.
    pub(super) fn find(&self, key: &IdempotencyKey) -> Option<Remembered> {
        self.outcomes.get(key).map(Stored::remembered)
    }

    /// Returns all stored outcomes in order of their keys.
    pub(super) fn all(&self) -> impl Iterator<Item = (&IdempotencyKey, Remembered)> {
        self.outcomes.iter().map(|(key, stored)| (key, stored.remembered()))
    }

    /// Returns the number of stored outcomes.
    pub(super) fn len(&self) -> usize {
        self.outcomes.len()
    }

    /// Returns the stamp of the oldest stored outcome.
    pub(super) fn oldest(&self) -> Option<WallMillis> {
        self.by_age.first().map(|(wall, _)| *wall)
    }

    /// Returns the stamp of the newest stored outcome.
    pub(super) fn newest(&self) -> Option<WallMillis> {
        self.by_age.last().map(|(wall, _)| *wall)
    }

    /// Returns true if this user may store one more outcome.
    pub(super) fn has_room(&self, uid: u32, priority: Priority) -> bool {
        has_room(self.users.get(&uid).copied().unwrap_or_default(), self.len(), priority)
    }

    /// Returns true if the rule of an agent may store so many more bytes of results. It may have an
    /// eighth of what is free, so that even many rules leave room for others.
    pub(super) fn is_within_share(&self, uid: u32, bytes: u64) -> bool {
        let free = limits::IDEMPOTENCY_BYTES_MAX.saturating_sub(self.bytes);
        self.bytes_by_user.of(uid) + bytes <= free / 8
    }

    /// Returns the user who has most keys, and their number.
    pub(super) fn largest_user(&self) -> Option<(u32, u64)> {
        self.users.iter().map(|(uid, keys)| (*uid, *keys as u64)).max_by_key(|(_, keys)| *keys)
    }

    /// Stores an outcome under a new key.
    pub(super) fn insert(&mut self, key: IdempotencyKey, remembered: Remembered) {
        let Remembered { wall, outcome, fingerprint } = remembered;
        let bytes = outcome_bytes(&outcome);
        self.bytes += bytes;
        self.bytes_by_user.add(key.uid, bytes);
        self.by_age.insert((wall, key.clone()));
        *self.users.entry(key.uid).or_default() += 1;
        let stored = Stored { wall, outcome: StoredOutcome::new(outcome), fingerprint };
        let other = self.outcomes.insert(key, stored);
        assert!(other.is_none(), "an idempotency key was remembered twice");
    }

    /// Removes and returns the oldest outcome if it need not be kept any more.
    pub(super) fn pop_older(&mut self, now: WallMillis) -> Option<(IdempotencyKey, Remembered)> {
        if !is_overdue(self.oldest()?, now) {
            return None;
        }
        let (_, key) = self.by_age.first()?.clone();
        let remembered = self.remove(&key).expect("both collections have the same keys");
        Some((key, remembered))
    }

    /// Removes and returns what is stored under this key.
    pub(super) fn remove(&mut self, key: &IdempotencyKey) -> Option<Remembered> {
        let remembered = self.outcomes.remove(key)?.remembered();
        self.by_age.remove(&(remembered.wall, key.clone()));
        let bytes = outcome_bytes(&remembered.outcome);
        self.bytes -= bytes;
        self.bytes_by_user.subtract(key.uid, bytes);
        let own = self.users.get_mut(&key.uid).expect("the user of each key is counted");
        *own -= 1;
        if *own == 0 {
            self.users.remove(&key.uid);
        }
        Some(remembered)
    }
}

/// Returns true if a user who has `own` of `all` stored outcomes may store one more. A user may
/// have eight times as many outcomes as can still be stored. So one user leaves a ninth of the
/// space to the others, and two users leave a seventeenth.
fn has_room(own: usize, all: usize, priority: Priority) -> bool {
    let max = priority.limit(limits::IDEMPOTENCY_KEYS_MAX, limits::IDEMPOTENCY_KEYS_RESERVE);
    let free = max.saturating_sub(all);

    // Root's supervisors must not depend on the share that root's applications have left.
    free > 0 && (own < 8 * free || priority == Priority::System)
}

/// Returns the number of all stored outcomes at which [`has_room`] refuses an application, if the
/// other users have `others` of them.
pub(super) fn total_at_refusal(others: u64) -> u64 {
    (8 * limits::IDEMPOTENCY_KEYS_MAX as u64 + others).div_ceil(9)
}

/// Returns true if an outcome with this stamp need not be kept any more.
pub(super) fn is_overdue(stamp: WallMillis, now: WallMillis) -> bool {
    now.since(stamp) > limits::IDEMPOTENCY_MILLIS_MIN
}

/// Returns the bytes that a transaction's results take in a stored outcome. Everything else in an
/// outcome is small.
pub(super) fn outcome_bytes(outcome: &Outcome) -> u64 {
    match outcome {
        Outcome::Txn { results, .. } => results.iter().map(result_bytes).sum(),
        _ => 0,
    }
}

fn result_bytes(result: &TxnResult) -> u64 {
    let record = |record: &Record| (record.key.len() + record.value.len() + 64) as u64;
    32 + match result {
        TxnResult::Got(records) => records.iter().map(record).sum::<u64>(),
        TxnResult::Deleted(_) | TxnResult::Put { .. } => 0,
        TxnResult::Txn { results, .. } => results.iter().map(result_bytes).sum(),
    }
}

#[cfg(test)]
mod tests {
    use quorumd_base::{Priority, Revision, WallMillis, limits};

    use super::{Idempotency, Remembered, has_room};
    use crate::state::{IdempotencyKey, Outcome};

    #[test]
    fn the_reported_limit_is_where_refusals_begin() {
        for others in [0, 1, 3_000_000] {
            let all = usize::try_from(super::total_at_refusal(others as u64)).unwrap();
            assert!(has_room(all - others - 1, all - 1, Priority::Application));
            assert!(!has_room(all - others, all, Priority::Application));
        }
    }

    #[test]
    fn applications_leave_room_for_supervisors() {
        let most = limits::IDEMPOTENCY_KEYS_MAX / 9 * 8 + 8;
        assert!(!has_room(most, most, Priority::Application));
        assert!(has_room(most, most, Priority::Supervisor));
        assert!(has_room(most, limits::IDEMPOTENCY_KEYS_MAX, Priority::System));
    }

    #[test]
    fn one_user_leaves_room_for_the_others() {
        let has_room = |own, all| has_room(own, all, Priority::Application);
        let wanted = 10 * limits::IDEMPOTENCY_MILLIS_MIN as usize;
        assert!(has_room(wanted, wanted), "{wanted} keys of one user");
        let most = (0..).step_by(1_000).find(|&own| !has_room(own, own)).unwrap();
        assert!(has_room(0, most) && has_room(500_000, most + 500_000), "the next user");
    }

    #[test]
    fn outcomes_are_stored_per_user_and_expire() {
        let mut all = Idempotency::default();
        let key = |uid| IdempotencyKey::new(uid, "a");
        let revision = Revision(u64::MAX);
        let put = |version| Outcome::Put { revision, create_revision: Revision(3), version };
        for (uid, outcome) in [(1, put(7)), (2, put(u64::MAX)), (3, Outcome::Done { revision })] {
            let remembered = Remembered { wall: WallMillis(5), outcome, fingerprint: uid };
            all.insert(key(uid), remembered.clone());
            assert_eq!(all.find(&key(uid)), Some(remembered));
        }
        assert_eq!(all.find(&key(4)), None, "the same name of another user");
        assert_eq!(all.pop_older(WallMillis(5 + limits::IDEMPOTENCY_MILLIS_MIN)), None);
        while all.pop_older(WallMillis(6 + limits::IDEMPOTENCY_MILLIS_MIN)).is_some() {}
        assert_eq!(all, Idempotency::default());
    }
}
