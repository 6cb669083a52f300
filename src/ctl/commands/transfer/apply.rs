//! Sends the changes of an import or undo to the daemon.
//!
//! Each request is first rehearsed under a condition that cannot hold. The daemon checks its own
//! limits and the caller's rights before the condition, so it refuses before anything is written.

use std::time::Duration;

use bytes::Bytes;
use quorumd_base::limits::LARGE_TXN_OPERATIONS_MAX;
use quorumd_client::{
    Applied, Client, Code, Error, PutCondition, PutOptions, Target, TxnOperation, TxnRequest,
    WriteOptions,
};
use quorumd_supervisor::exit::{CONDITION_FAILED, FAILED, Failure, UNAVAILABLE, USAGE};
use quorumd_supervisor::retry::unless_signalled;
use quorumd_supervisor::signals::Signals;
use quorumd_support::terminal::print_note;

use super::keys::shown;
use super::plan::{Change, Plan, batches, check_quota, has_revision, transaction};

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
    fn refusal(self, batches: &[&[Change]], operations_max: usize) -> Option<String> {
        let changes = || batches.iter().copied().flatten();
        let is_refused = self == Self::Refused
            && batches.len() > 1
            && operations_max == LARGE_TXN_OPERATIONS_MAX
            && changes().any(|change| change.old.is_some());
        is_refused.then(|| {
            format!(
                "the {} changes do not fit one revision, which takes {operations_max} changes \
                 within the size of one request: add --allow-parts if readers may see them half \
                 applied",
                changes().count()
            )
        })
    }

    /// Tells a dry run if the real one would be refused.
    pub(super) async fn warn(
        self,
        client: &Client,
        prefix: &[u8],
        plan: &Plan,
    ) -> Result<(), Failure> {
        let batches = batches(&plan.changes, LARGE_TXN_OPERATIONS_MAX);
        if batches.len() > 1
            && let Some(refusal) = self.refusal(&batches, operations_max(client, prefix).await?)
        {
            print_note(&format!("warning: {refusal}"));
        }
        Ok(())
    }
}

/// Returns how many operations a transaction may have. That depends on the daemon's version and
/// configuration, and on the cluster's format, so this tries transactions that do nothing.
pub(super) async fn operations_max(client: &Client, prefix: &[u8]) -> Result<usize, Failure> {
    let readable = Bytes::copy_from_slice(if prefix.is_empty() { b"k" } else { prefix });
    let (mut accepted, mut refused) = (1, LARGE_TXN_OPERATIONS_MAX + 1);
    let mut count = LARGE_TXN_OPERATIONS_MAX;
    while accepted < count {
        let or_else = vec![TxnOperation::Get(Target::Key(readable.clone())); count];
        let request = TxnRequest { or_else, ..TxnRequest::default() };
        match client.txn(&request, &WriteOptions::retrying(RETRY_FOR)).await {
            Ok(_) => accepted = count,
            Err(error) if is_too_large(&error) => refused = count,
            Err(error) => return Err(Failure::of_read(error)),
        }
        count = accepted.midpoint(refused);
    }
    Ok(accepted)
}

fn is_too_large(error: &Error) -> bool {
    error.code() == Some(Code::TooLarge)
}

/// Makes the changes below `prefix`. Returns the revision of each transaction. `retry` tells the
/// user how to continue after a failure.
pub(super) async fn apply(
    client: &Client,
    prefix: &[u8],
    plan: &Plan,
    parts: Parts,
    retry: &str,
) -> Result<Vec<u64>, Failure> {
    let changes = &plan.changes;
    if changes.is_empty() {
        return Ok(Vec::new());
    }
    let operations_max = operations_max(client, prefix).await?;
    let batches = rehearse(client, batches(changes, operations_max)).await?;
    if let Some(refusal) = parts.refusal(&batches, operations_max) {
        return Err(Failure::new(USAGE, format!("nothing was changed: {refusal}")));
    }
    // A single transaction cannot stop halfway, and not every caller may read the metrics.
    if batches.len() > 1
        && let Ok(metrics) = client.metrics().await
    {
        check_quota(changes, &metrics)
            .map_err(|error| Failure::new(FAILED, format!("nothing was changed: {error}")))?;
    }

    // A signal cannot stop a single transaction halfway either, so it may end the process at once.
    let mut signals = (batches.len() > 1).then(Signals::listen).transpose()?;
    let mut revisions = Vec::new();
    let mut done = 0;
    for batch in batches {
        let guards = &plan.guards[..plan.guards.len().min(operations_max - batch.len())];
        let send = send_guarded(client, batch, guards);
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
    client: &Client,
    mut pending: Vec<&'a [Change]>,
) -> Result<Vec<&'a [Change]>, Failure> {
    let mut accepted = Vec::new();
    pending.reverse();

    while let Some(batch) = pending.pop() {
        match send(client, batch, &[], |_| NEVER).await {
            Ok(_) => accepted.push(batch),
            Err(error) if is_too_large(&error) && batch.len() > 1 => {
                let (first, second) = batch.split_at(batch.len() / 2);
                pending.extend([second, first]);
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
    client: &Client,
    batch: &[Change],
    mut guards: &[(Bytes, u64)],
) -> Result<Option<u64>, Error> {
    loop {
        match send(client, batch, guards, |change| change.revision).await {
            Err(error) if is_too_large(&error) && !guards.is_empty() => {
                guards = &guards[..guards.len() / 2];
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
