//! What the leader's tasks share: each waits until this node leads, and then changes the members.

use std::sync::Arc;
use std::time::Duration;

use quorumd_base::{NodeId, Span, log};
use quorumd_engine::raft::Role;
use tokio::time::sleep;

use crate::node::{
    MembersAction, MembersRefusal, MembersReply, Node, NodeStatus, Topic, WantedMembers,
};

/// Timeout of one change of the membership.
const TIMEOUT: Span = Span::from_secs(10);
/// Wait after a refusal whose reason will last. It avoids several log lines a second.
const REFUSED_PAUSE: Duration = Duration::from_secs(5);

/// Waits until this node leads and has caught up.
pub(super) async fn until_leading(node: &Node) -> Arc<NodeStatus> {
    let mut changes = node.follow(Topic::Status);
    loop {
        let status = node.status();
        if status.replica.role == Role::Leader && status.replica.ready {
            return status;
        }
        changes.changed().await;
    }
}

/// Returns the request that changes nothing. An edit of it is refused if the members have changed
/// since this status, or if a change is in progress.
pub(super) fn unchanged(status: &NodeStatus) -> WantedMembers {
    let membership = &status.replica.membership;
    let (voters, learners) = match membership.goal() {
        Some(goal) => (&goal.voters, &goal.learners),
        None => (membership.voters(), membership.learners()),
    };
    let record = |id: &NodeId| Some((*id, membership.members().get(id)?.clone()));
    WantedMembers {
        base: status.replica.membership_index,
        voters: voters.iter().filter_map(record).collect(),
        learners: learners.iter().filter_map(record).collect(),
        ..WantedMembers::default()
    }
}

/// Returns true if the change was accepted. Otherwise logs that this node cannot do `what`.
pub(super) async fn request(node: &Node, wanted: WantedMembers, what: &str) -> bool {
    match node.order(MembersAction::Change(wanted), TIMEOUT).await {
        Ok(MembersReply::Report(_)) => return true,
        Ok(MembersReply::Refused(
            refusal @ (MembersRefusal::Busy
            | MembersRefusal::ChangedMeanwhile
            | MembersRefusal::NotLeader
            | MembersRefusal::UnderWay),
        )) => log::debug!(%refusal, "cannot {what} now; retrying"),
        Ok(MembersReply::Refused(refusal)) => {
            log::warn!(%refusal, "cannot {what}");
            sleep(REFUSED_PAUSE).await;
        }
        Err(error) => log::debug!(%error, "cannot {what} now; retrying"),
    }
    false
}
