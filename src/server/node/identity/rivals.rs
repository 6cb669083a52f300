//! [`Rivals`]: decides from claims whether another cluster serves in place of this one.
//!
//! A *rival* is another cluster, or another history of this one, that programs may take for this
//! cluster. A stranger at one reused IP address is none. There are three proofs:
//!
//! - It has found most of this cluster's voters at the addresses in its `voters`, or the reverse.
//! - It counts this very data directory as a member, so this node was recovered from it.
//! - It has the cluster's identity, and refuses its leader in favour of a copy.
//!
//! A claim of format 8 says whether its node serves. An older node has served if it has applied a
//! write that its log lacked at its previous claim, because only a majority commits.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use quorumd_base::{Feature, NodeId, Revision, limits};
use quorumd_engine::wire::{Claim, ClaimedState};

use super::encounters::REMEMBERED_FOR;

/// How long an older node counts as serving after its last write.
const WRITE_COUNTS_FOR: Duration = Duration::from_secs(5 * 60);

/// What is known about the age of a rival.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Age {
    /// It may have bootstrapped after this cluster, and be blocked or wait for a backup. It then
    /// has high numbers, and writes its own records, without serving anybody.
    MayBeNew,
    /// It has been restored or recovered, has jumped, or shares a history with this cluster.
    Established,
}

/// The last claim of one node.
#[derive(Clone, Debug)]
struct Sighting {
    name: String,
    claim: Claim,
    age: Age,
    at: Instant,
    wrote_at: Option<Instant>,
}

/// The nodes of rivals that this node has met lately.
#[derive(Clone, Debug, Default)]
pub(crate) struct Rivals(BTreeMap<NodeId, Sighting>);

impl Rivals {
    pub(crate) fn record(&mut self, name: &str, claim: &Claim, age: Age, now: Instant) {
        self.0.retain(|_, sighting| sighting.is_recent(now));
        let earlier = self.0.remove(&claim.node).filter(|it| it.claim.boot == claim.boot);
        let wrote_at = match earlier {
            Some(earlier) if has_written(&earlier.claim, claim) => Some(now),
            earlier => earlier.and_then(|it| it.wrote_at),
        };
        if self.0.len() < limits::VOTERS_MAX {
            let (name, claim) = (name.to_owned(), claim.clone());
            self.0.insert(claim.node, Sighting { name, claim, age, at: now, wrote_at });
        }
    }

    /// Returns the name of a node that serves. `own` is the revision of this cluster.
    pub(crate) fn serving(&self, own: Revision, now: Instant) -> Option<&str> {
        let found = self.0.values().find(|it| it.is_recent(now) && it.serves(own, now))?;
        Some(&found.name)
    }

    /// Returns the highest revision above `own` up to which a rival may have issued tokens.
    pub(crate) fn revision_ahead(&self, own: Revision, now: Instant) -> Option<Revision> {
        let has_served = |it: &&Sighting| it.age == Age::Established || it.serves(own, now);
        let recent = self.0.values().filter(|it| it.is_recent(now));
        recent.filter(has_served).map(Sighting::revision).max().filter(|highest| *highest > own)
    }
}

impl Sighting {
    fn is_recent(&self, now: Instant) -> bool {
        now.duration_since(self.at) < REMEMBERED_FOR
    }

    fn revision(&self) -> Revision {
        self.claim.position.map(|position| position.revision).unwrap_or_default()
    }

    fn serves(&self, own: Revision, now: Instant) -> bool {
        if Feature::Rivals.is_in(self.claim.format) {
            return self.claim.serves;
        }
        let may_be_blocked = self.age == Age::MayBeNew && self.revision() > own;
        !may_be_blocked && self.wrote_at.is_some_and(|at| now.duration_since(at) < WRITE_COUNTS_FOR)
    }
}

/// A node without a leader can also apply entries, but only those that it had already.
fn has_written(earlier: &Claim, later: &Claim) -> bool {
    let ClaimedState::Member { last_index, .. } = earlier.state else { return false };
    let positions = earlier.position.zip(later.position);
    positions.is_some_and(|(from, to)| to.index > last_index && to.revision > from.revision)
}

#[cfg(test)]
mod tests {
    use quorumd_base::{Boot, ClusterId, Epoch, Index, Term};
    use quorumd_engine::wire::Position;

    use super::*;

    const OWN: Revision = Revision(1_000);

    /// Returns the claim of a node in format 7.
    fn claim(last_index: u64, applied: u64, revision: u64) -> Claim {
        let (term, index, revision) = (Term(1), Index(applied), Revision(revision));
        let state = ClaimedState::Member {
            cluster: ClusterId(9),
            term,
            last_term: term,
            last_index: Index(last_index),
            membership: Index(0),
        };
        let position = Some(Position { index, term, checksum: None, epoch: Epoch(1), revision });
        Claim { position, ..Claim::new(NodeId(1), Boot(1), 7, state) }
    }

    /// Returns whether the rival serves after these claims, and whether its numbers are ahead.
    fn verdict(age: Age, claims: &[Claim]) -> (bool, bool) {
        let (mut rivals, now) = (Rivals::default(), Instant::now());
        for claim in claims {
            rivals.record("q1", claim, age, now);
        }
        (rivals.serving(OWN, now).is_some(), rivals.revision_ahead(OWN, now).is_some())
    }

    #[test]
    fn the_last_claim_of_a_current_node_says_whether_it_serves() {
        let says =
            |serves, index| Claim { format: 8, serves, ..claim(index, index, 2_000 + index) };
        assert_eq!(verdict(Age::MayBeNew, &[says(true, 5)]), (true, true));
        assert_eq!(verdict(Age::MayBeNew, &[says(true, 5), says(false, 6)]), (false, false));
        assert_eq!(verdict(Age::Established, &[says(false, 5)]), (false, true));
    }

    #[test]
    fn only_a_new_write_shows_that_an_older_node_serves() {
        let serves = |later| verdict(Age::MayBeNew, &[claim(8, 5, 50), later]).0;
        assert!(serves(claim(9, 9, 51)));
        assert!(!serves(claim(8, 8, 53)), "it has replayed its log");
        assert!(!serves(claim(9, 9, 50)), "the entry has changed no key");
        assert!(!serves(Claim { boot: Boot(2), ..claim(9, 9, 51) }), "it has restarted since");
    }

    #[test]
    fn an_older_node_that_may_be_blocked_proves_nothing_by_writing() {
        let claims = [claim(5, 5, 2_000), claim(6, 6, 2_001)];
        assert_eq!(verdict(Age::MayBeNew, &claims), (false, false));
        assert_eq!(verdict(Age::Established, &claims), (true, true));
    }

    #[test]
    fn silence_ends_the_evidence_and_so_does_a_long_time_without_writes() {
        let (mut rivals, start) = (Rivals::default(), Instant::now());
        rivals.record("q1", &claim(5, 5, 50), Age::Established, start);
        for second in 0..=WRITE_COUNTS_FOR.as_secs() {
            let now = start + Duration::from_secs(second);
            rivals.record("q1", &claim(6, 6, 51), Age::Established, now);
            assert_eq!(rivals.serving(OWN, now).is_some(), now < start + WRITE_COUNTS_FOR);
            assert_eq!(rivals.serving(OWN, now + REMEMBERED_FOR), None);
        }
    }
}
