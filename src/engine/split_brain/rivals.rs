//! [`Rivals`]: decides from profiles whether another cluster serves in place of this one.
//!
//! A *rival* is another cluster, or another history of this one, that programs may take for this
//! cluster. A stranger at one reused IP address is none. There are three proofs:
//!
//! - It has found most of this cluster's voters at the addresses in its `voters`, or the reverse.
//! - It counts this very data directory as a member, so this node was recovered from it.
//! - It has the cluster's identity, and refuses its leader in favour of a copy.

use std::collections::BTreeMap;

use quorumd_base::{Instant, NodeId, Revision, limits};

use super::encounters::REMEMBERED_FOR;
use crate::wire::Profile;

/// What is known about the age of a rival.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Age {
    /// It may have bootstrapped after this cluster, and be blocked or wait for a backup. It then
    /// has high numbers, and writes its own records, without serving anybody.
    MayBeNew,
    /// It has been restored or recovered, has jumped, or shares a history with this cluster.
    Established,
}

/// The last profile of one node.
#[derive(Clone, Debug)]
struct Sighting {
    name: String,
    profile: Profile,
    age: Age,
    at: Instant,
}

/// The nodes of rivals that this node has met lately.
#[derive(Clone, Debug, Default)]
pub struct Rivals(BTreeMap<NodeId, Sighting>);

impl Rivals {
    /// Notes what the node `name` of a rival has said about itself.
    pub fn record(&mut self, name: &str, profile: &Profile, age: Age, now: Instant) {
        self.0.retain(|_, sighting| sighting.is_recent(now));
        self.0.remove(&profile.node);
        if self.0.len() < limits::VOTERS_MAX {
            let (name, profile) = (name.to_owned(), profile.clone());
            self.0.insert(profile.node, Sighting { name, profile, age, at: now });
        }
    }

    /// Returns the name of a node that serves.
    pub fn serving(&self, now: Instant) -> Option<&str> {
        let found = self.0.values().find(|it| it.is_recent(now) && it.profile.serves)?;
        Some(&found.name)
    }

    /// Returns the highest revision above `own` up to which a rival may have issued tokens.
    pub fn revision_ahead(&self, own: Revision, now: Instant) -> Option<Revision> {
        let has_served = |it: &&Sighting| it.age == Age::Established || it.profile.serves;
        let recent = self.0.values().filter(|it| it.is_recent(now));
        recent.filter(has_served).map(Sighting::revision).max().filter(|highest| *highest > own)
    }
}

/// Returns the highest revision of a rival, until this cluster's `own` revision has passed it.
pub fn revision_to_remember(
    own: Revision,
    remembered: Option<Revision>,
    seen: Option<Revision>,
) -> Option<Revision> {
    remembered.max(seen).filter(|highest| *highest > own)
}

impl Sighting {
    fn is_recent(&self, now: Instant) -> bool {
        now.since(self.at) < REMEMBERED_FOR
    }

    fn revision(&self) -> Revision {
        self.profile.position.map(|position| position.revision).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use quorumd_base::{Boot, ClusterId, Epoch, Index, Term};

    use super::*;
    use crate::wire::{Affiliation, FORMAT, Position};

    const OWN: Revision = Revision(1_000);

    fn says(serves: bool, applied: u64) -> Profile {
        let (term, index, revision) = (Term(1), Index(applied), Revision(2_000 + applied));
        let state = Affiliation::Member {
            cluster: ClusterId(9),
            term,
            last_term: term,
            last_index: index,
            membership: Index(0),
        };
        let position = Some(Position { index, term, checksum: None, epoch: Epoch(1), revision });
        Profile { position, serves, ..Profile::new(NodeId(1), Boot(1), FORMAT, state) }
    }

    /// Returns whether the rival serves after these profiles, and whether its numbers are ahead.
    fn verdict(age: Age, profiles: &[Profile]) -> (bool, bool) {
        let (mut rivals, now) = (Rivals::default(), Instant::ZERO);
        for profile in profiles {
            rivals.record("q1", profile, age, now);
        }
        (rivals.serving(now).is_some(), rivals.revision_ahead(OWN, now).is_some())
    }

    #[test]
    fn the_last_profile_of_a_node_says_whether_it_serves() {
        assert_eq!(verdict(Age::MayBeNew, &[says(true, 5)]), (true, true));
        assert_eq!(verdict(Age::MayBeNew, &[says(true, 5), says(false, 6)]), (false, false));
        assert_eq!(verdict(Age::Established, &[says(false, 5)]), (false, true));
    }

    #[test]
    fn higher_tokens_are_remembered_until_this_cluster_has_passed_them() {
        let [high, higher] = [2_000, 3_000].map(|it| Some(Revision(it)));
        assert_eq!(revision_to_remember(OWN, high, None), high);
        assert_eq!(revision_to_remember(OWN, higher, high), higher);
        assert_eq!(revision_to_remember(Revision(3_000), high, higher), None);
    }

    #[test]
    fn silence_ends_the_evidence() {
        let (mut rivals, now) = (Rivals::default(), Instant::ZERO);
        rivals.record("q1", &says(true, 5), Age::Established, now);
        assert_eq!(rivals.serving(now), Some("q1"));
        assert_eq!(rivals.serving(now + REMEMBERED_FOR), None);
    }
}
