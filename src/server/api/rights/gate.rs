//! Refuses requests while the [`Gate`] is closed. No handler needs to know why it is.
//!
//! | gate | administration | keys of applications | new holders | lists, releases, leases |
//! |---|---|---|---|---|
//! | `OldFormat` | refused | refused | refused | refused |
//! | `AwaitsRestore` | served | refused | refused | refused, because the store is still empty |
//! | `Blocked` | served | refused | refused | served, so that holders can end in order |
//!
//! Root's programs are applications too: the request decides what counts as administration, and not
//! only the caller.

use quorumd_base::{KeyRange, Span, is_activity_record};
use quorumd_engine::replica::{Gate, RequestError};

use crate::api::context::Context;
use crate::host::{RequiredRight, Subject};
use crate::node::{Consistency, Node};
use crate::sidecar::http::problem::ApiError;

pub(crate) const AWAITS_RESTORE: &str =
    "the cluster was bootstrapped for a restore, and waits for its backup";
/// How long a request waits to learn whether another member has just opened the gate.
const CATCH_UP_WITHIN: Span = Span::from_secs(1);

/// What a request is for.
#[derive(Clone, Copy)]
pub(crate) enum Purpose<'a> {
    /// It changes or shows the cluster itself, or the state of its services.
    Administration,
    /// It is administration if this caller is an administrator: drains and pauses are keys, and
    /// their commands list the holders. [`check_keys`] refuses the keys of applications.
    Mixed(&'a Subject),
    /// It reads or changes what applications have, but makes nobody a holder.
    Application,
    /// It may make somebody a holder.
    Grant,
}

/// Fails if the gate is closed for this purpose.
pub(crate) async fn check(context: &Context, purpose: Purpose<'_>) -> Result<(), ApiError> {
    let gate = match (purpose, context.node.gate()) {
        (Purpose::Administration, Gate::OldFormat(_)) => current(&context.node).await,
        (Purpose::Administration, gate) => gate,
        _ => settled(context).await,
    };

    let passes = match (&gate, purpose) {
        (Gate::Open, _) => true,
        (Gate::OldFormat(_), _) | (_, Purpose::Grant) => false,
        (Gate::Blocked(_), _) | (Gate::AwaitsRestore, Purpose::Administration) => true,
        (Gate::AwaitsRestore, Purpose::Mixed(subject)) => {
            context.may(subject, RequiredRight::Admin)
        }
        (Gate::AwaitsRestore, Purpose::Application) => false,
    };
    if passes { Ok(()) } else { check_open(&context.node, &gate) }
}

/// Refuses access to the keys of applications while the gate is closed.
pub(super) fn check_keys(node: &Node, wanted: &[RequiredRight]) -> Result<(), ApiError> {
    let gate = node.gate();
    let is_refused = |right: &RequiredRight| match right {
        RequiredRight::Read(range) | RequiredRight::Write(range) if range.has_reserved() => false,
        // A backup brings the records of jobs. In a blocked cluster, a job reads its own and skips.
        RequiredRight::Read(KeyRange::Key(key)) if matches!(gate, Gate::Blocked(_)) => {
            !is_activity_record(key)
        }
        RequiredRight::Read(_) | RequiredRight::Write(_) => true,
        _ => false,
    };
    if gate != Gate::Open && wanted.iter().any(is_refused) {
        check_open(node, &gate)
    } else {
        Ok(())
    }
}

/// Returns the gate, once a new node knows whether it has started a second cluster.
pub(crate) async fn settled(context: &Context) -> Gate {
    context.services.enrolment.until_split_is_decided().await;
    current(&context.node).await
}

/// Returns the gate. If it is closed, this knows of every opening that any member has acknowledged.
async fn current(node: &Node) -> Gate {
    if node.gate() == Gate::Open {
        return Gate::Open;
    }
    // If this fails, the local state decides. Boxing keeps it from enlarging every request.
    let _ = Box::pin(node.barrier(Consistency::Linearizable, CATCH_UP_WITHIN)).await;
    node.gate()
}

/// Returns true if the cluster waits for a backup, and not only this member. One that joins years
/// later begins with the first state too, and must not advise a restore.
pub(crate) fn surely_awaits_restore(node: &Node) -> bool {
    node.gate() != Gate::Open && node.status().replica.ready && node.view().machine.awaits_restore()
}

/// Fails with the reason if the gate is closed.
pub(crate) fn check_open(node: &Node, gate: &Gate) -> Result<(), ApiError> {
    match gate {
        Gate::Open => Ok(()),
        Gate::OldFormat(format) => Err(RequestError::OldFormat(*format).into()),
        Gate::Blocked(reason) => Err(ApiError::unavailable(reason.to_string())),
        Gate::AwaitsRestore if surely_awaits_restore(node) => {
            Err(ApiError::unavailable(AWAITS_RESTORE))
        }
        Gate::AwaitsRestore => Err(RequestError::NotReady.into()),
    }
}
