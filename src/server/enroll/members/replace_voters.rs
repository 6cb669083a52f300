//! Replaces voters that have lost their data, while this node leads and has a list of `voters`.
//!
//! A voter is replaced if it is silent, and an empty node of its name responds at its address,
//! or at an IP address from which it has dialed a voter. This is the change that `quorumctl members
//! replace` requests, so it needs a majority, and the leases of the old node run out as after a
//! crash. The names of the voters never change.
//!
//! A replacement that dies before it votes is given up, because it would block all other changes.
//! It is taken in again when it returns.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use quorumd_base::{NodeId, Span, log};
use quorumd_engine::replica::MemberStatus;
use quorumd_engine::wire::Affiliation;
use tokio::task::JoinSet;

use super::membership;
use crate::enroll::state::options::LiveOptions;
use crate::node::{Member, Node, NodeStatus, Responder, WantedMembers, sleep_at_most};

/// Wait between two searches for silent voters.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// A replacement that is silent for this long is given up.
const GIVE_UP_AFTER: Span = Span::from_secs(5);
/// A node at an unlisted address replaces only a voter that is silent for this long.
const GONE_AFTER: Span = Span::from_secs(10);

/// Never returns.
pub(crate) async fn run(node: Node, options: LiveOptions) {
    // The last replacement of each voter that this leader has seen.
    let mut replacements: BTreeMap<NodeId, NodeId> = BTreeMap::new();
    loop {
        let status = membership::until_leading(&node).await;
        let options = options.borrow().clone();

        replacements.retain(|old, _| status.replica.membership.is_voter(*old));
        replacements.extend(pending(&status).map(|(old, new)| (old.node, new.node)));
        if let Some(wanted) = without_failed_replacements(&status) {
            request(&node, &status, wanted).await;
        }

        // A voter whose host is gone must not delay the replacement of another one.
        let mut checks = JoinSet::new();
        let voters = membership::unchanged(&status).voters;
        for (old, recorded) in voters {
            if silence(&status, old).is_some() {
                let listed = options.listed.get(&recorded.name).map(|it| it.address.clone());
                let given_up = replacements.get(&old).copied();
                checks.spawn(replace(node.clone(), Vacancy { old, recorded, listed, given_up }));
            }
        }
        checks.join_all().await;
        sleep_at_most(CHECK_INTERVAL).await;
    }
}

/// A silent voter.
struct Vacancy {
    old: NodeId,
    recorded: Member,
    /// Its address in the list of `voters`.
    listed: Option<String>,
    /// The replacement that was given up, if this leader knows of one.
    given_up: Option<NodeId>,
}

impl Vacancy {
    fn is_for(&self, Responder { address, profile, .. }: &Responder) -> bool {
        // A node with data was given up, or replaced while its volume was not mounted. Anywhere but
        // at the voter's own address, it may be a host that an operator has retired.
        let is_empty = matches!(profile.state, Affiliation::Blank { .. });
        let is_back = *address == self.recorded.address || Some(profile.node) == self.given_up;
        profile.node != self.old && (is_empty || is_back)
    }
}

/// Replaces a silent voter, if another node of its name is found.
async fn replace(node: Node, vacancy: Vacancy) {
    let Vacancy { old, recorded, listed, .. } = &vacancy;
    let Member { name, address } = recorded;
    let listed = listed.as_ref().unwrap_or(address);
    let addresses = [listed.as_str(), address];
    let Some(found) = node.search(name, &addresses, |it| vacancy.is_for(it)).await else { return };

    // A node that has only dialed a voter may have meant another cluster with the same secret. So
    // it takes no vote from a voter that merely restarts, or still responds.
    let is_stated = addresses.contains(&found.address.as_str());
    if !is_stated {
        let is_gone = silence(&node.status(), *old).is_some_and(|time| time >= GONE_AFTER);
        if !is_gone || node.search(name, &addresses, |it| it.profile.node == *old).await.is_some() {
            return;
        }
    }

    // Dialing can take seconds, in which the voter may have returned or been removed.
    let status = node.status();
    let mut wanted = membership::unchanged(&status);
    if wanted.voters.remove(old).as_ref() != Some(recorded) || silence(&status, *old).is_none() {
        return;
    }

    // A host name stays, because DNS will catch up.
    let is_host_name = listed.parse::<SocketAddr>().is_err();
    let address = if is_host_name && !is_stated { listed.clone() } else { found.address };
    wanted.voters.insert(found.profile.node, Member { name: name.clone(), address });
    if request(&node, &status, wanted).await {
        log::warn!(name, "a voter has lost its data, and a new node replaces it");
    }
}

/// Returns the voters beside which a replacement catches up, each with that replacement.
fn pending(status: &NodeStatus) -> impl Iterator<Item = (&MemberStatus, &MemberStatus)> {
    let members = &status.replica.members;
    members.iter().filter(|member| member.voter).flat_map(move |old| {
        members
            .iter()
            .filter(move |new| !new.voter && new.name == old.name)
            .map(move |new| (old, new))
    })
}

/// Returns the members without the replacements that are dead or were cancelled, if there are any.
fn without_failed_replacements(status: &NodeStatus) -> Option<WantedMembers> {
    let is_dead = |node| silence(status, node).is_some_and(|time| time >= GIVE_UP_AFTER);
    let before = membership::unchanged(status);
    let mut wanted = before.clone();

    for (old, new) in pending(status) {
        if wanted.voters.contains_key(&old.node) {
            wanted.learners.remove(&new.node);
        } else if is_dead(new.node) && wanted.voters.remove(&new.node).is_some() {
            // A voter that is gone keeps the address of its replacement, so that any later leader
            // takes the replacement in again.
            let address = if is_dead(old.node) { &new.address } else { &old.address };
            let member = Member { name: old.name.clone(), address: address.clone() };
            wanted.voters.insert(old.node, member);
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

fn silence(status: &NodeStatus, node: NodeId) -> Option<Span> {
    status.silences().find(|(member, _)| member.node == node).map(|(_, time)| time)
}
