//! Holds back a leader's snapshot until other voters have confirmed the leader's state.
//!
//! A snapshot copies a wrong state, and the copy then outvotes the members that are right. So the
//! leader compares digests first (`divergence.rs`). It offers a snapshot when a quorum has the
//! leader's digest at the index of the snapshot or at a later one.
//!
//! No such quorum exists if the cluster needs the receiver for its majority, as when one of three
//! voters is dead. So a voter also gets an unconfirmed snapshot, but only if nothing was committed
//! during the whole wait, and no voter disputes the leader's state.

use quorumd_base::{Index, Instant, NodeId, log};

use crate::replica::Replica;
use crate::wire::SnapshotOffer;

/// The wait for a confirmation, in election timeouts.
const WAIT_TIMEOUTS: u64 = 2;

/// An open snapshot that is not offered yet.
#[derive(Clone, Debug)]
pub(crate) struct HeldOffer {
    pub(super) offer: SnapshotOffer,
    /// The start of the wait, and the commit index at that time.
    since: (Instant, Index),
}

impl Replica {
    /// Starts the wait for the confirmation of a snapshot that was just opened.
    pub(crate) fn hold_offer(&mut self, now: Instant, to: NodeId, offer: SnapshotOffer) {
        self.sender.hold(to, HeldOffer { offer, since: (now, self.raft.commit()) });
    }

    /// Offers the held snapshots that may be sent now, and gives up those that may not.
    pub(crate) fn confirm_snapshots(&mut self, now: Instant) {
        let commit = self.raft.commit();
        let waits = self.leadership.leads && commit < self.raft.last_index();
        let unchanged = self.sender.commit_waits.filter(|&(_, index)| index == commit);
        self.sender.commit_waits = waits.then_some(unchanged.unwrap_or((now, commit)));
        for (to, held) in self.sender.held() {
            if let Some(held) = self.confirm_snapshot(now, to, held) {
                self.sender.hold(to, held);
            }
        }
    }

    /// Returns the snapshot if it has to wait longer.
    fn confirm_snapshot(&mut self, now: Instant, to: NodeId, held: HeldOffer) -> Option<HeldOffer> {
        let timeout = self.options.raft.election_timeout;
        let (index, (since, commit)) = (held.offer.start.index, held.since);

        self.compare_new_digests(now);
        let offer = if self.digests.agreed() >= index {
            Some(held.offer)
        } else if now.since(since) < timeout.times(WAIT_TIMEOUTS) {
            self.start_comparison(now, timeout.divided_by(2));
            return Some(held);
        } else if self.is_state_disputed(now) {
            log::error!(
                member = %to,
                "this member gets no snapshot, because a voter's state differs from the leader's: \
                 compare the keys with `quorumctl get --local`, and stop the node whose data is \
                 wrong"
            );
            None
        } else if self.raft.commit() > commit {
            // A quorum works without the receiver, so its digests will arrive.
            return Some(HeldOffer { since: (now, self.raft.commit()), ..held });
        } else if self.raft.membership().is_voter(to) {
            log::warn!(member = %to, "sending a snapshot that no quorum of voters can confirm");
            Some(held.offer)
        } else {
            None
        };

        let is_stalled =
            self.sender.commit_waits.is_some_and(|(since, _)| now.since(since) >= timeout);
        let is_needed = is_stalled && self.raft.membership().is_voter(to);
        let offer = offer.map(|offer| SnapshotOffer { is_needed, ..offer });

        let steps = self.sender.opened(to, offer, now);
        self.perform_steps(now, steps);
        None
    }
}
