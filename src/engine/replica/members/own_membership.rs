//! Tracks whether this node is a member and which nodes it has links to, and handles the leases of
//! removed hosts.
//!
//! `mod.rs` changes the members. `known_peers.rs` decides which nodes may connect.
//!
//! # A removed node
//!
//! A removed node tells its callers that it was removed, and sends no keepalives. It continues to
//! run, because it may be added again. Its data directory is intact, so it can return as the same
//! incarnation: it still knows all votes and acknowledgements that it ever gave.
//!
//! # The leases of a removed host
//!
//! Holders on a removed host have a lease deadline: until that time, nobody else can acquire what
//! they hold. They may learn of the removal too late, so no lease is revoked early:
//!
//! - The leader no longer confirms the host's keepalives.
//! - Each bound lease expires when its own time to live has passed since the last confirmed
//!   keepalive, as if the host had crashed.
//! - The host lease expires together with the last of them, not after its own longer time to live
//!   (`expiry.rs`). No holder relies on a deadline of the host lease.

use std::collections::BTreeMap;

use quorumd_base::{Index, Instant, NodeId, Term, read_lock, write_lock};

use crate::raft::{Member, Membership};
use crate::replica::core::NEVER;
use crate::replica::requests::reads::Reads;
use crate::replica::{Removal, Replica, RequestError, UnavailableReason};
use crate::state::Bind;

/// This node's membership, and the members that `KnownPeers` and the links last received.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct OwnMembership {
    /// Configurations up to this index are older than this node's membership: see `Genesis::index`.
    pub(crate) joined: Index,
    /// Set when this node has applied a configuration that does not contain it.
    removed: Option<Removal>,
    /// True if former peers report that this node was removed.
    reported_removed: bool,
    /// What `KnownPeers` and the links last received: the index and term of the configuration in
    /// force, which a later leader may replace, and the index of the committed one.
    published_members: Option<(Index, Option<Term>, Index)>,
    /// The number of removed nodes that this leader still had to inform then. They are dropped
    /// without any change of the configuration.
    published_removed: usize,
}

impl OwnMembership {
    pub(crate) fn since(joined: Index) -> Self {
        Self { joined, ..Self::default() }
    }

    /// Returns the removal of this node, or `None` if it is a member.
    pub(crate) fn removal(&self) -> Option<Removal> {
        self.removed.or(self.reported_removed.then_some(Removal { at: None }))
    }
}

impl Replica {
    /// Returns the nodes that this node dials, without itself.
    ///
    /// A voter dials all members, and removed nodes that still have to receive their removal, as
    /// long as they may connect. An election does not let them in again. A node without a vote
    /// dials the voters only: one of them is the leader, and learners never need each other.
    pub fn contacts(&self) -> BTreeMap<NodeId, Member> {
        let memberships = [self.raft.membership(), self.raft.committed_membership().1];
        let has_vote = |node| memberships.iter().any(|members| members.is_voter(node));
        let votes = has_vote(self.node);
        let known_peers = self.known_peers();
        self.raft.contacts_among(|node| (votes || has_vote(node)) && known_peers.knows(node))
    }

    /// Updates `KnownPeers` when the contacts have changed, and publishes the change for the links.
    pub(crate) fn update_contacts(&mut self) {
        let (committed, membership) = self.raft.committed_membership();
        let index = self.raft.membership_index();
        let current = (index, self.raft.term_at(index), committed);
        let is_news = self.own_membership.published_members != Some(current);
        let removed = self.raft.removed_count();
        if is_news || removed < self.own_membership.published_removed {
            self.known_peers().set_members((committed, membership.clone()), self.raft.contacts());
            self.own_membership.published_members = Some(current);
            self.own_membership.published_removed = removed;
            self.published.status = true;
        }
    }

    /// Handles the configuration at `index`, which was just applied.
    pub(crate) fn members_applied(&mut self, now: Instant, index: Index, members: &Membership) {
        self.published.status = true;
        if members.contains(self.node) {
            self.own_membership.reported_removed = false;
            self.own_membership.removed = None;
        } else if index > self.own_membership.joined {
            // The node stays removed at the first such index. Later configurations without it
            // change nothing.
            self.own_membership.removed.get_or_insert(Removal { at: Some(index) });
        }
        self.expire_removed_hosts(now);
    }

    /// Notes whether the peers report that this node was removed.
    pub(crate) fn removal_reported(&mut self, removed: bool) {
        self.own_membership.reported_removed = removed;
    }

    /// Updates the view and responds to all callers when this node was removed. Makes the node
    /// catch up when it was added again.
    pub(crate) fn publish_own_membership(&mut self) {
        let removal = self.own_membership.removal();
        if removal == self.view().removed {
            return;
        }
        write_lock(&self.view).removed = removal;
        self.published.status = true;
        let Some(removal) = removal else {
            // The node is a member again, and must first catch up.
            self.check_caught_up();
            return;
        };
        self.caught_up = false;
        // The ticket `CAUGHT_UP` is used again if the node returns. An old read must not complete
        // it.
        self.reads = Reads::default();
        let error = RequestError::Unavailable(UnavailableReason::Removed(removal));
        for ticket in self.callers.overdue(NEVER) {
            // The response to a sent request is "unknown": this node may never receive its entry.
            self.give_up(ticket, Some(error));
        }
    }

    /// Stops the renewal of host leases whose hosts are no longer members, if this node leads.
    pub(crate) fn expire_removed_hosts(&mut self, now: Instant) {
        let Some(expiry) = &mut self.expiry else { return };
        let members = self.raft.membership();
        let view = read_lock(&self.view);
        let leases = view.machine.leases();
        let left = leases.filter(|lease| lease.bind == Bind::Node && !members.contains(lease.node));
        expiry.set_departed(left.map(|lease| lease.id).collect(), now);
    }
}
