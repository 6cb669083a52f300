//! Repeats a transaction that stands in for a plain write, to which its caller can fall back.

use std::time::{Duration, Instant};

use quorumd_client::{
    Applied, Client, Code, Error, IdempotencyKey, TxnAnswer, TxnRequest, WriteOptions,
};
use quorumd_supervisor::exit::Failure;
use quorumd_supervisor::retry::retry_unavailable;
use serde::Serialize;

/// The cluster forgets an idempotency key after ten minutes.
const REPEAT_WITHIN: Duration = Duration::from_secs(9 * 60);

/// The response to a write that was applied.
#[derive(Serialize)]
#[serde(untagged)]
pub(super) enum Written<T> {
    Whole(T),
    /// The response to a retry, if the cluster had no room to remember the results.
    Bare {
        revision: u64,
    },
}

/// Sends a transaction with the retries of `write`, and takes the time off them. The inner error
/// means that no attempt was applied, so that another write may take its place.
pub(super) async fn try_txn(
    client: &Client,
    request: &TxnRequest,
    write: &mut WriteOptions,
) -> Result<Result<TxnAnswer, Error>, Failure> {
    let (began, limit) = (Instant::now(), write.retry_for.unwrap_or_default());
    let generated = write.retry_for.map(|_| IdempotencyKey::random());
    let idempotency_key = write.idempotency_key.clone().or(generated);
    let once = WriteOptions { idempotency_key, retry_for: None, timeout: write.timeout };

    // The client's own retries do not tell whether an unknown outcome has preceded a refusal.
    let attempt = async || {
        let sent = Instant::now();
        match client.txn(request, &once).await {
            Err(error) if error.is_transient() && error.applied() == Applied::No => {
                Err(Failure::from(error))
            }
            result => Ok((result, sent.elapsed())),
        }
    };
    let (result, took) = retry_unavailable(limit, attempt).await?;
    let left = limit.saturating_sub(began.elapsed());
    write.retry_for = write.retry_for.map(|_| left);
    let unknown = match result {
        Err(error) if error.applied() != Applied::No => error,
        known => return Ok(known),
    };

    let left = left.min(REPEAT_WITHIN.saturating_sub(took + write.timeout.unwrap_or_default()));
    if left.is_zero() || !unknown.is_transient() {
        return Err(unknown.into());
    }
    match client.txn(request, &WriteOptions { retry_for: Some(left), ..once }).await {
        Ok(response) => Ok(Ok(response)),
        // These errors arise before the cluster looks for the earlier attempt.
        Err(error)
            if error.is_transient()
                || matches!(error.code(), Some(Code::Forbidden | Code::TooLarge)) =>
        {
            let mut failure = Failure::from(unknown);
            failure.message += &format!("; the retry has failed too: {error}");
            Err(failure)
        }
        Err(error) => Err(error.into()),
    }
}
