//! Checks that each member has on its disk what the leader counts for it. An acknowledgement of an
//! earlier term, a rejection or a guess must not increase this count (openraft commit cecb5de8,
//! CCF#5674).

use quorumd_base::{Index, NodeId};
use quorumd_engine::raft::{Raft, Role};

use crate::expected_log::ExpectedLog;

/// Checks a node after a poll. `disk` returns the log on a member's disk.
pub fn check<'a>(raft: &Raft, disk: impl Fn(NodeId) -> Option<&'a ExpectedLog>) {
    if raft.role() != Role::Leader {
        return;
    }
    let (term, first) = (raft.term(), raft.first_index());
    for (member, matched) in raft.matched() {
        // A member in a later term may have replaced what it acknowledged in this one.
        let Some(disk) = disk(member).filter(|disk| disk.hard_state.term <= term) else { continue };
        if matched == Index(0) || matched < first || disk.cut.0 >= matched {
            continue;
        }
        crate::ensure!(
            disk.term_at(matched) == raft.term_at(matched),
            "progress_true",
            "the leader of {term} counts {matched} of {:?} for n{member}, whose disk has \
             {:?} there",
            raft.term_at(matched),
            disk.term_at(matched)
        );
    }
}
