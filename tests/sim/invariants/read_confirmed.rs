//! Checks that a quorum still followed the leader after a linearizable read or a keepalive was
//! requested (dissertation, 6.4).
//!
//! The check does not query the nodes. It looks for a node that formed a quorum with the voters
//! that accepted its later messages, or sent it a later read request.

use std::collections::{BTreeMap, BTreeSet};

use quorumd_base::{NodeId, Term};
use quorumd_engine::raft::{Body, Membership, Message};

/// The times at which followers are known to have followed a leader.
#[derive(Debug, Default)]
pub struct ReadConfirmed {
    /// For each pair of follower and leader, the true time at which the last message was sent that
    /// shows this.
    followed: BTreeMap<(NodeId, NodeId), u64>,
}

impl ReadConfirmed {
    /// Records that a node in `term` receives a message. `sent` is the true time at which it was
    /// sent.
    pub fn delivered(&mut self, message: &Message, sent: u64, term: Term) {
        let pair = match message.body {
            Body::Heartbeat { .. } | Body::AppendRequest { .. } => (message.to, message.from),
            Body::ReadRequest { .. } => (message.from, message.to),
            _ => return,
        };
        if message.term >= term {
            let latest = self.followed.entry(pair).or_default();
            *latest = sent.max(*latest);
        }
    }

    /// Checks the response to a request made at the true time `asked`. The check does not know
    /// which configuration the leader used, so that one of `configurations` must fit.
    pub fn answered<'a>(
        &self,
        node: NodeId,
        asked: u64,
        mut configurations: impl Iterator<Item = &'a Membership>,
        what: &str,
    ) {
        let confirmed = |half: &BTreeSet<NodeId>, leader: &NodeId| {
            let follows = |voter: &&NodeId| {
                *voter == leader
                    || self.followed.get(&(**voter, *leader)).is_some_and(|&sent| sent >= asked)
            };
            half.is_empty() || half.iter().filter(follows).count() > half.len() / 2
        };
        let confirms = |members: &Membership| {
            members.members().keys().any(|leader| {
                confirmed(members.voters(), leader) && confirmed(members.outgoing(), leader)
            })
        };
        crate::ensure!(
            configurations.any(confirms),
            "read_confirmed",
            "n{node} answers {what} requested at {asked} us, but no quorum has followed a leader \
             since"
        );
    }
}
