//! The leader's side of replication: appends entries, counts acknowledgements, commits, sends
//! heartbeats.
//!
//! `progress` tracks how far each member is and whether it may get more, `sending` chooses what to
//! send, and `read` handles rounds of reads.

use std::collections::BTreeMap;

use quorumd_base::{Index, NodeId, mutant};

use super::progress::{Overdue, PeerProgress};
use super::read::Rounds;
use super::roles::{Leader, State};
use super::sending::LearnerSchedule;
use super::urgency::{DueEntries, Urgency};
use super::{AppendRejection, Body, Entry, Payload, Raft, change, quorum};

impl Leader {
    /// Creates a leader whose first own entry will have the index `term_start`.
    pub(super) fn new(raft: &Raft, term_start: Index) -> Self {
        let last = term_start.previous();
        let removed = change::removed_members(raft);
        let members = raft.membership().members().keys().filter(|node| **node != raft.node);
        let nodes = members.chain(removed.keys());
        let progress: BTreeMap<NodeId, PeerProgress> =
            nodes.map(|node| (*node, raft.new_progress(*node, term_start))).collect();
        Leader {
            progress,
            removed,
            transfer: None,
            next_transfer_at: raft.now,
            learner_schedule: LearnerSchedule::new(raft.now),
            due_entries: DueEntries::up_to(term_start),
            heartbeat_at: raft.now + raft.options.heartbeat_interval,
            term_start,
            uncommitted_bytes: raft.log.bytes_between(raft.commit, last),
            rounds: Rounds::default(),
            dirty: true,
        }
    }
}

impl Raft {
    /// Creates the progress of a node that is tracked from the leader's entry `next` on. A node
    /// without a vote starts at the commit index, because it receives only committed entries.
    pub(super) fn new_progress(&self, node: NodeId, next: Index) -> PeerProgress {
        let voter = self.membership().is_voter(node);
        PeerProgress::new(if voter { next } else { self.commit.next() }, self.now)
    }

    /// Appends an entry to the leader's log. The next `Ready` sends it.
    pub(super) fn append_own(&mut self, payload: Payload, urgency: Urgency) {
        let entry = Entry { term: self.term, index: self.log.last_index().next(), payload };
        let State::Leader(leader) = &mut self.state else {
            panic!("node {} appends entry {} but does not lead", self.node, entry.index)
        };
        leader.due_entries.appended(entry.index, urgency);
        leader.uncommitted_bytes += entry.size_bytes() as u64;
        leader.dirty = true;
        self.log.append(entry);
    }

    /// Processes an acknowledgement: `from` holds everything up to `matched`, durably.
    pub(super) fn append_accepted(&mut self, from: NodeId, matched: Index) {
        let now = self.now;
        let last = self.log.last_index();
        let start = self.log.start_index();
        let commit = self.commit;
        let Some(peer_progress) = self.peer_progress(from) else { return };
        peer_progress.last_contact(now);

        // A member cannot have received more than this leader's log contains.
        if matched > last || !peer_progress.accepted(matched, start, now) {
            return;
        }
        peer_progress.compare_with(commit);

        // A dirty leader checks every member for entries to send. With hundreds of learners, that
        // is too much work for each acknowledgement.
        if peer_progress.needs_append(last, commit) {
            self.set_dirty();
        }

        self.advance_commit();
        self.request_campaign(from);
        self.forget_removed();
    }

    /// Processes a rejection: the append after `rejection.prev_index` did not fit the log of
    /// `from`.
    pub(super) fn append_rejected(&mut self, from: NodeId, rejection: AppendRejection) {
        let now = self.now;
        let last = self.log.last_index();
        let AppendRejection { prev_index, hint_index, hint_term, .. } = rejection;
        let hint = self.log.last_possible_agreement(hint_index.min(prev_index), hint_term);
        let Some(peer_progress) = self.peer_progress(from) else { return };
        peer_progress.last_contact(now);
        mutant!(RejectionCounts, peer_progress.accepted(prev_index.min(last), Index(0), now));
        // The leader never sends an append after an entry that its log lacks.
        if prev_index <= last && peer_progress.rejected(prev_index, hint) {
            self.set_dirty();
        }
    }

    /// Processes a response to the heartbeat of `round`: `from` still follows this leader.
    pub(super) fn heartbeat_response(&mut self, from: NodeId, round: u64, last_index: Index) {
        let now = self.now;
        let State::Leader(leader) = &mut self.state else { return };
        let Some(peer_progress) = leader.progress.get_mut(&from) else { return };
        peer_progress.last_contact(now);
        let overdue = peer_progress.heartbeat_acknowledged(last_index, now, &self.options);
        let last_sent = peer_progress.next().previous();
        if overdue == Some(Overdue::Probe) {
            leader.dirty = true;
        }

        // A member that was silent was not listed as needing a snapshot. The next `Ready` lists it
        // now.
        if peer_progress.needs_snapshot(&self.log) && peer_progress.snapshot_index().is_none() {
            leader.dirty = true;
        }

        if overdue == Some(Overdue::Appends) {
            self.probe_arrival(from, last_sent);
        }
        self.record_round_response(from, round);
        self.request_campaign(from);
    }

    /// Sends an empty append after the entry `prev_index`. It stays behind the appends in flight,
    /// so the member rejects it only if one of them was lost. Repeating the entries instead would
    /// jam a slow link, which would make the next appends late too.
    fn probe_arrival(&mut self, member: NodeId, prev_index: Index) {
        // Without this entry in the log, the member gets a snapshot.
        let Some(prev_term) = self.log.term_at(prev_index) else { return };
        let entries = Vec::new();
        let commit = self.commit;
        self.send(member, Body::AppendRequest { prev_index, prev_term, entries, commit });
    }

    /// Sends the heartbeats that are due. Steps down instead if a quorum has been silent for an
    /// election timeout: such a leader cannot commit anything, and keeps clients and voters from
    /// another leader.
    pub(super) fn heartbeat_due(&mut self) {
        if !self.has_quorum_contact() {
            self.become_follower(self.term, None);
            // Voters that still hear this node learn from its campaign that it has stepped down.
            self.campaign_soon();
            return;
        }

        let now = self.now;
        let interval = self.options.heartbeat_interval;
        let timeout = self.options.member_timeout();
        let State::Leader(leader) = &mut self.state else { return };

        // The next heartbeat follows the schedule and not the time of this call, or delays would
        // add up.
        let scheduled = leader.heartbeat_at + interval;
        leader.heartbeat_at = if scheduled > now { scheduled } else { now + interval };

        for peer_progress in leader.progress.values_mut() {
            if !peer_progress.is_active(now, timeout) {
                peer_progress.stop_replicating(now);
            }
        }

        let round = leader.rounds.current_number();
        self.all_matched = self.matched_by_all();
        let nodes = self.heartbeat_receivers();
        self.send_heartbeats(&nodes, round);
        self.forget_removed();
        self.complete_joint_change();
    }

    /// Sends a heartbeat of `round` to each of `nodes` but this one.
    pub(super) fn send_heartbeats(&mut self, nodes: &[NodeId], round: u64) {
        let all_matched = self.all_matched;
        for node in nodes {
            let commit = self.commit;
            let Some(peer_progress) = self.peer_progress(*node) else { continue };

            // Beyond `matched`, the member may have other entries, which it must not commit.
            let commit = commit.min(peer_progress.matched());
            mutant!(HeartbeatCommitsUnmatched, let commit = self.commit);
            self.send(*node, Body::Heartbeat { commit, round, all_matched });
        }
    }

    /// Returns the index up to which every member is known to hold the log. A leader computes it
    /// from acknowledgements, other nodes receive it with heartbeats. It never decreases.
    pub(super) fn matched_by_all(&self) -> Index {
        let State::Leader(leader) = &self.state else { return self.all_matched };
        let members = leader.progress.iter().filter(|(node, _)| self.membership().contains(**node));
        let least = members.map(|(_, peer_progress)| peer_progress.matched()).min();
        let own = self.log.durable();
        self.all_matched.max(least.map_or(own, |least| least.min(own)))
    }

    /// Advances the commit index to the last entry that a quorum holds. Only an entry of the
    /// current term is committed by counting; earlier ones commit with it (paper, 5.4.2 and figure
    /// 8). This node counts only for entries that are durable on its own disk (etcd#14370).
    pub(super) fn advance_commit(&mut self) {
        let State::Leader(leader) = &self.state else { return };
        let own = self.log.durable();
        mutant!(LeaderCountsUnwritten, let own = self.log.last_index());
        let node = self.node;
        let quorum_index = quorum::quorum_index(self.membership(), |voter| {
            if voter == node {
                own
            } else {
                leader.progress.get(&voter).map_or(Index(0), PeerProgress::matched)
            }
        });

        let own_term = self.log.term_at(quorum_index) == Some(self.term);
        mutant!(CommitOldTermByCounting, let own_term = true);
        if quorum_index <= self.commit || !own_term {
            return;
        }
        let term_start = leader.term_start;
        mutant!(CommitOldTermByCounting, let term_start = quorum_index);
        assert!(quorum_index >= term_start, "{quorum_index} commits before the term's first entry");

        let bytes = self.log.bytes_between(self.commit, quorum_index);
        self.commit_to(quorum_index);
        let State::Leader(leader) = &mut self.state else { return };
        leader.uncommitted_bytes -= bytes;
        leader.dirty = true;
        self.complete_joint_change();
    }

    pub(super) fn set_dirty(&mut self) {
        if let State::Leader(leader) = &mut self.state {
            leader.dirty = true;
        }
    }

    /// Returns the progress of `member`, if this node leads and tracks that member.
    pub(super) fn peer_progress(&mut self, member: NodeId) -> Option<&mut PeerProgress> {
        match &mut self.state {
            State::Leader(leader) => leader.progress.get_mut(&member),
            _ => None,
        }
    }
}
