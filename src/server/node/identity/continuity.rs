//! Decides whether this process can have gone back in time since a voter last accepted it.
//!
//! A voter that has met a copy of this node remembers the copy's boot and term, and then calls the
//! original rolled back. That refusal must not stop the original, but it must stop a node that
//! really went back. A new process cannot tell the two apart. A running one goes on only if:
//!
//! - The voter has seen the newer data at another IP address (`HelloRefusal::NewerElsewhere`).
//! - Its links with a majority of the voters were already open while that voter accepted it, and
//!   stay open for longer than dead ones would. So it was not restored with its memory, which no
//!   connection with a host that has gone on would survive.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use crate::peer::{DEAD_WITHIN, LinkChange};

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
    pub(super) fn link_changed(&mut self, name: &str, change: LinkChange, now: Instant) {
        let name = name.to_owned();
        match change {
            LinkChange::Began => {
                self.open_since.insert(name, now);
            }
            LinkChange::Renewed => {
                self.last_accepted.insert(name, now);
            }
            LinkChange::Interrupted => {
                self.open_since.entry(name).and_modify(|since| *since = now);
            }
            LinkChange::Ended(last_worked) => {
                self.open_since.remove(&name);
                self.last_accepted.extend(last_worked.map(|at| (name, at)));
            }
        }
    }

    /// Forgets the past of learners, which come and go without limit.
    pub(super) fn keep_only(&mut self, voters: &BTreeSet<String>) {
        self.last_accepted.retain(|name, _| voters.contains(name));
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

    /// n3 accepts this node until second 5, and refuses it at second 8. The link with n2 is older,
    /// and changes at this second.
    fn must_stop(change: LinkChange, second: u64) -> bool {
        let start = Instant::now();
        let at = |second| start + Duration::from_secs(second);
        let mut continuity = Continuity::default();
        continuity.link_changed("n2", LinkChange::Began, at(1));
        continuity.link_changed("n3", LinkChange::Ended(Some(at(5))), at(6));
        continuity.refused("n3", at(8));
        continuity.link_changed("n2", change, at(second));

        let others = ["n2", "n3"].map(str::to_owned).into();
        continuity.credible_refusal(&others, 1, at(second)).is_some()
    }

    #[test]
    fn only_an_older_link_that_stays_open_disproves_a_rollback() {
        assert!(!must_stop(LinkChange::Renewed, 9));
        for change in [LinkChange::Interrupted, LinkChange::Ended(None)] {
            assert!(must_stop(change, 9), "the link may have been dead since a restore");
            assert!(!must_stop(change, 30));
        }
    }
}
