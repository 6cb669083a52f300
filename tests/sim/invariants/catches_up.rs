//! Checks that one snapshot is enough: its sender keeps the entries after it until the member has
//! them, whatever is written meanwhile.

use std::collections::BTreeMap;

use quorumd_base::{Index, NodeId, Term};
use quorumd_engine::raft::{ProgressState, Raft};

/// The members that catch up, by the term of the leader that has sent their snapshot.
#[derive(Debug, Default)]
pub struct CatchesUp {
    /// The index of the snapshot, and the leader's commit index when it was installed.
    members: BTreeMap<(Term, NodeId), (Index, Index)>,
}

impl CatchesUp {
    /// Records that a member has installed the snapshot at `index`, which `leader` is sending.
    pub fn installed(&mut self, member: NodeId, index: Index, leader: &Raft) {
        let waits = leader.progress(member).is_some_and(|it| it.state == ProgressState::Snapshot);
        if waits && leader.first_index() <= index.next() {
            self.members.insert((leader.term(), member), (index, leader.commit()));
        }
    }

    /// Checks a leader after a poll.
    pub fn leads(&mut self, leader: &Raft) {
        self.members.retain(|&(term, member), &mut (snapshot, goal)| {
            if term != leader.term() {
                return true;
            }
            let progress = leader.progress(member).filter(|progress| progress.matched < goal);
            let Some(progress) = progress else { return false };
            let (needed, first) = (snapshot.max(progress.matched).next(), leader.first_index());
            crate::ensure!(
                first <= needed,
                "catches_up",
                "n{member} needs {needed} after its snapshot, and the log begins at {first}"
            );
            true
        });
    }
}
