//! Remembers the hellos and responses which show that this node's place in its cluster is disputed.
//!
//! Only certificates of this node's CA get this far.

use std::collections::{BTreeMap, BTreeSet};

use quorumd_base::{Instant, Revision, Span, limits};

use super::replaced::OwnReports;
use super::rivals::{Age, Rivals};
use crate::wire::{Hello, HelloAnswer, HelloRefusal, Overlap, Profile};

/// Nodes that meet do so again every few seconds, even if DNS is slow.
pub(super) const REMEMBERED_FOR: Span = Span::from_secs(15);

/// The last observation of each kind.
#[derive(Clone, Debug, Default)]
pub struct Encounters {
    /// The name of a node of another cluster that has dialed this node, or responded to it.
    pub stranger: Recent<String>,
    /// What such a node has said about the addresses of its `voters`.
    pub overlap: Recent<Overlap>,
    /// The nodes of clusters that programs may take for this one.
    pub rivals: Rivals,
    /// The highest revision of such a cluster, even from before a restart (`rival_revision.rs`).
    pub rival_revision: Option<Revision>,
    /// The name of a member that has dialed this node as a later incarnation of its name.
    pub expecting_successor: Recent<String>,
    /// The name of a voter that calls this node rolled back, although it cannot be.
    pub misled: Recent<String>,
    /// The voters that this node has refused as rolled back, and not accepted since. They exit, so
    /// the observation is not repeated.
    pub rolled_back: BTreeSet<String>,
    /// The members that may know of a recovery.
    pub suspects: Suspects,
    /// What this node itself says about recoveries.
    pub reports: OwnReports,
    /// The name of the member whose recovery has stopped this voter, even before a restart.
    pub replaced_by: Option<String>,
}

impl Encounters {
    /// Notes the hello of a node of another cluster, and returns the refusal. `own` is this node's
    /// profile, and `voters` are those of its cluster.
    pub fn meet_stranger(
        &mut self,
        hello: &Hello,
        own: Profile,
        voters: &BTreeSet<String>,
        now: Instant,
    ) -> HelloAnswer {
        let Hello { name, profile, .. } = hello;
        let refusal = HelloAnswer::Refused(HelloRefusal::ClusterIdentity);

        self.stranger.set(name.clone(), now);
        if hello.to_node == Some(own.node) {
            self.rivals.record(name, profile, Age::Established, now);
        }
        let Some(overlap) = &hello.overlap else { return refusal };
        self.overlap.set(overlap.clone(), now);
        if !overlap.covers(voters) {
            return refusal;
        }

        let age = match profile.position {
            Some(position) if position.epoch != overlap.first_epoch => Age::Established,
            _ => Age::MayBeNew,
        };
        self.rivals.record(name, profile, age, now);
        HelloAnswer::Rival { profile: own }
    }
}

/// Names that are forgotten unless they are added again.
#[derive(Clone, Debug, Default)]
pub struct Suspects(BTreeMap<String, Instant>);

impl Suspects {
    /// Returns true if the name is new.
    pub fn add(&mut self, name: &str, now: Instant) -> bool {
        self.0.retain(|_, at| now.since(*at) < REMEMBERED_FOR);
        let has_room = self.0.len() < limits::MEMBERS_MAX || self.0.contains_key(name);
        has_room && self.0.insert(name.to_owned(), now).is_none()
    }

    /// Returns true if the name was added lately.
    pub fn contains(&self, name: &str, now: Instant) -> bool {
        self.0.get(name).is_some_and(|at| now.since(*at) < REMEMBERED_FOR)
    }
}

/// A value that is forgotten unless it is set again.
#[derive(Clone, Debug)]
pub struct Recent<T>(Option<(T, Instant)>);

impl<T> Default for Recent<T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<T> Recent<T> {
    /// Replaces the value.
    pub fn set(&mut self, value: T, now: Instant) {
        self.0 = Some((value, now));
    }

    /// Returns the value, unless it is too old.
    pub fn get(&self, now: Instant) -> Option<&T> {
        let (value, at) = self.0.as_ref()?;
        (now.since(*at) < REMEMBERED_FOR).then_some(value)
    }
}

#[cfg(test)]
mod tests {
    use quorumd_base::{Boot, Epoch, NodeId};

    use super::*;
    use crate::wire::{FORMAT, LinkClass};

    fn profile(node: u64) -> Profile {
        let state = crate::fixtures::member_state();
        Profile { serves: true, ..Profile::new(NodeId(node), Boot(1), FORMAT, state) }
    }

    /// Returns whether node 1 responds as a rival, and whether it takes the dialer for one.
    fn meet(to_node: u64, found: &[&str]) -> (bool, bool) {
        let names = Vec::from_iter(found.iter().map(|name| (*name).to_owned()));
        let hello = Hello {
            class: LinkClass::Bootstrap,
            cluster_name: "blue".to_owned(),
            name: "q2".to_owned(),
            to_name: "q1".to_owned(),
            to_node: Some(NodeId(to_node)),
            profile: profile(2),
            overlap: (!names.is_empty()).then_some(Overlap { first_epoch: Epoch(1), names }),
        };
        let voters = ["q1", "q2", "q3"].map(str::to_owned).into();
        let (mut encounters, now) = (Encounters::default(), Instant::ZERO);
        let response = encounters.meet_stranger(&hello, profile(1), &voters, now);

        assert_eq!(encounters.stranger.get(now), Some(&hello.name));
        assert_eq!(encounters.stranger.get(now + REMEMBERED_FOR), None);
        (matches!(response, HelloAnswer::Rival { .. }), encounters.rivals.serving(now).is_some())
    }

    #[test]
    fn a_stranger_is_a_rival_if_it_wants_this_incarnation_or_most_voters() {
        assert_eq!(meet(9, &[]), (false, false));
        assert_eq!(meet(9, &["q1"]), (false, false));
        assert_eq!(meet(9, &["q1", "q3"]), (true, true));
        assert_eq!(meet(1, &[]), (false, true));
    }
}
