//! Decides whether this process can have gone back in time since a voter last accepted it.
//!
//! A voter that has met a copy of this node remembers the copy's boot and term, and then calls the
//! original rolled back. That refusal must not stop the original, but it must stop a node that
//! really went back. A new process cannot tell the two apart, and neither can one that was restored
//! with its memory. But no TCP connection outlives such a restore.
//!
//! So this process goes on only if its connections with a majority of the voters were already open
//! while the refusing voter accepted it, and stay open for longer than dead ones would.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use crate::peer::DEAD_WITHIN;

/// The connections of this process with its peers, by name.
#[derive(Debug, Default)]
pub(super) struct Continuity {
    open_since: BTreeMap<String, Instant>,
    /// When each voter has last used a connection that has ended.
    last_accepted: BTreeMap<String, Instant>,
    /// Since when each voter calls this node rolled back.
    refused_since: BTreeMap<String, Instant>,
}

impl Continuity {
    pub(super) fn began(&mut self, name: &str, now: Instant) {
        self.open_since.insert(name.to_owned(), now);
    }

    pub(super) fn ended(&mut self, name: &str, last_worked: Option<Instant>) {
        if let (Some(_), Some(at)) = (self.open_since.remove(name), last_worked) {
            self.last_accepted.insert(name.to_owned(), at);
        }
    }

    pub(super) fn refused(&mut self, by: &str, now: Instant) {
        self.refused_since.entry(by.to_owned()).or_insert(now);
    }

    pub(super) fn accepted(&mut self, by: &str) {
        self.refused_since.remove(by);
    }

    /// Returns a voter whose refusal may be right. Call this after each refusal and each end of a
    /// connection. `others` are the voters besides this node, of which a majority needs `needed`.
    pub(super) fn credible_refusal(
        &self,
        others: &BTreeSet<String>,
        needed: usize,
        now: Instant,
    ) -> Option<&String> {
        let is_disproved = |by: &String| {
            let Some(accepted) = self.last_accepted.get(by) else { return false };
            let open = others.iter().filter_map(|voter| self.open_since.get(voter));
            open.filter(|since| *since < accepted).count() >= needed.max(1)
        };
        let recent = self.refused_since.iter().filter(|(_, since)| now < **since + DEAD_WITHIN);
        recent.map(|(by, _)| by).find(|by| !is_disproved(by))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// n3 accepts this node until second 5, and refuses it at second 8.
    fn must_stop(n2_began: u64, n2_ended: Option<u64>) -> bool {
        let start = Instant::now();
        let at = |second| start + Duration::from_secs(second);
        let mut continuity = Continuity::default();
        continuity.began("n3", at(0));
        continuity.began("n2", at(n2_began));
        continuity.ended("n3", Some(at(5)));
        continuity.refused("n3", at(8));
        if n2_ended.is_some() {
            continuity.ended("n2", None);
        }

        let others = ["n2", "n3"].map(str::to_owned).into();
        continuity.credible_refusal(&others, 1, at(n2_ended.unwrap_or(8))).is_some()
    }

    #[test]
    fn only_an_older_connection_that_stays_open_disproves_a_rollback() {
        assert!(!must_stop(1, None));
        assert!(must_stop(6, None), "the connection may be from after a restore");
        assert!(must_stop(1, Some(12)), "the connection may have been dead since a restore");
        assert!(!must_stop(1, Some(30)));
    }
}
