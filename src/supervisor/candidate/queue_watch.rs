//! Reads a queue again when it has changed in a way that concerns the reader.
//!
//! Every candidate may be such a reader, and a read costs as much as the queue is long. So one read
//! covers all changes up to its revision, and only a change of the holders is read without a pause.

use std::time::Duration;

use quorumd_client::{Client, Error, WatchEvent, WatchEventKind, WatchMessage, WatchOptions};
use tokio::time::{Instant, sleep_until};

use super::key_watch::{KeyWatch, Trigger};
use super::queue::Queue;
use crate::policy::QueueEntries;

/// With this pause between two reads, a reader gets a bounded number of entries each second. A
/// late read only sorts the queue later, because each new holder reads it before it starts.
const PAUSE_PER_ENTRY: Duration = Duration::from_millis(10);

/// The changes of a queue that concern a reader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Interest {
    /// Every change.
    All,
    /// New entries, including a waiter with a new token.
    Arrivals,
    /// Who holds. These reads do not pause, because work may have to stop with a holder.
    Holders,
}

/// Follows a lock or an election.
pub(super) struct QueueWatch<'a> {
    client: &'a Client,
    queue: &'a Queue,
    interest: Interest,
    keys: KeyWatch<'a>,
    /// The revision and the token of the first blocked waiter in the last read.
    revision: u64,
    first_waiter: Option<u64>,
    paused_until: Option<Instant>,
}

impl<'a> QueueWatch<'a> {
    pub(super) fn new(client: &'a Client, queue: &'a Queue, interest: Interest) -> Self {
        // Only the previous record has the token of an entry that has left.
        let options = WatchOptions { prev: interest == Interest::Holders, ..Default::default() };
        let keys = KeyWatch::new(client, queue.keys(), options);
        Self { client, queue, interest, keys, revision: 0, first_waiter: None, paused_until: None }
    }

    /// Returns the entries: at once in the first call, and then after the next change of interest.
    /// After an error, call [`retry_after`](Self::retry_after).
    pub(super) async fn next(&mut self) -> Result<QueueEntries, Error> {
        loop {
            match self.keys.next().await {
                Trigger::Start => break,
                Trigger::Message(message) if self.has_news(&message) => break,
                Trigger::Message(_) => {}
            }
        }
        if let Some(end) = self.paused_until.take() {
            sleep_until(end).await;
        }

        let (entries, revision) = self.queue.read(self.client).await?;
        self.revision = revision;
        self.first_waiter = entries.first_blocked().map(|waiter| waiter.token);
        if self.interest != Interest::Holders {
            let length = entries.holders.len() + entries.waiters.len();
            let pause = PAUSE_PER_ENTRY.saturating_mul(u32::try_from(length).unwrap_or(u32::MAX));
            self.paused_until = Some(Instant::now() + pause);
        }
        Ok(entries)
    }

    /// Lets the next call read again after a pause, even if nothing changes.
    pub(super) fn retry_after(&mut self, error: &Error) {
        self.keys.restart_after(error);
    }

    fn has_news(&self, message: &WatchMessage) -> bool {
        let WatchMessage::Changes { revision, events } = message else { return false };
        *revision > self.revision && events.iter().any(|event| self.is_of_interest(event))
    }

    fn is_of_interest(&self, event: &WatchEvent) -> bool {
        let WatchEvent { kind, record, prev } = event;
        match self.interest {
            Interest::All => true,
            Interest::Arrivals => {
                *kind == WatchEventKind::Put && record.create_revision == record.mod_revision
            }
            // The first waiter counts too: shared entries behind it may hold when it leaves.
            Interest::Holders => {
                let token = prev.as_ref().unwrap_or(record).create_revision;
                self.first_waiter.is_none_or(|first| token <= first)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use quorumd_testkit::scripted_daemon::{Reply, ScriptedDaemon, StreamHandle};
    use serde_json::{Value, json};

    use super::*;

    /// The revision that each read reflects. The entry 1 leads, and 2 and 3 wait.
    const READ_AT: u64 = 200;

    fn record(token: u64, revision: u64) -> Value {
        let key = format!("_elections/e/{token}");
        json!({"key": key, "value": "", "create_revision": token, "mod_revision": revision})
    }

    fn put(token: u64, revision: u64) -> Value {
        let mut event = record(token, revision);
        event["type"] = json!("put");
        json!({"type": "changes", "revision": revision, "events": [event]})
    }

    fn delete(token: u64) -> Value {
        let prev = record(token, token);
        let event = json!({"type": "delete", "key": prev["key"], "prev": prev});
        json!({"type": "changes", "revision": READ_AT + 1, "events": [event]})
    }

    /// Returns how many reads these messages cause. The watch then ends, and the election is empty
    /// when the next watch starts.
    async fn reads_for(interest: Interest, messages: Vec<Value>) -> usize {
        let watches = AtomicUsize::new(0);
        let daemon = ScriptedDaemon::start(move |seen| {
            if seen.target.starts_with("/v1/watch") {
                watches.fetch_add(1, Ordering::SeqCst);
                let (stream, reply) = StreamHandle::new();
                stream.line(json!({"type": "synced", "revision": 3, "epoch": 1}));
                messages.iter().for_each(|message| stream.line(message));
                return reply;
            }
            let entry = |token: u64| json!({"token": token, "lease": token.to_string()});
            let mut election = json!({"name": "e", "revision": READ_AT});
            if watches.load(Ordering::SeqCst) == 1 {
                election["leader"] = entry(1);
                election["candidates"] = json!([entry(2), entry(3)]);
            }
            Reply::json(200, election)
        });

        let client = Client::new(&daemon.socket);
        let is_empty = |entries: &QueueEntries| entries.holders.is_empty().then_some(());
        Queue::Election("e".into()).until(&client, interest, is_empty).await;
        let seen = daemon.seen();
        seen.iter().filter(|it| it.target.starts_with("/v1/elections")).count() - 2
    }

    #[tokio::test]
    async fn one_read_covers_all_changes_up_to_its_revision() {
        let arrivals = (4..=READ_AT).map(|token| put(token, token)).collect();
        assert_eq!(reads_for(Interest::All, arrivals).await, 0);
    }

    #[tokio::test]
    async fn a_queue_is_read_again_only_for_a_change_of_interest() {
        let next = READ_AT + 1;
        for (message, for_all, for_arrivals, for_holders) in [
            (put(next, next), 1, 1, 0),
            (put(1, next), 1, 0, 1),
            (delete(1), 1, 0, 1),
            (delete(2), 1, 0, 1),
            (delete(3), 1, 0, 0),
            (json!({"type": "leader", "present": true}), 0, 0, 0),
        ] {
            let reads = tokio::join!(
                reads_for(Interest::All, vec![message.clone()]),
                reads_for(Interest::Arrivals, vec![message.clone()]),
                reads_for(Interest::Holders, vec![message.clone()]),
            );
            assert_eq!(reads, (for_all, for_arrivals, for_holders), "{message}");
        }
    }
}
