//! Keeps applications away from a new cluster that waits for its backup.
//!
//! The wait begins before the first entry and never returns. So a member that lags can only refuse
//! for too long, and a request that was admitted never sees the empty store. Root's programs are
//! applications too: the request decides what counts as administration, and not only the caller.

use quorumd_base::Span;
use quorumd_client::messages::HealthNote;
use quorumd_client::messages::health::HealthCode;
use quorumd_engine::replica::RequestError;

use crate::api::context::Context;
use crate::host::{RequiredRight, Subject};
use crate::node::{Consistency, Node};
use crate::sidecar::http::problem::ApiError;

pub(crate) const REASON: &str =
    "the cluster was bootstrapped for a restore, and waits for its backup";
/// How long a request waits to learn whether another member has just finished the restore.
const CATCH_UP_WITHIN: Span = Span::from_secs(1);

/// Returns true if the cluster waits, and not only this member. One that joins years later begins
/// with the first state too, and must not advise a restore.
pub(crate) fn is_certain(node: &Node) -> bool {
    node.status().replica.ready && node.awaits_restore()
}

/// Returns the problem for the status, while the cluster waits.
pub(crate) fn note(node: &Node) -> Option<HealthNote> {
    is_certain(node).then(|| {
        HealthCode::AwaitsRestore.note(format!(
            "{REASON}; first check that the voters' volumes are mounted: if the old data still \
             exists, do not restore, but stop the daemons and mount the volumes; if there is \
             neither data nor a backup, see \"Without a backup\" in docs/operations/recovery.md"
        ))
    })
}

/// Fails while this member's state lacks the backup.
fn check_local(node: &Node) -> Result<(), ApiError> {
    if !node.awaits_restore() {
        Ok(())
    } else if is_certain(node) {
        Err(ApiError::unavailable(REASON))
    } else {
        Err(RequestError::NotReady.into())
    }
}

/// Like [`check_local`], but knows of every restore that was acknowledged on any member.
pub(crate) async fn check(node: &Node) -> Result<(), ApiError> {
    if !node.awaits_restore() {
        return Ok(());
    }
    catch_up(node).await;
    check_local(node)
}

pub(super) async fn catch_up(node: &Node) {
    // If this fails, the local state decides. Boxing keeps it from enlarging every request.
    let _ = Box::pin(node.barrier(Consistency::Linearizable, CATCH_UP_WITHIN)).await;
}

/// Refuses a route of applications, unless it is listed here because administration needs it too.
pub(crate) async fn check_route(
    context: &Context,
    subject: &Subject,
    method: &str,
    pattern: &str,
) -> Result<(), ApiError> {
    if !context.node.awaits_restore() {
        return Ok(());
    }
    let is_administrator = context.may(subject, RequiredRight::Admin);
    match (method, pattern) {
        (_, "/v1/addresses/{*rest}" | "/v1/services" | "/v1/reports/{*rest}") => Ok(()),
        ("GET", "/v1/locks" | "/v1/elections" | "/v1/leases") if is_administrator => Ok(()),
        // Drains, pauses and reservations are reserved keys. `check_keys` refuses all others.
        (_, "/v1/kv" | "/v1/kv/{*rest}" | "/v1/txn") if is_administrator => {
            catch_up(&context.node).await;
            Ok(())
        }
        _ => check(&context.node).await,
    }
}

/// Refuses access to the keys that a backup can contain, which include the records of jobs.
pub(super) fn check_keys(node: &Node, wanted: &[RequiredRight]) -> Result<(), ApiError> {
    let is_in_backup = |right: &RequiredRight| match right {
        RequiredRight::Read(range) | RequiredRight::Write(range) => !range.has_reserved(),
        _ => false,
    };
    if wanted.iter().any(is_in_backup) { check_local(node) } else { Ok(()) }
}
