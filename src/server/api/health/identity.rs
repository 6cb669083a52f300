//! Describes the problems that arise when volumes go back in time, or names move to other hosts.

use std::collections::BTreeSet;

use quorumd_client::messages::HealthNote;
use quorumd_client::messages::health::HealthCode;

use crate::node::{Clock, Node, NodeStatus, PeerStatus};

const GUIDE: &str = "see \"Volumes went back in time\" in docs/operations/recovery.md";
const COPY_GUIDE: &str = "see \"A copy has reached a member\" in docs/operations/recovery.md";

pub(super) fn notes(node: &Node, status: &NodeStatus) -> Vec<HealthNote> {
    let (encounters, now) = (node.encounters(), Clock.instant());
    let lost =
        lost_history(node, status).or_else(|| rolled_back(node, status, &encounters.rolled_back));
    let notes = [
        (HealthCode::HistoryLost, lost),
        (HealthCode::SecondCluster, encounters.stranger.get(now).map(|name| second_cluster(name))),
        (HealthCode::SecondCluster, misled(node, status, encounters.misled.get(now))),
        (HealthCode::VoterReplaced, replaced(status, encounters.expecting_successor.get(now))),
    ];
    notes.into_iter().filter_map(|(code, detail)| Some(code.note(detail?))).collect()
}

/// Says which members this node avoids, if it runs on a copy of a volume.
pub(in crate::api) fn copied_volume(node: &Node) -> Option<String> {
    let originals = node.originals();
    let voters = node.status().replica.membership.voter_names();
    let of_voters = originals.iter().filter(|(name, _)| voters.contains(name));
    let list = Vec::from_iter(of_voters.map(|(name, ip)| format!("{name} at {ip}"))).join(", ");
    (!list.is_empty()).then(|| {
        format!(
            "this data directory is a copy, and does not dial the cluster that it came from \
             ({list}); if that cluster is gone for good, delete the file `originals` in it, and \
             restart the daemon"
        )
    })
}

/// Lists members with the IP addresses of their last links, which tell copies from originals.
fn with_addresses<'a>(node: &Node, names: impl IntoIterator<Item = &'a str>) -> String {
    let status = node.status();
    let describe = |name: &str| {
        let recorded = status.replica.members.iter().find(|it| it.name == name);
        let linked = node.last_linked_ips(name).map(|ips| match ips {
            (last, Some(earlier)) => format!("{last} (earlier at {earlier})"),
            (last, None) => last.to_string(),
        });
        let address = linked.or_else(|| recorded.map(|it| it.address.clone()));
        address.map_or_else(|| name.to_owned(), |address| format!("{name} at {address}"))
    };
    Vec::from_iter(names.into_iter().map(describe)).join(", ")
}

fn lost_history(node: &Node, status: &NodeStatus) -> Option<String> {
    let replica = &status.replica;
    // A node that is not a member of this history may have been stopped or emptied since.
    let has_lost = |link: &&PeerStatus| {
        link.connected.is_some() && replica.peers_with_lost_entries.contains(&link.node)
    };
    let own = replica.lost_entry.map(|_| &status.name);
    let peers: Vec<&String> = status.links.iter().filter(has_lost).map(|it| &it.name).collect();
    let name = own.or(peers.first().copied())?;
    Some(two_histories(node, name, peers.len().saturating_sub(1)))
}

/// Describes the lost writes of the member `name`, and of so many `others`.
pub(super) fn two_histories(node: &Node, name: &str, others: usize) -> String {
    let status = node.status();
    let other_side = if name == status.name {
        let voters = status.replica.membership.voter_names();
        with_addresses(node, voters.iter().map(String::as_str).filter(|voter| *voter != name))
    } else {
        with_addresses(node, [name])
    };
    let others = if others == 0 { String::new() } else { format!(" (like {others} more)") };
    format!(
        "the cluster has two histories: {name}{others} has writes that a leader lacks, and serves \
         nothing; the other side is {other_side}. If copies of the volumes have run, as in a \
         restore drill, stop the member that they have reached, then the copies, and {COPY_GUIDE}. \
         If instead volumes were rolled back to snapshots, first save the keys of {name} with \
         `quorumctl backup save --local FILE` there. Then either drop its writes: empty the data \
         directory of {name} and replace that member; or keep them: stop all daemons and run \
         `quorumd recover --force-new-cluster` on {name}; {GUIDE}"
    )
}

/// Says so if a voter refuses this node, because it has taken a copy for it.
fn misled(node: &Node, status: &NodeStatus, voter: Option<&String>) -> Option<String> {
    let voter = voter?;
    Some(format!(
        "{} refuses {own}, because it has met a copy of {own}'s volume: stop the daemon of \
         {voter} and all copies before you restart any other daemon; {COPY_GUIDE}",
        with_addresses(node, [voter.as_str()]),
        own = status.name
    ))
}

/// Says so if this node has no leader, because it refuses most voters for their old data.
fn rolled_back(node: &Node, status: &NodeStatus, refused: &BTreeSet<String>) -> Option<String> {
    let membership = &status.replica.membership;
    let is_accepted =
        |node| membership.members().get(&node).is_some_and(|it| !refused.contains(&it.name));
    if status.replica.leader.is_some() || refused.is_empty() || membership.is_quorum(is_accepted) {
        return None;
    }
    let names = Vec::from_iter(refused.iter().map(String::as_str)).join(" and ");
    Some(format!(
        "the volumes of {names} went back to older data, which {own} refuses; it has seen newer \
         data on {newer}. If that was a copy, as in a restore drill, stop the copy and {own}. \
         Otherwise start them on their newest volumes, or stop all daemons and run `quorumd \
         recover --force-new-cluster` on {own}; {GUIDE}",
        newer = with_addresses(node, refused.iter().map(String::as_str)),
        own = status.name
    ))
}

fn second_cluster(name: &str) -> String {
    format!(
        "this node has met a node {name} of another cluster with the same CA, whose address is in \
         the journal: correct the names or addresses that lead from one cluster to the other, or \
         stop the wrong one; if a data directory is the wrong one, mount the right one or empty it"
    )
}

/// Says so if this node has no leader, and it or most of its voters are earlier incarnations.
fn replaced(status: &NodeStatus, expecting_successor: Option<&String>) -> Option<String> {
    let replica = &status.replica;
    let others: Vec<&PeerStatus> = status.other_incarnations().collect();
    let is_possible = replica.membership.is_quorum(|node| others.iter().all(|it| it.node != node));

    let cause = match expecting_successor {
        _ if replica.leader.is_some() => return None,
        Some(name) => format!("{name} knows this node with another data directory"),
        None if is_possible => return None,
        None => {
            let names: Vec<&str> = others.iter().map(|link| link.name.as_str()).collect();
            format!("this node knows {} with other data directories", names.join(" and "))
        }
    };
    Some(format!(
        "{cause}, and there is no leader to repair that. Voters have probably started on the \
         volumes that they had before they were replaced: start them on their newest volumes, or \
         see \"Quorum lost for good\" in docs/operations/recovery.md"
    ))
}
