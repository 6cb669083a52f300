//! Sends the events of one watcher, and tells how far it has come.

use bytes::Bytes;
use prost::Message;
use quorumd_base::{KeyRange, Revision};
use quorumd_engine::state::{
    Event as StoreEvent, EventKind, QueryError, RevisionEvents, Selection,
};
use quorumd_engine::watch::{Cursor, Delivery, Filter, Selected, WatchRequest};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Duration, Instant, sleep_until};

use super::call::{Call, ResponseSender, signed, unsigned};
use super::keys::{key_value, selection};
use super::wire::fault::{COMPACTED, Fault, STOPPED};
use super::wire::messages::{Event, WatchCreateRequest, WatchResponse};
use crate::api::context::StreamSlot;
use crate::api::rights::permit::AccessPermit;
use crate::host::RequiredRight;
use crate::node::Watcher;
use crate::sidecar::http::memory::MANY_RECORDS;

/// Interval at which a watcher without events receives its revision, if it requested that.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(60);
/// Size up to which the revisions that are ready share a message. Many clients accept only 4 MiB.
const JOINED_BYTES_MAX: usize = 1024 * 1024;
/// The same for a client that accepts fragments, as long as the events are few. Their values share
/// the memory of the store, but each event takes some of its own.
const FRAGMENTED_BYTES_MAX: usize = 16 * 1024 * 1024;
const FRAGMENTED_EVENTS_MAX: usize = 1_000;
/// Only snapshots use this limit, and etcd's watches have none.
const PART_BYTES: usize = 1;

/// Asks a watcher to send all events up to a revision, and no later ones for the moment.
pub(super) struct Halt {
    pub(super) at: Revision,
    /// Dropped when the watcher is there, or has ended.
    pub(super) reached: oneshot::Sender<()>,
    /// Closed when the watcher may go on.
    pub(super) lifted: oneshot::Receiver<()>,
}

/// An open watch.
pub(super) struct Watch {
    call: Call,
    responses: ResponseSender<WatchResponse>,
    request: WatchCreateRequest,
    /// The watched keys. The filter of the watcher may select more.
    selection: Selection,
    from: Revision,
    watcher: Watcher,
    /// A message that further revisions may join, and its size.
    unsent: Option<(WatchResponse, usize)>,
    permit: AccessPermit,
    _slot: StreamSlot,
}

impl Watch {
    /// Opens a watch, whose client is told that the store is at the revision `now`.
    pub(super) fn open(
        call: Call,
        responses: ResponseSender<WatchResponse>,
        request: WatchCreateRequest,
        now: Revision,
    ) -> Result<Self, Fault> {
        // An empty key stands for the smallest one.
        let smallest = Bytes::from_static(b"\0");
        let key = if request.key.is_empty() { &smallest } else { &request.key };
        let selection = selection(key, &request.range_end)?;
        let range = selection.key_range();
        let permit = call.permit(vec![RequiredRight::Read(range.clone())])?;
        let _slot = call.context.stream_slot(call.client.caller.uid)?;

        let from = match request.start_revision {
            ..0 => return Err(COMPACTED),
            0 => now.next(),
            start => Revision(unsigned(start)),
        };
        // The cursor would take revision 1, which has no events, for revision 2.
        if from <= Revision(1) && from < call.context.node.view().machine.compact_revision() {
            return Err(COMPACTED);
        }

        let wanted = WatchRequest {
            filter: match range {
                KeyRange::Key(key) => Filter::Key(key),
                KeyRange::Prefix(prefix) => Filter::Prefix(prefix),
            },
            from: Some(from),
            initial: false,
            previous: request.prev_kv,
            resume_after: None,
            epoch: None,
        };
        let watcher = call.context.node.watch_with(|view| {
            Cursor::open_including_compacted(wanted, &view.history, &view.machine)
        });
        let watcher = watcher.map_err(|_| COMPACTED)?;
        Ok(Self { call, responses, request, selection, from, watcher, unsent: None, permit, _slot })
    }

    /// Sends events until the watcher ends, and then the reason.
    pub(super) async fn run(mut self, mut halts: mpsc::Receiver<Halt>) {
        let call = self.call.clone();
        let permit = self.permit.clone();
        // It outlives the last message, which must precede a claim that nothing is missing.
        let mut halt = None;
        let last = tokio::select! {
            biased;
            () = call.context.must_end(&permit) => {
                let fault = Fault::from(call.context.ending(&permit).0);
                if fault == STOPPED {
                    return;
                }
                let cancel_reason = fault.text.into_owned();
                WatchResponse { cancel_reason, ..canceled(&call, self.request.watch_id) }
            }
            () = self.follow(&mut halts, &mut halt) => compacted(&call, &self.request),
        };
        self.send(last).await;
    }

    /// Returns when the next event is no longer in the history.
    async fn follow(&mut self, halts: &mut mpsc::Receiver<Halt>, halt: &mut Option<Halt>) {
        let mut progress_at = Instant::now() + PROGRESS_INTERVAL;
        loop {
            let delivery = self.next_delivery(halts, halt, progress_at).await;
            let progress = self.watcher.cursor().progress();
            let (complete_to, changed) = match delivery {
                Some(Delivery::Ended(_)) => return self.flush().await,
                Some(Delivery::Changes { events, selection }) => {
                    (events.revision.previous(), Some((events, selection)))
                }
                _ => {
                    self.flush().await;
                    (progress.unwrap_or(self.from.previous()), None)
                }
            };

            *halt = halt.take().or_else(|| halts.try_recv().ok());
            if let Some(Halt { reached, lifted, .. }) = halt.take_if(|it| it.at <= complete_to) {
                self.flush().await;
                drop(reached);
                let _ = lifted.await;
            }

            // This follows the halt, which other watchers may need the same room to reach.
            let mut response = match changed {
                Some((events, selection)) => self.changes(&events, &selection).await,
                None => None,
            };
            let is_due = self.request.progress_notify && Instant::now() >= progress_at;
            if is_due && response.is_none() {
                let progress = progress.filter(|it| has_started(self.request.start_revision, *it));
                response = progress.map(|revision| self.response(Vec::new(), revision));
            }
            if is_due || response.is_some() {
                progress_at = Instant::now() + PROGRESS_INTERVAL;
            }

            if let Some(response) = response {
                self.queue(response).await;
            }
        }
    }

    /// Waits for the next events, unless a message, a halt or the progress is due first.
    async fn next_delivery(
        &mut self,
        halts: &mut mpsc::Receiver<Halt>,
        halt: &mut Option<Halt>,
        progress_at: Instant,
    ) -> Option<Delivery> {
        // A watcher that sleeps does not notice the revisions of other keys, unless it looks.
        tokio::select! {
            biased;
            delivery = self.watcher.next(PART_BYTES) => Some(delivery),
            () = std::future::ready(()), if self.unsent.is_some() => None,
            () = tokio::task::yield_now(), if halt.is_some() => None,
            Some(request) = halts.recv() => {
                *halt = Some(request);
                self.watcher.try_next(PART_BYTES)
            }
            () = sleep_until(progress_at), if self.request.progress_notify => {
                self.watcher.try_next(PART_BYTES)
            }
        }
    }

    /// Adds a message to the unsent one if it fits, and otherwise sends that one first.
    async fn queue(&mut self, next: WatchResponse) {
        let size = next.encoded_len();
        let room = |unsent: &WatchResponse| match unsent.events.len() {
            ..FRAGMENTED_EVENTS_MAX if unsent.fragment => FRAGMENTED_BYTES_MAX,
            _ => JOINED_BYTES_MAX,
        };
        match &mut self.unsent {
            Some((unsent, bytes)) if *bytes + size <= room(unsent) => {
                unsent.header = next.header;
                unsent.events.extend(next.events);
                *bytes += size;
            }
            _ => {
                self.flush().await;
                self.unsent = Some((next, size));
            }
        }
    }

    async fn flush(&mut self) {
        if let Some((unsent, _)) = self.unsent.take() {
            self.send(unsent).await;
        }
    }

    async fn send(&self, response: WatchResponse) {
        // If the client has disconnected, this task is about to be aborted.
        let _ = self.responses.send(response).await;
    }

    fn response(&self, events: Vec<Event>, revision: Revision) -> WatchResponse {
        let header = Some(self.call.header(revision));
        let watch_id = self.request.watch_id;
        // `watch.rs` takes this as the permission to divide the response.
        let fragment = self.request.fragment;
        WatchResponse { header, watch_id, events, fragment, ..WatchResponse::default() }
    }

    /// Returns the wanted events of one revision, once they have room.
    async fn changes(
        &mut self,
        changed: &RevisionEvents,
        selected: &Selected,
    ) -> Option<WatchResponse> {
        // A message reserves room for each whole batch of `MANY_RECORDS` events.
        let count = selected.events(changed).filter(|it| self.wants(it)).count();
        let joined = self.unsent.as_ref().map_or(0, |(unsent, _)| unsent.events.len());
        let whole_batches = |events: usize| events - events % MANY_RECORDS;
        let without_room = whole_batches(joined + count) - whole_batches(joined);
        let room = match self.call.account.try_stream_records(without_room) {
            Some(room) => room,
            None => {
                self.flush().await;
                self.call.account.stream_records(whole_batches(count)).await
            }
        };

        let mut events: Vec<_> = selected.events(changed).filter(|it| self.wants(it)).collect();
        events.sort_by_key(|event| event.order);
        let mut events: Vec<_> = events.into_iter().map(|event| self.event(event)).collect();

        // The last key carries the room through all queues, until the message is encoded.
        let key = &mut events.last_mut()?.kv.as_mut()?.key;
        *key = self.call.account.occupy_records(room, std::mem::take(key));
        Some(self.response(events, changed.revision))
    }

    fn wants(&self, event: &StoreEvent) -> bool {
        let left_out = match event.kind {
            EventKind::Put => 0,
            EventKind::Delete => 1,
        };
        !self.request.filters.contains(&left_out) && self.selection.contains(&event.record.key)
    }

    fn event(&self, event: &StoreEvent) -> Event {
        let previous = if self.request.prev_kv { event.previous.as_ref() } else { None };
        Event {
            r#type: i32::from(event.kind == EventKind::Delete),
            kv: Some(key_value(&event.record)),
            prev_kv: previous.map(key_value),
        }
    }
}

/// Returns true if a watch with this start may be told of this revision. Clients resume from there,
/// so they would get events from before the start otherwise.
pub(super) fn has_started(start_revision: i64, progress: Revision) -> bool {
    start_revision <= signed(progress.get())
}

fn canceled(call: &Call, watch_id: i64) -> WatchResponse {
    let header = Some(call.current());
    WatchResponse { header, watch_id, canceled: true, ..WatchResponse::default() }
}

/// Returns the last message of a watcher whose next event is gone. It names the oldest revision
/// with which the client can begin again.
pub(super) fn compacted(call: &Call, request: &WatchCreateRequest) -> WatchResponse {
    let oldest = {
        let view = call.context.node.view();
        let oldest = view.history.oldest_start(&view.machine);
        match view.machine.check_not_skipped(Revision(unsigned(request.start_revision))) {
            Err(QueryError::Skipped { to, .. }) => oldest.max(to),
            _ => oldest,
        }
    };
    WatchResponse { compact_revision: signed(oldest.get()), ..canceled(call, request.watch_id) }
}
