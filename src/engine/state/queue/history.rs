//! Remembers who has held each lock and led each election, since when, and why not any more.
//!
//! `mod.rs` reports when a queue entry becomes a holder and when it leaves. Only exclusive holders
//! are recorded, because a single log entry can grant a lock to thousands of shared ones.
//! Barriers have no holders.

use std::collections::{BTreeMap, BTreeSet};

use quorumd_base::{Feature, LeaseId, NodeId, Token, WallMillis, limits};

use crate::state::digest::hold_hash;
use crate::state::machine::Effects;
use crate::state::{
    Author, Bind, Cause, Command, Lease, Operation, QueueKind, QueueName, Row, RowKey,
    StateMachine, TakenOverBy,
};

/// A holder record: the period during which one queue entry held a lock or led an election.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hold {
    /// The token of the queue entry.
    pub token: Token,
    /// The lock or election.
    pub queue: QueueName,
    /// The node whose API created the lease of the queue entry.
    pub node: NodeId,
    /// The process of the lease.
    pub pid: Option<u32>,
    /// The user of the lease.
    pub uid: u32,
    /// The free text of the lease.
    pub info: String,
    /// The stamp of the log entry that granted the lock.
    pub since: WallMillis,
    /// The end. `None` while the lock is held.
    pub end: Option<HoldEnd>,
    /// Why the holder has released it, in the holder's words. Format 3.
    pub cause: String,
}

/// The end of a holder record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HoldEnd {
    /// The stamp of the log entry that removed the queue entry.
    pub at: WallMillis,
    /// The reason.
    pub reason: EndReason,
    /// The clock of the log at that moment, if it differs from `at`. It orders the past holder
    /// records, because a wall clock can be wrong.
    pub log_time: Option<WallMillis>,
}

/// The reason why a holder has lost or released the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EndReason {
    /// A user has taken the lease over. Or another user, or a user on another node, has ended the
    /// lease or released the queue entry.
    Revoked {
        /// The node that received the request.
        node: NodeId,
        /// The user who sent it.
        uid: u32,
    },
    /// The process of the holder has exited, or its connection was closed.
    Exited,
    /// The caller has not sent keepalives for its lease.
    Expired,
    /// The holder has released the queue entry because its work has failed. Format 3.
    Failed,
    /// The node of the holder has not kept its leases alive: it was down or disconnected.
    NodeLost,
    /// The daemon was restarted, and the lease was bound to a connection.
    NodeRestarted,
    /// The user of the lease has released the queue entry, on the same node.
    Released,
}

/// What can end holds in one entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum EndCause {
    Boot,
    #[default]
    Exit,
    Expiry,
    Request {
        node: NodeId,
        uid: u32,
    },
}

impl EndCause {
    pub(crate) fn of(command: &Command, author: &Author) -> Self {
        match (&command.operation, author.cause, author.uid) {
            (Operation::NodeBooted, ..) => Self::Boot,
            (_, Cause::LeaseExpired, _) => Self::Expiry,
            (Operation::Manage(_), _, Some(uid)) | (_, Cause::LeaseEnded, Some(uid)) => {
                Self::Request { node: author.node, uid }
            }
            (_, Cause::LeaseEnded | Cause::Request | Cause::Restore, _) => Self::Exit,
        }
    }

    fn reason(self, lease: &Lease) -> EndReason {
        // However a lease ends after a takeover, the takeover is the reason.
        if let Some(TakenOverBy { node, uid }) = lease.taken_over_by {
            return EndReason::Revoked { node, uid };
        }
        match self {
            Self::Boot => EndReason::NodeRestarted,
            Self::Exit => EndReason::Exited,
            Self::Expiry if lease.bind == Bind::None => EndReason::Expired,
            Self::Expiry => EndReason::NodeLost,
            Self::Request { node, uid } if (node, uid) == (lease.node, lease.uid) => {
                EndReason::Released
            }
            Self::Request { node, uid } => EndReason::Revoked { node, uid },
        }
    }
}

/// A holder record of less than this time is in another [`Group`]. Must be equal on all replicas.
const BRIEF_MILLIS: u64 = 60_000;

/// The past holder records that displace each other. An application that locks a new name for each
/// order fills only its own group, and leaves the failovers of services alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Group {
    kind: QueueKind,
    uid: u32,
    is_brief: bool,
}

impl Group {
    fn of(hold: &Hold, end: HoldEnd) -> Self {
        let is_brief = end.at.0.saturating_sub(hold.since.0) < BRIEF_MILLIS;
        Self { kind: hold.queue.kind, uid: hold.uid, is_brief }
    }
}

/// Past holder records. The first one ended first.
type ByAge = BTreeSet<(WallMillis, Token)>;

fn remove_from<K: Ord>(index: &mut BTreeMap<K, ByAge>, key: &K, record: (WallMillis, Token)) {
    if index.get_mut(key).is_some_and(|records| records.remove(&record) && records.is_empty()) {
        index.remove(key);
    }
}

/// The records of current and past holders.
///
/// - `all` has the exclusive holders of locks, the leaders of elections, and the past holders that
///   are not forgotten.
/// - `past` has exactly the records with an end, at most
///   [`PAST_HOLDS_MAX`](limits::PAST_HOLDS_MAX) in all groups together.
/// - `past_of_queue` has the same, at most
///   [`PAST_HOLDS_OF_QUEUE_MAX`](limits::PAST_HOLDS_OF_QUEUE_MAX) of each queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Holds {
    pub(crate) all: BTreeMap<Token, Hold>,
    past: BTreeMap<Group, ByAge>,
    past_of_queue: BTreeMap<QueueName, ByAge>,
}

impl Holds {
    pub(crate) fn insert(&mut self, hold: Hold) {
        if let Some(end) = hold.end {
            let sort_key = (end.log_time.unwrap_or(end.at), hold.token);
            self.past.entry(Group::of(&hold, end)).or_default().insert(sort_key);
            self.past_of_queue.entry(hold.queue.clone()).or_default().insert(sort_key);
        }
        self.all.insert(hold.token, hold);
    }

    /// Removes the oldest past holder record of this queue if it has too many, or else the oldest
    /// one of the largest group if there are too many in all.
    fn forget_oldest(&mut self, queue: &QueueName, format: u32) -> Option<Hold> {
        let of_queue = self.past_of_queue.get(queue)?;
        let oldest = if of_queue.len() > limits::PAST_HOLDS_OF_QUEUE_MAX {
            *of_queue.first()?
        } else if self.past.values().map(ByAge::len).sum::<usize>() <= limits::PAST_HOLDS_MAX {
            return None;
        } else if Feature::FairHistory.is_in(format) {
            *self.past.values().max_by_key(|group| group.len())?.first()?
        } else {
            *self.past.values().filter_map(ByAge::first).min()?
        };

        let hold = self.all.remove(&oldest.1)?;
        remove_from(&mut self.past, &Group::of(&hold, hold.end?), oldest);
        remove_from(&mut self.past_of_queue, &hold.queue, oldest);
        Some(hold)
    }
}

impl StateMachine {
    /// Returns the open holder record of the queue entry with this token. `None` if the entry is
    /// not a holder, or is shared.
    pub fn hold(&self, token: Token) -> Option<&Hold> {
        self.holds.all.get(&token).filter(|hold| hold.end.is_none())
    }

    /// Returns the holders of locks and elections whose tokens are [outdated](Self::is_outdated).
    /// This reads the queues, because shared holders have no holder record.
    pub fn outdated_holders(&self) -> impl Iterator<Item = (&QueueName, Token)> {
        let old_queues = self.queues.iter().filter(|(name, queue)| {
            name.kind != QueueKind::Barrier
                && queue.entries.front().is_some_and(|first| self.is_outdated(first.token))
        });
        old_queues
            .flat_map(|(name, queue)| queue.holders().into_iter().map(move |it| (name, it.token)))
            .filter(|(_, token)| self.is_outdated(*token))
    }

    /// Returns the records of the past holders of a lock or an election, the newest first.
    pub fn past_holds(&self, queue: &QueueName) -> impl Iterator<Item = &Hold> {
        let past = self.holds.past_of_queue.get(queue).into_iter().flatten();
        past.rev().filter_map(|(_, token)| self.holds.all.get(token))
    }

    /// Notes that a queue entry has become a holder, unless that is known already.
    pub(crate) fn hold_began(
        &mut self,
        queue: &QueueName,
        token: Token,
        lease: LeaseId,
        effects: &mut Effects,
    ) {
        let Some(lease) = self.leases.find(lease) else { return };
        if self.holds.all.contains_key(&token) {
            return;
        }

        let hold = Hold {
            token,
            queue: queue.clone(),
            node: lease.node,
            pid: lease.pid,
            uid: lease.uid,
            info: lease.info.clone(),
            since: effects.wall.unwrap_or(self.wall),
            end: None,
            cause: String::new(),
        };
        effects.holds.insert(token);
        self.store_hold(hold);
    }

    /// Lets the record of a holder continue under its new token.
    pub(super) fn renumber_hold(&mut self, old: Token, token: Token) {
        if let Some(hold) = self.take_hold(old) {
            self.store_hold(Hold { token, ..hold });
        }
    }

    /// Removes the record of a current holder, without leaving that of a past one.
    pub(super) fn take_hold(&mut self, token: Token) -> Option<Hold> {
        let hold = self.holds.all.remove(&token)?;
        self.digest.subtract(hold_hash(&hold));
        self.unsaved.remove(RowKey::Hold(token));
        Some(hold)
    }

    /// Notes that an entry has left its queue, if it was a holder.
    pub(crate) fn hold_ended(&mut self, token: Token, lease: LeaseId, effects: &Effects) {
        if self.hold(token).is_none() {
            return;
        }
        let Some(mut hold) = self.holds.all.remove(&token) else { return };
        self.digest.subtract(hold_hash(&hold));

        // One log entry ends several leases of a host. The next waiter may belong to one of them,
        // and has never held the lock. Nor has a candidate led that was first but did not call, nor
        // an entry that needed a new token.
        let has_missed_turn = Feature::Claims.is_in(self.format)
            && self.leases.find(lease).is_some_and(Lease::awaits_first_step);
        if effects.holds.contains(&token) || has_missed_turn || self.is_late_holder(token) {
            self.unsaved.remove(RowKey::Hold(token));
            return;
        }

        // Only a holder that releases the lock itself can state another reason.
        let mut reason = self.end_reason(lease, effects.cause);
        if let Some((stated, cause)) = &effects.stated_end
            && (reason == EndReason::Released || reason == *stated)
        {
            reason = *stated;
            hold.cause.clone_from(cause);
        }

        let at = effects.wall.unwrap_or(self.wall);
        let log_time = effects.wall.is_some().then_some(self.wall);
        hold.end = Some(HoldEnd { at, reason, log_time });

        let queue = hold.queue.clone();
        self.store_hold(hold);
        if let Some(oldest) = self.holds.forget_oldest(&queue, self.format) {
            self.digest.subtract(hold_hash(&oldest));
            self.unsaved.remove(RowKey::Hold(oldest.token));
        }
    }

    /// Returns why the holder with this lease has left its queue.
    fn end_reason(&self, lease: LeaseId, cause: EndCause) -> EndReason {
        let Some(lease) = self.leases.find(lease) else { return EndReason::Exited };
        let reason = cause.reason(lease);

        // The lease of a connection can expire although its node is back already.
        if reason == EndReason::NodeLost
            && Feature::EndCauses.is_in(self.format)
            && self.has_restarted_since(lease)
        {
            return EndReason::NodeRestarted;
        }
        reason
    }

    /// Returns true if a lease was bound to a connection of a daemon that has started again.
    fn has_restarted_since(&self, lease: &Lease) -> bool {
        lease.bind == Bind::Connection
            && self.requests.get(&lease.node).is_some_and(|requests| requests.boot > lease.boot)
    }

    fn store_hold(&mut self, hold: Hold) {
        self.digest.add(hold_hash(&hold));
        let key = RowKey::Hold(hold.token);
        let row = Row::Hold(hold.clone());
        match hold.end {
            None => self.unsaved.create(key, row),
            Some(_) => self.unsaved.set(key, row),
        }
        self.holds.insert(hold);
    }
}
