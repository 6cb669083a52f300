//! Shows who held a lock or led an election before.

use crate::messages::{EndReason as EndReasonView, PastHolder, Revoker};
use crate::node::NodeStatus;
use crate::replica::View;
use crate::state::{EndReason, Hold, HoldEnd, QueueName};

use super::context::node_name;

/// Returns the past holders of a lock, or the past leaders of an election.
pub(super) fn past_holders(view: &View, status: &NodeStatus, queue: &QueueName) -> Vec<PastHolder> {
    let holder = |hold: &Hold| {
        let HoldEnd { at, reason, .. } = hold.end?;
        Some(PastHolder {
            token: hold.token.get(),
            node: node_name(status, hold.node),
            pid: hold.pid,
            uid: hold.uid,
            info: hold.info.clone(),
            since_ms: hold.since.0,
            until_ms: at.0,
            end: match reason {
                EndReason::Exited => EndReasonView::Exited,
                EndReason::Expired => EndReasonView::Expired,
                EndReason::NodeLost => EndReasonView::NodeLost,
                EndReason::NodeRestarted => EndReasonView::NodeRestarted,
                EndReason::Released => EndReasonView::Released,
                EndReason::Revoked { .. } => EndReasonView::Revoked,
            },
            revoked_by: match reason {
                EndReason::Revoked { node, uid } => {
                    Some(Revoker { node: node_name(status, node), uid })
                }
                _ => None,
            },
        })
    };
    view.machine.past_holds(queue).filter_map(holder).collect()
}
