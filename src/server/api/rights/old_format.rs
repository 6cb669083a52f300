//! Keeps callers away from a member whose state has a format that is only replayed
//! (`replica/members/upgrade.rs`). No handler therefore needs to know such formats.

use quorumd_engine::replica::RequestError;

use super::restore_wait::catch_up;
use crate::node::Node;
use crate::sidecar::http::problem::ApiError;

/// Fails unless this member has left the old formats, or does so in a moment.
pub(crate) async fn check(node: &Node) -> Result<(), ApiError> {
    // A format never falls, so requests contend for the view only while it may be old.
    if !node.status().replica.has_old_format() {
        return Ok(());
    }

    catch_up(node).await;
    let view = node.view();
    if view.has_old_format() {
        return Err(RequestError::OldFormat(view.machine.format()).into());
    }
    Ok(())
}
