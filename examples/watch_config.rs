//! A service follows its configuration while it runs. It begins with the current settings, and then
//! receives each change once and in order. It misses none, even if the daemon restarts or the
//! network fails.
//!
//! ```text
//! cargo run --example watch_config -- config/
//! quorumctl put config/level debug
//! ```

use std::collections::BTreeMap;

use bytes::Bytes;
use quorumd::client::{
    Client, Error, Target, WatchEventKind, WatchMessage, WatchOptions, WatchStep,
};

#[tokio::main]
async fn main() -> Result<(), Error> {
    let prefix = std::env::args().nth(1).unwrap_or_else(|| "config/".to_owned());
    let options = WatchOptions { initial: true, ..WatchOptions::default() };
    let mut watch = Client::from_env().watch(Target::Prefix(prefix.into()), options);
    // Keys and values are bytes, which need not be text.
    let mut settings: BTreeMap<Bytes, Bytes> = BTreeMap::new();
    loop {
        let message = match watch.step().await? {
            WatchStep::Interrupted(error) => {
                println!("interrupted, continuing with the last known settings: {error}");
                continue;
            }
            WatchStep::Message(message) => message,
        };
        match message {
            // The current settings, in one or more messages. `Synced` follows after the last one.
            WatchMessage::Snapshot { keys, .. } => {
                for record in keys {
                    settings.insert(record.key, record.value.unwrap_or_default());
                }
            }
            WatchMessage::Synced { revision, .. } => apply(revision, &settings),
            // All changes of one transaction.
            WatchMessage::Changes { revision, events } => {
                for event in events {
                    let (key, value) = (event.record.key, event.record.value);
                    match event.kind {
                        WatchEventKind::Delete => settings.remove(&key),
                        WatchEventKind::Put => settings.insert(key, value.unwrap_or_default()),
                    };
                }
                apply(revision, &settings);
            }
            // The history since the last message was compacted. The current settings follow again.
            WatchMessage::Resync { .. } => settings.clear(),
            _ => {}
        }
    }
}

fn apply(revision: u64, settings: &BTreeMap<Bytes, Bytes>) {
    println!("revision {revision}: {settings:?}");
}
