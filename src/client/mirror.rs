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
    /// When the state becomes stale, unless the watch resumes before.
    stale_at: Option<BootInstant>,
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
            stale_at: None,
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
            let stale_at = self.stale_at;
            let step = tokio::select! {
                biased;
                step = self.watch.step() => step?,
                () = stale_at.unwrap_or_default().reached(), if stale_at.is_some() => {
                    // A resumed watch would not say when it has caught up.
                    self.watch.start_over();
                    (self.state.stale, self.is_current, self.stale_at) = (true, false, None);
                    return Ok(&self.state);
                }
            };
            match step {
                WatchStep::Interrupted(_) if self.is_current => {
                    self.stale_at.get_or_insert(BootInstant::now() + self.stale_after);
                }
                WatchStep::Interrupted(_) => {}
                WatchStep::Message(message) => {
                    if self.apply(message) {
                        return Ok(&self.state);
                    }
                }
            }
        }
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
                self.stale_at = None;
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
