//! Replaces voters that have lost their data, while this node leads and has a list of `voters`.
//!
//! A voter is replaced if it is silent, and an empty node of its name responds at its listed
//! address. This is the change that `quorumctl members replace` requests, so it needs a majority,
//! and the leases of the old node run out as after a crash. The names of the voters never change.

use std::collections::BTreeSet;
use std::time::Duration;

use quorumd_base::{NodeId, log};
use quorumd_engine::wire::ClaimedState;
use tokio::task::JoinSet;

use super::enrolment::LiveOptions;
use super::membership;
use crate::node::{Member, Node, NodeStatus, sleep_at_most};

/// Wait between two searches for silent voters.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Never returns.
pub(super) async fn run(node: Node, options: LiveOptions) {
    loop {
        let status = membership::until_leading(&node).await;
        let options = options.borrow().clone();

        // A voter whose host is gone must not delay the replacement of another one.
        let mut checks = JoinSet::new();
        for (old, Member { name, .. }) in membership::unchanged(&status).voters {
            if let Some(listed) = options.listed.get(&name).filter(|_| is_silent(&status, old)) {
                let member = Member { name, address: listed.address.clone() };
                checks.spawn(replace_if_empty(node.clone(), old, member));
            }
        }
        checks.join_all().await;
        sleep_at_most(CHECK_INTERVAL).await;
    }
}

async fn replace_if_empty(node: Node, old: NodeId, member: Member) {
    let Ok((claim, _)) = node.identify(&member.name, &member.address).await else { return };
    if claim.node == old || !matches!(claim.state, ClaimedState::Blank { .. }) {
        return;
    }

    // Dialing can take seconds, in which the voter may have returned or been removed.
    let status = node.status();
    let mut wanted = membership::unchanged(&status);
    if !is_silent(&status, old) || wanted.voters.remove(&old).is_none() {
        return;
    }
    wanted.voters.insert(claim.node, member.clone());

    // An earlier replacement may have been lost while it caught up. Other changes take precedence.
    let names: BTreeSet<String> = wanted.voters.values().map(|it| it.name.clone()).collect();
    wanted.supersede = names == status.replica.membership.voter_names();

    if membership::request(&node, wanted, "replace a voter").await {
        log::warn!(name = member.name, "a voter has lost its data, and an empty node replaces it");
    }
}

fn is_silent(status: &NodeStatus, voter: NodeId) -> bool {
    status.silences().any(|(member, _)| member.node == voter)
}
