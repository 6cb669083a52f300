//! Requests a queue entry together with a lease that this process renews, in one commit.

use std::sync::Weak;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::acquire::RESUME_PAUSE;
use super::call::{Call, Client, WriteOptions, message};
use super::clock::BootInstant;
use super::connection::Lines;
use super::error::Error;
use super::messages::{Applied, Code, HexId, PlaceMessage};
use super::retry::REPEAT_WITHIN;

/// A request with `"bind": "none"` and an idempotency key.
#[derive(Clone)]
pub(super) struct EntryRequest {
    pub(super) call: Call,
    pub(super) ttl: Duration,
    /// The request is repeated after transient errors for as long as this has an owner.
    pub(super) persistence: Weak<()>,
}

impl EntryRequest {
    /// Returns the new lease, and the stream with all its messages. Returns `None` if the request
    /// is refused as invalid, and no earlier attempt can have left an entry.
    pub(super) async fn send(&self, client: &Client) -> Result<Option<(HexId, Lines)>, Error> {
        // When an entry from an attempt with an unknown outcome has expired.
        let mut unknown_until = BootInstant::default();
        loop {
            let error = match self.send_once(client).await {
                Ok(entered) => return Ok(Some(entered)),
                Err(error) => error,
            };
            if error.applied() == Applied::Maybe {
                unknown_until = BootInstant::now() + self.ttl.min(REPEAT_WITHIN);
            }
            let is_unknown = !unknown_until.remaining().is_zero();
            if is_refusal(&error) && !is_unknown {
                return Ok(None);
            }
            if (error.is_transient() || is_refusal(&error)) && self.persistence.strong_count() > 0 {
                sleep(RESUME_PAUSE).await;
                continue;
            }

            if is_unknown {
                tokio::spawn(self.clone().revoke_unknown(client.clone()));
            }
            return Err(error);
        }
    }

    async fn send_once(&self, client: &Client) -> Result<(HexId, Lines), Error> {
        let mut lines = client.stream(&self.call).await?;
        let waited = self.call.response_within();
        let first =
            timeout(waited, lines.peek()).await.map_err(|_| Error::TimedOut { waited })??;
        match first.map(|line| message(&line)).transpose()? {
            Some(
                PlaceMessage::AtRisk { lease, .. }
                | PlaceMessage::Held { lease, .. }
                | PlaceMessage::Leader { lease, .. }
                | PlaceMessage::Waiting { lease, .. },
            ) => Ok((lease, lines)),
            Some(PlaceMessage::Error(problem)) => Err(Error::Problem(problem.into())),
            Some(PlaceMessage::Lost { .. } | PlaceMessage::Unknown) | None => {
                Err(Error::Broken { detail: "the stream did not name its lease".to_owned() })
            }
        }
    }

    /// An entry that nobody knows would block its queue for a TTL. The same idempotency key returns
    /// the same lease.
    async fn revoke_unknown(self, client: Client) {
        let revoking = async {
            loop {
                match self.send_once(&client).await {
                    Ok((lease, _)) => {
                        let options = WriteOptions::retrying(self.ttl);
                        return client.revoke_lease(lease, &options).await;
                    }
                    Err(error) if error.is_transient() || is_refusal(&error) => {
                        sleep(RESUME_PAUSE).await;
                    }
                    Err(error) => return Err(error),
                }
            }
        };
        // After a failure, the lease expires by itself.
        let _ = timeout(self.ttl.min(REPEAT_WITHIN), revoking).await;
    }
}

/// Every member of 0.8.0 refuses the request, even if a newer one has applied it before.
fn is_refusal(error: &Error) -> bool {
    error.code() == Some(Code::InvalidRequest)
}
