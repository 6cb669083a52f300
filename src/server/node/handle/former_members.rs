//! Keeps the names of removed members, to which leases and histories refer by incarnation.
//!
//! Each node remembers the members that it has seen, starting with those in its log. So whichever
//! node leads after a removal or a recovery can store the missing names.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorumd_base::{FORMER_PREFIX, NodeId, limits};
use quorumd_engine::raft::{Membership, Payload};
use quorumd_engine::state::{Operation, Record, Selection, StateMachine, Txn, TxnOperation};
use quorumd_engine::storage::RecoveredLog;
use serde::{Deserialize, Serialize};

use super::Node;
use super::agent_names::agent_name;
use super::status::NodeStatus;
use super::wakeups::Topic;

/// The number of names that are kept.
const NAMES_MAX: usize = 1_000;
/// The number of names that one transaction adds.
const NAMES_PER_WRITE: usize = 32;
/// Pause after a write, in which further removals can gather.
const PAUSE: Duration = Duration::from_secs(1);

/// The record `_former/<incarnation>`.
#[derive(Deserialize, Serialize)]
struct Former {
    name: String,
    was_voter: bool,
}

/// The current members, and the removed ones whose names are not stored yet.
#[derive(Default)]
pub(crate) struct SeenMembers(BTreeMap<NodeId, Former>);

impl SeenMembers {
    pub(crate) fn in_log(log: &RecoveredLog) -> Self {
        let later = log.entries.iter().filter_map(|entry| match &entry.payload {
            Payload::Membership(membership) => Some::<&Membership>(membership),
            Payload::Command(_) | Payload::Empty => None,
        });
        let mut seen = Self::default();
        log.first_membership().into_iter().chain(later).for_each(|it| seen.add(it));
        seen
    }

    fn add(&mut self, membership: &Membership) {
        for (&node, member) in membership.members() {
            let new = || Former { name: member.name.clone(), was_voter: false };
            self.0.entry(node).or_insert_with(new).was_voter |= membership.is_voter(node);
        }
    }

    /// Forgets the removed members that are stored, or beyond the limit. Returns the others.
    fn unstored(&mut self, membership: &Membership, machine: &StateMachine) -> Vec<NodeId> {
        let mut unstored = Vec::new();
        self.0.retain(|&node, _| {
            if membership.contains(node) {
                return true;
            }
            let is_needed = unstored.len() < NAMES_MAX && stored(machine, node).is_none();
            unstored.extend(is_needed.then_some(node));
            is_needed
        });
        unstored
    }
}

impl NodeStatus {
    /// Returns the name that a record shows for its host. That of a removed member is marked, so
    /// that nobody takes it for a successor of the same name.
    pub(crate) fn recorded_name(&self, machine: &StateMachine, node: NodeId) -> Option<String> {
        if self.replica.node == node {
            return Some(self.name.clone());
        }
        match self.replica.membership.members().get(&node) {
            Some(member) => Some(member.name.clone()),
            None => agent_name(machine, node)
                .or_else(|| Some(format!("{} (removed)", stored(machine, node)?.name))),
        }
    }
}

impl Node {
    /// Stores the names of removed members whenever this node leads. Never returns.
    pub(crate) async fn record_former_members(self, mut seen: SeenMembers) {
        let mut changes = self.follow(Topic::Status);
        loop {
            let status = self.status();
            let replica = &status.replica;
            seen.add(&replica.membership);
            let mut unstored = seen.unstored(&replica.membership, &self.view().machine);
            if unstored.is_empty() || replica.leader != Some(replica.node) {
                changes.changed().await;
                continue;
            }

            unstored.truncate(NAMES_PER_WRITE);
            let records = all_records(&self.view().machine);
            let deletions = surplus(records, NAMES_MAX - unstored.len())
                .map(|key| TxnOperation::Delete(Selection::Key(key)));
            let puts = unstored.iter().map(|node| TxnOperation::Put {
                key: key(*node).into(),
                value: serde_json::to_vec(&seen.0[node]).expect("it has no map").into(),
                lease: None,
            });
            let then = deletions.take(2 * NAMES_PER_WRITE).chain(puts).collect();
            let operation = Operation::Txn(Txn { then, ..Txn::default() });

            // The next round finds out whether this has worked.
            let _ = self.submit(operation, None, limits::TIMEOUT_DEFAULT).await;
            let pause_ends = tokio::time::Instant::now() + PAUSE;
            while tokio::time::timeout_at(pause_ends, changes.changed()).await.is_ok() {
                seen.add(&self.status().replica.membership);
            }
        }
    }
}

fn key(node: NodeId) -> String {
    format!("{FORMER_PREFIX}{node}")
}

fn parse(record: &Record) -> Option<Former> {
    serde_json::from_slice(&record.value).ok()
}

fn stored(machine: &StateMachine, node: NodeId) -> Option<Former> {
    parse(&machine.get(key(node).as_bytes(), None).ok()??)
}

fn all_records(machine: &StateMachine) -> Vec<Record> {
    let selection = Selection::Prefix(FORMER_PREFIX.into());
    machine.records(&selection, None, machine.revision()).into_iter().flatten().collect()
}

/// Returns the keys to delete so that `kept` remain. Learners that come and go displace no voter.
fn surplus(mut records: Vec<Record>, kept: usize) -> impl Iterator<Item = Bytes> {
    records.sort_by_cached_key(|record| {
        Reverse((parse(record).is_some_and(|it| it.was_voter), record.mod_revision))
    });
    records.into_iter().skip(kept).map(|record| record.key)
}

#[cfg(test)]
mod tests {
    use quorumd_base::Revision;

    use super::*;

    #[test]
    fn the_oldest_learners_are_forgotten_first() {
        let records = (1..=4).map(|revision: u64| Record {
            key: revision.to_string().into(),
            value: format!(r#"{{"name":"a","was_voter":{}}}"#, revision == 1).into(),
            create_revision: Revision(revision),
            mod_revision: Revision(revision),
            version: 1,
            lease: None,
        });
        assert_eq!(Vec::from_iter(surplus(records.collect(), 2)), ["3", "2"]);
    }
}
