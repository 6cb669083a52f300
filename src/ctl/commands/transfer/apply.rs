//! Sends the changes of an import or undo to the daemon.
//!
//! Each request is first rehearsed under a condition that cannot hold. The daemon checks its own
//! limits and the caller's rights before the condition, so it refuses before anything is written.

use std::time::Duration;

use quorumd_client::{Client, Code, Error, PutCondition, PutOptions, WriteOptions};
use quorumd_supervisor::exit::{CONDITION_FAILED, FAILED, Failure, UNAVAILABLE};

use super::keys::shown;
use super::plan::{Change, batches, check_quota, transaction};

/// A revision that no key has. No real one is longer, so a request fits if its rehearsal did.
const NEVER: u64 = i64::MAX.unsigned_abs();
/// Long enough for an election, or a restart of the daemon.
pub(super) const RETRY_FOR: Duration = Duration::from_secs(15);

/// Makes the changes. Returns the revision of each transaction. `retry` tells the user how to
/// continue after a failure.
pub(super) async fn apply(
    client: &Client,
    changes: &[Change],
    retry: &str,
) -> Result<Vec<u64>, Failure> {
    let batches = rehearse(client, changes).await?;
    // A single transaction cannot stop halfway, and not every caller may read the metrics.
    if batches.len() > 1
        && let Ok(metrics) = client.metrics().await
    {
        check_quota(changes, &metrics)
            .map_err(|error| Failure::new(FAILED, format!("nothing was changed: {error}")))?;
    }

    let mut revisions = Vec::new();
    let mut done = 0;
    for batch in batches {
        let mut failure = match send(client, batch, |change| change.revision).await {
            Ok(Some(revision)) => {
                revisions.push(revision);
                done += batch.len();
                continue;
            }
            Ok(None) => Failure::new(CONDITION_FAILED, "another client changed one of the keys"),
            Err(error) => Failure::from(error),
        };

        if done > 0 {
            // The status and the field `applied` must not say that nothing was changed.
            let status = if failure.status == UNAVAILABLE { FAILED } else { failure.status };
            failure = Failure::new(status, failure.message);
        }
        failure.message += &format!(
            "; {done} of {} changes are known to be applied: {retry} for the rest",
            changes.len()
        );
        return Err(failure);
    }
    Ok(revisions)
}

/// Returns batches that this daemon accepts. Its limits may be lower than the defaults.
async fn rehearse<'a>(
    client: &Client,
    changes: &'a [Change],
) -> Result<Vec<&'a [Change]>, Failure> {
    let mut accepted = Vec::new();
    let mut pending = batches(changes);
    pending.reverse();

    while let Some(batch) = pending.pop() {
        match send(client, batch, |_| NEVER).await {
            Ok(_) => accepted.push(batch),
            Err(error) if error.code() == Some(Code::TooLarge) && batch.len() > 1 => {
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

/// Returns the new revision, or `None` if a key does not have its `required` revision.
async fn send(
    client: &Client,
    batch: &[Change],
    required: fn(&Change) -> u64,
) -> Result<Option<u64>, Error> {
    let write = WriteOptions::retrying(RETRY_FOR);
    // The escapes of JSON can make a valid value too long for a transaction, but not for a PUT.
    let [change @ Change { key, new: Some(value), .. }] = batch else {
        let response = client.txn(&transaction(batch, required), &write).await?;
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
