//! Handles `GET /v1/watch`, a stream of changes.
//!
//! `watch/` decides what is sent in which order, and what happens to a slow reader. This file
//! encodes the messages. It also reports progress while nothing changes, and whether this node is
//! current.

use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderValue, StatusCode};
use tokio::time::Instant;

use super::http::answer::{StoreVersion, stamp};
use super::http::params::Params;
use super::http::problem::{ApiError, ApiResult};
use super::http::request::ApiRequest;
use super::http::stream::{Body, Framing, MessageSender};
use super::shared::context::Context;
use super::shared::memory::{Account, Room, json_bytes};
use super::shared::page::count_keys;
use super::shared::permit::{AccessPermit, read_key, read_prefix};
use super::shared::views::record_view;
use crate::base::{Epoch, Revision, limits};
use crate::client::messages::{Record as RecordView, WatchEvent, WatchEventKind, WatchMessage};
use crate::engine::state::{EventKind, RevisionEvents, Selection};
use crate::engine::watch::{Delivery, Filter, Format, Selected, WatchEnd, WatchRequest};
use crate::server::node::{Clock, Consistency, Topic, Watcher};

/// Size of one part of a snapshot. It is small, so that a thousand readers at the same time need
/// little memory.
const PART_BYTES: usize = 256 * 1024;

/// Largest total size in bytes of the previous values in one message. The end of one lease can
/// delete a thousand values of 1 MiB.
const PREVIOUS_BYTES_MAX: usize = 16 * 1024 * 1024;

const PARAMETERS: [&str; 7] =
    ["key", "prefix", "from", "initial", "prev", "require_leader", "epoch"];

/// `GET /v1/watch`
pub(super) async fn watch(context: &Arc<Context>, request: ApiRequest) -> ApiResult {
    let params = request.params(&PARAMETERS)?;
    let timeout = params.timeout()?;
    let require_leader = params.flag("require_leader")?;
    let mut payload = read(context, &params)?;
    payload.resume_after = last_event_id(&request)?;
    let (wanted, keys) = match &payload.filter {
        Filter::Key(key) => (read_key(key), Selection::Key(key.clone())),
        Filter::Prefix(prefix) => (read_prefix(prefix), Selection::Prefix(prefix.clone())),
    };
    let permit = context.permit(&request.subject, vec![wanted])?;
    let framing = Framing::of(&request.parts.headers);
    context.node.barrier(Consistency::Local { min_revision: None }, timeout).await?;
    if payload.epoch > Some(context.node.view().machine.epoch()) {
        // This node may lag behind the entry that began this epoch.
        context.node.barrier(Consistency::Linearizable, timeout).await?;
    }
    let slot = context.stream_slot(request.caller.uid)?;
    let status = context.node.follow(Topic::Status);
    if require_leader && let Some(error) = context.node.status().replica.why_outdated() {
        return Err(error.into());
    }
    let previous = payload.previous;
    let begins_with_snapshot = payload.initial && payload.resume_after.is_none();
    let watcher = context.node.watch(payload)?;
    let store_version = StoreVersion::of(&context.node.view());
    let mut stream = Stream {
        context: context.clone(),
        account: request.account(),
        keys,
        snapshot_room: None,
        watcher,
        framing,
        previous,
        epoch: store_version.epoch,
        require_leader,
        reported_leader: true,
        live: false,
        opened: Clock.instant(),
    };
    let body = Body::stream(|sender| async move {
        let _slot = slot;
        if begins_with_snapshot {
            stream.reserve_snapshot().await;
        }
        stream.run(&sender, status, &permit).await;
    });
    let mut response = framing.response(StatusCode::OK, body);
    stamp(response.headers_mut(), store_version);
    Ok(response)
}

fn read(context: &Context, params: &Params<'_>) -> Result<WatchRequest, ApiError> {
    let filter = match (params.bytes("key"), params.bytes("prefix")) {
        (Some(key), None) => {
            context.check_key(&key)?;
            Filter::Key(key)
        }
        (None, Some(prefix)) if prefix.len() <= context.options.key_bytes_max => {
            Filter::Prefix(prefix)
        }
        (None, Some(_)) => {
            return Err(ApiError::too_large("the prefix", context.options.key_bytes_max, "bytes"));
        }
        _ => return Err(ApiError::invalid("a watch needs either \"key\" or \"prefix\"")),
    };
    Ok(WatchRequest {
        filter,
        from: params.revision("from")?,
        initial: params.flag("initial")?,
        previous: params.flag("prev")?,
        resume_after: None,
        epoch: params.number("epoch")?.map(Epoch),
    })
}

fn last_event_id(request: &ApiRequest) -> Result<Option<Revision>, ApiError> {
    let value = request.parts.headers.get("last-event-id");
    let text = value.map(HeaderValue::to_str);
    match text {
        None | Some(Ok("")) => Ok(None),
        Some(text) => text
            .ok()
            .filter(|text| text.bytes().all(|byte| byte.is_ascii_digit()))
            .and_then(|text| text.parse().ok())
            .map(|number| Some(Revision(number)))
            .ok_or_else(|| ApiError::invalid("\"Last-Event-ID\" is not a revision")),
    }
}

struct Stream {
    context: Arc<Context>,
    account: Account,
    keys: Selection,
    /// The room for the records of one part, while a snapshot is sent.
    snapshot_room: Option<Room>,
    watcher: Watcher,
    framing: Framing,
    previous: bool,
    epoch: Epoch,
    require_leader: bool,
    reported_leader: bool,
    /// True after the first message about keys. No other message may come before it.
    live: bool,
    opened: crate::base::Instant,
}

/// The event that the stream handles next.
enum StreamEvent {
    Delivery(Delivery),
    Silence,
    Status,
    Stop,
}

impl Stream {
    async fn run(
        mut self,
        sender: &MessageSender,
        mut status: crate::server::node::Subscription,
        permit: &AccessPermit,
    ) {
        let silence = limits::PROGRESS_INTERVAL.as_duration();
        let mut sent = Instant::now();
        let stop = self.context.clone();
        let stopped = stop.must_end(permit);
        tokio::pin!(stopped);
        loop {
            let stream_event = tokio::select! {
                biased;
                () = &mut stopped => StreamEvent::Stop,
                delivery = self.watcher.next(PART_BYTES) => StreamEvent::Delivery(delivery),
                () = status.changed() => StreamEvent::Status,
                () = tokio::time::sleep_until(sent + silence) => StreamEvent::Silence,
            };
            // A watch that starts in the future stays silent until then. Without this line, its
            // timer would fire again at once.
            if matches!(stream_event, StreamEvent::Silence) {
                sent = Instant::now();
            }
            let changed = match &stream_event {
                StreamEvent::Delivery(Delivery::Changes { events, .. }) => Some(events.revision),
                _ => None,
            };
            if matches!(stream_event, StreamEvent::Delivery(Delivery::Snapshot { more: true, .. }))
            {
                // Holders on this thread must hear of their leases between the parts.
                tokio::task::yield_now().await;
            }
            let (message, must_end) = match stream_event {
                StreamEvent::Delivery(delivery) => self.on_delivery(delivery).await,
                StreamEvent::Status => self.leader_changed(),
                StreamEvent::Silence => (self.progress(), false),
                StreamEvent::Stop => (Some(self.error(self.context.ending(permit).0)), true),
            };
            let leader = if must_end { (None, true) } else { self.leader_changed() };
            for message in [message, leader.0].into_iter().flatten() {
                sender.send(message).await;
                sent = Instant::now();
            }
            if let Some(revision) = changed {
                self.context.node.timings().delivered(revision, self.opened);
            }
            if leader.1 {
                return;
            }
        }
    }

    async fn reserve_snapshot(&mut self) {
        if self.snapshot_room.is_none() {
            let keys = count_keys(&self.context, self.keys.clone(), None).await;
            let room = self.account.stream_records(keys.min(limits::LIST_KEYS_MAX)).await;
            self.snapshot_room = Some(room);
        }
    }

    async fn on_delivery(&mut self, delivery: Delivery) -> (Option<Bytes>, bool) {
        let epoch = self.epoch.get();
        let message = match delivery {
            Delivery::Changes { events, selection } => {
                let estimate = self.estimate(&events, &selection);
                self.account.fit_message(estimate, || self.changes(&events, &selection)).await
            }
            Delivery::Ended(WatchEnd::Compacted { compact_revision, .. }) => {
                return (Some(self.error(ApiError::watch_compacted(compact_revision))), true);
            }
            Delivery::Ended(WatchEnd::Lagged { last_sent }) => {
                return (Some(self.error(ApiError::lagged(last_sent))), true);
            }
            Delivery::Idle => return (None, false),
            Delivery::Resync { compact_revision, revision } => {
                self.reserve_snapshot().await;
                let message = WatchMessage::Resync {
                    compact_revision: compact_revision.get(),
                    revision: revision.get(),
                };
                self.framing.encode(None, &message)
            }
            Delivery::Snapshot { revision, records, more } => {
                let keys = records.iter().map(record_view).collect();
                let message =
                    WatchMessage::Snapshot { revision: revision.get(), epoch, keys, more };
                let estimate = json_bytes(&records);
                self.account.fit_message(estimate, || self.framing.encode(None, &message)).await
            }
            Delivery::Synced { revision } => {
                self.snapshot_room = None;
                let message = WatchMessage::Synced { revision: revision.get(), epoch };
                self.framing.encode(Some(revision.get()), &message)
            }
        };
        self.live = true;
        (Some(message), false)
    }

    /// Returns about how large the message with these changes is.
    fn estimate(&self, events: &RevisionEvents, selection: &Selected) -> usize {
        let current = json_bytes(selection.events(events).map(|event| &event.record));
        if !self.previous {
            return current;
        }
        let previous = selection.events(events).filter_map(|event| event.previous.as_ref());
        current + json_bytes(previous).min(PREVIOUS_BYTES_MAX)
    }

    /// Returns the changes of one revision as a message. The message is encoded once for all
    /// readers that get the same bytes.
    fn changes(&self, events: &Arc<RevisionEvents>, selection: &Selected) -> Bytes {
        let revision = events.revision;
        if *selection != Selected::All {
            return encode(self.framing, self.previous, events, selection);
        }
        let format = Format(u8::from(self.framing == Framing::Sse) * 2 + u8::from(self.previous));
        if let Some(message) = self.context.node.renders().message(revision, format) {
            return message;
        }
        let message = encode(self.framing, self.previous, events, selection);
        self.context.node.renders().keep(revision, format, &message);
        message
    }

    fn leader_changed(&mut self) -> (Option<Bytes>, bool) {
        if !self.live {
            return (None, false);
        }
        let status = self.context.node.status();
        if let Some(removal) = status.replica.removed {
            return (Some(self.error(removal.into())), true);
        }
        // To a reader, a leader whose changes do not arrive is the same as none.
        let outdated = status.replica.why_outdated();
        let present = outdated.is_none();
        if present == self.reported_leader {
            return (None, false);
        }
        self.reported_leader = present;
        if let Some(error) = outdated.filter(|_| self.require_leader) {
            return (Some(self.error(error.into())), true);
        }
        (Some(self.framing.encode(None, &WatchMessage::Leader { present })), false)
    }

    /// Returns a message with the revision up to which everything was sent. `None` if the stream is
    /// not live yet.
    fn progress(&mut self) -> Option<Bytes> {
        let revision = self.watcher.cursor().progress()?.get();
        Some(self.framing.encode(Some(revision), &WatchMessage::Progress { revision }))
    }

    fn error(&self, failure: ApiError) -> Bytes {
        self.framing.encode(None, &WatchMessage::Error(failure.into_problem()))
    }
}

fn encode(
    framing: Framing,
    previous: bool,
    events: &RevisionEvents,
    selection: &Selected,
) -> Bytes {
    let revision = events.revision.get();
    let mut previous_bytes = 0;
    let event = |event: &crate::engine::state::Event| WatchEvent {
        kind: match event.kind {
            EventKind::Delete => WatchEventKind::Delete,
            EventKind::Put => WatchEventKind::Put,
        },
        record: record_view(&event.record),
        prev: event.previous.as_ref().filter(|_| previous).map(|record| {
            previous_bytes += record.value.len();
            let fits = previous_bytes <= PREVIOUS_BYTES_MAX;
            let view = record_view(record);
            if fits { view } else { RecordView { value: None, ..view } }
        }),
    };
    let events = selection.events(events).map(event).collect();
    framing.encode(Some(revision), &WatchMessage::Changes { revision, events })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::{Framing, PREVIOUS_BYTES_MAX, encode};
    use crate::base::Revision;
    use crate::engine::state::{Event, EventKind, Record, RevisionEvents};
    use crate::engine::watch::Selected;

    /// Without the limit, one message could have had a gigabyte, once for each node and format.
    #[test]
    fn previous_values_in_one_message_are_limited() {
        let record = |key: usize, bytes: usize| Record {
            key: Bytes::from(format!("k{key:03}")),
            value: Bytes::from(vec![b'x'; bytes]),
            create_revision: Revision(2),
            mod_revision: Revision(2),
            version: 1,
            lease: None,
        };
        let event = |key| Event {
            kind: EventKind::Delete,
            record: record(key, 0),
            previous: Some(record(key, 1024 * 1024)),
            order: 0,
        };
        let events = (0..100).map(event).collect();
        let events = RevisionEvents { revision: Revision(3), events };
        let message = encode(Framing::Ndjson, true, &events, &Selected::All);
        let values = |text: &[u8]| text.windows(8).filter(|it| *it == b"\"value\":").count();
        assert_eq!(values(&message), PREVIOUS_BYTES_MAX / (1024 * 1024));
    }
}
