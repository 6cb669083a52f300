//! Lets a member that `lost.rs` has stopped serve again, once a leader has all that it applied.
//!
//! That happens if copies of the voters had reached the member, or if a restore is undone. The
//! member responds to each heartbeat with a fingerprint of its last applied entry. A leader
//! confirms only an entry that is committed and still in its log, and only after a quorum has
//! confirmed that it leads. Without that proof the member stays stopped, and keeps its data.

use quorumd_base::{Index, Instant, NodeId, ReadContext, log};

use super::lost::checksum;
use crate::raft::{Body, Payload};
use crate::replica::core::CAUGHT_UP;
use crate::replica::requests::reads::Reads;
use crate::replica::{Action, Replica};
use crate::wire::{PeerMessage, encode_membership};

impl Replica {
    /// Tells the log up to `index` from that of any other history. Two histories can have the same
    /// empty entry in the same term, so this covers all entries back to the last command. Returns
    /// `None` if one of them is not in the log.
    fn fingerprint(&self, index: Index) -> Option<u32> {
        let mut hasher = crc32fast::Hasher::new();
        for index in (1..=index.get()).rev() {
            let entry = self.raft.entry(Index(index))?;
            hasher.update(&entry.term.get().to_le_bytes());
            hasher.update(&checksum(entry).to_le_bytes());
            match &entry.payload {
                Payload::Command(_) => break,
                Payload::Membership(membership) => hasher.update(&encode_membership(membership)),
                Payload::Empty => {}
            }
        }
        Some(hasher.finalize())
    }

    /// Handles a message on a member that has stopped.
    pub(crate) fn seek_kept_history(&mut self, now: Instant, from: NodeId, message: &PeerMessage) {
        let index = self.raft.commit();
        if !self.may_lead(from) {
            return;
        }

        if *message == (PeerMessage::HistoryKept { index }) {
            self.return_to_history(now, from);
        } else if message.raft().is_some_and(|it| matches!(it.body, Body::Heartbeat { .. }))
            && let Some(fingerprint) = self.fingerprint(index)
        {
            let message = PeerMessage::HistoryQuery { index, fingerprint };
            self.actions.push(Action::Send { to: from, message });
        }
    }

    fn return_to_history(&mut self, now: Instant, leader: NodeId) {
        log::info!("the leader has all entries that this node has applied, so it serves again");
        self.lost_history.own = None;
        self.known_peers().heed_profiles(leader);
        self.published.status = true;

        // No read from before the stop may show that this node has caught up.
        self.caught_up = false;
        self.callers.remove(CAUGHT_UP);
        self.reads = Reads::default();
        self.check_caught_up();
        self.resend_all(now);
    }

    /// Handles a stopped member's question whether this leader has its entry `index`.
    pub(crate) fn receive_history_query(
        &mut self,
        now: Instant,
        from: NodeId,
        index: Index,
        fingerprint: u32,
    ) {
        let has_entry = index <= self.raft.commit() && self.fingerprint(index) == Some(fingerprint);
        if !self.leadership.leads || !has_entry || self.lost_history.returning.contains_key(&from) {
            return;
        }
        let context = self.next_context();
        if self.raft.read(now, context).is_ok() {
            self.lost_history.returning.insert(from, (context, index));
        }
    }

    /// Handles a quorum's confirmation that this node has led since it requested `context`.
    pub(crate) fn confirm_kept_history(&mut self, context: ReadContext) {
        let mut returning = self.lost_history.returning.iter();
        if let Some((&to, &(_, index))) = returning.find(|(_, (it, _))| *it == context) {
            self.lost_history.returning.remove(&to);
            self.send(to, PeerMessage::HistoryKept { index });
        }
    }
}
