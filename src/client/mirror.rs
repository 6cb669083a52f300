//! Keeps a copy of the keys below a prefix, and says when that copy is stale.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use super::call::Client;
use super::clock::BootInstant;
use super::error::Error;
use super::messages::{Target, WatchEventKind, WatchMessage};
use super::watch::{Watch, WatchOptions, WatchStep};

/// A restart of the daemon or an election takes less time.
const STALE_AFTER: Duration = Duration::from_secs(10);

/// Follows all keys below a prefix, also across restarts of the daemon: see [`Client::mirror`].
pub struct Mirror {
    watch: Watch,
    state: MirrorState,
    /// The received part of a snapshot, which replaces the values once it is complete.
    snapshot: Option<BTreeMap<Bytes, Bytes>>,
    /// True if a state was delivered, and is not stale.
    is_current: bool,
    stale_after: Duration,
    /// When the last message was read.
    heard_at: BootInstant,
    /// When the watch broke, unless it has resumed since then.
    interrupted_at: Option<BootInstant>,
}

/// The keys of a [`Mirror`] at one revision.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MirrorState {
    /// The whole names of the keys, and their values.
    pub values: BTreeMap<Bytes, Bytes>,
    /// The revision that the values reflect.
    pub revision: u64,
    /// True if the daemon has been away or without a leader, so that the values may be outdated.
    pub stale: bool,
}

impl Client {
    /// Returns a mirror of all keys that begin with `prefix`. Its first state is as current as a
    /// read, so the first call of [`Mirror::next`] fails if the daemon is down or has no leader.
    pub fn mirror(&self, prefix: impl AsRef<[u8]>) -> Mirror {
        let target = Target::Prefix(Bytes::copy_from_slice(prefix.as_ref()));
        let options = WatchOptions { initial: true, require_leader: true, ..Default::default() };
        Mirror {
            watch: self.watch(target, options),
            state: MirrorState::default(),
            snapshot: Some(BTreeMap::new()),
            is_current: false,
            stale_after: STALE_AFTER,
            heard_at: BootInstant::now(),
            interrupted_at: None,
        }
    }
}

impl Mirror {
    /// Sets how long an interruption may last before the state is stale. The default is 10 s.
    #[must_use]
    pub fn with_stale_after(self, stale_after: Duration) -> Self {
        Self { stale_after, ..self }
    }

    /// Returns all keys: at once, after each change, when they become stale, and when they are
    /// current again. This future may be dropped at any time.
    pub async fn next(&mut self) -> Result<&MirrorState, Error> {
        loop {
            let stale_at = self.stale_at();
            let step = tokio::select! {
                biased;
                step = self.watch.step() => Some(step?),
                () = stale_at.unwrap_or_default().reached(), if stale_at.is_some() => None,
            };
            // After a pause or a suspend, a message may have waited in a buffer for any time.
            let now = BootInstant::now();
            match step.filter(|_| stale_at.is_none_or(|stale_at| now < stale_at)) {
                None => {
                    // A resumed watch would not say when it has caught up.
                    self.watch.start_over();
                    (self.state.stale, self.is_current) = (true, false);
                    return Ok(&self.state);
                }
                Some(WatchStep::Interrupted(_)) => {
                    self.interrupted_at.get_or_insert(now);
                }
                Some(WatchStep::Message(message)) => {
                    self.heard_at = now;
                    if self.apply(message) {
                        return Ok(&self.state);
                    }
                }
            }
        }
    }

    /// Returns when a current state becomes stale. Silence counts as an interruption, even while
    /// this process does not run.
    fn stale_at(&self) -> Option<BootInstant> {
        let silent_at = self.heard_at + self.watch.silence_max;
        let since = self.interrupted_at.map_or(silent_at, |at| at.min(silent_at));
        self.is_current.then_some(since + self.stale_after)
    }

    /// Returns true if the message completes a new state.
    fn apply(&mut self, message: WatchMessage) -> bool {
        match message {
            WatchMessage::Resync { .. } => self.snapshot = Some(BTreeMap::new()),
            WatchMessage::Snapshot { keys, .. } => {
                let pairs = keys.into_iter().map(|it| (it.key, it.value.unwrap_or_default()));
                self.snapshot.get_or_insert_default().extend(pairs);
            }
            WatchMessage::Synced { revision, .. } => {
                self.interrupted_at = None;
                if let Some(values) = self.snapshot.take() {
                    self.state = MirrorState { values, revision, stale: false };
                    self.is_current = true;
                    return true;
                }
            }
            WatchMessage::Changes { revision, events } => {
                for event in events {
                    let (key, value) = (event.record.key, event.record.value.unwrap_or_default());
                    match event.kind {
                        WatchEventKind::Delete => self.state.values.remove(&key),
                        WatchEventKind::Put => self.state.values.insert(key, value),
                    };
                }
                self.state.revision = revision;
                return true;
            }
            WatchMessage::Error(_)
            | WatchMessage::Leader { .. }
            | WatchMessage::Progress { .. }
            | WatchMessage::Unknown => {}
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use quorumd_testkit::scripted_daemon::{ScriptedDaemon, StreamHandle};

    use super::*;
    use crate::cancel_test::in_turn;

    #[tokio::test]
    async fn a_change_that_has_waited_through_a_pause_is_not_current() {
        let (stream, open) = StreamHandle::new();
        stream.line(r#"{"type":"synced","revision":4,"epoch":1}"#);
        stream.line(r#"{"type":"changes","revision":5,"events":[]}"#);
        let next = in_turn(vec![open]);
        let daemon = ScriptedDaemon::start(move |_| next());
        let mut mirror = Client::new(&daemon.socket).mirror("").with_stale_after(Duration::ZERO);
        assert!(!mirror.next().await.unwrap().stale);

        mirror.watch.silence_max = Duration::from_millis(50);
        std::thread::sleep(mirror.watch.silence_max);
        let state = mirror.next().await.unwrap();
        assert_eq!((state.revision, state.stale), (4, true));
    }
}
