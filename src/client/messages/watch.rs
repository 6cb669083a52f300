//! The JSON of watches. Each message is one line of NDJSON or one Server-Sent Event.

use serde::{Deserialize, Serialize, Serializer};

use super::{KeyName, Problem, Record};

/// A message of `GET /v1/watch`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum WatchMessage {
    /// All changes of one revision to the watched keys.
    Changes {
        /// The revision that made the changes.
        revision: u64,
        /// The changes, in the order of the keys.
        events: Vec<WatchEvent>,
    },
    /// The stream ends for this reason. This is the last message.
    Error(Problem),
    /// This node has lost its leader or is behind, so changes may arrive late; or that is over.
    Leader {
        /// True if there is a leader, and this node applies its changes.
        present: bool,
    },
    /// Nothing has changed for a while. The message shows that the stream is alive.
    Progress {
        /// The revision up to which everything was sent. To resume the watch, start after it.
        revision: u64,
    },
    /// The reader was too slow, and the history no longer has the next change. A new snapshot
    /// follows. Keys that are not in it have been deleted.
    Resync {
        /// The oldest revision that can still be read.
        compact_revision: u64,
        /// The store's newest revision.
        revision: u64,
    },
    /// A part of the current keys.
    Snapshot {
        /// The revision of the whole snapshot.
        revision: u64,
        /// The epoch that the revision belongs to. Pass it as `epoch` to resume the watch.
        #[serde(default)]
        epoch: u64,
        /// The keys of this part, in byte order.
        keys: Vec<Record>,
        /// True if another part follows.
        #[serde(default)]
        more: bool,
        /// True with `consistency=local`: the leader has not confirmed that the keys are current.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        stale: bool,
    },
    /// Everything up to this revision was sent. From now on, changes follow as they happen.
    Synced {
        /// The revision up to which everything was sent.
        revision: u64,
        /// The epoch that the revision belongs to. Pass it as `epoch` to resume the watch.
        #[serde(default)]
        epoch: u64,
    },
    /// A message that this program does not know.
    #[serde(other)]
    Unknown,
}

/// The change of one key. After a deletion, only the name of the key is present.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct WatchEvent {
    /// The kind of the change.
    #[serde(rename = "type")]
    pub kind: WatchEventKind,
    /// The key after the change. If it was deleted, only its name.
    #[serde(flatten)]
    pub record: Record,
    /// The key before the change. Only with `prev=true`, and only if the key existed.
    pub prev: Option<Record>,
}

/// The kind of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum WatchEventKind {
    /// The key was deleted.
    Delete,
    /// The key was set.
    Put,
}

impl Serialize for WatchEvent {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        #[derive(Serialize)]
        struct Event<'a, K> {
            r#type: WatchEventKind,
            #[serde(flatten)]
            key: K,
            #[serde(skip_serializing_if = "Option::is_none")]
            prev: Option<&'a Record>,
        }
        let (r#type, prev) = (self.kind, self.prev.as_ref());
        match self.kind {
            WatchEventKind::Delete => {
                Event { r#type, key: KeyName(self.record.key.clone()), prev }.serialize(serializer)
            }
            WatchEventKind::Put => Event { r#type, key: &self.record, prev }.serialize(serializer),
        }
    }
}
