//! Maintains the queues of locks, semaphores and elections, and decides who the holders are.
//!
//! A queue entry is a key `_locks/<name>/<lease>` or `_elections/<name>/<lease>` that is attached
//! to the lease in its name. Its create revision is its rank and its fencing token. The first
//! `slots` queue entries are the holders. In a lock with one slot, all shared entries before the
//! first exclusive one hold the lock together. When a holder leaves, the next waiter acquires the
//! lock without a further write.
//!
//! A queue entry ends with its lease, so that a waiter whose lease has ended never gets the lock
//! (etcd#11456).
//!
//! `barrier.rs` decides when the participants of a barrier are released, `entry_key.rs` names the
//! keys of queue entries, and `replica/leases/deadlines.rs` computes the lease deadlines.

pub(super) mod barrier;
pub(super) mod candidate;
pub(super) mod claim;
pub(super) mod early_claim;
pub(super) mod entry_key;
pub(super) mod fence;
pub(super) mod history;
mod listing;
pub(super) mod maintenance;
pub(super) mod owner;
mod renewal;
mod requeue;
mod sharing;
pub(super) mod timed;
pub(super) mod withdraw;

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use quorumd_base::{Feature, LeaseId, RequestId, Revision, Token, is_reserved, mutant};

use super::digest::queue_hash;
use super::lease::check_bind;
use super::machine::Effects;
use super::queue::barrier::release_revision;
use crate::state::{
    Acquire, EventKind, Holder, Lease, LeaseKind, Mode, Outcome, QueueEntry, QueueKind, QueueName,
    QueueView, Record, Refusal, Row, RowKey, StateMachine, UserTotals, WaitPolicy, parse_queue_key,
    queue_key,
};

/// A lock, election or barrier that has queue entries.
///
/// - There is at least one queue entry, except while the first one is being added.
/// - Queue entries are in order of token.
/// - `shared_at_head` is the number of shared queue entries at the head.
/// - `released` is the number of queue entries that the barrier has released.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Queue {
    kind: QueueKind,
    /// How many holders there may be, or how many participants complete a barrier; at least 1.
    pub(super) slots: u32,
    entries: VecDeque<EntryRecord>,
    shared_at_head: usize,
    released: usize,
    /// The number of queue entries of each user.
    pub(super) by_user: UserTotals,
}

/// An entry as the queue stores it. The value is stored only in the key.
///
/// Queue entries are ordered by token. Lease and key only order entries with the same token.
/// `Acquire` never creates such entries; a transaction on reserved keys would, but the API refuses
/// it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct EntryRecord {
    token: Token,
    pub(super) lease: LeaseId,
    pub(super) key: Bytes,
    mode: Mode,
    /// The revision in which the barrier released the queue entry. `None` while it waits, and in
    /// other queues.
    pub(super) released: Option<Revision>,
}

impl Queue {
    /// Returns an empty queue.
    pub(super) fn new(kind: QueueKind, slots: u32) -> Self {
        assert!(slots > 0, "a queue has at least one slot");
        Self {
            kind,
            slots,
            entries: VecDeque::new(),
            shared_at_head: 0,
            released: 0,
            by_user: UserTotals::default(),
        }
    }

    /// Returns the number of queue entries.
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Adds a queue entry in order of its token.
    pub(super) fn enter(&mut self, entry: EntryRecord) {
        self.released += usize::from(entry.released.is_some());
        // Nearly always the end. A restore adds queue entries in order of their leases.
        let Err(rank) = self.entries.binary_search(&entry) else {
            panic!("{entry:?} is already in the queue")
        };
        self.entries.insert(rank, entry);
        self.shared_at_head = self.shared_at_head.min(rank);
        self.extend_shared_at_head();
    }

    /// Replaces a queue entry by its next version, which has the same rank.
    fn update(&mut self, before: &EntryRecord, after: EntryRecord) {
        let rank = self.rank_of(before);
        self.released -= usize::from(before.released.is_some());
        self.released += usize::from(after.released.is_some());
        assert!(self.entries[rank].key == after.key, "{before:?} became {after:?}");
        self.entries[rank] = after;
    }

    fn rank_of(&self, entry: &EntryRecord) -> usize {
        self.entries.binary_search(entry).expect("callers pass a place of this queue")
    }

    /// Removes a queue entry. Returns the waiters that become holders as a result.
    fn leave(&mut self, entry: &EntryRecord) -> Vec<(Token, LeaseId)> {
        let rank = self.rank_of(entry);
        let holders_before = self.holder_count();

        self.entries.remove(rank);
        self.released -= usize::from(entry.released.is_some());
        self.shared_at_head -= usize::from(rank < self.shared_at_head);
        self.extend_shared_at_head();

        // The holders that stay are still at the head, so the new holders follow them.
        let stayed = holders_before - usize::from(rank < holders_before);
        let new_holders = self.entries.iter().take(self.holder_count()).skip(stayed);
        new_holders.map(|entry| (entry.token, entry.lease)).collect()
    }

    /// Returns the number of queue entries that hold a lock or lead an election.
    fn holder_count(&self) -> usize {
        match self.kind {
            QueueKind::Barrier => 0,
            // Either all shared entries at the head hold the lock, or one exclusive entry does.
            _ if self.slots == 1 => self.shared_at_head.max(1),
            _ => self.slots as usize,
        }
    }

    /// Adds the shared entries that follow those which are counted already.
    fn extend_shared_at_head(&mut self) {
        let following = self.entries.range(self.shared_at_head..);
        self.shared_at_head += following.take_while(|entry| entry.mode == Mode::Shared).count();
    }

    /// Returns the number of entries before the entry with this token, if that entry exists.
    fn rank(&self, token: Token) -> Option<usize> {
        let rank = self.entries.partition_point(|entry| entry.token < token);
        let found = self.entries.get(rank)?;
        (found.token == token).then_some(rank)
    }

    /// Returns how many queue entries must leave before the entry of this rank is granted. For a
    /// barrier: how many more must enter before it releases the queue entry.
    fn ahead(&self, rank: usize) -> u64 {
        let entry = &self.entries[rank];
        match self.kind {
            QueueKind::Barrier if entry.released.is_some() => 0,
            QueueKind::Barrier => self.missing(0),
            QueueKind::Election | QueueKind::Lock => self.ahead_of(rank, entry.mode),
        }
    }

    /// Returns the result of `ahead` for a new queue entry at the end.
    fn ahead_of_next(&self, mode: Mode) -> u64 {
        match self.kind {
            QueueKind::Barrier => self.missing(1),
            QueueKind::Election | QueueKind::Lock => self.ahead_of(self.len(), mode),
        }
    }

    /// Returns the result of `ahead` in a lock or an election.
    fn ahead_of(&self, rank: usize, mode: Mode) -> u64 {
        if mode == Mode::Shared && self.slots == 1 {
            mutant!(SharedOvertakes, let rank = if self.shared_at_head > 0 { 0 } else { rank });
            if rank <= self.shared_at_head {
                return 0;
            }

            // A shared queue entry waits for all entries up to the last exclusive one before it, so
            // that writers do not starve.
            let mut before = self.entries.range(..rank);
            let last = before.rposition(|entry| entry.mode == Mode::Exclusive);
            return last.map_or(0, |last| last as u64 + 1);
        }

        mutant!(SlotsOffByOne, let rank = rank.saturating_sub(1));
        (rank as u64 + 1).saturating_sub(u64::from(self.slots))
    }

    /// Returns how many queue entries a barrier still lacks after `more` further ones have entered.
    pub(super) fn missing(&self, more: usize) -> u64 {
        u64::from(self.slots).saturating_sub((self.len() - self.released + more) as u64)
    }

    /// Returns the queue entries that the barrier has not released.
    pub(super) fn unreleased(&self) -> impl Iterator<Item = &EntryRecord> {
        self.entries.iter().filter(|entry| entry.released.is_none())
    }

    /// Returns the exclusive queue entry that was granted last. After a queue entry has entered or
    /// left, only this one can be a new holder.
    fn last_holder(&self) -> Option<&EntryRecord> {
        let rank = self.len().min(self.slots as usize).checked_sub(1)?;
        let is_holder =
            self.kind != QueueKind::Barrier && self.entries[rank].mode == Mode::Exclusive;
        is_holder.then(|| &self.entries[rank])
    }

    fn holders(&self) -> Vec<&EntryRecord> {
        match self.kind {
            QueueKind::Barrier => {
                self.entries.iter().filter(|entry| entry.released.is_some()).collect()
            }
            QueueKind::Election | QueueKind::Lock => {
                self.entries.iter().take(self.holder_count()).collect()
            }
        }
    }

    fn waiters(&self) -> Vec<&EntryRecord> {
        match self.kind {
            QueueKind::Barrier => self.unreleased().collect(),
            QueueKind::Election | QueueKind::Lock => {
                self.entries.iter().skip(self.holders().len()).collect()
            }
        }
    }
}

/// The position of an entry in its queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueuePosition {
    /// How many queue entries must leave before this one is granted, or must arrive before the
    /// barrier releases it. Zero if it was granted or released.
    pub ahead: u64,
    /// The lease of the queue entry.
    pub lease: LeaseId,
    /// The revision in which the barrier released the queue entry.
    pub released: Option<Revision>,
}

impl StateMachine {
    /// Applies `Operation::Acquire`. A refusal changes nothing and leaves no new lease.
    pub(super) fn acquire(
        &mut self,
        request: RequestId,
        acquire: &Acquire,
        effects: &mut Effects,
    ) -> Outcome {
        assert!(
            acquire.mode == Mode::Exclusive || acquire.queue.kind == QueueKind::Lock,
            "a shared place in {:?}",
            acquire.queue
        );

        // All checks come before the first change, because a refusal must change nothing.
        match &acquire.holder {
            Holder::Existing(lease) => {
                let key = queue_key(&acquire.queue, *lease, acquire.mode);
                let found = self.leases.find(*lease);
                if let Some(Err(refusal)) = found.map(|it| it.check_joinable(&key, self.format)) {
                    return refusal.into();
                }
                // Up to format 8, this is how the lease of a timed lock refuses other locks.
                if found.is_none_or(|lease| lease.is_timed) {
                    return Refusal::LeaseNotFound { lease: *lease }.into();
                }

                // A repeated request keeps its queue entry, and with it its rank and its token.
                match self.existing_token(acquire, *lease) {
                    Err(refusal) => return refusal.into(),
                    Ok(Some(token)) => {
                        return self.acquired(&acquire.queue, *lease, token, effects);
                    }
                    Ok(None) => {}
                }

                if let Err(refusal) = self.leases.check_attach(&key, Some(*lease), self.format) {
                    return refusal.into();
                }
            }
            Holder::New(new) => {
                if let Err(refusal) = check_bind(new) {
                    return refusal.into();
                }

                // The API refuses writes to the keys of queue entries. If such a key exists
                // nevertheless, its older create revision must not become the token of the new
                // queue entry.
                let key = queue_key(&acquire.queue, self.next_lease_id(request, new), acquire.mode);
                if let Some((mod_revision, _)) = self.keys.content(&key) {
                    return Refusal::PreconditionFailed { mod_revision }.into();
                }
            }
        }

        // The API refuses zero slots. Here they must only not break the queue.
        let slots = acquire.slots.max(1);
        if let Err(refusal) = self.check_enter(acquire, slots) {
            return refusal.into();
        }

        let lease = match &acquire.holder {
            Holder::Existing(lease) => *lease,
            Holder::New(new) => self.create_lease(request, new, true, effects),
        };
        self.open_queue(&acquire.queue, slots);
        let value = match acquire.queue.kind {
            QueueKind::Barrier => self.enter_barrier(&acquire.queue, effects),
            QueueKind::Election | QueueKind::Lock => acquire.value.clone(),
        };

        // Writing the key adds the queue entry, by way of `update_queues`.
        let key = queue_key(&acquire.queue, lease, acquire.mode);
        let (created, _) = self.set_key(&key, &value, Some(lease), effects);
        assert!(created == self.revision.next(), "a new place has the old token {created}");

        let outcome = self.acquired(&acquire.queue, lease, Token(created.get()), effects);
        if matches!(&acquire.holder, Holder::New(new) if new.process.is_some())
            && matches!(outcome, Outcome::Acquired { ahead, .. } if ahead > 0)
        {
            // The caller receives no response before the request is granted. If the daemon ends
            // first, the entry must leave the queue.
            self.unbind(lease);
        }
        outcome
    }

    /// Returns the token of the lease's existing queue entry. Refuses a request for the other mode.
    fn existing_token(&self, acquire: &Acquire, lease: LeaseId) -> Result<Option<Token>, Refusal> {
        let modes = match acquire.queue.kind {
            QueueKind::Barrier | QueueKind::Election => &[Mode::Exclusive][..],
            QueueKind::Lock => &[Mode::Exclusive, Mode::Shared],
        };

        for &mode in modes {
            let key = queue_key(&acquire.queue, lease, mode);
            let Some((mod_revision, content)) = self.keys.content(&key) else { continue };
            let token = Token(content.create_revision.get());
            let is_queue_entry = content.lease == Some(lease);
            match (is_queue_entry, mode == acquire.mode) {
                (true, true) => return Ok(Some(token)),
                (true, false) => return Err(Refusal::OtherMode { token }),
                // The key was not written by an `Acquire`. As a queue entry it would have a token
                // that is older than the tokens of the current holders.
                (false, true) => return Err(Refusal::PreconditionFailed { mod_revision }),
                (false, false) => {}
            }
        }
        Ok(None)
    }

    /// Refuses a new queue entry if the queue is closed or has other slots, or if the caller would
    /// have to wait and does not want to.
    fn check_enter(&self, acquire: &Acquire, slots: u32) -> Result<(), Refusal> {
        if self.is_closed(&acquire.queue) {
            return Err(Refusal::QueueClosed);
        }

        // The first queue entry waits only at a barrier that needs more participants.
        let Some(queue) = self.queues.get(&acquire.queue) else {
            return match (acquire.wait_policy, acquire.queue.kind) {
                (WaitPolicy::Try, QueueKind::Barrier) if slots > 1 => {
                    Err(Refusal::LockHeld { holders: Vec::new() })
                }
                _ => Ok(()),
            };
        };
        if queue.slots != slots {
            return Err(Refusal::SlotsDiffer { slots: queue.slots });
        }

        match acquire.wait_policy {
            WaitPolicy::Try if queue.ahead_of_next(acquire.mode) > 0 => {
                let holders = match queue.kind {
                    QueueKind::Barrier => queue.waiters(),
                    QueueKind::Election | QueueKind::Lock => queue.holders(),
                };
                Err(Refusal::LockHeld { holders: self.entries(&holders) })
            }
            WaitPolicy::Try | WaitPolicy::Wait => Ok(()),
        }
    }

    fn acquired(
        &self,
        name: &QueueName,
        lease: LeaseId,
        token: Token,
        effects: &Effects,
    ) -> Outcome {
        let position = self.place(name, token).expect("callers pass a place that exists");
        Outcome::Acquired {
            lease,
            token,
            ahead: position.ahead,
            revision: self.revision_after(effects),
        }
    }

    /// Applies `Operation::Release`.
    pub(super) fn release(
        &mut self,
        name: &QueueName,
        token: Token,
        effects: &mut Effects,
    ) -> Outcome {
        let Some(entry) = self.entry_record(name, token) else { return Refusal::NotHeld.into() };
        let lease = entry.lease;
        let key = entry.key.clone();
        if self.is_pinned(lease) {
            return Refusal::LeasePinned.into();
        }

        if self.lease_ending_with(name, token).is_some() {
            self.end_leases(&BTreeSet::from([lease]), effects);
        } else {
            assert!(self.delete_key(&key, effects), "the key of a place does not exist");
        }
        Outcome::Released { revision: self.revision_after(effects) }
    }

    /// Returns the lease that the release of this queue entry would end. The caller's own lease
    /// stays, and so does one on which another queue entry relies.
    pub fn lease_ending_with(&self, name: &QueueName, token: Token) -> Option<&Lease> {
        let entry = self.entry_record(name, token)?;
        let lease = self.lease(entry.lease).filter(|lease| lease.owned_by_place)?;
        let ends = if !Feature::KeepsOtherLocks.is_in(self.format) {
            true
        } else if lease.kind() == LeaseKind::Candidate {
            self.candidate_of(lease)?.token == token
        } else {
            lease.keys.iter().all(|key| *key == entry.key || parse_queue_key(key).is_none())
        };
        ends.then_some(lease)
    }

    /// Applies `Operation::CancelWait`.
    pub(super) fn cancel_wait(
        &mut self,
        name: &QueueName,
        token: Token,
        effects: &mut Effects,
    ) -> Outcome {
        match self.place(name, token) {
            // The request was granted before the timeout reached the log, so the caller keeps it.
            Some(position) if position.ahead == 0 => Outcome::Done { revision: self.revision },
            _ => self.release(name, token, effects),
        }
    }

    /// Applies `Operation::Proclaim`. The key keeps its create revision, which is the token.
    pub(super) fn proclaim(
        &mut self,
        name: &Bytes,
        token: Token,
        value: &Bytes,
        effects: &mut Effects,
    ) -> Outcome {
        let name = QueueName { kind: QueueKind::Election, name: name.clone() };
        let Some(entry) = self.entry_record(&name, token) else { return Refusal::NotHeld.into() };
        let lease = entry.lease;
        let key = entry.key.clone();

        let (create_revision, version) = self.set_key(&key, value, Some(lease), effects);
        assert!(create_revision.get() == token.get(), "a proclamation changed token {token}");
        Outcome::Put { revision: self.revision_after(effects), create_revision, version }
    }

    /// Updates the queues after a key has changed. No other code adds or removes a queue entry.
    pub(super) fn update_queues(
        &mut self,
        record: &Record,
        kind: EventKind,
        previous: Option<&Record>,
        effects: &mut Effects,
    ) {
        let before = previous.and_then(place_of);
        let after = match kind {
            EventKind::Put => place_of(record),
            EventKind::Delete => None,
        };
        let Some((name, entry)) = before.as_ref().or(after.as_ref()) else { return };
        let uid = self.leases.find(entry.lease).map_or(0, |lease| lease.uid);
        let removed = if before.is_some() { previous } else { None };
        let added = after.is_some().then_some(record);
        let name = name.clone();

        // `acquire` has opened the queue with its slots before. A queue entry that was written by a
        // plain put, which the API refuses, opens a queue with one slot.
        self.open_queue(&name, 1);
        let queue = self.queues.get_mut(&name).expect("the queue was opened above");
        let mut left = None;
        let mut new_holders = Vec::new();
        match (before, after) {
            (Some((_, before)), Some((_, after))) if before.token == after.token => {
                queue.update(&before, after);
            }
            // An entry that gets a new token leaves, and enters at the end.
            (before, after) => {
                if let Some((_, entry)) = before {
                    new_holders = queue.leave(&entry);
                    effects.affected.extend(new_holders.iter().map(|&(_, lease)| lease));
                    effects.affected.push(entry.lease);
                    left = Some((entry.token, entry.lease));
                }
                if let Some((_, entry)) = after {
                    queue.enter(entry);
                }
            }
        }
        self.queue_usage.count(&name, queue, uid, removed, added);

        // The history records the end of the old holder before the start of the next one.
        let is_empty = queue.len() == 0;
        let holder = queue.last_holder().map(|entry| (entry.token, entry.lease));
        if let Some((token, lease)) = left {
            self.hold_ended(token, lease, effects);
            self.forget_repeated_acquire(token);
            self.forget_late_holder(token);
        }
        for (token, lease) in new_holders {
            self.note_turn(token);
            if self.lease(lease).is_some_and(|lease| lease.early_claim.is_some()) {
                effects.turns.push((name.clone(), token));
            }
        }
        if let Some((token, lease)) = holder {
            self.hold_began(&name, token, lease, effects);
        }

        if is_empty {
            self.close_queue(&name);
        }
        effects.queues.insert(name);
    }

    fn open_queue(&mut self, name: &QueueName, slots: u32) {
        if !self.queues.contains_key(name) {
            // The name is a slice of the whole command, which must not stay in memory.
            let name = &QueueName { name: Bytes::copy_from_slice(&name.name), ..*name };
            self.queues.insert(name.clone(), Queue::new(name.kind, slots));
            self.digest.add(queue_hash(name, slots));
            self.unsaved.create(RowKey::Queue(name.clone()), Row::Queue { slots });
        }
    }

    fn close_queue(&mut self, name: &QueueName) {
        let queue = self.queues.remove(name).expect("only a queue that was found is closed");
        assert!(queue.len() == 0, "{name:?} is closed with {} places", queue.len());
        self.digest.subtract(queue_hash(name, queue.slots));
        self.unsaved.remove(RowKey::Queue(name.clone()));
    }

    fn entry_record(&self, name: &QueueName, token: Token) -> Option<&EntryRecord> {
        let queue = self.queues.get(name)?;
        queue.rank(token).map(|rank| &queue.entries[rank])
    }

    /// Returns true if there is a queue entry with this token, and it was neither granted nor
    /// released. Costs only a binary search, while [`place`](Self::place) walks over shared queue
    /// entries.
    pub fn is_waiting(&self, name: &QueueName, token: Token) -> bool {
        let Some(queue) = self.queues.get(name) else { return false };
        queue.rank(token).is_some_and(|rank| match queue.entries[rank].mode {
            Mode::Shared if queue.slots == 1 => rank >= queue.shared_at_head,
            _ => queue.ahead(rank) > 0,
        })
    }

    /// Returns how many waiters are before a queue entry. Zero if it holds, or does not exist.
    pub fn waiters_before(&self, name: &QueueName, token: Token) -> usize {
        let Some(queue) = self.queues.get(name) else { return 0 };
        queue.rank(token).map_or(0, |rank| rank.saturating_sub(queue.holder_count()))
    }

    /// Returns the lease of the queue entry with this token, if there is one.
    pub fn entry_lease(&self, name: &QueueName, token: Token) -> Option<&Lease> {
        self.lease(self.entry_record(name, token)?.lease)
    }

    /// Returns the position of the queue entry with this token, if there is one.
    pub fn place(&self, name: &QueueName, token: Token) -> Option<QueuePosition> {
        let queue = self.queues.get(name)?;
        let rank = queue.rank(token)?;
        let EntryRecord { lease, released, .. } = queue.entries[rank];
        Some(QueuePosition { ahead: queue.ahead(rank), lease, released })
    }

    /// Returns the number of queue entries in a lock, election or barrier: holders and waiters
    /// together.
    pub fn queue_length(&self, name: &QueueName) -> usize {
        self.queues.get(name).map_or(0, |queue| queue.entries.len())
    }

    /// Returns the holders and waiters of a lock, election or barrier. `None` if it has no entries.
    /// Late holders count as holders here, but not in [`listed_queue`](Self::listed_queue).
    pub fn queue(&self, name: &QueueName) -> Option<QueueView> {
        let queue = self.queues.get(name)?;
        let holders = self.entries(&queue.holders());
        let waiters = self.entries(&queue.waiters());
        Some(QueueView { queue: name.clone(), slots: queue.slots, holders, waiters })
    }

    /// Returns the holders of a lock or an election, or the released queue entries of a barrier.
    /// Unlike [`queue`](Self::queue), this does not look at all that wait.
    pub fn holders(&self, name: &QueueName) -> Vec<QueueEntry> {
        self.queues.get(name).map(|queue| self.entries(&queue.holders())).unwrap_or_default()
    }

    /// Returns the names of all queues of a kind that have entries, in byte order.
    pub fn queues(&self, kind: QueueKind) -> impl Iterator<Item = QueueName> {
        self.queues_from(QueueName { kind, name: Bytes::new() })
    }

    /// The same without the names before `first`.
    pub fn queues_from(&self, first: QueueName) -> impl Iterator<Item = QueueName> {
        let kind = first.kind;
        let names = self.queues.range(first..).map(|(name, _)| name.clone());
        names.take_while(move |name| name.kind == kind)
    }

    fn entries(&self, records: &[&EntryRecord]) -> Vec<QueueEntry> {
        records.iter().map(|record| self.entry(record)).collect()
    }

    fn entry(&self, record: &EntryRecord) -> QueueEntry {
        let &EntryRecord { token, lease, mode, ref key, .. } = record;
        let (_, content) = self.keys.content(key).expect("a place is a key that exists");
        QueueEntry { token, lease, mode, value: content.value.clone() }
    }
}

/// Returns the queue entry that a record represents, and its queue. `None` if the record is not a
/// queue entry.
pub(super) fn place_of(record: &Record) -> Option<(QueueName, EntryRecord)> {
    if !is_reserved(&record.key) {
        return None;
    }

    let (name, lease, mode) = parse_queue_key(&record.key)?;
    let entry = EntryRecord {
        token: Token(record.create_revision.get()),
        lease,
        key: record.key.clone(),
        mode,
        released: release_revision(name.kind, record),
    };

    // A key that is not attached to the lease in its name would not end with that lease.
    (record.lease == Some(lease)).then_some((name, entry))
}
