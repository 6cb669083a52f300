//! Lets every host show the faults that only the leader, or only the affected member, can observe.
//!
//! A member reports its own faults to the leader, which adds its observations and sends the list to
//! all members. So a healthy cluster sends nothing, and a faulty one a bounded message per member.
//! The log would not do, because some of these faults prevent writes. A missing report is never a
//! problem.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;

use quorumd_base::NodeId;
use quorumd_client::messages::health::HealthCode;
use quorumd_client::messages::{HealthNote, StatusAnswer};
use quorumd_engine::replica::Role;

use super::status::links;
use super::{identity, symptoms};
use crate::api::context::views::node_name;
use crate::api::members::change_waits;
use crate::node::{Clock, Concern, ConcernKind, Node, NodeStatus, sleep_at_most};

const REPORT_EVERY: Duration = Duration::from_secs(2);

/// Runs as long as the API is served.
pub(in crate::api) async fn relay_concerns(node: &Node) -> Infallible {
    let mut observed_before = BTreeSet::new();
    let mut has_reported = false;
    loop {
        sleep_at_most(REPORT_EVERY).await;
        let status = node.status();

        // What was seen only once may be a restart or a join.
        let observed = observe(node, &status);
        let mut concerns = Vec::from_iter(observed.intersection(&observed_before).cloned());
        observed_before = observed;
        if status.replica.role == Role::Leader {
            concerns.extend(received(node, &status));
        }

        // An empty list withdraws the previous one.
        if has_reported || !concerns.is_empty() {
            has_reported = !concerns.is_empty();
            let voters = status.replica.members.iter().filter(|member| member.voter);
            let voters = Vec::from_iter(voters.map(|voter| voter.name.as_str()));
            node.report_concerns(status.replica.term, gravest(concerns, &voters));
        }
    }
}

/// Returns the faults that this node sees itself.
fn observe(node: &Node, status: &NodeStatus) -> BTreeSet<Concern> {
    let replica = &status.replica;
    let mut concerns = BTreeSet::new();
    let mut add = |kind, member: &str| concerns.insert(Concern { kind, member: member.to_owned() });

    if node.encounters().stranger.get(Clock.instant()).is_some() {
        add(ConcernKind::SecondCluster, &status.name);
    }
    if replica.lost_entry.is_none() && (replica.disk_hangs || replica.why_behind().is_some()) {
        add(ConcernKind::Behind, &status.name);
    }
    if change_waits(status).is_some() {
        add(ConcernKind::ChangeWaits, &status.name);
    }

    let silent: BTreeSet<NodeId> = status.silences().map(|(member, _)| member.node).collect();
    for link in links(node, status) {
        let is_connected = link.connected.is_some();
        if is_connected && replica.peers_with_lost_entries.contains(&link.node) {
            add(ConcernKind::HistoryLost, &link.name);
        } else if is_connected && replica.cannot_write.contains(&link.node) {
            add(ConcernKind::CannotWrite, &link.name);
        } else if silent.contains(&link.node) {
            add(ConcernKind::Silent, &link.name);
        }
    }
    concerns
}

/// Returns what the leader has reported, or on the leader, what members say about themselves.
fn received(node: &Node, status: &NodeStatus) -> Vec<Concern> {
    let replica = &status.replica;
    let mut reports = node.received_concerns(replica.term);
    if replica.role != Role::Leader {
        return replica.leader.and_then(|leader| reports.remove(&leader)).unwrap_or_default();
    }

    // A compromised learner must not be able to accuse others, or to advise a recovery.
    let mut accepted = Vec::new();
    for (sender, concerns) in reports {
        let Some(name) = node_name(status, sender) else { continue };
        let is_new = |kind| match kind {
            ConcernKind::Behind => !replica.cannot_write.contains(&sender),
            other => other == ConcernKind::SecondCluster,
        };
        accepted.extend(concerns.into_iter().filter(|it| it.member == name && is_new(it.kind)));
    }
    accepted
}

/// Returns what fits in a message. The kinds take turns, and each begins with the voters, so that
/// one fault of many learners hides no other.
fn gravest(mut concerns: Vec<Concern>, voters: &[&str]) -> Vec<Concern> {
    concerns.sort_by_key(|concern| !voters.contains(&concern.member.as_str()));
    let mut turns = BTreeMap::<ConcernKind, usize>::new();
    let mut ranked = BTreeSet::new();
    for concern in concerns {
        let turn = turns.entry(concern.kind).or_default();
        *turn += 1;
        ranked.insert((*turn, concern));
    }
    ranked.into_iter().take(Concern::PER_MESSAGE_MAX).map(|(_, concern)| concern).collect()
}

/// Adds the faults of other members to a status, unless it shows them already.
pub(in crate::api) fn add_to(view: &mut StatusAnswer, node: &Node) {
    let status = node.status();
    if status.replica.removed.is_some() {
        return;
    }

    for Concern { kind, member } in received(node, &status) {
        if member == status.name {
            continue;
        }
        if kind == ConcernKind::Silent {
            let named = view.members.iter_mut().find(|it| it.name == member);
            // The member may have been removed since the report.
            let Some(named) = named else { continue };
            named.active = Some(false);
        }

        let note = describe(node, kind, &member);
        let is_shown = match kind {
            ConcernKind::Silent => view.links.iter().any(|it| it.name == member && !it.connected),
            ConcernKind::HistoryLost | ConcernKind::SecondCluster | ConcernKind::ChangeWaits => {
                view.health.iter().any(|shown| shown.code == note.code)
            }
            ConcernKind::CannotWrite | ConcernKind::Behind => false,
        };
        if !is_shown {
            view.health.push(note);
        }
    }
}

fn describe(node: &Node, kind: ConcernKind, member: &str) -> HealthNote {
    match kind {
        ConcernKind::HistoryLost => {
            HealthCode::HistoryLost.note(identity::two_histories(node, member, 0))
        }
        ConcernKind::SecondCluster => HealthCode::SecondCluster.note(format!(
            "{member} has met another cluster with the same CA: run `quorumctl status` there"
        )),
        ConcernKind::ChangeWaits => HealthCode::ChangeWaits.note(format!(
            "a membership change waits for voters: `quorumctl status` on {member} names them"
        )),
        ConcernKind::CannotWrite => {
            HealthCode::VoterCannotWrite.note(symptoms::cannot_write(member))
        }
        ConcernKind::Silent => symptoms::unreachable(member, "it does not respond to the leader"),
        ConcernKind::Behind => {
            HealthCode::MemberBehind.note(format!("{member} has stopped applying changes"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_silent_learners_hide_no_voter_and_no_other_fault() {
        let concern = |kind, member: &str| Concern { kind, member: member.to_owned() };
        let learners = (0..900).map(|number| concern(ConcernKind::Silent, &format!("a{number}")));
        let others = [concern(ConcernKind::Silent, "voter"), concern(ConcernKind::Behind, "z")];

        let sent = gravest(learners.chain(others.clone()).collect(), &["voter"]);
        assert_eq!(sent.len(), Concern::PER_MESSAGE_MAX);
        assert_eq!(sent[..2], others);
    }
}
