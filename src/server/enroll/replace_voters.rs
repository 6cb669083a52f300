//! Replaces voters that have lost their data, while this node leads and has a list of `voters`.
//!
//! A voter is replaced if it is silent, and an empty node of its name responds at its listed
//! address. This is the change that `quorumctl members replace` requests, so it needs a majority,
//! and the leases of the old node run out as after a crash. The names of the voters never change.
//!
//! A replacement that dies before it votes is given up, because it would block all other changes.

use std::collections::BTreeSet;
use std::time::Duration;

use quorumd_base::{NodeId, Span, log};
use quorumd_engine::wire::ClaimedState;
use tokio::task::JoinSet;

use super::enrolment::LiveOptions;
use super::membership;
use crate::node::{Member, Node, NodeStatus, WantedMembers, sleep_at_most};

/// Wait between two searches for silent voters.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// A replacement that is silent for this long is given up.
const GIVE_UP_AFTER: Span = Span::from_secs(5);

/// Never returns.
pub(super) async fn run(node: Node, options: LiveOptions) {
    loop {
        let status = membership::until_leading(&node).await;
        let options = options.borrow().clone();

        if let Some(wanted) = without_failed_replacements(&status) {
            request(&node, &status, wanted).await;
        }

        // A voter whose host is gone must not delay the replacement of another one.
        let mut checks = JoinSet::new();
        let voters = membership::unchanged(&status).voters;
        for (old, Member { name, address }) in voters.clone() {
            if is_silent(&status, old) {
                let address = options.listed.get(&name).map_or(address, |it| it.address.clone());
                checks.spawn(replace(node.clone(), old, Member { name, address }));
            }
        }

        // After `quorumd recover`, the others are empty, and their list may lack this node. Being
        // dialed keeps them from bootstrapping a second cluster.
        if voters.len() == 1 {
            for (name, seed) in options.listed.clone().into_iter().filter(|it| it.0 != status.name)
            {
                let node = node.clone();
                checks.spawn(async move { drop(node.identify(&name, &seed.address).await) });
            }
        }
        checks.join_all().await;
        sleep_at_most(CHECK_INTERVAL).await;
    }
}

/// Replaces the voter `old`, if another node of its name responds at the address of `member`.
async fn replace(node: Node, old: NodeId, member: Member) {
    let Ok((claim, _)) = node.identify(&member.name, &member.address).await else { return };

    // Dialing can take seconds, in which the voter may have returned or been removed.
    let status = node.status();
    let mut wanted = membership::unchanged(&status);
    let Some(recorded) = wanted.voters.remove(&old) else { return };

    // A node with data was given up, or replaced while its volume was not mounted. It returns only
    // at the voter's own address, because the list may lead to a host that an operator has retired.
    let is_empty = matches!(claim.state, ClaimedState::Blank { .. });
    if claim.node == old || !is_silent(&status, old) || !(is_empty || recorded == member) {
        return;
    }

    wanted.voters.insert(claim.node, member);
    if request(&node, &status, wanted).await {
        log::warn!(name = recorded.name, "a voter has lost its data, and a new node replaces it");
    }
}

/// Returns the members without the replacements that are dead or were cancelled, if there are any.
fn without_failed_replacements(status: &NodeStatus) -> Option<WantedMembers> {
    let members = &status.replica.members;
    let is_dead =
        |node| status.silences().any(|(it, time)| it.node == node && time >= GIVE_UP_AFTER);
    let before = membership::unchanged(status);
    let mut wanted = before.clone();

    for old in members.iter().filter(|member| member.voter) {
        for new in members.iter().filter(|member| !member.voter && member.name == old.name) {
            if wanted.voters.contains_key(&old.node) {
                wanted.learners.remove(&new.node);
            } else if is_dead(new.node) && wanted.voters.remove(&new.node).is_some() {
                let member = Member { name: old.name.clone(), address: old.address.clone() };
                wanted.voters.insert(old.node, member);
            }
        }
    }
    (wanted != before).then_some(wanted)
}

/// Requests a change, even during other replacements. Any other change takes precedence.
async fn request(node: &Node, status: &NodeStatus, mut wanted: WantedMembers) -> bool {
    let names: BTreeSet<String> = wanted.voters.values().map(|it| it.name.clone()).collect();
    wanted.supersede = names == status.replica.membership.voter_names();
    membership::request(node, wanted, "replace a voter").await
}

fn is_silent(status: &NodeStatus, voter: NodeId) -> bool {
    status.silences().any(|(member, _)| member.node == voter)
}
