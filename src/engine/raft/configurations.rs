//! The configurations in the log. The newest one is in force, committed or not (dissertation, 4.1).
//!
//! A configuration is in force as soon as it is appended. When it is truncated, the one before is
//! in force again. `membership` defines what a configuration contains.

use std::collections::VecDeque;

use quorumd_base::Index;

use super::Membership;

/// The configuration at the start of the log and every later one that the log holds.
///
/// Invariants: never empty; indexes strictly grow.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Configurations {
    list: VecDeque<(Index, Membership)>,
}

impl Configurations {
    /// Creates the list with the configuration in force at `index`, where the log starts.
    pub(super) fn new(index: Index, membership: Membership) -> Self {
        Self { list: VecDeque::from([(index, membership)]) }
    }

    /// Returns the configuration in force.
    pub(super) fn current(&self) -> &Membership {
        &self.list.back().expect("the configuration at the start of the log is always kept").1
    }

    /// Returns the index of the entry that holds the configuration in force.
    pub(super) fn current_index(&self) -> Index {
        self.list.back().expect("the configuration at the start of the log is always kept").0
    }

    /// Returns the newest configuration at or below `commit`, and its index.
    pub(super) fn committed(&self, commit: Index) -> (Index, &Membership) {
        self.at(commit).expect("the first configuration is committed")
    }

    /// Returns the newest configuration at or below `index`, if it is still known, and its index.
    pub(super) fn at(&self, index: Index) -> Option<(Index, &Membership)> {
        let (at, membership) = self.list.iter().rfind(|(at, _)| *at <= index)?;
        Some((*at, membership))
    }

    /// Returns each configuration after the first with its index and the configuration before it,
    /// oldest first.
    pub(super) fn steps(&self) -> impl Iterator<Item = (&Membership, Index, &Membership)> {
        let pairs = self.list.iter().zip(self.list.iter().skip(1));
        pairs.map(|((_, before), (index, after))| (before, *index, after))
    }

    pub(super) fn append(&mut self, index: Index, membership: Membership) {
        let newest = self.current_index();
        assert!(index > newest, "configuration at {index} appended after the one at {newest}");
        self.list.push_back((index, membership));
    }

    /// Removes the configurations of entries from `index` on. The one before them is in force
    /// again.
    pub(super) fn truncate_from(&mut self, index: Index) {
        while self.list.len() > 1 && self.current_index() >= index {
            self.list.pop_back();
        }
        let newest = self.current_index();
        assert!(newest < index, "truncation at {index} reaches the first configuration {newest}");
    }

    /// Removes the configurations that are no longer needed when the log starts after `index`.
    pub(super) fn compact(&mut self, index: Index) {
        while self.list.get(1).is_some_and(|(next, _)| *next <= index) {
            self.list.pop_front();
        }
    }

    /// Replaces all configurations by `membership`, because the log starts anew after `index`.
    pub(super) fn restart(&mut self, index: Index, membership: Membership) {
        *self = Self::new(index, membership);
    }

    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = &(Index, Membership)> {
        self.list.iter()
    }
}
