//! The follower's side of replication: appends entries where the logs match, truncates its log only
//! at a conflict, and commits only entries that are proved equal.
//!
//! `read` handles reads through a follower.

use quorumd_base::{Index, Instant, NodeId, Term, mutant};

use super::roles::State;
use super::{AppendRejection, Body, Entry, Payload, Raft};

impl Raft {
    /// Accepts `from` as the leader of the current term. Returns false if this node leads the term
    /// itself, or follows another leader in it. A term has only one leader, so such a message is
    /// wrong and is ignored.
    pub(super) fn follow(&mut self, from: NodeId) -> bool {
        self.yielded_at = None;
        self.undecided_until = Instant::ZERO;
        match &mut self.state {
            State::Leader(_) => return false,
            State::Candidate(_) | State::PreCandidate(_) => {
                self.become_follower(self.term, Some(from));
                return true;
            }
            State::Follower(follower) => {
                if follower.leader.is_some_and(|leader| leader != from) {
                    return false;
                }
                follower.leader = Some(from);
                follower.last_contact = Some(self.now);
            }
        }
        self.restart_follower_timer();
        true
    }

    /// Processes an append of the leader `from` (paper, figure 2, AppendEntries).
    pub(super) fn append_request(
        &mut self,
        from: NodeId,
        prev_index: Index,
        prev_term: Term,
        mut entries: Vec<Entry>,
        commit: Index,
    ) {
        let mut prev_index = prev_index;
        let mut prev_term = prev_term;
        let start = self.log.start_index();
        if prev_index < start {
            // Entries that were removed from this log were committed, so the leader has the same
            // ones. Only the rest is compared.
            let covered = start.since(prev_index).min(entries.len() as u64) as usize;
            entries.drain(..covered);
            prev_index = start;
            prev_term = self.log.term_at(start).expect("the term at the start is kept");
        }

        if self.log.term_at(prev_index) != Some(prev_term) {
            if prev_index <= self.commit {
                self.contradicted = Some(prev_index);
            }
            self.reject_append(from, prev_index, prev_term);
            return;
        }

        let matched = prev_index.plus(entries.len() as u64);
        if !self.append_missing(entries) {
            return;
        }

        // Entries after `matched` were not compared, and may differ from the leader's.
        self.commit_to(commit.min(matched));
        mutant!(AppendCommitsUnproven, self.commit_to(commit.min(self.log.last_index())));
        self.acknowledge_append(from, matched);
    }

    /// Processes a commit index that the leader sent without entries.
    pub(super) fn commit_notice(&mut self, index: Index, entry_term: Term) {
        if self.log.term_at(index) == Some(entry_term) {
            self.commit_to(index);
        }
    }

    /// Processes a heartbeat of the leader `from`.
    pub(super) fn heartbeat(
        &mut self,
        from: NodeId,
        commit: Index,
        round: u64,
        all_matched: Index,
    ) {
        // The leader sends no commit index above what this node has acknowledged. If this log is
        // shorter, its disk has lost entries, and the entry that is now at this index may be
        // another one (tikv#994).
        if commit <= self.log.last_index() {
            self.commit_to(commit);
        }
        self.all_matched = self.all_matched.max(all_matched);
        if (self.term, round) > self.last_round {
            self.last_round = (self.term, round);
            self.last_led = self.now;
        }
        let last_index = self.log.last_index();
        self.send(from, Body::HeartbeatResponse { round, last_index });
        self.repeat_reads(from);
    }

    /// Marks everything up to `index` as committed.
    pub(super) fn commit_to(&mut self, index: Index) {
        let last = self.log.last_index();
        assert!(index <= last, "commit to {index} beyond the last entry {last}");
        self.commit = self.commit.max(index);
    }

    /// Appends the missing ones of `entries`. The first of `entries` follows an entry that is equal
    /// in both logs. Existing entries are removed only if the leader has another term at their
    /// index: a late or repeated append must not shorten the log (canonical/raft#470). Returns
    /// false if a committed entry would have to be removed.
    fn append_missing(&mut self, entries: Vec<Entry>) -> bool {
        let known = entries
            .iter()
            .take_while(|entry| self.log.term_at(entry.index) == Some(entry.term))
            .count();
        mutant!(TruncateWithoutConflict,
            let known = entries[..known].partition_point(|entry| entry.index <= self.commit));
        let mut news = entries.into_iter().skip(known).peekable();
        let Some(first) = news.peek().map(|entry| entry.index) else { return true };

        if first <= self.log.last_index() {
            if first <= self.commit {
                self.contradicted = Some(first);
                return false;
            }
            self.log.truncate_from(first);
            self.configurations.truncate_from(first);
            self.writes.truncate_from(first);
        }

        self.last_led = self.now;
        for entry in news {
            if let Payload::Membership(membership) = &entry.payload {
                self.configurations.append(entry.index, (**membership).clone());
            }
            self.log.append(entry);
        }
        true
    }

    /// Returns the index of a committed entry in place of which a leader had another one. That
    /// happens only if a majority of the voters has lost entries.
    pub(crate) fn take_contradicted(&mut self) -> Option<Index> {
        self.contradicted.take()
    }

    /// Acknowledges `matched` as soon as both `matched` and the current term are durable, which may
    /// be at once. If the node lost its term in a crash, an older leader could replace the
    /// acknowledged entries.
    ///
    /// After a snapshot was installed, nothing is acknowledged before the log on disk begins after
    /// it. Until then this node's hello still contains the end of the old log. A peer that
    /// remembers a later acknowledgement would conclude that this node's disk was reset to an
    /// earlier state.
    fn acknowledge_append(&mut self, from: NodeId, matched: Index) {
        let body = Body::AppendAccepted { matched };
        mutant!(AckBeforeSync, return self.send(from, body));
        let is_cut = self.out.cut.is_none() && !self.writes.is_cutting();
        mutant!(AckBeforeLogBegins, let is_cut = true);
        if matched <= self.log.durable() && self.writes.durable_term() == self.term && is_cut {
            self.send(from, body);
            return;
        }
        self.acknowledge_after_persist(from, matched);
    }

    /// Acknowledges `matched` once everything that was decided so far is durable.
    pub(super) fn acknowledge_after_persist(&mut self, from: NodeId, matched: Index) {
        let body = Body::AppendAccepted { matched };
        // Several appends before one write need only one response, with the highest index.
        let term = self.term;
        if let Some(last) = self.out.messages_after_persist.last_mut()
            && last.to == from
            && last.term == term
            && let Body::AppendAccepted { matched: before } = &mut last.body
        {
            *before = matched.max(*before);
            return;
        }
        self.send_after_persist(from, body);
    }

    /// Rejects an append. The response contains the last position at which the logs may agree, so
    /// that the leader skips whole terms.
    fn reject_append(&mut self, from: NodeId, prev_index: Index, prev_term: Term) {
        let last_index = self.log.last_index();
        let possible = self.log.last_possible_agreement(prev_index.min(last_index), prev_term);
        // Every later leader holds what is committed here.
        let hint_index = possible.max(self.commit);
        let hint_term =
            self.log.term_at(hint_index).expect("the log holds every entry after its start");
        self.send(
            from,
            Body::AppendRejected(AppendRejection { prev_index, last_index, hint_index, hint_term }),
        );
    }
}
