//! Repeats the turns of a published directory for ever: after a change of its keys or files, and
//! after a failure.
//!
//! Watches and file events only wake the entry. Each turn reads everything again, so that many
//! changes lead to one turn, and a watch that fell behind has lost nothing.

use std::sync::Arc;
use std::time::Duration;

use quorumd_client::{Client, Code, Target, WatchMessage, WatchOptions};
use quorumd_support::os::Backoff;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use super::failure::Failure;
use super::options::PublishOptions;
use super::publisher::{Publisher, WRITER_PATIENCE};
use super::state_file::StateFile;
use super::status::Status;
use super::writers::Writers;

/// Longest time between two turns: a rendered file may have been changed by another program.
pub(super) const IDLE_MAX: Duration = Duration::from_secs(60);
/// The pauses after failures, and while a file is still being written.
pub(super) const RETRY_PAUSES: Backoff = Backoff::new(Duration::from_secs(1), IDLE_MAX);
const SETTLE_PAUSES: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(5));
/// Least time between two turns of a published directory. Each turn lists all its keys.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(100);
/// Longest time between two turns while a writer has a file open.
const WRITER_PAUSE: Duration = Duration::from_secs(2);
/// Turns that `--once` gives an entry whose files are still being written.
const ONCE_TURNS_MAX: usize = 20;

/// The event that starts the turn after a successful one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// A change of the keys or files.
    Change,
    /// A longer and longer pause: another client keeps changing the same key.
    Dispute,
    /// The end of a write: a file or a key has just changed.
    Settle,
    /// The end of the wait for a writer that has a file open.
    Writer,
}

/// The work of one published directory.
pub(super) struct Entry {
    name: String,
    client: Client,
    publisher: Publisher,
}

impl Entry {
    pub(super) fn new(
        name: &str,
        client: Client,
        entry: PublishOptions,
        note: StateFile,
        writers: Writers,
    ) -> Self {
        let publisher = Publisher::new(name, client.clone(), entry, note, writers);
        Self { name: name.to_owned(), client, publisher }
    }

    /// Repeats turns until the future is dropped. `files` reports changes of the directory.
    pub(super) async fn follow(mut self, status: Status, files: Arc<Notify>) {
        let mut keys = KeyWatches::start(&self.client, Vec::new());
        let mut retry = RETRY_PAUSES;
        let mut settle = SETTLE_PAUSES;
        loop {
            let begun = Instant::now();
            let turn = self.publisher.turn().await;
            let pause = match &turn {
                Ok(Next::Change) => {
                    retry = RETRY_PAUSES;
                    settle = SETTLE_PAUSES;
                    IDLE_MAX
                }
                Ok(Next::Settle) => settle.pause(),
                Ok(Next::Writer) => {
                    settle = SETTLE_PAUSES;
                    WRITER_PAUSE
                }
                Ok(Next::Dispute) | Err(_) => retry.pause(),
            };
            let is_disputed = turn == Ok(Next::Dispute);
            status.set(&self.name, self.failure(turn));

            let targets = self.publisher.targets();
            if targets != keys.targets {
                keys = KeyWatches::start(&self.client, targets);
            }

            tokio::select! {
                () = keys.changed.notified() => {}
                () = files.notified() => {}
                () = sleep(pause) => {}
            }
            sleep_until(begun + if is_disputed { pause } else { PUBLISH_INTERVAL }).await;
        }
    }

    /// Brings the entry up to date once.
    pub(super) async fn once(mut self, status: &Status) {
        // Writers that take turns must not keep the command from ending.
        let deadline = Instant::now() + WRITER_PATIENCE + WRITER_PAUSE;
        let mut turns_left = ONCE_TURNS_MAX;
        let failure = loop {
            match self.publisher.turn().await {
                Ok(Next::Writer) if Instant::now() < deadline => {}
                // Beside a disputed key, other files may still be unfinished.
                Ok(Next::Settle | Next::Dispute) if turns_left > 1 => turns_left -= 1,
                Ok(Next::Settle | Next::Dispute | Next::Writer) => {
                    break Some("the files keep changing".to_owned().into());
                }
                turn => break self.failure(turn),
            }
            sleep(SETTLE_PAUSES.clone().pause()).await;
        };
        status.set(&self.name, failure);
    }

    /// Returns why the entry is not up to date after this turn.
    fn failure(&self, turn: Result<Next, String>) -> Option<Failure> {
        turn.err().or_else(|| self.publisher.failure()).map(Failure::from)
    }
}

/// One watch for each key and prefix of an entry. Dropping this ends the watches.
struct KeyWatches {
    targets: Vec<Target>,
    /// Holds a permit if something may have changed.
    changed: Arc<Notify>,
    _watches: JoinSet<()>,
}

impl KeyWatches {
    fn start(client: &Client, targets: Vec<Target>) -> Self {
        let changed = Arc::new(Notify::new());
        let watches = targets.iter().cloned();
        let watches = watches.map(|target| {
            let changed = changed.clone();
            watch(client.clone(), target, move || changed.notify_one())
        });
        Self { _watches: watches.collect(), targets, changed }
    }
}

/// Wakes the entry at the start of the watch, after each change, when a leader is lost or found,
/// and when the user loses the right to read.
pub(super) async fn watch(client: Client, target: Target, wake: impl Fn()) {
    let mut was_allowed = true;
    loop {
        let mut watch = client.watch(target.clone(), WatchOptions::default());
        let error = loop {
            match watch.next().await {
                Ok(WatchMessage::Progress { .. }) => {}
                Ok(_) => wake(),
                Err(error) => break error,
            }
            was_allowed = true;
        };

        // Otherwise the entry would look up to date until its next idle turn. Waking it at each
        // further refusal would defeat its backoff.
        if was_allowed && error.code() == Some(Code::Forbidden) {
            was_allowed = false;
            wake();
        }

        // The turn itself reports the reason, such as a daemon that does not run.
        sleep(RETRY_PAUSES.clone().pause()).await;
    }
}
