//! Refuses requests while this cluster is blocked as a second one (`enroll/members/split.rs`).

use quorumd_base::{KeyRange, is_activity_record};

use crate::api::context::Context;
use crate::enroll::split_block;
use crate::host::RequiredRight;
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
