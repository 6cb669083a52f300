//! Requests the remaining time of a lease from the leader, because only the leader sees the
//! keepalives of all hosts.
//!
//! No quorum confirms the response, so it is only informational, and not a lease deadline
//! (`deadlines.rs`).

use std::collections::BTreeMap;

use quorumd_base::{Instant, LeaseId, NodeId, Span};

use crate::replica::requests::callers::Callers;
use crate::replica::{Replica, Ticket};
use crate::state::{Outcome, Refusal};
use crate::wire::PeerMessage;

/// The queries from this node's callers that have no response yet.
#[derive(Debug, Default)]
pub(crate) struct LeaseTimes {
    /// By their contexts, which stay the same when they are sent again.
    open: BTreeMap<u64, (Ticket, LeaseId)>,
    unsent: Vec<u64>,
}

impl LeaseTimes {
    /// Queues all questions again, and forgets the callers that have left.
    pub(crate) fn resend(&mut self, callers: &Callers) {
        self.open.retain(|_, (ticket, _)| callers.contains(*ticket));
        self.unsent = self.open.keys().copied().collect();
    }
}

impl Replica {
    pub(crate) fn request_lease_time(&mut self, ticket: Ticket, lease: LeaseId) {
        let context = self.next_context().get();
        self.lease_times.open.insert(context, (ticket, lease));
        self.lease_times.unsent.push(context);
    }

    pub(crate) fn route_lease_times(&mut self, now: Instant) {
        let Some(leader) = self.leadership.leader else { return };
        for context in std::mem::take(&mut self.lease_times.unsent) {
            let Some(&(_, lease)) = self.lease_times.open.get(&context) else { continue };
            match leader == self.node {
                true => self.send_lease_time(now, leader, context, lease),
                false => self.send(leader, PeerMessage::LeaseTime { context, lease }),
            }
        }
    }

    /// Responds to a query, if this node counts the time of leases.
    pub(crate) fn send_lease_time(&mut self, now: Instant, to: NodeId, context: u64, id: LeaseId) {
        let Some(expiry) = &self.expiry else { return };
        let times = &self.leases.times;
        let end = times.get(id).map(|_| expiry.overdue_from(times, &self.view().machine, id));
        let left = end.map(|end| end.since(now));
        match to == self.node {
            true => self.receive_lease_time(context, left),
            false => self.send(to, PeerMessage::LeaseTimeAnswer { context, left }),
        }
    }

    pub(crate) fn receive_lease_time(&mut self, context: u64, left: Option<Span>) {
        let Some((ticket, lease)) = self.lease_times.open.remove(&context) else { return };
        self.respond(
            ticket,
            Ok(left.map_or(Refusal::LeaseNotFound { lease }.into(), Outcome::TimeLeft)),
        );
    }
}
