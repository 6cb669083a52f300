//! Sends the changes of an import or undo to the daemon.
//!
//! Each request is first rehearsed under a condition that cannot hold. The daemon checks its own
//! limits and the caller's rights before the condition, so it refuses before anything is written.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use quorumd_base::limits::LARGE_TXN_OPERATIONS_MAX;
use quorumd_client::{Applied, Client, Code, Error, PutCondition, PutOptions, WriteOptions};
use quorumd_supervisor::exit::{CONDITION_FAILED, FAILED, Failure, UNAVAILABLE, USAGE};
use quorumd_supervisor::retry::unless_signalled;
use quorumd_supervisor::signals::Signals;
use quorumd_support::terminal::print_note;

use super::capacity::{Capacity, is_too_large};
use super::keys::shown;
use super::plan::{Change, Plan, check_quota, has_revision, transaction};

/// A revision that no key has. No real one is longer, so a request fits if its rehearsal did.
const NEVER: u64 = i64::MAX.unsigned_abs();
/// Long enough for an election, or a restart of the daemon.
pub(super) const RETRY_FOR: Duration = Duration::from_secs(15);

/// Whether the caller accepts that changes take several revisions.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Parts {
    Allowed,
    Refused,
}

impl Parts {
    /// Explains why these batches are refused, if they are. New keys replace nothing that readers
    /// rely on, and a daemon with a lower limit does not promise one revision.
    async fn refusal(
        self,
        capacity: &mut Capacity<'_>,
        batches: &[&[Change]],
    ) -> Result<Option<String>, Failure> {
        let changes = || batches.iter().copied().flatten();
        let most = LARGE_TXN_OPERATIONS_MAX;
        let is_refused = self == Self::Refused
            && batches.len() > 1
            && changes().any(|change| change.old.is_some())
            && capacity.operations(most).await.map_err(Failure::of_read)? == most;
        Ok(is_refused.then(|| {
            format!(
                "the {} changes do not fit one revision, which takes {most} changes within the \
                 size of one request: add --allow-parts if readers may see them half applied",
                changes().count()
            )
        }))
    }

    /// Tells a dry run if the real one would be refused.
    pub(super) async fn warn(
        self,
        capacity: &mut Capacity<'_>,
        plan: &Plan,
    ) -> Result<(), Failure> {
        let batches = capacity.batches(&plan.changes);
        if let Some(refusal) = self.refusal(capacity, &batches).await? {
            print_note(&format!("warning: {refusal}"));
        }
        Ok(())
    }
}

/// Makes the changes. Returns the revision of each transaction. `retry` tells the user how to
/// continue after a failure.
pub(super) async fn apply(
    capacity: &mut Capacity<'_>,
    plan: &Plan,
    parts: Parts,
    retry: &str,
) -> Result<Vec<u64>, Failure> {
    let changes = &plan.changes;
    if changes.is_empty() {
        return Ok(Vec::new());
    }
    let batches = rehearse(capacity, changes).await?;
    if let Some(refusal) = parts.refusal(capacity, &batches).await? {
        return Err(Failure::new(USAGE, format!("nothing was changed: {refusal}")));
    }
    // A single transaction cannot stop halfway, and not every caller may read the metrics.
    if batches.len() > 1
        && let Ok(metrics) = capacity.client.metrics().await
    {
        check_quota(changes, &metrics)
            .map_err(|error| Failure::new(FAILED, format!("nothing was changed: {error}")))?;
    }

    // A signal cannot stop a single transaction halfway either, so it may end the process at once.
    let mut signals = (batches.len() > 1).then(Signals::listen).transpose()?;
    let mut revisions = Vec::new();
    let mut done = 0;
    for batch in batches {
        let send = send_guarded(capacity, batch, &plan.guards);
        let sent = match &mut signals {
            Some(signals) => unless_signalled(signals, async { Ok(send.await) }).await,
            None => Ok(send.await),
        };
        let stop = match sent {
            Ok(Ok(Some(revision))) => {
                revisions.push(revision);
                done += batch.len();
                continue;
            }
            Ok(Ok(None)) => Stop::Conflict,
            Ok(Err(error)) => Stop::Failed(error),
            Err(signalled) => Stop::Interrupted { status: signalled.status },
        };
        return Err(stop.into_failure(done, changes.len(), retry));
    }
    Ok(revisions)
}

/// Why a batch is not known to be applied.
enum Stop {
    Conflict,
    Failed(Error),
    Interrupted { status: u8 },
}

impl Stop {
    /// Says how far the command has got, after `done` of `total` changes in earlier batches.
    fn into_failure(self, done: usize, total: usize, retry: &str) -> Failure {
        let may_be_applied = match &self {
            Self::Conflict => false,
            Self::Failed(error) => error.applied() != Applied::No,
            Self::Interrupted { .. } => true,
        };
        let mut failure = match self {
            Self::Conflict => {
                Failure::new(CONDITION_FAILED, "another client changed one of the keys")
            }
            Self::Failed(error) => Failure::from(error),
            Self::Interrupted { status } => Failure::new(status, "interrupted"),
        };
        if done == 0 && !may_be_applied {
            failure.message = format!("nothing was changed: {}", failure.message);
            return failure;
        }

        if done > 0 {
            // The status and the field `applied` must not say that nothing was changed.
            let status = if failure.status == UNAVAILABLE { FAILED } else { failure.status };
            failure = Failure::new(status, failure.message);
        }
        failure.message +=
            &format!("; {done} of {total} changes are known to be applied: {retry} for the rest");
        failure
    }
}

/// Returns batches that this daemon accepts. Its limits of size may be lower than the defaults.
async fn rehearse<'a>(
    capacity: &mut Capacity<'_>,
    changes: &'a [Change],
) -> Result<Vec<&'a [Change]>, Failure> {
    let mut accepted = Vec::new();
    let mut done = 0;
    let mut pending = VecDeque::from(capacity.batches(changes));

    while let Some(batch) = pending.pop_front() {
        match send(capacity.client, batch, &[], |_| NEVER).await {
            Ok(_) => {
                capacity.accept(batch);
                accepted.push(batch);
                done += batch.len();
            }
            Err(error) if is_too_large(&error) && batch.len() > 1 => {
                if capacity.is_exceeded_by(batch).await.map_err(Failure::of_read)? {
                    // An undo recognizes parts by their being full.
                    pending = capacity.batches(&changes[done..]).into();
                } else {
                    // This finds the key to blame.
                    let (first, second) = batch.split_at(batch.len() / 2);
                    pending = [first, second].into_iter().chain(pending).collect();
                }
            }
            Err(error) => {
                let mut failure = Failure::from(error).into_read_failure();
                if let [change] = batch {
                    failure.message = format!("{}: {}", shown(&change.key), failure.message);
                }
                failure.message += "; nothing was changed";
                return Err(failure);
            }
        }
    }
    Ok(accepted)
}

/// Sends a batch with as many of the guards as the request has room for.
async fn send_guarded(
    capacity: &mut Capacity<'_>,
    batch: &[Change],
    guards: &[(Bytes, u64)],
) -> Result<Option<u64>, Error> {
    let mut count = guards.len().min(capacity.operations_at_most().saturating_sub(batch.len()));
    loop {
        match send(capacity.client, batch, &guards[..count], |change| change.revision).await {
            Err(error) if is_too_large(&error) && count > 0 => {
                let operations = capacity.operations(batch.len() + count).await?;
                let room = operations.saturating_sub(batch.len());
                count = if room < count { room } else { count / 2 };
            }
            result => return result,
        }
    }
}

/// Returns the new revision, or `None` if a key does not have its `required` revision.
async fn send(
    client: &Client,
    batch: &[Change],
    guards: &[(Bytes, u64)],
    required: fn(&Change) -> u64,
) -> Result<Option<u64>, Error> {
    let write = WriteOptions::retrying(RETRY_FOR);
    // The escapes of JSON can make a valid value too long for a transaction, but not for a PUT.
    let ([change @ Change { key, new: Some(value), .. }], []) = (batch, guards) else {
        let mut request = transaction(batch, required);
        request.compares.extend(guards.iter().map(|(key, revision)| has_revision(key, *revision)));
        let response = client.txn(&request, &write).await?;
        return Ok(response.succeeded.then_some(response.revision));
    };
    let condition = match required(change) {
        0 => PutCondition::Absent,
        revision => PutCondition::Revision(revision),
    };
    match client.put_with(key, value.clone(), &PutOptions { condition, lease: None, write }).await {
        Ok(response) => Ok(Some(response.revision)),
        Err(error) if error.code() == Some(Code::PreconditionFailed) => Ok(None),
        Err(error) => Err(error),
    }
}
