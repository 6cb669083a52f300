//! Handles `GET /v1/watch`, a stream of changes.
//!
//! `watch/` decides what is sent in which order, and what happens to a slow reader. This file
//! encodes the messages. It also reports progress while nothing changes, and whether this node is
//! current.

use std::sync::Arc;

use bytes::Bytes;
use http::StatusCode;
use quorumd_base::{Epoch, Revision, Span, limits};
use quorumd_client::messages::{Record as RecordView, WatchEvent, WatchEventKind, WatchMessage};
use quorumd_engine::state::{Event, EventKind, Record, RevisionEvents, Selection};
use quorumd_engine::watch::{Delivery, Filter, Format, Selected, WatchEnd, WatchRequest};
use quorumd_support::when_woken::when_woken;
use tokio::time::{Duration, Instant};

use crate::api::context::Context;
use crate::api::context::page::{count_keys, count_of};
use crate::api::context::scans::Extent;
use crate::api::context::views::record_view;
use crate::api::rights::permit::{AccessPermit, read_key, read_prefix};
use crate::node::{Clock, Consistency, Subscription, Topic, Watcher};
use crate::sidecar::http::memory::{Account, Room, json_bytes};
use crate::sidecar::http::params::Params;
use crate::sidecar::http::problem::{ApiError, ApiResult};
use crate::sidecar::http::request::ApiRequest;
use crate::sidecar::http::response::{StoreVersion, stamp};
use crate::sidecar::http::stream::{Body, Framing, MessageSender};

/// Size of one part of a snapshot. It is small, so that a thousand readers at the same time need
/// little memory.
const PART_BYTES: usize = 256 * 1024;

/// Largest total size in bytes of the previous values in one message. The end of one lease can
/// delete a thousand values of 1 MiB.
const PREVIOUS_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The pause before a node without a leader tries again to confirm its revision.
const CONFIRM_AGAIN_AFTER: Duration = Duration::from_secs(1);

const PARAMETERS: [&str; 8] =
    ["key", "prefix", "from", "initial", "consistency", "prev", "require_leader", "epoch"];

/// Waits until this node is current enough for the watch. Returns true if the caller's position may
/// be from another cluster.
async fn catch_up(
    context: &Arc<Context>,
    watch_request: &WatchRequest,
    is_local: bool,
    timeout: Span,
) -> Result<bool, ApiError> {
    // This does not wait. It refuses the watch if this node was removed or has no state yet.
    context.node.barrier(Consistency::Local { min_revision: None }, timeout).await?;

    // This node may lag behind the entry that began the epoch, or behind an agent's former member.
    let may_go_back = context.agent.is_some() && watch_request.from.is_none();
    let lacks_epoch = watch_request.epoch > Some(context.node.view().machine.epoch());
    // A snapshot is a read, so it must contain every write that was completed before.
    let confirms_snapshots = watch_request.initial && !is_local;
    if may_go_back || lacks_epoch || (confirms_snapshots && watch_request.resume_after.is_none()) {
        context.node.barrier(Consistency::Linearizable, timeout).await?;
    }

    let must_resync = may_be_of_other_cluster(context, watch_request, timeout).await?;
    // A rise that this node has yet to apply may skip a position that is still ahead.
    let may_be_missing = |last| {
        let machine = &context.node.view().machine;
        let is_kept = (machine.watch_floor()..=machine.revision()).contains(&last);
        !is_kept || machine.is_skipped_by_rise(last)
    };
    if confirms_snapshots {
        let may_resync = || must_resync || watch_request.resume_after.is_some_and(may_be_missing);
        until_confirmed(context, timeout, may_resync).await?;
    }
    Ok(must_resync)
}

/// `GET /v1/watch`
pub(crate) async fn watch(context: &Arc<Context>, request: ApiRequest) -> ApiResult {
    let params = request.params(&PARAMETERS)?;
    let timeout = params.timeout()?;
    let require_leader = params.flag("require_leader")?;
    let is_local = params.consistency()?.local;
    let mut watch_request = parse_request(context, &params)?;
    watch_request.resume_after = last_event_id(&request)?;

    let (wanted, keys) = match &watch_request.filter {
        Filter::Key(key) => (read_key(key), Selection::Key(key.clone())),
        Filter::Prefix(prefix) => (read_prefix(prefix), Selection::Prefix(prefix.clone())),
    };
    let permit = context.permit(&request.subject, vec![wanted])?;
    let framing = Framing::of(&request.parts.headers);

    let must_resync = catch_up(context, &watch_request, is_local, timeout).await?;
    if must_resync {
        (watch_request.resume_after, watch_request.from) = (None, None);
    }

    let slot = context.stream_slot(request.caller.uid)?;
    // Subscribe before the check, so that no change of the status falls between the two.
    let status = context.node.follow(Topic::Status);
    if require_leader && let Some(error) = context.node.status().replica.why_outdated() {
        return Err(error.into());
    }

    let unknown_id = Box::pin(until_id_is_unknown(context.clone(), watch_request.resume_after));
    let previous = watch_request.previous;
    let begins_with_snapshot = watch_request.initial && watch_request.resume_after.is_none();
    let watcher = context.node.watch(watch_request)?;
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
        is_local,
        reported_revision: Revision(0),
        require_leader,
        reported_leader: true,
        live: false,
        opened: Clock.instant(),
    };

    let resync = must_resync.then(|| Delivery::Resync {
        compact_revision: context.node.view().machine.watch_floor(),
        revision: store_version.revision,
    });

    // No task is spawned: the connection polls this future, and drops it when the reader leaves.
    let body = Body::stream(|sender| async move {
        let _slot = slot;
        if begins_with_snapshot {
            stream.reserve_snapshot().await;
        }
        if let Some(resync) = resync
            && let Output::Message(message) = stream.on_delivery(resync).await
        {
            sender.send(message).await;
        }
        let error = tokio::select! {
            biased;
            () = stream.run(&sender, status, &permit) => return,
            error = unknown_id => error,
        };
        sender.send(framing.encode(None, &WatchMessage::Error(error.into_problem()))).await;
    });
    let mut response = framing.response(StatusCode::OK, body);
    stamp(response.headers_mut(), store_version);
    Ok(response)
}

fn parse_request(context: &Context, params: &Params<'_>) -> Result<WatchRequest, ApiError> {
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

/// Returns the revision after which a reconnecting reader of server-sent events resumes.
fn last_event_id(request: &ApiRequest) -> Result<Option<Revision>, ApiError> {
    let Some(header) = request.parts.headers.get("last-event-id") else { return Ok(None) };
    let invalid = || ApiError::invalid("\"Last-Event-ID\" is not a revision");
    let text = header.to_str().map_err(|_| invalid())?;
    if text.is_empty() {
        return Ok(None);
    }

    // `parse` alone would accept a leading `+`.
    if !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(invalid());
    }
    let number = text.parse().map_err(|_| invalid())?;
    Ok(Some(Revision(number)))
}

/// Returns true if a reader that accepts a snapshot resumes at a revision that another cluster may
/// have had too. An EventSource sends no epoch, and every new cluster counts from 1.
async fn may_be_of_other_cluster(
    context: &Context,
    request: &WatchRequest,
    timeout: Span,
) -> Result<bool, ApiError> {
    let (Some(last), true, None) = (request.resume_after, request.initial, request.epoch) else {
        return Ok(false);
    };

    // The snapshot of a node that lags must not be older than what the reader has seen.
    let is_ahead = || last > context.node.view().machine.revision();
    until_confirmed(context, timeout, is_ahead).await?;

    // After a restore or a recovery, the revisions are above those of all earlier clusters.
    let are_unique = context.node.view().machine.epoch_revision() > Revision(1);
    Ok(!are_unique || is_ahead())
}

/// Waits until this node is known to be current, or no longer has to be. An EventSource that
/// resumes never returns after an error status, so this waits for as long as it takes.
async fn until_confirmed(
    context: &Context,
    timeout: Span,
    is_needed: impl Fn() -> bool,
) -> Result<(), ApiError> {
    while is_needed() && context.node.barrier(Consistency::Linearizable, timeout).await.is_err() {
        tokio::select! {
            () = tokio::time::sleep(CONFIRM_AGAIN_AFTER) => {}
            () = context.stopped() => return Err(ApiError::shutting_down()),
        }
    }
    Ok(())
}

/// Resolves if the cluster has not reached the revision that a reader claims to have seen. Such a
/// reader comes from an earlier cluster, and would silently miss all changes up to that revision.
async fn until_id_is_unknown(context: Arc<Context>, last: Option<Revision>) -> ApiError {
    let node = &context.node;
    let is_ahead = || last > Some(node.view().machine.revision());
    while is_ahead() {
        let newest = node.barrier(Consistency::Linearizable, limits::TIMEOUT_DEFAULT).await;
        if newest.is_ok() && is_ahead() {
            return ApiError::watch_compacted(node.view().machine.watch_floor());
        }
        tokio::time::sleep(CONFIRM_AGAIN_AFTER).await;
    }
    std::future::pending().await
}

/// One open watch.
struct Stream {
    context: Arc<Context>,
    account: Account,
    keys: Selection,
    /// The room for the records of one part, while a snapshot is sent.
    snapshot_room: Option<Room>,
    watcher: Watcher,
    framing: Framing,
    /// True if the reader has requested the previous values.
    previous: bool,
    epoch: Epoch,
    /// True if the reader accepts snapshots that the leader has not confirmed.
    is_local: bool,
    /// The last revision after which the reader was told that it can resume.
    reported_revision: Revision,
    /// True if the stream ends when this node is no longer current.
    require_leader: bool,
    /// What the reader was last told about the leader. At first, it assumes that there is one.
    reported_leader: bool,
    /// True after the first delivery, which may be `Synced`. Only an error may come before it.
    live: bool,
    opened: quorumd_base::Instant,
}

/// The event that the stream handles next.
enum StreamEvent {
    Delivery(Delivery),
    Silence,
    Status,
    Stop,
}

/// What the stream sends after an event.
enum Output {
    Nothing,
    Message(Bytes),
    /// The stream ends after this message.
    Last(Bytes),
}

impl Output {
    fn is_last(&self) -> bool {
        matches!(self, Self::Last(_))
    }

    fn into_message(self) -> Option<Bytes> {
        match self {
            Self::Nothing => None,
            Self::Message(message) | Self::Last(message) => Some(message),
        }
    }
}

impl Stream {
    /// Sends messages until the stream ends with an error, or the reader disconnects.
    async fn run(
        mut self,
        sender: &MessageSender,
        mut status: Subscription,
        permit: &AccessPermit,
    ) {
        let silence = limits::PROGRESS_INTERVAL.as_duration();
        let mut sent_at = Instant::now();
        let context = self.context.clone();
        let stopped = when_woken(context.must_end(permit));
        tokio::pin!(stopped);
        let mut compactions = context.node.follow(Topic::Compaction(self.reported_revision));

        loop {
            // The stop comes first, so that a busy watch cannot outlast its permission.
            let stream_event = tokio::select! {
                biased;
                () = &mut stopped => StreamEvent::Stop,
                delivery = self.watcher.next(PART_BYTES) => StreamEvent::Delivery(delivery),
                () = status.changed() => StreamEvent::Status,
                () = tokio::time::sleep_until(sent_at + silence) => self.catch_up(),
                // The reader needs a newer position before its connection or its agent ends.
                () = compactions.changed() => {
                    compactions = context.node.follow(Topic::Compaction(self.reported_revision));
                    if self.reported_revision >= context.node.view().machine.watch_floor() {
                        continue;
                    }
                    self.catch_up()
                }
            };

            // A watch that starts in the future stays silent until then. Without this line, its
            // timer would fire again at once.
            if matches!(stream_event, StreamEvent::Silence) {
                sent_at = Instant::now();
            }
            let delivered_revision = match &stream_event {
                StreamEvent::Delivery(Delivery::Changes { events, .. }) => Some(events.revision),
                _ => None,
            };
            if matches!(stream_event, StreamEvent::Delivery(Delivery::Snapshot { more: true, .. }))
            {
                // A large snapshot must not delay the lease reports to lock holders on this thread.
                tokio::task::yield_now().await;
            }

            let output = match stream_event {
                StreamEvent::Delivery(delivery) => self.on_delivery(delivery).await,
                StreamEvent::Status => self.report_leader(),
                StreamEvent::Silence => self.progress().map_or(Output::Nothing, Output::Message),
                StreamEvent::Stop => {
                    if let Some(progress) = self.last_progress(permit) {
                        sender.send(progress).await;
                    }
                    self.end_with(self.context.ending(permit).0)
                }
            };

            // The leader is checked after every event, because constant deliveries would starve the
            // status branch above.
            let leader_output =
                if output.is_last() { Output::Nothing } else { self.report_leader() };
            let must_end = output.is_last() || leader_output.is_last();

            for message in
                [output.into_message(), leader_output.into_message()].into_iter().flatten()
            {
                let _unread = self.snapshot_room.as_ref().map(|it| self.account.awaits_reader(it));
                sender.send(message).await;
                sent_at = Instant::now();
            }
            if let Some(revision) = delivered_revision {
                self.context.node.timings().delivered(revision, self.opened);
            }
            if must_end {
                return;
            }
        }
    }

    /// Changes of other keys wake no watcher, so its cursor has yet to pass them.
    fn catch_up(&mut self) -> StreamEvent {
        self.watcher.try_next(PART_BYTES).map_or(StreamEvent::Silence, StreamEvent::Delivery)
    }

    /// Waits for the memory that one part of a snapshot needs, unless it is reserved already.
    async fn reserve_snapshot(&mut self) {
        if self.snapshot_room.is_none() {
            let count = [count_of(self.keys.clone(), None)];
            let turn = self.context.scan_turn_of_stream(Extent::Keys(&count)).await;
            let keys = count_keys(&self.context, self.keys.clone(), None).await;
            drop(turn);

            let room = self.account.stream_records(keys.min(limits::LIST_KEYS_MAX)).await;
            self.snapshot_room = Some(room);
        }
    }

    async fn on_delivery(&mut self, delivery: Delivery) -> Output {
        let epoch = self.epoch.get();
        let message = match delivery {
            Delivery::Changes { events, selection } => {
                self.reported_revision = events.revision;
                let estimate = self.estimate(&events, &selection);
                self.account.fit_message(estimate, || self.changes(&events, &selection)).await
            }
            Delivery::Ended(WatchEnd::Compacted { compact_revision, .. }) => {
                return self.end_with(ApiError::watch_compacted(compact_revision));
            }
            Delivery::Ended(WatchEnd::Lagged { last_sent }) => {
                return self.end_with(ApiError::lagged(last_sent));
            }
            Delivery::Idle => return Output::Nothing,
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
                let (revision, stale) = (revision.get(), self.is_local);
                let message = WatchMessage::Snapshot { revision, epoch, keys, more, stale };
                let estimate = json_bytes(&records);
                self.account.fit_message(estimate, || self.framing.encode(None, &message)).await
            }
            Delivery::Synced { revision } => {
                self.snapshot_room = None;
                self.reported_revision = revision;
                let message = WatchMessage::Synced { revision: revision.get(), epoch };
                self.framing.encode(Some(revision.get()), &message)
            }
        };

        self.live = true;
        Output::Message(message)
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

        // Each combination of framing and `prev` has other bytes, and so its own cache entry.
        let format = Format(u8::from(self.framing == Framing::Sse) * 2 + u8::from(self.previous));
        if let Some(message) = self.context.node.renders().message(revision, format) {
            return message;
        }

        let message = encode(self.framing, self.previous, events, selection);
        self.context.node.renders().keep(revision, format, &message);
        message
    }

    /// Tells the reader if this node has lost or regained its leader, or was removed.
    fn report_leader(&mut self) -> Output {
        let status = self.context.node.status();
        if let Some(removal) = status.replica.removed {
            return self.end_with(removal.into());
        }

        // To a reader, a leader whose changes do not arrive is the same as none.
        let outdated = status.replica.why_outdated();
        if self.require_leader
            && let Some(error) = outdated
        {
            return self.end_with(error.into());
        }

        let present = outdated.is_none();
        if !self.live || present == self.reported_leader {
            return Output::Nothing;
        }
        self.reported_leader = present;
        Output::Message(self.framing.encode(None, &WatchMessage::Leader { present }))
    }

    /// Returns a message with the revision up to which everything was sent. `None` if the stream is
    /// not live yet.
    fn progress(&mut self) -> Option<Bytes> {
        self.reported_revision = self.watcher.cursor().progress()?;
        let revision = self.reported_revision.get();
        Some(self.framing.encode(Some(revision), &WatchMessage::Progress { revision }))
    }

    /// Tells a reader that has all its changes where to resume after the daemon has stopped. The
    /// revision of its last message may be compacted by now.
    fn last_progress(&mut self, permit: &AccessPermit) -> Option<Bytes> {
        let is_idle = self.context.check(permit).is_ok() && self.watcher.try_next(1).is_none();
        if is_idle { self.progress() } else { None }
    }

    fn end_with(&self, failure: ApiError) -> Output {
        Output::Last(self.framing.encode(None, &WatchMessage::Error(failure.into_problem())))
    }
}

/// Encodes the selected changes of one revision as a single message.
fn encode(
    framing: Framing,
    previous: bool,
    events: &RevisionEvents,
    selection: &Selected,
) -> Bytes {
    let revision = events.revision.get();

    // Beyond the limit, a previous record is still sent, but without its value.
    let mut previous_bytes = 0;
    let mut previous_view = |record: &Record| {
        previous_bytes += record.value.len();
        let fits = previous_bytes <= PREVIOUS_BYTES_MAX;
        let view = record_view(record);
        if fits { view } else { RecordView { value: None, ..view } }
    };
    let event_view = |event: &Event| WatchEvent {
        kind: match event.kind {
            EventKind::Delete => WatchEventKind::Delete,
            EventKind::Put => WatchEventKind::Put,
        },
        record: record_view(&event.record),
        prev: if previous { event.previous.as_ref().map(&mut previous_view) } else { None },
    };

    let events = selection.events(events).map(event_view).collect();
    framing.encode(Some(revision), &WatchMessage::Changes { revision, events })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorumd_base::Revision;
    use quorumd_engine::state::{Event, EventKind, Record, RevisionEvents};
    use quorumd_engine::watch::Selected;

    use super::{Framing, PREVIOUS_BYTES_MAX, encode};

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
        let values =
            |text: &[u8]| text.windows(8).filter(|window| *window == b"\"value\":").count();
        assert_eq!(values(&message), PREVIOUS_BYTES_MAX / (1024 * 1024));
    }
}
