//! Checks that any two configurations that can decide have a voter in common (dissertation, 4.1 and
//! 4.3).
//!
//! Therefore a leader makes one change at a time, and only after it has committed an entry of its
//! own term ([bug in single-server changes](https://groups.google.com/g/raft-dev/c/t4xj6dJTP6E),
//! redpanda#17675). More than one voter changes only through a joint configuration, and a leader
//! leaves this one only after it is committed (camunda#60086).
//!
//! `quorumd_engine::raft::check` checks that the newest configuration in a log is in force.

use std::collections::BTreeMap;

use quorumd_base::{Index, NodeId};
use quorumd_engine::raft::{Entry, Membership, Payload, Raft, Role};

/// All committed configurations.
#[derive(Debug, Default)]
pub struct ConfigSafety {
    all: BTreeMap<Index, Membership>,
    /// The configurations with which hosts have joined.
    pub joined_with: Vec<Membership>,
    /// Number of committed configurations.
    pub changes: u64,
    /// Number of committed joint configurations.
    pub joint: u64,
}

impl ConfigSafety {
    /// Records a configuration from before the cluster's first start.
    pub fn begin(&mut self, index: Index, membership: &Membership) {
        self.all.insert(index, membership.clone());
    }

    /// Returns the newest committed configuration.
    pub fn newest(&self) -> &Membership {
        self.at(Index(u64::MAX))
    }

    /// Returns all committed configurations.
    pub fn all(&self) -> impl Iterator<Item = &Membership> {
        self.all.values()
    }

    /// Returns the configuration that was committed at an index or last before it.
    pub fn at(&self, index: Index) -> &Membership {
        self.all.range(..=index).next_back().expect("a cluster begins with one").1
    }

    /// Returns true if a log may have these members at an index. Before the first change, a host
    /// that was added later knows only the committed configuration with which it joined.
    pub fn may_be_at(&self, index: Index, members: &Membership) -> bool {
        let is_before_changes = self.all.range(..=index).count() == 1;
        self.at(index) == members || (is_before_changes && self.joined_with.contains(members))
    }

    /// Checks a configuration that a leader appends. Only what this leader knows to be committed
    /// counts: a deposed leader may still append a change, but this never commits.
    pub fn appended(&self, node: NodeId, entry: &Entry, raft: &Raft) {
        let Payload::Membership(next) = &entry.payload else { return };
        if raft.role() != Role::Leader || entry.term != raft.term() {
            return;
        }
        let commit = raft.commit();
        crate::ensure!(
            raft.term_at(commit) == Some(entry.term),
            "config_own_term",
            "n{node} changes the members at {} in term {}; it has committed {commit} of term {:?}",
            entry.index,
            entry.term,
            raft.term_at(commit)
        );
        let mut index = entry.index.previous();
        while index > commit {
            let earlier = raft.entry(index).map(|entry| &entry.payload);
            crate::ensure!(
                !matches!(earlier, Some(Payload::Membership(_))),
                "config_one_at_a_time",
                "n{node} appends {next:?} at {}, but the change at {index} is not committed",
                entry.index
            );
            index = index.previous();
        }
    }

    /// Checks that a committed configuration may follow the one before.
    pub fn committed(&mut self, entry: &Entry) {
        let Payload::Membership(next) = &entry.payload else { return };
        let (at, last) = self.all.last_key_value().expect("a cluster begins with one");
        let follows = if next.is_joint() {
            !last.is_joint() && next.outgoing() == last.voters()
        } else if last.is_joint() {
            next.voters() == last.voters()
        } else {
            next.voters().symmetric_difference(last.voters()).count() <= 1
        };
        crate::ensure!(
            follows,
            "config_safety",
            "{next:?} at {} follows {last:?} at {at}",
            entry.index
        );
        self.changes += 1;
        self.joint += u64::from(next.is_joint());
        self.all.insert(entry.index, (**next).clone());
    }
}
