//! A lock or an election from the outside: its places, and waiting until they are as wanted.

use std::time::Duration;

use bytes::Bytes;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use tokio::time::sleep;

use crate::client::{Client, Code, Error, Place, Target, WatchMessage, WatchOptions, WatchStep};

/// The bytes of a name that are escaped in the keys of places.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'.').remove(b'_').remove(b'~').remove(b'-');
/// Pause before a daemon that is away is asked again, and one that has refused.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(200);
const REFUSED_PAUSE: Duration = Duration::from_secs(10);

/// The name of a lock or an election.
#[derive(Clone, Debug)]
pub(crate) enum Queue {
    Election(Bytes),
    Lock(Bytes),
}

/// The places of a queue, in their order.
pub(crate) struct Places {
    pub(crate) holders: Vec<Place>,
    pub(crate) waiters: Vec<Place>,
}

impl Queue {
    pub(crate) fn name(&self) -> &Bytes {
        let (Self::Election(name) | Self::Lock(name)) = self;
        name
    }

    pub(crate) async fn places(&self, client: &Client) -> Result<Places, Error> {
        Ok(match self {
            Self::Election(name) => {
                let view = client.election(name).await?;
                Places { holders: view.leader.into_iter().collect(), waiters: view.candidates }
            }
            Self::Lock(name) => {
                let view = client.lock_view(name).await?;
                Places { holders: view.holders, waiters: view.waiters }
            }
        })
    }

    /// Returns the keys of the places.
    pub(crate) fn keys(&self) -> Target {
        let kind = if let Self::Election(_) = self { "_elections" } else { "_locks" };
        Target::Prefix(format!("{kind}/{}/", percent_encode(self.name(), ESCAPED)).into())
    }

    /// Waits until `find` finds something among the places.
    pub(crate) async fn until<T>(&self, client: &Client, find: impl Fn(&Places) -> Option<T>) -> T {
        watch_until(client, self.keys(), async || Ok(find(&self.places(client).await?))).await
    }
}

/// Calls `look` now and after each change of `keys`, until it finds something. Outlasts all errors.
pub(crate) async fn watch_until<T>(
    client: &Client,
    keys: Target,
    look: impl AsyncFn() -> Result<Option<T>, Error>,
) -> T {
    loop {
        let mut watch = client.watch(keys.clone(), WatchOptions::default());
        let error = loop {
            match watch.step().await {
                Ok(WatchStep::Message(WatchMessage::Progress { .. })) => {}
                Ok(WatchStep::Message(_)) => match look().await {
                    Ok(Some(found)) => return found,
                    Ok(None) => {}
                    Err(error) => break error,
                },
                Ok(WatchStep::Interrupted(error)) | Err(error) => break error,
            }
        };
        let is_refused = error.code() == Some(Code::Forbidden);
        if is_refused && let Ok(Some(found)) = look().await {
            return found;
        }
        sleep(if is_refused { REFUSED_PAUSE } else { RETRY_PAUSE }).await;
    }
}
