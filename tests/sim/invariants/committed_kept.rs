//! Checks that a committed entry is on the disks of a quorum, is in the log of each later leader,
//! and is never replaced (Raft paper, 5.4).

use std::collections::BTreeSet;

use quorumd_base::{Index, NodeId, Term};
use quorumd_engine::raft::{Entry, Membership, Raft};

/// All entries that any node has committed.
#[derive(Debug, Default)]
pub struct CommittedKept {
    log: Vec<Entry>,
    /// The term of the leader that committed each entry. An entry of an earlier term has two terms.
    committed_in: Vec<Term>,
}

impl CommittedKept {
    /// Returns the newest committed index.
    pub fn last(&self) -> Index {
        Index(self.log.len() as u64)
    }

    /// Returns the committed entry at an index.
    pub fn entry(&self, index: Index) -> Option<&Entry> {
        self.log.get(usize::try_from(index.previous().get()).ok()?).filter(|_| index.get() > 0)
    }

    /// Records that a node in `term` has committed this entry. Returns true if it is the first node
    /// to do so. That node is the leader.
    pub fn commits(&mut self, node: NodeId, term: Term, entry: &Entry) -> bool {
        if entry.index == self.last().next() {
            self.log.push(entry.clone());
            self.committed_in.push(term);
            return true;
        }
        let known = self.entry(entry.index);
        crate::ensure!(
            known == Some(entry),
            "committed_kept",
            "n{node} commits {}@{}, others {:?}",
            entry.index,
            entry.term,
            known.map(|known| known.term)
        );
        false
    }

    /// Checks that the newest committed entry is on enough disks for one of these configurations.
    pub fn check_quorum(
        &self,
        index: Index,
        holds: impl Fn(NodeId) -> bool,
        configurations: &[&Membership],
    ) {
        let enough = |half: &BTreeSet<NodeId>| {
            half.is_empty() || half.iter().filter(|node| holds(**node)).count() > half.len() / 2
        };
        let decides = |members: &Membership| enough(members.voters()) && enough(members.outgoing());
        let all = configurations.iter().flat_map(|members| members.members().keys());
        crate::ensure!(
            configurations.iter().any(|members| decides(members)),
            "committed_on_quorum",
            "{index} is committed, but only on the disks of {:?}; members: {configurations:?}",
            all.copied().filter(|node| holds(*node)).collect::<BTreeSet<NodeId>>()
        );
    }

    /// Checks an entry that a node appends. `held` is the term of the entry that the node had at
    /// this index. A deposed leader may append other entries where the rest has committed, but a
    /// node that has a committed entry may not replace it, once it has reached the term in which
    /// the entry was committed. In an earlier `term` it was not counted for that commit, and may
    /// still follow a leader that lacks the entry (Raft paper, figure 8).
    pub fn appended(&self, node: NodeId, term: Term, held: Option<Term>, entry: &Entry) {
        let known = self.entry(entry.index).filter(|known| held == Some(known.term));
        let known =
            known.filter(|_| term >= self.committed_in[entry.index.previous().get() as usize]);
        crate::ensure!(
            known.is_none_or(|known| known == entry),
            "committed_kept",
            "n{node} replaces the committed entry {} of term {held:?} by one of term {}",
            entry.index,
            entry.term
        );
    }

    /// Checks that a new leader has all entries that were committed in earlier terms. A leader
    /// whose last vote was delayed may lack entries that a later leader has already committed.
    pub fn leads(&self, node: NodeId, term: Term, raft: &Raft) {
        let committed = self.log.iter().zip(&self.committed_in);
        for (entry, committed_in) in committed.filter(|(_, committed_in)| **committed_in < term) {
            let found = raft.term_at(entry.index);
            crate::ensure!(
                entry.index < raft.first_index() || found == Some(entry.term),
                "leader_completeness",
                "n{node} leads term {term} with {found:?} at {}, committed in term {committed_in}",
                entry.index
            );
        }
    }
}
