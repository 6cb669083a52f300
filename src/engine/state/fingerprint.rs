//! Tells a retry from another request that carries the same idempotency key.
//!
//! A fingerprint covers what the caller requests. It leaves out what a retry may change: the
//! calling process, its description, and whether it still has time to wait. The parts of a large
//! request have the fingerprint of the whole.

use super::digest::Hash;
use super::{
    Bind, Command, Compare, CompareField, CompareOp, Condition, Holder, Mode, NewLease, Operation,
    Selection, Txn, TxnOperation,
};

/// Returns the fingerprint of a command, which is never zero. It is short, because millions are
/// in memory, and it only has to detect accidental reuse: `api/` checks what a repeated response
/// reveals.
pub(super) fn fingerprint(command: &Command) -> u32 {
    let kind = Hash::new;
    let hash = match &command.operation {
        // Only the lease of a timed lock is both new and unbound.
        Operation::Acquire(acquire) | Operation::AcquireTimed { acquire, .. } => {
            let hash = kind(1).queue(&acquire.queue).bytes(&acquire.value);
            let hash = hash.word(acquire.slots.into()).word((acquire.mode == Mode::Shared).into());
            match &acquire.holder {
                Holder::Existing(lease) => hash.lease(Some(*lease)),
                Holder::New(lease) => new_lease(hash.lease(None), lease),
            }
        }
        Operation::Compact { revision } => kind(2).word(revision.get()),
        Operation::Delete { selection, condition } => only_if(keys(kind(3), selection), *condition),
        Operation::DeleteRest { selection, .. } => {
            only_if(keys(kind(3), selection), Condition::None)
        }
        Operation::GrantLease(lease) => new_lease(kind(4), lease),
        Operation::Proclaim { name, token, value } => {
            kind(5).bytes(name).word(token.get()).bytes(value)
        }
        Operation::Put { key, value, lease, condition } => {
            only_if(kind(6).bytes(key).bytes(value).lease(*lease), *condition)
        }
        Operation::Release { queue, token, .. } => kind(7).queue(queue).word(token.get()),
        // Callers revoke one lease at a time.
        Operation::RevokeLeases { leases, .. } => kind(8).lease(leases.last().copied()),
        Operation::RevokeWithCause { lease, .. } => kind(8).lease(Some(*lease)),
        Operation::Txn(txn) => transaction(kind(9), txn),
        Operation::FinishRestore { keys, .. } => kind(10).word(*keys),
        Operation::TakeOverEntry { queue, token, .. } => kind(11).queue(queue).word(token.get()),
        Operation::TakeOverLeases { leases, .. } => kind(12).lease(leases.last().copied()),
        // Its key is a tombstone, which an empty transaction stores if there is nothing to end.
        Operation::End { .. } => transaction(kind(9), &Txn::default()),
        // These never carry an idempotency key.
        Operation::AbortRestore { .. }
        | Operation::AdoptLeases { .. }
        | Operation::AnnounceRestart { .. }
        | Operation::Audit { .. }
        | Operation::BeginRestore { .. }
        | Operation::BeginRestoreAt { .. }
        | Operation::BindLease { .. }
        | Operation::CancelWait { .. }
        | Operation::Claim(_)
        | Operation::ExpireLeases { .. }
        | Operation::Forget { .. }
        | Operation::Forgo { .. }
        | Operation::Jump { .. }
        | Operation::Lapse { .. }
        | Operation::GrantChosenLease { .. }
        | Operation::Lead(_)
        | Operation::Manage(_)
        | Operation::NodeBooted
        | Operation::RaiseFormat { .. }
        | Operation::Requeue { .. }
        | Operation::RestoreKeys { .. }
        | Operation::RevokeIdle { .. }
        | Operation::Rise { .. }
        | Operation::StartEpoch { .. }
        | Operation::Withdraw { .. } => kind(0),
    };
    let hash = match &command.fence {
        Some(fence) => hash.queue(&fence.queue).word(fence.token.get()),
        None => hash,
    };
    (hash.end() as u32).max(1)
}

fn new_lease(hash: Hash, lease: &NewLease) -> Hash {
    let hash = hash.word(lease.ttl.as_micros());
    match lease.bind {
        Bind::Connection => hash.word(1),
        Bind::Node => hash.word(2),
        Bind::None => hash.word(3),
        Bind::Restart => hash.word(5),
        // Another process would hold by a lease that ends with the first one.
        Bind::Process => hash.word(4).word(lease.pid.unwrap_or(0).into()),
    }
}

fn keys(hash: Hash, selection: &Selection) -> Hash {
    match selection {
        Selection::Key(key) => hash.word(1).bytes(key),
        Selection::Prefix(prefix) => hash.word(2).bytes(prefix),
        Selection::Range { start, end } => hash.word(3).bytes(start).bytes(end),
    }
}

fn only_if(hash: Hash, condition: Condition) -> Hash {
    match condition {
        Condition::None => hash.word(0),
        Condition::Absent => hash.word(1),
        Condition::ModRevision(revision) => hash.word(2).word(revision.get()),
    }
}

fn transaction(hash: Hash, txn: &Txn) -> Hash {
    let hash = txn.compares.iter().fold(hash.word(txn.compares.len() as u64), comparison);
    let hash = txn.then.iter().fold(hash.word(txn.then.len() as u64), step);
    txn.or_else.iter().fold(hash.word(txn.or_else.len() as u64), step)
}

fn comparison(hash: Hash, compare: &Compare) -> Hash {
    let hash = keys(hash, &compare.keys).word(match compare.op {
        CompareOp::Equal => 1,
        CompareOp::Greater => 2,
        CompareOp::Less => 3,
        CompareOp::NotEqual => 4,
    });
    match &compare.field {
        CompareField::CreateRevision(revision) => hash.word(1).word(revision.get()),
        CompareField::Lease(lease) => hash.word(2).word(lease.get()),
        CompareField::ModRevision(revision) => hash.word(3).word(revision.get()),
        CompareField::Value(value) => hash.word(4).bytes(value),
        CompareField::Version(version) => hash.word(5).word(*version),
    }
}

fn step(hash: Hash, operation: &TxnOperation) -> Hash {
    match operation {
        TxnOperation::Delete(selection) => keys(hash.word(1), selection),
        TxnOperation::Get(selection) => keys(hash.word(2), selection),
        TxnOperation::Put { key, value, lease } => {
            hash.word(3).bytes(key).bytes(value).lease(*lease)
        }
        TxnOperation::Txn(txn) => transaction(hash.word(4), txn),
    }
}
