//! Checks locks, semaphores, elections and barriers in the order of the log:
//!
//! - Tokens increase, and a lock has no more holders than slots, unless they share it.
//! - Queue entries are granted in the order of the queue.
//! - No queue entry belongs to a lease that has ended.
//! - An expiry that a deposed leader decided ends no lease.
//! - A write that names a token is applied if and only if that token holds. A waiter from before
//!   a rise or a new epoch holds only with a new token.
//! - A barrier releases all its waiters in one revision, as soon as enough of them wait.
//!
//! This check uses only the events of the log. `holder_exclusive.rs` checks what lock holders were
//! promised.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorumd_base::{Feature, LeaseId, Revision, Token};
use quorumd_engine::raft::Entry;
use quorumd_engine::state::{
    Applied, Command, EventKind, Lease, LeaseChange, Operation, Outcome, QueueKind, QueueName,
    Record, Refusal, StateMachine, queue_prefix,
};

/// All entries in all queues.
#[derive(Debug, Default)]
pub struct LockOrder {
    queues: BTreeMap<Bytes, Queue>,
    /// The keys attached to each lease.
    leases: BTreeMap<LeaseId, BTreeSet<Bytes>>,
    /// The candidates and timed locks that had to wait, and have not been granted since.
    unclaimed: BTreeSet<Token>,
    /// The waiters whose turn has come with a token from before a rise or a new epoch.
    late: BTreeSet<Token>,
    /// The revision of the last rise.
    risen_to: Revision,
}

#[derive(Debug, Default)]
struct Queue {
    slots: u32,
    places: Vec<SeenPlace>,
    last: Token,
    /// The entries that were waiting after the last change.
    waiters: BTreeSet<Token>,
}

/// An entry in a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct SeenPlace {
    token: Token,
    lease: LeaseId,
    shared: bool,
    /// Revision at which a barrier released this queue entry.
    released: Option<Revision>,
}

impl SeenPlace {
    fn of(record: &Record) -> Self {
        let ready = record.key.starts_with(b"_barriers/") && record.value == "ready";
        Self {
            token: Token(record.create_revision.get()),
            lease: record.lease.expect("a place ends with its lease"),
            shared: record.key.ends_with(b".shared"),
            released: ready.then_some(record.mod_revision),
        }
    }
}

impl Queue {
    fn ahead(&self, kind: QueueKind, token: Token) -> Option<u64> {
        let rank = self.places.iter().position(|place| place.token == token)?;
        let place = self.places[rank];
        let waiting = self.places.iter().filter(|place| place.released.is_none()).count();
        Some(match kind {
            QueueKind::Barrier if place.released.is_some() => 0,
            QueueKind::Barrier => u64::from(self.slots).saturating_sub(waiting as u64),
            _ if place.shared => {
                let before = self.places[..rank].iter().rposition(|place| !place.shared);
                before.map_or(0, |last| last as u64 + 1)
            }
            _ => (rank as u64 + 1).saturating_sub(u64::from(self.slots)),
        })
    }

    fn holders(&self, kind: QueueKind) -> Vec<SeenPlace> {
        let holds = |place: &&SeenPlace| self.ahead(kind, place.token) == Some(0);
        self.places.iter().filter(holds).copied().collect()
    }
}

/// Returns true if the token is from before the last rise, or from an earlier epoch.
fn is_too_low(token: Token, risen_to: Revision, machine: &StateMachine) -> bool {
    Feature::RequeuedWaiters.is_in(machine.format())
        && (token.get() <= risen_to.get() || machine.is_outdated(token))
}

fn is_place(key: &[u8]) -> bool {
    [&b"_locks/"[..], b"_elections/", b"_barriers/"].iter().any(|prefix| key.starts_with(prefix))
}

fn queue_of(key: &Bytes) -> Bytes {
    let end = key.iter().rposition(|&byte| byte == b'/').map_or(0, |at| at + 1);
    key.slice(..end)
}

impl LockOrder {
    /// Checks an entry that was applied by the code under test. `machine` is the state afterwards.
    pub fn applied(
        &mut self,
        entry: &Entry,
        command: &Command,
        applied: &Applied,
        machine: &StateMachine,
    ) {
        self.check_expiry(entry, command, applied);
        self.check_fence(entry, command, applied);
        self.follow_claims(command, applied, machine);
        let joined = match &command.operation {
            Operation::Acquire(acquire) | Operation::AcquireTimed { acquire, .. } => {
                Some((queue_prefix(&acquire.queue), acquire.slots))
            }
            Operation::Lead(candidacy) => Some((queue_prefix(&candidacy.queue()), 1)),
            _ => None,
        };
        if let (Some((prefix, slots)), Outcome::Acquired { .. }) = (joined, &applied.outcome) {
            let queue = self.queues.entry(prefix).or_default();
            if queue.places.is_empty() {
                queue.slots = slots.max(1);
            }
        }
        for change in &applied.leases {
            if let LeaseChange::Began(lease) = change {
                self.leases.entry(*lease).or_default();
            }
        }
        for event in applied.events.iter().flat_map(|events| &events.events) {
            if let Some(previous) = &event.previous
                && let Some(keys) = previous.lease.and_then(|lease| self.leases.get_mut(&lease))
            {
                keys.remove(&previous.key);
            }
            if let Some(lease) = event.record.lease {
                let keys = self.leases.get_mut(&lease);
                crate::ensure!(keys.is_some(), "lease_keys", "{lease} does not exist: {event:?}");
                let key = event.record.key.clone();
                keys.map(|keys| keys.insert(key)).unwrap_or_default();
            }
            self.follow(event);
        }
        for change in &applied.leases {
            let LeaseChange::Ended(lease) = change else { continue };
            let left = self.leases.remove(lease).unwrap_or_default();
            crate::ensure!(
                left.is_empty(),
                "no_grant_to_the_dead",
                "lease {lease} ends at {}, but its keys {left:?} remain",
                entry.index
            );
        }
        self.follow_turns(command, applied, machine);
        self.check_queues(applied, machine);
    }

    fn follow_turns(&mut self, command: &Command, applied: &Applied, machine: &StateMachine) {
        if let Operation::Rise { revision } = command.operation
            && revision == machine.revision()
        {
            self.risen_to = revision;
        }
        let is_too_low = |token: &Token| is_too_low(*token, self.risen_to, machine);
        for name in applied.queues.iter().filter(|name| name.kind != QueueKind::Barrier) {
            let Some(queue) = self.queues.get_mut(&queue_prefix(name)) else { continue };
            let (holders, waiters): (BTreeSet<_>, _) = (queue.places.iter().map(|it| it.token))
                .partition(|&token| queue.ahead(name.kind, token) == Some(0));
            self.late.extend(holders.intersection(&queue.waiters).copied().filter(is_too_low));
            queue.waiters = waiters;
        }
    }

    fn check_fence(&self, entry: &Entry, command: &Command, applied: &Applied) {
        let holds = command.fence.as_ref().is_none_or(|fence| {
            let queue = self.queues.get(&queue_prefix(&fence.queue));
            queue.and_then(|queue| queue.ahead(fence.queue.kind, fence.token)) == Some(0)
                && !self.unclaimed.contains(&fence.token)
                && !self.late.contains(&fence.token)
        });
        let is_refused = applied.outcome == Outcome::Refused(Refusal::Fenced);
        crate::ensure!(
            if holds { !is_refused } else { applied.events.is_none() },
            "fenced_write",
            "{} under {:?} is {:?}; the token holds: {holds}",
            entry.index,
            command.fence,
            applied.outcome
        );
    }

    fn follow_claims(&mut self, command: &Command, applied: &Applied, machine: &StateMachine) {
        // Nothing is granted with a token that is too low, or after an operator's takeover.
        let may_be_granted = |lease, token| {
            !is_too_low(token, self.risen_to, machine)
                && !machine.lease(lease).is_some_and(Lease::is_taken_over)
        };
        for &(lease, _) in &applied.early_claims {
            let (queue, token) = machine.timed_lock_of(lease).expect("it was claimed");
            let is_due = may_be_granted(lease, token) && !machine.is_waiting(&queue, token);
            let is_first = self.unclaimed.remove(&token);
            crate::ensure!(is_due && is_first, "early_claim", "{token} is claimed out of turn");
        }

        let Outcome::Acquired { lease, token, ahead, .. } = applied.outcome else { return };
        match command.operation {
            Operation::Claim(_) | Operation::Lead(_)
                if ahead == 0 && may_be_granted(lease, token) =>
            {
                self.unclaimed.remove(&token);
            }
            Operation::AcquireTimed { .. } | Operation::Lead(_)
                if ahead > 0 && applied.events.is_some() =>
            {
                self.unclaimed.insert(token);
            }
            _ => {}
        }
    }

    fn check_expiry(&self, entry: &Entry, command: &Command, applied: &Applied) {
        let Operation::ExpireLeases { term, .. } = &command.operation else { return };
        crate::ensure!(
            *term == entry.term || applied.leases.is_empty(),
            "fenced_expiry",
            "{} was decided in term {term} and ends {:?} in term {}",
            entry.index,
            applied.leases,
            entry.term
        );
    }

    fn follow(&mut self, event: &quorumd_engine::state::Event) {
        let key = &event.record.key;
        if !is_place(key) {
            return;
        }
        let queue = self.queues.entry(queue_of(key)).or_default();
        match (event.kind, &event.previous) {
            (EventKind::Put, previous) if event.record.version == 1 => {
                // An entry with a new token is the last one, like any new entry.
                let former = previous.as_ref().map(|record| Token(record.create_revision.get()));
                queue.places.retain(|place| Some(place.token) != former);

                let token = Token(event.record.create_revision.get());
                crate::ensure!(
                    token > queue.last,
                    "token_increases",
                    "{key:?} gets {token} after {}",
                    queue.last
                );
                queue.last = token;
                queue.places.push(SeenPlace::of(&event.record));

                // A new token grants nothing, so a waiter must still claim its turn.
                if former.is_some_and(|former| self.unclaimed.remove(&former)) {
                    self.unclaimed.insert(token);
                }
            }
            (EventKind::Put, _) => {
                let seen = SeenPlace::of(&event.record);
                let places = queue.places.iter_mut().filter(|place| place.token == seen.token);
                places.for_each(|place| *place = seen);
            }
            (EventKind::Delete, previous) => {
                let token = previous.as_ref().map(|record| Token(record.create_revision.get()));
                queue.places.retain(|place| Some(place.token) != token);
            }
        }
    }

    fn check_queues(&self, applied: &Applied, machine: &StateMachine) {
        for name in &applied.queues {
            let Some(queue) = self.queues.get(&queue_prefix(name)) else { continue };
            let view = machine.queue(name);
            let tokens = |places: &[quorumd_engine::state::QueueEntry]| {
                places.iter().map(|place| (place.token, place.lease)).collect::<Vec<_>>()
            };
            let (holders, waiters) = view
                .as_ref()
                .map(|it| (tokens(&it.holders), tokens(&it.waiters)))
                .unwrap_or_default();
            let expected = |places: &[SeenPlace]| {
                places.iter().map(|place| (place.token, place.lease)).collect::<Vec<_>>()
            };
            crate::ensure!(
                holders == expected(&queue.holders(name.kind))
                    && [holders, waiters].concat() == expected(&queue.places),
                "lock_order",
                "{name:?} of {} slots is {view:?}, should be {:?}",
                queue.slots,
                queue.places
            );
            for &SeenPlace { token, lease, released, .. } in &queue.places {
                let place = machine.place(name, token);
                let ahead = queue.ahead(name.kind, token);
                let as_seen = |it: quorumd_engine::state::QueuePosition| {
                    Some(it.ahead) == ahead && it.lease == lease && it.released == released
                };
                crate::ensure!(
                    place.is_some_and(as_seen),
                    "lock_order",
                    "{name:?}: the place of {token} is {place:?}, should have {ahead:?} ahead"
                );
            }
            if name.kind == QueueKind::Barrier {
                check_barrier(name, queue, machine.revision());
            }
        }
    }
}

/// Checks a barrier that has changed at revision `now`.
fn check_barrier(name: &QueueName, queue: &Queue, now: Revision) {
    let waiting = queue.places.iter().filter(|place| place.released.is_none()).count();
    let released_now = queue.places.iter().filter(|place| place.released == Some(now)).count();
    crate::ensure!(
        waiting < queue.slots as usize
            && (released_now == 0 || (released_now, waiting) == (queue.slots as usize, 0)),
        "barrier_together",
        "{name:?} for {}: {released_now} are released at {now}, {waiting} wait",
        queue.slots
    );
}
