//! Checks every invariant of a core that can be checked on one node at one time.
//!
//! Tests and the simulator call it after every step, release builds never. The random test and the
//! simulator check what concerns several nodes or several times: one leader per term, committed
//! entries that never change.

use std::collections::BTreeSet;

use quorumd_base::{Index, NodeId, Term};

use super::progress::PeerProgress;
use super::roles::{Leader, State};
use super::{Membership, Payload, Raft, quorum};

/// Panics, with the values, if an invariant of `raft` does not hold.
pub fn check(raft: &Raft) {
    check_positions(raft);
    let newest = check_log(raft);
    check_configurations(raft, newest);
    check_role(raft);
    raft.writes.check(raft.log.last_index());
}

fn check_positions(raft: &Raft) {
    let start = raft.log.start_index();
    let last = raft.log.last_index();
    let applied = raft.applied;
    let commit = raft.commit;
    let handed = raft.log.handed();
    let durable = raft.log.durable();
    let applying = raft.writes.applying();
    assert!(start <= applied, "the log starts after {start}, but only {applied} is applied");
    assert!(applied <= applying, "{applied} is applied, but only {applying} was handed out");
    assert!(
        applying <= commit,
        "{applying} was handed out to be applied, but only {commit} is committed"
    );
    assert!(commit <= last, "{commit} committed, but the last entry is {last}");
    assert!(start <= durable, "the log starts after {start}, but only {durable} is durable");
    assert!(durable <= handed, "{durable} is durable, but only {handed} was handed out");
    assert!(handed <= last, "{handed} was handed out to be written, but the last entry is {last}");
}

/// Returns the newest configuration in the log, with its index.
fn check_log(raft: &Raft) -> Option<(Index, &Membership)> {
    let log = &raft.log;
    let mut newest = None;
    let mut index = log.start_index();
    let mut term = log.term_at(index).expect("the term at the start is kept");
    let mut bytes = 0;
    for entry in log.entries() {
        index = index.next();
        assert_eq!(entry.index, index, "entry {} is at position {index}", entry.index);
        assert!(entry.term >= term, "entry {index} of term {} follows term {term}", entry.term);
        term = entry.term;
        bytes += entry.size_bytes() as u64;
        if let Payload::Membership(membership) = &entry.payload {
            newest = Some((entry.index, &**membership));
        }
    }
    assert_eq!(bytes, log.bytes(), "bytes of the log are miscounted");
    assert!(term <= raft.term, "the log ends in term {term}, the node is in {}", raft.term);
    assert_eq!(term, log.last_term(), "the last term is {}", log.last_term());
    newest
}

fn check_configurations(raft: &Raft, newest: Option<(Index, &Membership)>) {
    let mut before: Option<Index> = None;
    for (index, _) in raft.configurations.iter() {
        assert!(before < Some(*index), "configuration at {index} follows the one at {before:?}");
        before = Some(*index);
    }
    // A node that was added later starts with the configuration of that time, and then receives
    // older ones in the log. So the second configuration need not be one step from the first.
    for (before, index, after) in raft.configurations.steps().skip(1) {
        // `quorumd recover` opens a term with its node alone, and a leader with an empty entry.
        let opens_term = raft.term_at(index) != raft.term_at(index.previous());
        if !(opens_term && after.members().len() == 1) {
            check_step(before, index, after);
        }
        let loses = before.is_voter(raft.node) && !after.is_voter(raft.node);
        assert!(!loses || index <= raft.commit, "{} lost its vote at {index} too early", raft.node);
    }
    if let Some((index, membership)) = newest {
        assert_eq!(raft.membership(), membership, "the configuration at {index} is not in force");
    }
}

/// Checks that every two quorums of successive configurations have a node in common, because at
/// most one voter changes or one of them is joint.
fn check_step(before: &Membership, index: Index, after: &Membership) {
    if after.is_joint() {
        assert!(!before.is_joint(), "the configuration at {index} is joint like the previous one");
        assert_eq!(
            after.outgoing(),
            before.voters(),
            "the outgoing voters at {index} are not the previous voters"
        );
    } else if before.is_joint() {
        assert_eq!(
            after.voters(),
            before.voters(),
            "the voters at {index} are not the incoming ones"
        );
    } else {
        let differing = before.voters().symmetric_difference(after.voters()).count();
        assert!(differing <= 1, "{differing} voters change at once at {index}");
    }
}

/// Checks the configurations in a leader's log. The leader makes one change at a time, and only
/// after it has committed an entry of its own term. It leaves a joint configuration only after that
/// is committed.
fn check_changes(raft: &Raft, leader: &Leader) {
    let commit = raft.commit;
    let mut uncommitted = 0;
    for (before, index, after) in raft.configurations.steps() {
        uncommitted += u64::from(index > commit);
        if index > leader.term_start {
            let term_start = leader.term_start;
            assert!(commit >= term_start, "a change at {index} before {term_start} was committed");
            let (at, _) = raft.configurations.committed(index.previous());
            assert!(at <= commit, "{index} follows the change at {at}, which is not committed");
            assert!(after.is_voter(raft.node), "the leader removes its own vote at {index}");
            assert!(before.is_voter(raft.node), "the leader had no vote before {index}");
        }
    }
    if commit >= leader.term_start {
        assert!(uncommitted <= 1, "{uncommitted} configurations of a leader are uncommitted");
    }
}

fn check_role(raft: &Raft) {
    let node = raft.node;
    let term = raft.term;
    match &raft.state {
        State::Follower(follower) => {
            assert!(follower.leader != Some(node), "{node} follows itself in term {term}");
            assert_eq!(
                follower.leader.is_some(),
                follower.last_contact.is_some(),
                "leader and contact"
            );
            assert!(
                follower.leader.is_some() || follower.reads.is_empty(),
                "{} reads wait without a leader",
                follower.reads.len()
            );
        }
        State::Candidate(campaigner) | State::PreCandidate(campaigner) => {
            assert!(raft.membership().is_voter(node), "{node} campaigns but is not a voter");
            for voter in campaigner.votes.keys().chain(campaigner.pre_votes.keys()) {
                assert!(raft.membership().is_voter(*voter), "{voter} voted but is not a voter");
            }
            if matches!(raft.state, State::Candidate(_)) {
                assert_eq!(raft.vote, Some(node), "the candidate of {term} voted for another");
            }
        }
        State::Leader(leader) => check_leader(raft, leader),
    }

    if raft.vote.is_some() {
        assert!(term > Term(0), "there is a vote in term 0");
    }
}

fn check_leader(raft: &Raft, leader: &Leader) {
    let node = raft.node;
    let term = raft.term;
    let last = raft.log.last_index();
    assert_eq!(raft.vote, Some(node), "the leader of {term} voted for another");
    assert_eq!(raft.log.last_term(), term, "the leader's log ends in an older term than {term}");
    if leader.term_start > raft.log.start_index() {
        let term_start = leader.term_start;
        let entry = raft.log.entry(term_start).expect("the log holds the leader's first entry");
        assert_eq!((entry.term, &entry.payload), (term, &Payload::Empty), "entry {term_start}");
    }

    assert!(raft.membership().is_voter(node), "{node} leads term {term} but is not a voter");
    let members = raft.membership().members().keys().filter(|member| **member != node);
    let tracked: BTreeSet<NodeId> = members.chain(leader.removed.keys()).copied().collect();
    assert!(leader.progress.keys().eq(&tracked), "the leader tracks other nodes than {tracked:?}");
    check_changes(raft, leader);
    for peer_progress in leader.progress.values() {
        peer_progress.check(last);
    }

    let bytes = raft.log.bytes_between(raft.commit, last);
    assert_eq!(leader.uncommitted_bytes, bytes, "uncommitted bytes are miscounted");

    if raft.commit >= leader.term_start {
        // The commit was counted under the configuration in force or, if that is newer than the
        // commit, under the one before.
        let (_, committed) = raft.committed_membership();
        let held = [raft.membership(), committed].into_iter().any(|membership| {
            quorum::is_quorum(membership, |voter| {
                let matched = leader.progress.get(&voter).map(PeerProgress::matched);
                matched.unwrap_or(raft.log.durable()) >= raft.commit
            })
        });
        assert!(held, "{} is committed in term {term} without a quorum", raft.commit);
    }
}
