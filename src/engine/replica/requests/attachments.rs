//! Remembers the names that accepted requests will attach to leases.
//!
//! To end another node's lease needs the permissions for all its keys and queue entries
//! (`reservations.rs`). The leader's state does not show those whose entries are not applied yet.

use std::collections::BTreeMap;

use quorumd_base::{LeaseId, RequestId};

use super::reservations::{Origin, Permission, Reservations, ended, leases_ended_by, queue};
use crate::state::{Holder, LeaseUse, Operation, StateMachine, Txn, TxnOperation};

/// The attachments of the requests that a leader has accepted, but not applied.
#[derive(Debug, Default)]
pub(super) struct Attachments(BTreeMap<RequestId, Vec<Attachment>>);

#[derive(Debug)]
struct Attachment {
    /// `None` if the same request creates the lease.
    lease: Option<LeaseId>,
    /// What a node needs to remove the key or queue entry again.
    permission: Permission,
}

impl Attachments {
    pub(super) fn insert(&mut self, request: RequestId, operation: &Operation) {
        let attachments = attached_by(operation);
        if !attachments.is_empty() {
            self.0.insert(request, attachments);
        }
    }

    pub(super) fn remove(&mut self, request: &RequestId) {
        self.0.remove(request);
    }

    /// Returns true if the operation may be forbidden once the accepted requests are applied.
    pub(super) fn may_forbid(
        &self,
        origin: Origin<'_>,
        operation: &Operation,
        reservations: &Reservations,
        machine: &StateMachine,
    ) -> bool {
        let ends = |attachment: &Attachment, id: LeaseId| match machine.lease(id) {
            Some(lease) => lease.node != origin.node && attachment.lease == Some(id),
            None => !machine.was_numbered(id) && attachment.lease.is_none_or(|it| it == id),
        };

        leases_ended_by(operation, machine).iter().any(|&id| {
            let mut attachments = self.0.values().flatten();
            attachments.any(|it| ends(it, id) && !reservations.allows(origin, &it.permission))
        })
    }
}

fn attached_by(operation: &Operation) -> Vec<Attachment> {
    let (lease, permission) = match operation.lease_use() {
        LeaseUse::Enter(acquire) => match acquire.holder {
            Holder::Existing(lease) => (Some(lease), queue(&acquire.queue)),
            Holder::New(_) => (None, queue(&acquire.queue)),
        },
        LeaseUse::Lead(candidacy) => (None, queue(&candidacy.queue())),
        LeaseUse::Attach(key, lease) => (Some(lease), ended(key)),
        LeaseUse::Txn(txn) => return attached_in(txn),
        LeaseUse::Claim
        | LeaseUse::Grant
        | LeaseUse::Leave(..)
        | LeaseUse::None
        | LeaseUse::Revoke(_) => return Vec::new(),
    };
    vec![Attachment { lease, permission }]
}

fn attached_in(txn: &Txn) -> Vec<Attachment> {
    let of_one = |operation: &TxnOperation| match operation {
        TxnOperation::Put { key, lease: lease @ Some(_), .. } => {
            vec![Attachment { lease: *lease, permission: ended(key) }]
        }
        TxnOperation::Txn(txn) => attached_in(txn),
        _ => Vec::new(),
    };
    txn.then.iter().chain(&txn.or_else).flat_map(of_one).collect()
}
