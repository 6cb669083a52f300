//! Watches that resume after a broken connection, from the last revision that they have received.

use std::time::Duration;

use hyper::Method;
use quorumd_support::os::Backoff;
use tokio::time::{Instant, sleep, timeout_at};

use super::background::Background;
use super::call::{Call, Client, message};
use super::connection::Lines;
use super::error::Error;
use super::messages::{Code, Target, WatchMessage};

/// Maximum time without a message before the client reconnects. The daemon sends a message at least
/// every 10 s.
const SILENCE_MAX: Duration = Duration::from_secs(15);
/// The pauses before attempts to reconnect.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));

/// The options of a watch.
#[derive(Clone, Copy, Debug, Default)]
pub struct WatchOptions {
    /// The first revision to receive. `None`: the next one.
    pub from: Option<u64>,
    /// The epoch that `from` belongs to, as in the daemon's messages. `None`: the current one.
    pub epoch: Option<u64>,
    /// Receive a snapshot of the current keys first, then all changes since then. With `from`, a
    /// snapshot comes only if the history no longer contains that revision, after a
    /// [`WatchMessage::Resync`].
    pub initial: bool,
    /// Take snapshots from this node's copy, marked as `stale`. Otherwise they are as current as a
    /// read, and need a leader. An agent refuses this option.
    pub local: bool,
    /// Receive the previous value of each changed key too.
    pub prev: bool,
    /// Reconnect when the node loses its leader or stops applying changes.
    pub require_leader: bool,
}

/// A message of a watch, or an interruption.
#[derive(Debug)]
pub enum WatchStep {
    /// The connection broke for this reason. The next call reconnects.
    Interrupted(Error),
    /// A message from the daemon.
    Message(WatchMessage),
}

/// The position from which a watch resumes.
///
/// - `next` is the lowest revision that was not delivered yet. `None`: not known yet.
/// - `in_snapshot` is true while only a part of a snapshot was delivered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Position {
    next: Option<u64>,
    epoch: Option<u64>,
    in_snapshot: bool,
}

/// A watch that reconnects by itself. It delivers every change once and in order.
///
/// If the history no longer contains the next change, a watch with `initial` delivers
/// [`WatchMessage::Resync`] and a new snapshot. A watch without `initial` fails with
/// [`Code::Compacted`]. Dropping the watch closes its connection.
pub struct Watch {
    client: Client,
    target: Target,
    options: WatchOptions,
    position: Position,
    /// The pause before the next connection, and its request.
    connecting: Background<Lines>,
    lines: Option<Lines>,
    /// When the wait for the next line ends. `None` until a caller waits for it.
    silence_ends: Option<Instant>,
    /// True if the current connection has delivered a message.
    has_begun: bool,
    was_connected: bool,
    /// True if a new snapshot must replace everything that was delivered before.
    must_resync: bool,
    pause: Option<Duration>,
    pauses: Backoff,
    pub(super) silence_max: Duration,
}

impl Client {
    /// Watches a key or a prefix. The first call of [`Watch::next`] connects to the daemon, and
    /// returns an error if that fails.
    pub fn watch(&self, target: Target, options: WatchOptions) -> Watch {
        Watch {
            client: self.clone(),
            target,
            options,
            position: Position { next: options.from, epoch: options.epoch, in_snapshot: false },
            connecting: Background::new(),
            lines: None,
            silence_ends: None,
            has_begun: false,
            was_connected: false,
            must_resync: false,
            pause: None,
            pauses: PAUSES,
            silence_max: SILENCE_MAX,
        }
    }
}

impl Watch {
    /// Returns the next message. An error ends the watch.
    ///
    /// This future may be dropped at any time. The next call continues where it was, even in the
    /// middle of a reconnection.
    pub async fn next(&mut self) -> Result<WatchMessage, Error> {
        loop {
            if let WatchStep::Message(message) = self.step().await? {
                return Ok(message);
            }
        }
    }

    /// As [`Watch::next`], but also returns every interruption.
    pub async fn step(&mut self) -> Result<WatchStep, Error> {
        loop {
            if self.lines.is_none() {
                if let Some(step) = self.connect().await? {
                    return Ok(step);
                }
                if std::mem::take(&mut self.must_resync) {
                    let revision = self.position.next.map_or(0, |next| next.saturating_sub(1));
                    self.position = Position::default();
                    let resync = WatchMessage::Resync { compact_revision: 0, revision };
                    return Ok(WatchStep::Message(resync));
                }
            }

            let Some(lines) = &mut self.lines else { continue };
            let silence_ends = *self.silence_ends.get_or_insert(Instant::now() + self.silence_max);
            let read = timeout_at(silence_ends, lines.next()).await;
            self.silence_ends = None;
            let failure = match read {
                Ok(Ok(Some(line))) => match message(&line)? {
                    WatchMessage::Error(problem) => Error::Problem(Box::new(problem)),
                    message => {
                        self.pause = None;
                        self.pauses = PAUSES;
                        self.has_begun = true;
                        match self.take(message) {
                            Some(message) => return Ok(WatchStep::Message(message)),
                            None => continue,
                        }
                    }
                },
                Ok(Ok(None)) => Error::Broken { detail: "the stream ended".to_owned() },
                Ok(Err(error)) => error,
                // A stream from a future revision is silent until then. A new connection shows
                // whether the daemon still responds.
                Err(_) if !self.has_begun => {
                    self.lines = None;
                    continue;
                }
                Err(_) => Error::TimedOut { waited: self.silence_max },
            };

            self.lines = None;
            return self.handle_failure(failure);
        }
    }

    /// Continues with a `Resync` and a new snapshot. Only for a watch with `initial`.
    pub(super) fn start_over(&mut self) {
        (self.connecting, self.lines, self.silence_ends) = (Background::new(), None, None);
        (self.position, self.must_resync) = (Position::default(), true);
    }

    /// Handles a failed connection. Returns the failure if it ends the watch.
    fn handle_failure(&mut self, failure: Error) -> Result<WatchStep, Error> {
        let compacted = failure.code() == Some(Code::Compacted);
        if compacted && self.options.initial {
            self.position.next = None;
            self.must_resync = true;
        } else if compacted || !failure.is_transient() {
            return Err(failure);
        }
        self.pause = Some(self.pauses.pause());
        Ok(WatchStep::Interrupted(failure))
    }

    async fn connect(&mut self) -> Result<Option<WatchStep>, Error> {
        if self.position.in_snapshot {
            self.start_over();
        }
        let (client, call, pause) = (self.client.clone(), self.call(), self.pause);
        let request = async move {
            if let Some(pause) = pause {
                sleep(pause).await;
            }
            client.stream(&call).await
        };
        match self.connecting.run(request).await {
            Ok(lines) => {
                self.lines = Some(lines);
                self.has_begun = false;
                self.was_connected = true;
                Ok(None)
            }
            Err(error)
                if !(self.was_connected
                    || self.options.initial && error.code() == Some(Code::Compacted)) =>
            {
                Err(error)
            }
            Err(error) => self.handle_failure(error).map(Some),
        }
    }

    fn call(&self) -> Call {
        let call = Call::new(Method::GET, "/v1/watch");
        let call = match &self.target {
            Target::Key(key) => call.query("key", key),
            Target::Prefix(prefix) => call.query("prefix", prefix),
        };
        let call = call
            .query_if("prev", self.options.prev)
            .query_if("require_leader", self.options.require_leader);
        match self.position.next {
            // The epoch is 0 if the daemon has sent none.
            Some(next) => call
                .query("from", next.to_string())
                .query_some("epoch", self.position.epoch.filter(|epoch| *epoch > 0)),
            None => call
                .query_if("initial", self.options.initial)
                .query_some("consistency", self.options.local.then_some("local")),
        }
    }

    /// Updates the position for a message. Returns `None` if the message was delivered before.
    fn take(&mut self, message: WatchMessage) -> Option<WatchMessage> {
        let position = &mut self.position;
        match &message {
            WatchMessage::Changes { revision, .. } => {
                if position.next.is_some_and(|next| *revision < next) {
                    return None;
                }
                position.next = Some(revision + 1);
            }
            WatchMessage::Progress { revision } => {
                position.next = position.next.max(Some(revision + 1));
            }
            WatchMessage::Resync { .. } => *position = Position::default(),
            WatchMessage::Snapshot { epoch, .. } => {
                position.epoch = Some(*epoch);
                position.in_snapshot = true;
            }
            WatchMessage::Synced { revision, epoch } => {
                position.epoch = Some(*epoch);
                position.in_snapshot = false;
                // When a watch resumes, this is the first message, and missed changes still follow.
                position.next = position.next.or(Some(revision + 1));
            }
            WatchMessage::Error(_) | WatchMessage::Leader { .. } | WatchMessage::Unknown => {}
        }
        Some(message)
    }
}
