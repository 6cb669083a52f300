//! Decides whether a request fits the limits of its caller's access rules.
//!
//! Like the rules, the limits are checked on the caller's host, against its copy of the state. The
//! requests that this host has submitted, but not yet applied, count too.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use quorumd_base::{KeyRange, NamePattern, NodeId, Priority, limits, lock};
use quorumd_engine::state::{
    Holder, LeaseUse, Mode, Operation, QueueKind, QueueName, Selection, StateMachine, Txn,
    TxnOperation, UserTotals, is_coordination, queue_key, stored_bytes,
};
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

use super::AccessRuleOptions;

/// Further leases above `max_leases` for a user's supervisors and jobs.
const LEASES_RESERVE: u64 = 32;
/// Further bytes above `max_bytes` for the records of jobs.
const BYTES_RESERVE: u64 = 64 * 1024;
/// Largest number of characters of a rule's patterns in a message.
const PATTERNS_CHARS_MAX: usize = 100;

/// One limit of one access rule.
#[derive(Debug)]
pub struct Quota {
    rule: String,
    /// The ranges that all contain the rule's users. Empty if the rule also has other conditions.
    uids: Vec<(u32, u32)>,
    /// The largest allowed amount.
    pub max: u64,
    /// What is limited.
    pub counted: Counted,
    /// For each account that has been checked, the amount that unanswered requests may add.
    pending: Mutex<BTreeMap<Account, Pending>>,
    share_ended: Notify,
}

/// The user whose use is counted. `None` for keys, which all users of a rule share.
type Account = Option<u32>;

/// What the requests of one account may still add.
#[derive(Debug, Default)]
struct Pending {
    /// The sum of the current shares.
    taken: u64,
    /// The sum of all shares that have ever ended without an outcome.
    abandoned: u64,
    /// The part of `abandoned` that has been applied by now, or never will be.
    settled: u64,
}

/// What a quota limits.
#[derive(Debug)]
pub enum Counted {
    /// The bytes of the keys in these selections, which do not overlap.
    Bytes(Vec<Selection>),
    /// The bytes of each user's election values. They are counted apart from the keys, so that
    /// elections go on when the keys have reached the limit.
    ElectionValues,
    /// The leases of each user, in the whole cluster.
    Leases,
}

/// The result of checking a request against a quota.
#[derive(Debug)]
pub enum Room {
    /// The request adds nothing.
    NotNeeded,
    /// The request fits.
    Taken(QuotaShare),
    /// Whether the request fits depends on the outcomes of other requests.
    Undecided,
    /// The request does not fit.
    Exceeded {
        /// The amount in use.
        used: u64,
    },
}

/// A request's share of a quota. If it is dropped without an outcome, it still counts, because
/// the write may yet be applied.
#[derive(Debug)]
pub struct QuotaShare {
    quota: Arc<Quota>,
    account: Account,
    amount: u64,
    has_outcome: bool,
}

impl QuotaShare {
    /// Ends the share of a request that this node has applied.
    pub(crate) fn finish(mut self) {
        self.has_outcome = true;
    }
}

impl Drop for QuotaShare {
    fn drop(&mut self) {
        let mut accounts = lock(&self.quota.pending);
        let pending = accounts.entry(self.account).or_default();
        pending.taken -= self.amount;
        if !self.has_outcome {
            pending.abandoned += self.amount;
        }
        self.quota.share_ended.notify_waiters();
    }
}

impl Counted {
    /// Counts the keys that match any of the patterns, each of them once.
    pub(super) fn bytes_of(patterns: &[NamePattern]) -> Self {
        let all_keys = KeyRange::Prefix(Bytes::new());
        let mut widest: Vec<(&NamePattern, KeyRange)> = Vec::new();
        for pattern in patterns {
            let Some(range) = pattern.part_of(&all_keys) else { continue };
            if !widest.iter().any(|(other, _)| other.covers(&range)) {
                widest.retain(|(_, other)| !pattern.covers(other));
                widest.push((pattern, range));
            }
        }

        let selections = widest.into_iter().map(|(_, range)| match range {
            KeyRange::Key(key) => Selection::Key(key),
            KeyRange::Prefix(prefix) => Selection::Prefix(prefix),
        });
        Self::Bytes(selections.collect())
    }

    /// Describes the counted keys for a message.
    pub fn patterns(&self) -> Option<String> {
        let Self::Bytes(selections) = self else { return None };
        let patterns = selections.iter().map(|selection| match selection.key_range() {
            KeyRange::Key(key) => String::from_utf8_lossy(&key).into_owned(),
            KeyRange::Prefix(prefix) => format!("{}*", String::from_utf8_lossy(&prefix)),
        });
        let mut text = patterns.collect::<Vec<_>>().join(", ");
        if let Some((end, _)) = text.char_indices().nth(PATTERNS_CHARS_MAX) {
            text.replace_range(end.., "...");
        }
        Some(format!("keys {text}"))
    }

    /// Returns the use of each user, unless the users share the limit.
    fn by_user<'a>(&self, machine: &'a StateMachine) -> Option<&'a UserTotals> {
        match self {
            Self::Bytes(_) => None,
            Self::ElectionValues => Some(machine.election_bytes_by_user()),
            Self::Leases => Some(machine.leases_by_user()),
        }
    }
}

impl Quota {
    pub(super) fn new(rule: &AccessRuleOptions, max: u64, counted: Counted) -> Arc<Self> {
        let is_by_user = rule.gids.is_empty()
            && rule.unit.is_none()
            && rule.cgroup.is_none()
            && rule.unknown.is_none();
        let uids = if is_by_user { rule.uids.clone() } else { Vec::new() };
        let is_of_agents = uids.first().is_some_and(|(uid, _)| super::is_agent_uid(*uid));
        let section = if is_of_agents { "agents.rules" } else { "access" };
        let rule = format!("{section}.{}", rule.name);
        Arc::new(Self {
            rule,
            uids,
            max,
            counted,
            pending: Mutex::default(),
            share_ended: Notify::new(),
        })
    }

    /// Checks an operation that the user `uid` is about to submit on `node`.
    pub fn take_share(
        self: &Arc<Self>,
        machine: &StateMachine,
        node: NodeId,
        uid: u32,
        priority: Priority,
        operation: &Operation,
    ) -> Room {
        let growth = |deletions_max| match &self.counted {
            Counted::Bytes(keys) => Growth::new(machine, keys, deletions_max).of(operation),
            Counted::ElectionValues => election_growth(machine, node, operation),
            Counted::Leases => u64::from(creates_lease(machine, node, operation)),
        };
        let amount = growth(0);
        if amount == 0 {
            return Room::NotNeeded;
        }

        let account = self.account(uid);
        let used = self.used(machine, account);
        let free = (self.max + self.reserve(priority, operation)).saturating_sub(used);
        let mut accounts = lock(&self.pending);
        let pending = accounts.entry(account).or_default();
        let undecided = pending.taken + pending.abandoned - pending.settled;
        if undecided + amount > free {
            if undecided > 0 {
                return Room::Undecided;
            }

            // Deletions count only now, when no other request can rely on deleting the same keys.
            if growth(limits::TXN_READ_KEYS_MAX) > free {
                return Room::Exceeded { used };
            }
        }

        pending.taken += amount;
        Room::Taken(QuotaShare { quota: self.clone(), account, amount, has_outcome: false })
    }

    /// Returns a mark for [`settle`](Self::settle) if shares without an outcome count for a user.
    pub(crate) fn unsettled(&self, uid: u32) -> Option<u64> {
        let accounts = lock(&self.pending);
        let pending = accounts.get(&self.account(uid))?;
        (pending.abandoned > pending.settled).then_some(pending.abandoned)
    }

    /// Stops counting the shares up to `mark`, because this node has applied a later write.
    pub(crate) fn settle(&self, uid: u32, mark: u64) {
        lock(&self.pending)
            .entry(self.account(uid))
            .and_modify(|it| it.settled = it.settled.max(mark));
    }

    fn account(&self, uid: u32) -> Account {
        (!matches!(self.counted, Counted::Bytes(_))).then_some(uid)
    }

    /// Returns by how much a request may exceed the limit, so that a user's applications cannot
    /// stop its supervisors and jobs. A limit of zero is a ban.
    fn reserve(&self, priority: Priority, operation: &Operation) -> u64 {
        if priority == Priority::Application || self.max == 0 {
            return 0;
        }
        match (&self.counted, operation) {
            (Counted::Bytes(_), Operation::Put { key, value, .. })
                if is_coordination(key, value) =>
            {
                BYTES_RESERVE
            }
            (Counted::Bytes(_), Operation::Txn(txn)) if puts_only_coordination(txn) => {
                BYTES_RESERVE
            }
            (Counted::Leases, _) => LEASES_RESERVE,
            _ => 0,
        }
    }

    /// Resolves when a share ends after this call.
    pub fn share_ended(&self) -> Notified<'_> {
        self.share_ended.notified()
    }

    /// Returns the amount that is closest to the limit, and its user. The users of a rule that
    /// matches by group or unit are known only once they have sent a request to this host.
    pub fn highest_use(
        &self,
        machine: &StateMachine,
        is_exempt: impl Fn(u32) -> bool,
    ) -> (u64, Option<u32>) {
        let Some(totals) = self.counted.by_user(machine) else {
            return (self.used(machine, None), None);
        };
        let seen = lock(&self.pending);
        let is_limited = |uid: u32| {
            let is_in_ranges =
                self.uids.iter().all(|(first, last)| (*first..=*last).contains(&uid));
            seen.contains_key(&Some(uid))
                || (!self.uids.is_empty() && is_in_ranges && !is_exempt(uid))
        };
        let limited = totals.all().filter(|(uid, _)| is_limited(*uid));
        limited.map(|(uid, used)| (used, Some(uid))).max().unwrap_or_default()
    }

    fn used(&self, machine: &StateMachine, account: Account) -> u64 {
        let bytes = |selection: &Selection| match selection.key_range() {
            KeyRange::Key(key) => machine.bytes_of_key(&key),
            KeyRange::Prefix(prefix) => machine.bytes_under(&prefix),
        };
        match &self.counted {
            Counted::Bytes(selections) => selections.iter().map(bytes).sum(),
            Counted::ElectionValues => {
                account.map_or(0, |uid| machine.election_bytes_by_user().of(uid))
            }
            Counted::Leases => account.map_or(0, |uid| machine.leases_by_user().of(uid)),
        }
    }
}

/// Shows the name of the setting.
impl fmt::Display for Quota {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.counted {
            Counted::Bytes(_) | Counted::ElectionValues => {
                write!(f, "{}.max_bytes", self.rule)
            }
            Counted::Leases => write!(f, "{}.max_leases", self.rule),
        }
    }
}

fn puts_only_coordination(txn: &Txn) -> bool {
    txn.then.iter().chain(&txn.or_else).all(|operation| match operation {
        TxnOperation::Delete(_) | TxnOperation::Get(_) => true,
        TxnOperation::Put { key, value, .. } => is_coordination(key, value),
        TxnOperation::Txn(nested) => puts_only_coordination(nested),
    })
}

fn creates_lease(machine: &StateMachine, node: NodeId, operation: &Operation) -> bool {
    match operation.lease_use() {
        LeaseUse::Enter(acquire) => matches!(acquire.holder, Holder::New(_)),
        LeaseUse::Grant => true,
        LeaseUse::Lead(candidacy) => {
            machine.candidate(node, &candidacy.queue(), &candidacy.identity).is_none()
        }
        LeaseUse::Attach(..)
        | LeaseUse::Claim
        | LeaseUse::Leave(..)
        | LeaseUse::None
        | LeaseUse::Revoke(_)
        | LeaseUse::Txn(_) => false,
    }
}

/// Returns by how many bytes an operation can make the values of elections grow.
fn election_growth(machine: &StateMachine, node: NodeId, operation: &Operation) -> u64 {
    match operation {
        Operation::Acquire(acquire) if acquire.queue.kind == QueueKind::Election => {
            let has_entry =
                |lease| machine.bytes_of_key(&queue_key(&acquire.queue, lease, acquire.mode)) > 0;
            match acquire.holder {
                Holder::Existing(lease) if has_entry(lease) => 0,
                _ => acquire.value.len() as u64,
            }
        }
        Operation::Lead(candidacy) if creates_lease(machine, node, operation) => {
            candidacy.value.len() as u64
        }
        Operation::Proclaim { name, token, value } => {
            let queue = QueueName { kind: QueueKind::Election, name: name.clone() };
            let Some(entry) = machine.place(&queue, *token) else { return value.len() as u64 };
            let key = queue_key(&queue, entry.lease, Mode::Exclusive);
            stored_bytes(&key, value).saturating_sub(machine.bytes_of_key(&key))
        }
        _ => 0,
    }
}

/// Computes by how many bytes an operation can make the counted keys grow.
struct Growth<'a> {
    machine: &'a StateMachine,
    counted: &'a [Selection],
    /// How many more deleted keys may be read.
    deletions_left: usize,
    /// The keys whose deletion has been subtracted, because deletions may overlap.
    deleted: BTreeSet<Bytes>,
}

impl<'a> Growth<'a> {
    fn new(machine: &'a StateMachine, counted: &'a [Selection], deletions_left: usize) -> Self {
        Self { machine, counted, deletions_left, deleted: BTreeSet::new() }
    }

    fn of(mut self, operation: &Operation) -> u64 {
        let change = match operation {
            Operation::Put { key, value, .. } => self.of_put(key, value),
            Operation::Txn(txn) => {
                let then = self.of_list(&txn.then);
                // Only one list runs, so both may delete the same keys.
                self.deleted.clear();
                then.max(self.of_list(&txn.or_else))
            }
            _ => 0,
        };
        u64::try_from(change).unwrap_or(0)
    }

    fn of_list(&mut self, operations: &[TxnOperation]) -> i64 {
        let changes = operations.iter().map(|operation| match operation {
            TxnOperation::Delete(selection) => self.of_delete(selection),
            TxnOperation::Get(_) => 0,
            TxnOperation::Put { key, value, .. } => self.of_put(key, value),
            TxnOperation::Txn(Txn { then, or_else, .. }) => {
                self.of_list(then).max(self.of_list(or_else))
            }
        });
        changes.sum()
    }

    fn of_put(&self, key: &[u8], value: &[u8]) -> i64 {
        if !self.counts(key) {
            return 0;
        }
        stored_bytes(key, value).cast_signed() - self.machine.bytes_of_key(key).cast_signed()
    }

    fn of_delete(&mut self, selection: &Selection) -> i64 {
        let records = self.machine.records(selection, None, self.machine.revision());
        let mut change = 0;
        for record in records.into_iter().flatten().take(self.deletions_left) {
            self.deletions_left -= 1;
            if self.counts(&record.key) && self.deleted.insert(record.key.clone()) {
                change -= stored_bytes(&record.key, &record.value).cast_signed();
            }
        }
        change
    }

    fn counts(&self, key: &[u8]) -> bool {
        self.counted.iter().any(|selection| selection.contains(key))
    }
}
