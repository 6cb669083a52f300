//! Picks out the applied entries with which a user has stopped or taken over the work of others,
//! or has changed the whole cluster. `server/node/threads/audit.rs` writes them to the journal.

use quorumd_base::{
    DRAINED_KEY, Index, LeaseId, MOVE_PREFIX, NodeId, PAUSE_PREFIX, REBOOT_KEY, RESET_KEY,
    Revision, StageChange, WallMillis,
};

use super::requests::reservations;
use crate::state::{
    Applied, Author, Bind, Cause, Command, Event, Lease, LeaseChange, LeaseUse, Operation, Outcome,
    QueueName, Selection, Stamp, StateMachine, parse_queue_key,
};

/// Who has done what with one entry.
#[derive(Clone, Debug)]
pub struct AuditRecord {
    /// The index of the entry.
    pub index: Index,
    /// The leader's wall clock.
    pub at: WallMillis,
    /// The host that has received the request.
    pub node: NodeId,
    /// The user on that host.
    pub uid: u32,
    /// What the entry has done.
    pub intervention: Intervention,
}

/// What a user has done.
#[derive(Clone, Debug)]
pub enum Intervention {
    /// Compacted the history up to this revision.
    Compacted(Revision),
    /// Changed these records of drains, moves, pauses, reboots or reservations.
    Controlled(Vec<Event>),
    /// Deleted all keys.
    DeletedAll,
    /// What an `Operation::Audit` says.
    Described(String),
    /// Took a step in the maintenance of the service with this election.
    Managed(bytes::Bytes, StageChange),
    /// Restored a backup with this many keys.
    Restored(u64),
    /// Ended these leases or queue entries of others.
    TookOver(Vec<Takeover>),
}

/// A lease or queue entry that somebody other than its holder ends.
#[derive(Clone, Debug)]
pub struct Takeover {
    /// The lease.
    pub lease: LeaseId,
    /// The host of the lease.
    pub node: NodeId,
    /// The user of the lease.
    pub uid: u32,
    /// The queue of the entry, or the first queue of the lease.
    pub queue: Option<QueueName>,
}

/// Returns what a command is about to take from others. Afterwards, the leases are gone.
pub(super) fn takeovers(command: &Command, machine: &StateMachine) -> Vec<Takeover> {
    let takeover = |lease: &Lease, queue: Option<&QueueName>| {
        let author = Author::of(command, machine.wall());
        let is_declared = author.cause == Cause::LeaseEnded && command.uid.is_some();

        // Applications routinely end their unbound leases through whichever host they reach.
        let is_other =
            author.uid? != lease.uid || (author.node != lease.node && lease.bind != Bind::None);
        let first_queue = || lease.keys.iter().find_map(|key| Some(parse_queue_key(key)?.0));
        (is_declared || is_other).then(|| Takeover {
            lease: lease.id,
            node: lease.node,
            uid: lease.uid,
            queue: queue.cloned().or_else(first_queue),
        })
    };

    match (command.operation.lease_use(), &command.operation) {
        (LeaseUse::Leave(queue, token), _) => {
            let lease = machine.entry_lease(queue, token);
            Vec::from_iter(lease.and_then(|lease| takeover(lease, Some(queue))))
        }
        (LeaseUse::Revoke(leases), _) => {
            leases.iter().filter_map(|id| takeover(machine.lease(*id)?, None)).collect()
        }
        (_, Operation::Delete { selection: Selection::Key(key), .. }) => Vec::from_iter(
            parse_queue_key(key)
                .and_then(|(queue, lease, ..)| takeover(machine.lease(lease)?, Some(&queue))),
        ),
        _ => Vec::new(),
    }
}

/// Returns the record of an entry, unless it is routine, was refused, or repeats an earlier one.
pub(super) fn record(
    index: Index,
    stamp: Stamp,
    command: &Command,
    mut takeovers: Vec<Takeover>,
    applied: &Applied,
) -> Option<AuditRecord> {
    let Author { node, uid, at, cause, .. } = Author::of(command, stamp.wall.unwrap_or(stamp.log));
    let uid = uid?;
    let events = applied.events.as_ref().map_or(&[][..], |revision| &revision.events);
    takeovers.retain(|takeover| match command.operation.lease_use() {
        _ if command.operation.is_takeover() && applied.affected.contains(&takeover.lease) => true,
        LeaseUse::Revoke(_) => applied.leases.contains(&LeaseChange::Ended(takeover.lease)),
        _ => !events.is_empty(),
    });

    let intervention = match &command.operation {
        _ if matches!(applied.outcome, Outcome::Duplicate | Outcome::Refused(_)) => return None,
        _ if !takeovers.is_empty() => Intervention::TookOver(takeovers),
        Operation::Audit { action } => Intervention::Described(action.clone()),
        Operation::Compact { .. } if applied.rest.is_none() => {
            Intervention::Compacted(applied.compacted?)
        }
        Operation::FinishRestore { keys, .. } if applied.compacted.is_some() => {
            Intervention::Restored(*keys)
        }
        _ if events.is_empty() || cause != Cause::Request => return None,
        Operation::Delete { selection, .. } if is_everything(selection) => Intervention::DeletedAll,
        Operation::Manage(request) => Intervention::Managed(request.name.clone(), request.step),
        _ if events.iter().any(is_control) => {
            Intervention::Controlled(events.iter().filter(|it| is_control(it)).cloned().collect())
        }
        _ => return None,
    };
    Some(AuditRecord { index, at, node, uid, intervention })
}

fn is_everything(selection: &Selection) -> bool {
    match selection {
        Selection::Key(_) => false,
        Selection::Prefix(prefix) => prefix.is_empty(),
        Selection::Range { start, end } => matches!(start[..], [] | [0]) && end.is_empty(),
    }
}

fn is_control(event: &Event) -> bool {
    let key = &event.record.key;
    let prefixes = [MOVE_PREFIX.as_bytes(), PAUSE_PREFIX.as_bytes(), reservations::PREFIX];
    [DRAINED_KEY, REBOOT_KEY, RESET_KEY].iter().any(|it| key == it)
        || prefixes.iter().any(|it| key.starts_with(it))
}
