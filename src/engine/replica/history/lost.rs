//! Finds members that have applied entries which the cluster has lost, and keeps them out of it.
//!
//! Every leader has all committed entries. So each of these observations proves a loss:
//!
//! - The leader's log lacks the entry that a member's hello names as applied. The leader then
//!   exchanges no message with that member, so that its data stays fit for `quorumd recover`. If
//!   the entry could come from a later leader, a quorum must first confirm that there is none.
//! - An append contradicts a committed entry (`raft/follower.rs`).
//! - A read index is below what this node had applied when it requested that index.
//!
//! The first works even if both histories have used the same terms. The others also cover a link
//! that is older than the lost entries.
//!
//! Such a member refuses all requests and ignores its peers, unless a leader turns up that has its
//! entries (`kept.rs`). The others go on, because the operator may have restored the voters on
//! purpose.

use std::collections::BTreeMap;

use quorumd_base::{Index, Instant, NodeId, ReadContext, log};

use crate::raft::{Entry, Payload};
use crate::replica::core::NEVER;
use crate::replica::{Action, Replica, RequestError, UnavailableReason};
use crate::storage::LogBatch;
use crate::wire::{PeerMessage, Position};

/// The first bytes of a command have its time and its request's id, which no history repeats.
const IDENTIFYING_BYTES: usize = 64;

/// What this node knows about lost entries.
#[derive(Debug, Default)]
pub(crate) struct LostHistory {
    /// An entry that this node has applied, and that the cluster has lost.
    pub(crate) own: Option<Index>,
    /// On a leader: the peers whose position is not in its log.
    peers: BTreeMap<NodeId, LostPeer>,
    /// The index in this node's profile.
    claimed: Index,
    /// On a leader: the stopped members whose entry it has, while a quorum confirms that it leads.
    pub(super) returning: BTreeMap<NodeId, (ReadContext, Index)>,
}

#[derive(Debug)]
struct LostPeer {
    position: Position,
    proof: Proof,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Proof {
    Missing,
    /// A quorum was asked under this context whether this node still leads.
    Requested(ReadContext),
    /// The loss is certain, and the peer was told of it on the current link.
    Complete,
}

impl LostHistory {
    /// Returns true if this node must exchange no message with `peer`.
    pub(crate) fn separates_from(&self, peer: NodeId) -> bool {
        self.own.is_some() || self.peers.contains_key(&peer)
    }

    /// Returns the peers that certainly have entries which this leader lacks.
    pub(crate) fn confirmed(&self) -> impl Iterator<Item = (NodeId, Position)> {
        let proven = self.peers.iter().filter(|(_, it)| it.proof == Proof::Complete);
        proven.map(|(node, it)| (*node, it.position))
    }

    /// Returns true if it is not known yet whether a peer has such entries.
    pub(super) fn is_in_doubt(&self) -> bool {
        self.peers.values().any(|peer| peer.proof != Proof::Complete)
    }

    /// Returns true if a peer may have such entries.
    pub(super) fn is_suspected(&self) -> bool {
        !self.peers.is_empty()
    }
}

pub(super) fn checksum(entry: &Entry) -> u32 {
    match &entry.payload {
        Payload::Command(bytes) => crc32fast::hash(&bytes[..bytes.len().min(IDENTIFYING_BYTES)]),
        Payload::Empty | Payload::Membership(_) => 0,
    }
}

impl Replica {
    /// Makes this node's hellos name the last entry that it has applied.
    pub(crate) fn state_position(&mut self) {
        let view = self.view();
        let machine = &view.machine;
        let index = machine.applied_index();
        if index == self.lost_history.claimed {
            return;
        }

        let position = Position {
            index,
            term: machine.applied_term(),
            checksum: self.raft.entry(index).map(checksum),
            epoch: machine.epoch(),
            revision: machine.revision(),
        };
        drop(view);
        self.lost_history.claimed = index;
        self.known_peers().set_position(position);
    }

    /// Compares the hellos of all peers with the log, after the leadership has changed.
    pub(crate) fn compare_histories(&mut self) {
        self.lost_history.peers.clear();
        self.lost_history.returning.clear();
        if self.leadership.leads {
            let peers: Vec<NodeId> = self.known_peers().profiles().keys().copied().collect();
            peers.into_iter().for_each(|peer| self.compare_history(peer));
        }
    }

    /// Compares the last hello of `peer` with the log, if this node leads.
    pub(crate) fn compare_history(&mut self, peer: NodeId) {
        let position =
            self.known_peers().profiles().get(&peer).and_then(|profile| profile.position);
        self.published.status |= self.lost_history.peers.remove(&peer).is_some();
        if let Some(position) = position.filter(|it| self.leadership.leads && self.lacks(it)) {
            self.lost_history.peers.insert(peer, LostPeer { position, proof: Proof::Missing });
        }
    }

    fn lacks(&self, position: &Position) -> bool {
        // Nothing is known about an entry before the start of the log.
        let Some(term) = self.raft.term_at(position.index) else {
            return position.index > self.raft.last_index();
        };
        let checksums = self.raft.entry(position.index).map(checksum).zip(position.checksum);
        term != position.term || checksums.is_some_and(|(own, other)| own != other)
    }

    /// Acts on a loss that Raft has found, and seeks proofs for those that this leader suspects.
    pub(crate) fn notice_lost_history(&mut self, now: Instant) {
        if let Some(index) = self.raft.take_contradicted() {
            self.leave_history(index);
        }

        let unproven = self.lost_history.peers.iter().filter(|(_, it)| it.proof == Proof::Missing);
        for (peer, position) in Vec::from_iter(unproven.map(|(node, it)| (*node, it.position))) {
            if self.no_later_leader_has(&position) {
                self.confirm_loss(peer);
                continue;
            }
            let context = self.next_context();
            if self.raft.read(now, context).is_ok() {
                let proof = Proof::Requested(context);
                self.lost_history.peers.insert(peer, LostPeer { position, proof });
            }
        }
    }

    /// Returns true if an entry that this log lacks cannot come from a successor of this leader,
    /// which has all that is committed here. Such a proof needs no quorum, which may need the peer.
    fn no_later_leader_has(&self, position: &Position) -> bool {
        position.index <= self.raft.commit()
            || position.term == self.raft.term()
            || position.term < self.view().machine.applied_term()
    }

    /// Handles a quorum's confirmation that this node has led since it requested `context`.
    pub(crate) fn leadership_confirmed(&mut self, context: ReadContext) {
        let mut peers = self.lost_history.peers.iter();
        if let Some((&peer, _)) = peers.find(|(_, it)| it.proof == Proof::Requested(context)) {
            self.confirm_loss(peer);
        }
    }

    fn confirm_loss(&mut self, to: NodeId) {
        let Some(peer) = self.lost_history.peers.get_mut(&to) else { return };
        peer.proof = Proof::Complete;
        let message = PeerMessage::HistoryLost { index: peer.position.index };
        self.actions.push(Action::Send { to, message });
        self.published.status = true;
    }

    /// Handles a leader's report that its log lacks the entry `index`.
    pub(crate) fn receive_history_lost(&mut self, from: NodeId, index: Index) {
        if self.may_lead(from) && index <= self.raft.commit() {
            self.leave_history(index);
        }
    }

    /// No learner may stop or revive another node. An unknown peer may be a voter of the other
    /// history.
    pub(super) fn may_lead(&self, peer: NodeId) -> bool {
        let membership = self.raft.membership();
        membership.is_voter(peer) || !membership.contains(peer)
    }

    /// Stops serving, because the cluster has lost the applied entry `index`.
    pub(crate) fn leave_history(&mut self, index: Index) {
        if self.lost_history.own.is_some() {
            return;
        }
        log::error!(
            %index,
            "the cluster has lost committed entries that this node has applied, so this node \
             stops serving; keep its data, and run `quorumctl doctor`"
        );
        self.lost_history.own = Some(index);
        self.published.status = true;

        // The marks may be on disk already, and this node has nothing else to write.
        self.known_peers().discard_recent_profiles();
        let marks = self.known_peers().take_changed_marks();
        self.write_at_once(LogBatch { marks, ..LogBatch::default() });

        let error = RequestError::Unavailable(UnavailableReason::HistoryLost);
        for ticket in self.callers.overdue(NEVER) {
            self.give_up(ticket, Some(error));
        }
    }
}
