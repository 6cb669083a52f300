//! Describes the problems that arise when volumes go back in time, or names move to other hosts.

use std::collections::BTreeSet;

use quorumd_client::messages::HealthNote;
use quorumd_client::messages::health::HealthCode;

use crate::node::{Node, NodeStatus, PeerStatus};

const GUIDE: &str = "see \"Volumes went back in time\" in docs/operations/recovery.md";

pub(super) fn notes(node: &Node, status: &NodeStatus) -> Vec<HealthNote> {
    let encounters = node.encounters();
    let lost = lost_history(status).or_else(|| rolled_back(status, &encounters.rolled_back));
    let notes = [
        (HealthCode::HistoryLost, lost),
        (HealthCode::SecondCluster, encounters.stranger.get().map(|name| second_cluster(name))),
        (HealthCode::VoterReplaced, replaced(status, encounters.expecting_successor.get())),
    ];
    notes.into_iter().filter_map(|(code, detail)| Some(code.note(detail?))).collect()
}

fn lost_history(status: &NodeStatus) -> Option<String> {
    let replica = &status.replica;
    // A node that is not a member of this history may have been stopped or emptied since.
    let has_lost = |link: &&PeerStatus| {
        link.connected.is_some() && replica.peers_with_lost_entries.contains(&link.node)
    };
    let own = replica.lost_entry.map(|_| &status.name);
    let peers: Vec<&String> = status.links.iter().filter(has_lost).map(|it| &it.name).collect();
    let name = own.or(peers.first().copied())?;
    Some(two_histories(name, peers.len().saturating_sub(1)))
}

/// Describes the lost writes of the member `name`, and of so many `others`.
pub(super) fn two_histories(name: &str, others: usize) -> String {
    let others = if others == 0 { String::new() } else { format!(" (like {others} more)") };
    format!(
        "the cluster has two histories, as after volumes were restored from snapshots: \
         {name}{others} has writes that a leader lacks, and serves nothing; to keep the writes \
         from before the restore, stop all daemons and run `quorumd recover --force-new-cluster` \
         on a host that was not restored; or, if the other hosts have a leader, empty the data \
         directory of {name} and replace that member; {GUIDE}"
    )
}

/// Says so if this node has no leader, because it refuses most voters for their old data.
fn rolled_back(status: &NodeStatus, refused: &BTreeSet<String>) -> Option<String> {
    let membership = &status.replica.membership;
    let is_accepted =
        |node| membership.members().get(&node).is_some_and(|it| !refused.contains(&it.name));
    if status.replica.leader.is_some() || refused.is_empty() || membership.is_quorum(is_accepted) {
        return None;
    }
    let names = Vec::from_iter(refused.iter().map(String::as_str)).join(" and ");
    Some(format!(
        "the volumes of {names} went back to older data, which {own} refuses; start them on their \
         newest volumes, or stop all daemons and run `quorumd recover --force-new-cluster` on \
         {own}; {GUIDE}",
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
        "{cause}, as when voters return with the volumes that they had before a replacement; a \
         leader would take them back, so if there is none, start them on their newest volumes, or \
         see \"Quorum lost for good\" in docs/operations/recovery.md"
    ))
}
