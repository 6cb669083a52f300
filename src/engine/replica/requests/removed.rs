//! Keeps a request from being applied twice, although the state forgets the requests of removed
//! nodes (`state/dedupe.rs`).
//!
//! A node resends a request until it has applied the request's entry. Meanwhile the node may be
//! removed, and even be added again. The leader therefore appends a request only if the state will
//! still know every earlier entry of this request when the new entry is applied. Otherwise the
//! leader refuses the request as if it did not lead, and the node tries again.

use quorumd_base::{Index, NodeId};

use crate::replica::Replica;
use crate::wire::ForwardRefusal;

impl Replica {
    /// Returns true if the state would detect a duplicate among the requests of a node that has
    /// applied the log up to `applied`, if they were appended now.
    pub(crate) fn detects_duplicates(&self, node: NodeId, applied: Index) -> bool {
        let machine = &self.view().machine;
        // A configuration that is not applied yet may drop the record of the node. Waiting for it
        // delays little, because no later entry can be committed before it.
        self.raft.membership_index() <= machine.applied_index()
            && applied >= machine.remembers_requests_since(node)
    }

    /// Refuses the accepted requests that a new configuration has overtaken while they waited to be
    /// appended.
    pub(crate) fn return_outdated_requests(&mut self) {
        let current = self.members_index();
        if std::mem::replace(&mut self.members.accepted_under, current) == current {
            return;
        }
        self.refuse_accepted(ForwardRefusal::NotLeader);
    }
}
