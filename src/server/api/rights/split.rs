//! Reads and ends the block of a node that has started a second cluster
//! (`enroll/members/split.rs`).

use quorumd_base::{DRAINED_KEY, KeyRange, Span, is_activity_record};
use quorumd_client::messages::Drained;
use quorumd_engine::state::{Condition, Operation};

use crate::api::context::Context;
use crate::enroll::split_block;
use crate::host::RequiredRight;
use crate::node::Node;
use crate::sidecar::http::problem::ApiError;

/// Refuses access to the keys of applications while this node is blocked, because the other cluster
/// has the real ones. The daemon's own records stay open, so that an operator can end the block.
pub(super) fn check_keys(context: &Context, wanted: &[RequiredRight]) -> Result<(), ApiError> {
    let is_of_application = |right: &RequiredRight| match right {
        RequiredRight::Read(KeyRange::Key(key)) if is_activity_record(key) => false,
        RequiredRight::Read(range) | RequiredRight::Write(range) => !range.has_reserved(),
        _ => false,
    };
    if !context.services.enrolment.may_be_split() || !wanted.iter().any(is_of_application) {
        return Ok(());
    }
    split_block(&context.node).map_or(Ok(()), |reason| Err(ApiError::unavailable(reason)))
}

/// Fails if this node is blocked. Waits for that decision if the node has just started.
pub(crate) async fn check_not_split(context: &Context) -> Result<(), ApiError> {
    context.services.enrolment.until_split_is_decided().await;
    split_block(&context.node).map_or(Ok(()), |reason| Err(ApiError::unavailable(reason)))
}

/// Ends the block, because a restore shows that this cluster is meant to replace the other one.
pub(crate) async fn end_split_block(node: &Node, timeout: Span) {
    if split_block(node).is_some() {
        let value = serde_json::to_vec(&Drained::default()).unwrap_or_default().into();
        let key = DRAINED_KEY.into();
        let condition = Condition::None;
        // If this fails, the status still names the command that ends the block.
        let _ =
            node.submit(Operation::Put { key, value, lease: None, condition }, None, timeout).await;
    }
}
