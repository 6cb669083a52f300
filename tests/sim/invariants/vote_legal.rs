//! Checks that a node votes only for a candidate whose log is at least as complete as its own (Raft
//! paper, 5.4.1).

use std::collections::BTreeMap;

use quorumd_base::{Index, NodeId, Term};
use quorumd_engine::raft::{Body, Campaign, Message, Raft};

use crate::expected_log::ExpectedLog;

/// The last entry of each candidate, as it was in its vote requests.
#[derive(Debug, Default)]
pub struct VoteLegal {
    candidates: BTreeMap<(NodeId, Term), (Term, Index)>,
}

impl VoteLegal {
    /// Checks a message before it leaves a node. `issued` is the log that the node has handed to
    /// its disk.
    pub fn sent(&mut self, message: &Message, issued: &ExpectedLog, raft: &Raft) {
        let term = message.term;
        match message.body {
            Body::VoteRequest { campaign, last_index, last_term }
                if campaign != Campaign::PreVote =>
            {
                self.candidates.insert((message.from, term), (last_term, last_index));
            }
            Body::VoteResponse { campaign, granted: true, .. } if campaign != Campaign::PreVote => {
                // Another candidate has won, in this term or a later one. Its entries may have made
                // this log longer since the vote was given.
                let has_another = raft.leader().is_some_and(|leader| leader != message.to);
                if has_another || raft.term() > term {
                    return;
                }
                let mut own = issued.entries.values().rev();
                let last = own.find(|entry| entry.term < term);
                let (cut, cut_term) = issued.cut;
                if last.is_none() && cut_term >= term {
                    // The vote waited for the disk, and meanwhile the node installed a snapshot of
                    // this term.
                    return;
                }
                let last = last.map_or((cut_term, cut), |entry| (entry.term, entry.index));
                let candidate = self.candidates.get(&(message.to, term)).copied();
                crate::ensure!(
                    candidate.is_some_and(|candidate| candidate >= last),
                    "vote_legal",
                    "n{} with {last:?} votes in term {term} for n{}, which has {candidate:?}",
                    message.from,
                    message.to
                );
            }
            _ => {}
        }
    }
}
