//! Decides whether a new cluster has taken the place of another one. Both would run every service.
//!
//! A stranger must not be able to stop a cluster, so only one that is minutes old is blocked:
//!
//! - A node that has always been alone, if a cluster with another CA dials it as its member, as
//!   after `quorumd init` on a reinstalled host. Any host could pretend that.
//! - A cluster that has bootstrapped itself and was never recovered or restored, if most of its
//!   voters respond at the listed addresses of an older cluster with the same CA.
//!
//! All other clusters only report such dialers.

use core::net::IpAddr;
use std::collections::BTreeSet;
use std::time::Duration;

use quorumd_base::{Epoch, WallMillis};

use crate::state::EpochStart;
use crate::wire::Overlap;

/// How long after its first start a cluster can be blocked.
const YOUNG_FOR: Duration = Duration::from_secs(10 * 60);
/// Members dial again after at most a second. A new cluster has no history of jobs, so all of them
/// would run at once if it granted locks before that.
const DIALED_WITHIN: Duration = Duration::from_millis(1_500);
/// Replaces that time if another cluster looks for a member at this IP address. The address may
/// only be recycled, so the member's host name decides, which can take two slow lookups.
pub const RESOLVED_WITHIN: Duration = Duration::from_secs(25);

/// The facts about a node that may be the only member of its cluster.
#[derive(Clone, Copy, Debug)]
pub struct LoneNode {
    /// True if the cluster has never had another member.
    pub was_always_alone: bool,
    /// The time since the first start of the data directory.
    pub age: Duration,
    /// The time since the start of this process.
    pub uptime: Duration,
    /// A host with another CA that dials this node by name.
    pub foreign_dialer: Option<IpAddr>,
    /// True if such a host has looked for a member at this node's IP address.
    pub has_foreign_ip: bool,
}

/// What follows for a [`LoneNode`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoneVerdict {
    /// Requests wait, because another cluster would not have dialed yet.
    AwaitDial,
    /// Requests wait, because the other cluster may still be looking up this node's name.
    AwaitLookup,
    /// The node serves, but may still be blocked.
    Serve,
    /// Another cluster has this node as its member.
    Block {
        /// The host of that cluster which has dialed.
        dialer: IpAddr,
    },
    /// The node can never be blocked.
    Established,
}

impl LoneNode {
    /// Decides whether the node serves.
    pub fn verdict(self) -> LoneVerdict {
        if !self.was_always_alone || self.age > YOUNG_FOR {
            LoneVerdict::Established
        } else if let Some(dialer) = self.foreign_dialer {
            LoneVerdict::Block { dialer }
        } else if self.has_foreign_ip && self.uptime <= RESOLVED_WITHIN {
            LoneVerdict::AwaitLookup
        } else if self.uptime <= DIALED_WITHIN {
            LoneVerdict::AwaitDial
        } else {
            LoneVerdict::Serve
        }
    }
}

/// The facts about a cluster that has bootstrapped itself, as one member knows them.
#[derive(Clone, Debug)]
pub struct Declared {
    /// The epoch with which it began, which tells the time of its bootstrap.
    pub first_epoch: Epoch,
    /// Its current epoch.
    pub epoch: Epoch,
    /// The time since the first start of the member's data directory.
    pub age: Duration,
    /// True if the member has caught up with a leader.
    pub is_ready: bool,
    /// The names of its voters.
    pub voters: BTreeSet<String>,
    /// What another cluster has lately said about the addresses of its `voters`.
    pub overlap: Option<Overlap>,
}

/// What follows for a [`Declared`] cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeclaredVerdict {
    /// The cluster serves, but this member or another one may still block it.
    Serve,
    /// An older cluster has these addresses.
    Block,
    /// The cluster can never be blocked.
    Established,
}

impl Declared {
    /// Decides whether the cluster serves.
    pub fn verdict(&self, now: WallMillis) -> DeclaredVerdict {
        // A voter that replaces another one is young itself, and its clock may be wrong.
        let since_bootstrap = now.since(EpochStart::time_of(self.first_epoch));
        let age = self.age.max(Duration::from_millis(since_bootstrap));
        let is_young = self.epoch == self.first_epoch && age <= YOUNG_FOR;

        let is_older_cluster_here =
            |it: &Overlap| it.first_epoch < self.first_epoch && it.covers(&self.voters);
        if is_young && self.overlap.as_ref().is_some_and(is_older_cluster_here) {
            DeclaredVerdict::Block
        } else if !is_young && self.is_ready {
            DeclaredVerdict::Established
        } else {
            DeclaredVerdict::Serve
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const BOOTSTRAP: u64 = 1_800_000_000_000;

    fn lone(seconds: u32) -> LoneNode {
        let (age, uptime) = (SECOND * seconds, SECOND * seconds);
        LoneNode {
            was_always_alone: true,
            age,
            uptime,
            foreign_dialer: None,
            has_foreign_ip: false,
        }
    }

    #[test]
    fn a_lone_node_waits_longer_at_the_ip_address_of_a_member() {
        assert_eq!(lone(1).verdict(), LoneVerdict::AwaitDial);
        assert_eq!(lone(2).verdict(), LoneVerdict::Serve);

        let sought = |seconds| LoneNode { has_foreign_ip: true, ..lone(seconds) }.verdict();
        assert_eq!([sought(25), sought(26)], [LoneVerdict::AwaitLookup, LoneVerdict::Serve]);
    }

    #[test]
    fn a_dialer_blocks_only_a_young_node_that_was_always_alone() {
        let dialer = IpAddr::from([10, 0, 0, 2]);
        let dialed = LoneNode { foreign_dialer: Some(dialer), ..lone(600) };
        assert_eq!(dialed.verdict(), LoneVerdict::Block { dialer });

        let restarted = LoneNode { age: SECOND * 601, uptime: SECOND, ..dialed };
        assert_eq!(restarted.verdict(), LoneVerdict::Established);
        let grown = LoneNode { was_always_alone: false, ..dialed };
        assert_eq!(grown.verdict(), LoneVerdict::Established);
    }

    fn epoch_at(millis: u64) -> Epoch {
        EpochStart::draw(WallMillis(millis), 7).epoch
    }

    /// Returns a new cluster, of which one from the time `other` has found the voters `found`.
    fn declared(other: u64, found: &[&str]) -> Declared {
        let names = found.iter().map(|name| (*name).to_owned()).collect();
        Declared {
            first_epoch: epoch_at(BOOTSTRAP),
            epoch: epoch_at(BOOTSTRAP),
            age: SECOND,
            is_ready: true,
            voters: ["q1", "q2", "q3"].map(str::to_owned).into(),
            overlap: Some(Overlap { first_epoch: epoch_at(other), names }),
        }
    }

    #[test]
    fn a_new_cluster_yields_to_an_older_one_that_has_found_most_of_its_voters() {
        let verdict = |other, found| declared(other, found).verdict(WallMillis(BOOTSTRAP));
        assert_eq!(verdict(BOOTSTRAP - 5_000, &["q1", "q2"]), DeclaredVerdict::Block);
        assert_eq!(verdict(BOOTSTRAP - 5_000, &["q1", "q9"]), DeclaredVerdict::Serve);
        assert_eq!(verdict(BOOTSTRAP + 5_000, &["q1", "q2"]), DeclaredVerdict::Serve);
    }

    #[test]
    fn any_sign_of_age_protects_a_declared_cluster() {
        let young = declared(BOOTSTRAP - 5_000, &["q1", "q2"]);
        let (now, later) = (WallMillis(BOOTSTRAP), WallMillis(BOOTSTRAP + 601_000));
        let restored = Declared { epoch: epoch_at(BOOTSTRAP + 1_000), ..young.clone() };
        let with_slow_clock = Declared { age: SECOND * 601, ..young.clone() };
        for verdict in [young.verdict(later), restored.verdict(now), with_slow_clock.verdict(now)] {
            assert_eq!(verdict, DeclaredVerdict::Established);
        }

        // It has yet to learn whether another member has blocked the cluster.
        let lagging = Declared { is_ready: false, ..young };
        assert_eq!(lagging.verdict(later), DeclaredVerdict::Serve);
    }
}
