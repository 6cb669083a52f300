//! Reads and ends the block of a node that has started a second cluster (`enroll/split.rs`).

use quorumd_base::{DRAINED_KEY, Span};
use quorumd_client::messages::Drained;
use quorumd_engine::state::{Condition, Operation};

use super::context::Context;
use crate::api::http::problem::ApiError;
use crate::node::Node;

/// Returns why this node grants no locks, if it is blocked.
pub(crate) fn split_block(node: &Node) -> Option<String> {
    let record = node.view().machine.get(DRAINED_KEY.as_bytes(), None).ok()??;
    serde_json::from_slice::<Drained>(&record.value).ok()?.split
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
