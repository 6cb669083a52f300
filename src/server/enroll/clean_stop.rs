//! Lets an ephemeral learner record that it stops, so that its absence is no problem.
//!
//! Such hosts come and go with every rollout. One that falls silent without this record may have
//! failed, and is reported like any other member.

use quorumd_base::{NodeId, Span, log};
use quorumd_engine::wire::FORMAT;
use tokio::time::timeout;

use super::certificates::rotation;
use super::members::ephemeral;
use super::state::records::{NODES, NodeRecord, ROTATION, RotationRecord};
use super::state::store::{Change, find};
use crate::node::Node;

/// Returns true if the member is an ephemeral learner that has stopped cleanly, and if nothing
/// waits for it.
pub(crate) fn has_left(node: &Node, member: NodeId) -> bool {
    let Some(learner) = ephemeral::learner(node, member) else { return false };
    let status = node.status();
    let report = find::<NodeRecord>(node, &format!("{NODES}{}", learner.name));
    report.is_some_and(|it| it.record.stopped && it.record.node == Some(member.get()))
        && ephemeral::removed_after(node, member).is_some()
        && !status.has_link(member)
        && status.replica.format >= FORMAT
        && find::<RotationRecord>(node, ROTATION).is_none()
}

/// Records that this learner stops, if the cluster responds `within` this time. It uses the report
/// on its certificate, because a learner may write no other record about itself.
pub(crate) async fn record_stop(node: &Node, within: Span) {
    let status = node.status();
    if status.is_isolated() {
        return;
    }

    let record = NodeRecord { stopped: true, ..rotation::own_record(node) };
    let change = Change::default().put(&format!("{NODES}{}", status.name), &record);
    if !matches!(timeout(within.as_duration(), change.submit_to(node)).await, Ok(Ok(_))) {
        log::info!("the cluster has not confirmed this stop, and may report this node as missing");
    }
}
