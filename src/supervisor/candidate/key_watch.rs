//! Says when to read keys again, or whatever depends on them. Outlasts all errors.

use std::time::Duration;

use quorumd_base::DRAINED_KEY;
use quorumd_client::{Client, Code, Error, Target, Watch, WatchMessage, WatchOptions, WatchStep};
use tokio::time::sleep;

/// Pauses before a retry: if the daemon is unavailable, and if it has refused the request.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(200);
pub(super) const REFUSED_PAUSE: Duration = Duration::from_secs(10);

/// A watch that starts again after any failure.
pub(super) struct KeyWatch<'a> {
    client: &'a Client,
    keys: Target,
    options: WatchOptions,
    watch: Option<Watch>,
    /// How long to wait before the next start.
    pause: Option<Duration>,
}

/// A reason to read again.
pub(super) enum Trigger {
    /// The watch has started, or is not allowed. Anything may have changed before.
    Start,
    Message(WatchMessage),
}

impl<'a> KeyWatch<'a> {
    pub(super) fn new(client: &'a Client, keys: Target, options: WatchOptions) -> Self {
        Self { client, keys, options, watch: None, pause: None }
    }

    /// Waits for the next reason to read.
    pub(super) async fn next(&mut self) -> Trigger {
        loop {
            if let Some(pause) = self.pause.take() {
                sleep(pause).await;
            }

            let is_new = self.watch.is_none();
            let start = || self.client.watch(self.keys.clone(), self.options);
            let step = self.watch.get_or_insert_with(start).step().await;
            match step {
                Ok(WatchStep::Message(_)) if is_new => return Trigger::Start,
                Ok(WatchStep::Message(WatchMessage::Progress { .. })) => {}
                Ok(WatchStep::Message(message)) => return Trigger::Message(message),
                Ok(WatchStep::Interrupted(error)) | Err(error) => {
                    self.restart_after(&error);
                    // A caller that may not watch the keys falls back to slow polling.
                    if is_refusal(&error) {
                        return Trigger::Start;
                    }
                }
            }
        }
    }

    /// Makes [`Trigger::Start`] the next trigger, so that a read that has failed is repeated.
    pub(super) fn restart_after(&mut self, error: &Error) {
        let pause = if is_refusal(error) { REFUSED_PAUSE } else { RETRY_PAUSE };
        self.pause = self.pause.max(Some(pause));
        self.watch = None;
    }
}

pub(super) fn is_refusal(error: &Error) -> bool {
    error.code() == Some(Code::Forbidden)
}

/// Calls `check` now and after each change of `keys`, until it finds something.
pub(crate) async fn watch_until<T>(
    client: &Client,
    keys: Target,
    check: impl AsyncFn() -> Result<Option<T>, Error>,
) -> T {
    let mut watch = KeyWatch::new(client, keys, WatchOptions::default());
    loop {
        watch.next().await;
        match check().await {
            Ok(Some(found)) => return found,
            Ok(None) => {}
            Err(error) => watch.restart_after(&error),
        }
    }
}

/// Like [`watch_until`], for the list of drained hosts. An agent is never drained and may not read
/// the list, so this waits until a member serves the socket.
pub(super) async fn watch_drains_until<T>(
    client: &Client,
    check: impl AsyncFn() -> Result<Option<T>, Error>,
) -> T {
    while client.is_behind_agent() {
        sleep(REFUSED_PAUSE).await;
    }
    watch_until(client, Target::Key(DRAINED_KEY.into()), check).await
}
