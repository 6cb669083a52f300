//! Values that the tests of connections between daemons need.

use std::collections::BTreeSet;

use quorumd_base::{ClusterId, Epoch, Index, NodeId, Term};
use quorumd_engine::raft::{Member, Membership};
use quorumd_engine::split_brain::HostTime;
use quorumd_engine::wire::{Affiliation, FORMAT, Genesis};

const CLUSTER: ClusterId = ClusterId(1);

/// Returns a configuration whose voters are called `n1`, `n2`, and so on.
pub(crate) fn voters(count: u64) -> Membership {
    let nodes = (1..=count).map(NodeId);
    let named = |node| (node, Member { name: format!("n{node}"), address: format!("n{node}:1") });
    let members = nodes.clone().map(named).collect();
    Membership::new(nodes.collect(), BTreeSet::new(), BTreeSet::new(), members).unwrap()
}

pub(crate) fn genesis(membership: Membership) -> Genesis {
    Genesis {
        cluster: CLUSTER,
        membership,
        index: Index(0),
        epoch: Some(Epoch(1)),
        format: Some(FORMAT),
        revision: None,
        awaits_restore: false,
    }
}

/// Returns the state of a member with one entry.
pub(crate) fn member_state() -> Affiliation {
    Affiliation::Member {
        cluster: CLUSTER,
        term: Term(1),
        last_term: Term(1),
        last_index: Index(1),
        membership: Index(0),
    }
}

/// Returns the clocks of a host in a second of the test.
pub(crate) fn host_time_at(second: u64) -> HostTime {
    HostTime { kernel: 1, uptime_ms: second * 1_000, wall_ms: 1_800_000_000_000 + second * 1_000 }
}
