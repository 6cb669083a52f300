//! Counts the records that this member is adding for agents, so that many requests at once neither
//! repeat a write nor pass a limit together.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorumd_base::lock;
use quorumd_engine::state::Selection;

use crate::node::Node;

/// How long steps add no record below a prefix after a refusal.
const RETRY_AFTER: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct NewRecords(Mutex<State>);

#[derive(Default)]
struct State {
    /// The keys that are being written.
    pending: BTreeSet<Bytes>,
    /// By prefix, of which each rule has three.
    refused_at: BTreeMap<Bytes, Instant>,
}

/// The room for one key, until its write has ended.
pub struct PendingRecord<'a> {
    all: &'a NewRecords,
    key: Bytes,
}

impl NewRecords {
    /// Returns false if another request writes this key, or a similar write has just been refused.
    pub fn is_worth_trying(&self, prefix: &Bytes, key: &Bytes) -> bool {
        let state = lock(&self.0);
        !state.pending.contains(key)
            && state.refused_at.get(prefix).is_none_or(|at| at.elapsed() >= RETRY_AFTER)
    }

    pub fn note_refusal(&self, prefix: Bytes) {
        lock(&self.0).refused_at.insert(prefix, Instant::now());
    }

    /// Returns `None` if `max` keys below `prefix` are stored or being written.
    pub fn reserve(
        &self,
        node: &Node,
        prefix: &Bytes,
        key: Bytes,
        max: usize,
    ) -> Option<PendingRecord<'_>> {
        let mut state = lock(&self.0);
        let selection = Selection::Prefix(prefix.clone());
        let machine = &node.view().machine;
        let stored = machine.records(&selection, None, machine.revision()).into_iter().flatten();
        let stored = stored.filter(|record| !state.pending.contains(&record.key)).count();
        let pending = state.pending.iter().filter(|key| key.starts_with(prefix)).count();
        if stored + pending >= max {
            return None;
        }

        state.pending.insert(key.clone());
        Some(PendingRecord { all: self, key })
    }
}

impl Drop for PendingRecord<'_> {
    fn drop(&mut self) {
        lock(&self.all.0).pending.remove(&self.key);
    }
}
