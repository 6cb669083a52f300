//! Checks that a node can start again from its disks: the log begins at the saved state or before,
//! and the saved state is not ahead of the durable log (braft#461, etcd#13766).
//!
//! This file also checks that the applied index never decreases. `quorumd_engine::raft::check`
//! compares the commit and applied indexes within a process.

use std::collections::BTreeMap;

use quorumd_base::{Index, NodeId, Term};
use quorumd_engine::storage::LogBatch;

use crate::expected_log::ExpectedLog;

/// The applied index of each node since its last start.
#[derive(Debug, Default)]
pub struct Order {
    applied: BTreeMap<(NodeId, u64), Index>,
}

impl Order {
    /// Checks a write that is durable on a node. Its state is saved up to `saved`.
    pub fn written(&self, node: NodeId, saved: Index, batch: &LogBatch) {
        let Some(cut) = &batch.cut else { return };
        crate::ensure!(
            cut.index <= saved,
            "order",
            "n{node} cuts its log after {}, its state is saved up to {saved}",
            cut.index
        );
    }

    /// Checks a saved state that is durable on a node. `durable` is the log on the node's disk.
    pub fn saved(&self, node: NodeId, (index, term): (Index, Term), durable: &ExpectedLog) {
        crate::ensure!(
            index <= durable.cut.0 || durable.term_at(index) == Some(term),
            "order",
            "n{node} saves its state at {index}@{term}, its log ends at {:?}",
            durable.entries.keys().last()
        );
    }

    /// Checks that the applied index of a node does not decrease between two starts.
    pub fn applied(&mut self, node: NodeId, boot: u64, applied: Index) {
        let known = self.applied.entry((node, boot)).or_default();
        crate::ensure!(
            *known <= applied,
            "applied_monotone",
            "n{node} goes from {known} to {applied}"
        );
        *known = applied;
    }
}
