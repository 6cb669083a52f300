//! Creates and cancels the watchers of one stream. Each has a task of its own (`watcher.rs`).
//!
//! All tasks of a stream send to the same channel, so the messages of one watcher stay in order. A
//! slow reader costs one message for each watcher.

use std::collections::BTreeMap;

use prost::Message;
use tokio::sync::{mpsc, oneshot};
use tokio::task::{self, AbortHandle, JoinError, JoinSet};

use super::call::{Call, Requests, ResponseSender};
use super::watcher::{Halt, Watch, compacted, has_started};
use super::wire::fault::{COMPACTED, Fault, STOPPED};
use super::wire::messages::{
    Event, WatchCancelRequest, WatchCreateRequest, WatchRequest, WatchResponse,
};
use crate::node::Consistency;

/// The id in responses that concern no single watcher.
const NO_WATCHER: i64 = -1;
/// Size of the parts in which a response is sent, if the client accepts parts.
const FRAGMENT_BYTES: usize = 1024 * 1024;

pub(super) async fn watch(
    call: Call,
    requests: Requests<WatchRequest>,
    responses: ResponseSender<WatchResponse>,
) -> Result<(), Fault> {
    let (sender, whole) = mpsc::channel(1);
    tokio::join!(serve(call, requests, sender), send_in_fragments(whole, responses)).0
}

/// Forwards responses, and divides those that have `fragment` set. The watchers cannot do that
/// themselves, because Go's client drops whatever arrives between the fragments of a response.
async fn send_in_fragments(
    mut whole: mpsc::Receiver<WatchResponse>,
    responses: ResponseSender<WatchResponse>,
) {
    while let Some(mut rest) = whole.recv().await {
        while rest.fragment
            && let Some(end) = end_of_fragment(&rest.events)
        {
            let header = rest.header.clone();
            let watch_id = rest.watch_id;
            let events = rest.events.drain(..end).collect();
            let part =
                WatchResponse { header, watch_id, events, fragment: true, ..Default::default() };
            // If the client has disconnected, this stream is about to be dropped.
            let _ = responses.send(part).await;
        }
        let _ = responses.send(WatchResponse { fragment: false, ..rest }).await;
    }
}

/// Returns how many events the next fragment has, at least one, or `None` if it has all.
fn end_of_fragment(events: &[Event]) -> Option<usize> {
    let mut bytes = 0;
    events.iter().enumerate().position(|(at, event)| {
        bytes += event.encoded_len();
        at > 0 && bytes > FRAGMENT_BYTES
    })
}

async fn serve(
    call: Call,
    mut requests: Requests<WatchRequest>,
    responses: ResponseSender<WatchResponse>,
) -> Result<(), Fault> {
    call.barrier(Consistency::Local { min_revision: None }).await?;

    let mut watchers = Watchers {
        call: call.clone(),
        responses,
        next_id: 0,
        running: BTreeMap::new(),
        tasks: JoinSet::new(),
    };
    let outdated = call.outdated();
    let stopped = call.context.stopped();
    tokio::pin!(outdated, stopped);

    let mut has_requests = true;
    while has_requests || !watchers.running.is_empty() {
        tokio::select! {
            request = requests.next(), if has_requests => match request? {
                Some(request) => watchers.handle(request).await?,
                None => has_requests = false,
            },
            Some(ended) = watchers.tasks.join_next_with_id() => watchers.forget(task_id(&ended)),
            fault = &mut outdated => return Err(fault),
            // Clients open the stream again, and continue their watches there.
            () = &mut stopped => return Err(STOPPED),
        }
    }
    Ok(())
}

/// The watchers of one stream.
struct Watchers {
    call: Call,
    responses: ResponseSender<WatchResponse>,
    /// The id of the next watcher. Clients cancel ids also after the watcher has ended, so the
    /// daemon uses none twice.
    next_id: i64,
    running: BTreeMap<i64, Running>,
    tasks: JoinSet<()>,
}

/// Returns the id of a task that has ended.
fn task_id(ended: &Result<(task::Id, ()), JoinError>) -> task::Id {
    match ended {
        Ok((id, ())) => *id,
        Err(error) => error.id(),
    }
}

/// A watcher that was created and has not ended.
struct Running {
    task: AbortHandle,
    start_revision: i64,
    halts: mpsc::Sender<Halt>,
}

impl Watchers {
    /// Forgets the watcher of a task that has ended.
    fn forget(&mut self, ended: task::Id) {
        self.running.retain(|_, running| running.task.id() != ended);
    }

    /// Ends a watcher. It sends nothing after this.
    async fn cancel(&mut self, running: &Running) {
        running.task.abort();
        while let Some(ended) = self.tasks.join_next_with_id().await {
            let id = task_id(&ended);
            self.forget(id);
            if id == running.task.id() {
                return;
            }
        }
    }

    async fn handle(&mut self, request: WatchRequest) -> Result<(), Fault> {
        if let Some(request) = request.create_request {
            self.create(request).await;
        } else if let Some(WatchCancelRequest { watch_id }) = request.cancel_request {
            if let Some(running) = self.running.remove(&watch_id) {
                self.cancel(&running).await;
                let header = Some(self.call.current());
                self.send(WatchResponse { header, watch_id, canceled: true, ..Default::default() })
                    .await;
            }
        } else if request.progress_request.is_some() {
            self.report_progress().await?;
        }
        Ok(())
    }

    /// Sends the current revision: after all events up to it, and before all later ones. Clients
    /// resume every watch from there, so they would miss or repeat events otherwise. As in etcd,
    /// there is no response while a watch has not started.
    async fn report_progress(&self) -> Result<(), Fault> {
        let (at, arrivals, _lifts) = {
            // While the view is locked, no watcher can find a later revision.
            let view = self.call.context.node.view();
            let at = view.machine.revision();
            if !self.running.values().all(|running| has_started(running.start_revision, at)) {
                return Ok(());
            }
            let halt = |running: &Running| {
                let ((reached, arrival), (lift, lifted)) = (oneshot::channel(), oneshot::channel());
                // There is one halt at a time, so this fails only if the watcher has ended.
                let _ = running.halts.try_send(Halt { at, reached, lifted });
                (arrival, lift)
            };
            let (arrivals, lifts): (Vec<_>, Vec<_>) = self.running.values().map(halt).unzip();
            (at, arrivals, lifts)
        };

        for arrival in arrivals {
            let _ = arrival.await;
        }
        if *self.call.context.stop.borrow() {
            // Watchers have ended without a word, and perhaps before that revision.
            return Err(STOPPED);
        }

        let header = Some(self.call.header(at));
        self.send(WatchResponse { header, watch_id: NO_WATCHER, ..Default::default() }).await;
        Ok(())
    }

    async fn send(&self, response: WatchResponse) {
        // If the client has disconnected, this stream is about to be dropped.
        let _ = self.responses.send(response).await;
    }

    async fn create(&mut self, request: WatchCreateRequest) {
        let revision = self.call.context.node.view().machine.revision();
        let created = |watch_id| WatchResponse {
            header: Some(self.call.header(revision)),
            watch_id,
            created: true,
            ..WatchResponse::default()
        };
        let refused = |reason: String| WatchResponse {
            canceled: true,
            cancel_reason: reason,
            ..created(NO_WATCHER)
        };

        let watch_id = match request.watch_id {
            0 => {
                let free = (self.next_id..).find(|id| !self.running.contains_key(id));
                let id = free.unwrap_or_default();
                self.next_id = id.saturating_add(1);
                id
            }
            id => id,
        };

        if self.running.contains_key(&watch_id) {
            let reason = "mvcc: duplicate watch ID provided on the WatchStream";
            return self.send(refused(reason.to_owned())).await;
        }
        if !matches!(&request.range_end[..], b"" | b"\0") && request.range_end <= request.key {
            return self.send(refused("mvcc: watcher range is empty".to_owned())).await;
        }

        let request = WatchCreateRequest { watch_id, ..request };
        match Watch::open(self.call.clone(), self.responses.clone(), request.clone(), revision) {
            Ok(watch) => {
                self.send(created(watch_id)).await;
                let (halts, halt_requests) = mpsc::channel(1);
                let task = self.tasks.spawn(watch.run(halt_requests));
                let start_revision = request.start_revision;
                self.running.insert(watch_id, Running { task, start_revision, halts });
            }
            Err(fault) if fault == COMPACTED => {
                self.send(created(watch_id)).await;
                self.send(compacted(&self.call, &request)).await;
            }
            Err(fault) => {
                let reason = format!("rpc error: code = {:?} desc = {}", fault.code, fault.text);
                self.send(refused(reason)).await;
            }
        }
    }
}
