//! Sends events to watchers. One stream has several, each with a task of its own.
//!
//! All tasks of a stream send to the same channel, so the messages of one watcher stay in order. A
//! slow reader costs one message for each watcher.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use bytes::Bytes;
use prost::Message;
use tokio::sync::mpsc;
use tokio::task::{self, AbortHandle, JoinError, JoinSet};
use tokio::time::{Duration, Instant, sleep, sleep_until};

use crate::api::shared::context::StreamSlot;
use crate::api::shared::permit::AccessPermit;
use crate::base::{KeyRange, Revision};
use crate::host::RequiredRight;
use crate::node::{Consistency, Topic, Watcher};
use crate::state::{Event as StoreEvent, EventKind, RevisionEvents, Selection};
use crate::watch::{Delivery, Filter, Selected, WatchError, WatchRequest as Wanted};

use super::fault::{Fault, NO_LEADER, STOPPED};
use super::kv::{key_value, selection};
use super::messages::{Event, WatchCancelRequest, WatchCreateRequest, WatchRequest, WatchResponse};
use super::server::{Answers, Call, Requests, signed, unsigned};

/// The id in answers that concern no single watcher.
const NO_WATCHER: i64 = -1;
/// Interval at which a watcher without events receives its revision, if it asked for that.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum time without a leader for a stream that requires a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(3);
/// Size of the parts in which the events of one revision are sent, if the client accepts parts.
const FRAGMENT_BYTES: usize = 1024 * 1024;
/// Only snapshots use this limit, and etcd's watches have none.
const PART_BYTES: usize = 1;

pub(super) async fn watch(
    call: Call,
    mut requests: Requests<WatchRequest>,
    answers: Answers<WatchResponse>,
) -> Result<(), Fault> {
    call.barrier(Consistency::Local { min_revision: None }).await?;
    let mut watchers = Watchers {
        call: call.clone(),
        answers,
        next_id: 0,
        running: BTreeMap::new(),
        tasks: JoinSet::new(),
    };
    let (leader_lost, stopped) = (leader_lost(&call), call.context.stopped());
    tokio::pin!(leader_lost, stopped);
    let mut has_requests = true;
    while has_requests || !watchers.running.is_empty() {
        tokio::select! {
            request = requests.next(), if has_requests => match request? {
                Some(request) => watchers.handle(request).await?,
                None => has_requests = false,
            },
            Some(ended) = watchers.tasks.join_next_with_id() => watchers.forget(task_id(&ended)),
            () = &mut leader_lost => return Err(NO_LEADER),
            // Clients open the stream again, and continue their watches there.
            () = &mut stopped => return Err(STOPPED),
        }
    }
    Ok(())
}

/// Resolves when a stream that requires a leader has had none for some time.
async fn leader_lost(call: &Call) {
    if !call.requires_leader {
        std::future::pending::<()>().await;
    }
    let node = &call.context.node;
    let mut changes = node.follow(Topic::Status);
    let has_leader = || node.status().replica.leader.is_some();
    loop {
        if !has_leader() {
            sleep(LEADER_TIMEOUT).await;
            if !has_leader() {
                return;
            }
        }
        changes.changed().await;
    }
}

/// The watchers of one stream.
struct Watchers {
    call: Call,
    answers: Answers<WatchResponse>,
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
    progress: mpsc::Sender<Arc<ProgressRequest>>,
}

/// A request for the revision that all watchers have reached.
struct ProgressRequest {
    /// The number of watchers that have not answered.
    left: AtomicUsize,
    /// The least revision of the answers.
    least: AtomicU64,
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
                let header = Some(self.call.present());
                self.send(WatchResponse { header, watch_id, canceled: true, ..Default::default() })
                    .await;
            }
        } else if request.progress_request.is_some() {
            let left = AtomicUsize::new(self.running.len());
            let question = Arc::new(ProgressRequest { left, least: AtomicU64::new(u64::MAX) });
            for running in self.running.values() {
                // If a watcher still has a question, the client gets that answer.
                let _ = running.progress.try_send(question.clone());
            }
        }
        Ok(())
    }

    async fn send(&self, answer: WatchResponse) {
        // If the client has disconnected, this stream is about to be dropped.
        let _ = self.answers.send(answer).await;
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
        let opened = match self.open(&request, revision) {
            Ok(opened) => opened,
            Err(Refused::Fault(fault)) => {
                let reason = format!("rpc error: code = {:?} desc = {}", fault.code, fault.text);
                return self.send(refused(reason)).await;
            }
            Err(Refused::Compacted(compacted)) => {
                self.send(created(watch_id)).await;
                let ended = ended(&self.call, watch_id, compacted);
                return self.send(ended).await;
            }
        };
        self.send(created(watch_id)).await;
        let (progress, questions) = mpsc::channel(1);
        let stream = WatchStream {
            call: self.call.clone(),
            answers: self.answers.clone(),
            request: WatchCreateRequest { watch_id, ..request },
            opened,
            questions,
        };
        let task = self.tasks.spawn(stream.run());
        self.running.insert(watch_id, Running { task, progress });
    }

    fn open(&self, request: &WatchCreateRequest, now: Revision) -> Result<Opened, Refused> {
        // An empty key stands for the smallest one.
        let smallest = Bytes::from_static(b"\0");
        let key = if request.key.is_empty() { &smallest } else { &request.key };
        let selection = selection(key, &request.range_end).map_err(Refused::Fault)?;
        let range = selection.key_range();
        let wanted = vec![RequiredRight::Read(range.clone())];
        let permit = self.call.permit(wanted).map_err(Refused::Fault)?;
        let slot = self.call.context.stream_slot(self.call.client.caller.uid);
        let slot = slot.map_err(|error| Refused::Fault(error.into()))?;
        // The header of the answer has the present revision, and clients expect all later events.
        let from = match request.start_revision {
            0 => now.next(),
            start => Revision(unsigned(start)),
        };
        let wanted = Wanted {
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
        match self.call.context.node.watch(wanted) {
            Ok(watcher) => Ok(Opened { selection, watcher, permit, _slot: slot }),
            Err(WatchError::Compacted { compact_revision, .. }) => {
                Err(Refused::Compacted(compact_revision))
            }
        }
    }
}

/// The reason why a watcher cannot start.
enum Refused {
    /// The events after this revision are the oldest that a watcher can get.
    Compacted(Revision),
    Fault(Fault),
}

/// Returns the last message of a watcher whose next event was compacted.
fn ended(call: &Call, watch_id: i64, compacted: Revision) -> WatchResponse {
    WatchResponse {
        header: Some(call.present()),
        watch_id,
        canceled: true,
        // Clients begin again with this revision.
        compact_revision: signed(compacted.next().get()),
        cancel_reason: "etcdserver: mvcc: required revision has been compacted".to_owned(),
        ..WatchResponse::default()
    }
}

/// An open watch.
struct Opened {
    /// The watched keys. The filter of the watcher may select more.
    selection: Selection,
    watcher: Watcher,
    permit: AccessPermit,
    _slot: StreamSlot,
}

/// One watcher with its task.
struct WatchStream {
    call: Call,
    answers: Answers<WatchResponse>,
    request: WatchCreateRequest,
    opened: Opened,
    questions: mpsc::Receiver<Arc<ProgressRequest>>,
}

impl WatchStream {
    /// Sends events until the watcher ends.
    async fn run(mut self) {
        let (call, permit) = (self.call.clone(), self.opened.permit.clone());
        let must_end = call.context.must_end(&permit);
        tokio::pin!(must_end);
        let mut progress_at = Instant::now() + PROGRESS_INTERVAL;
        loop {
            let answers = tokio::select! {
                biased;
                delivery = self.opened.watcher.next(PART_BYTES) => match self.answers_to(delivery) {
                    Some(answers) => answers,
                    None => return self.compacted().await,
                },
                Some(question) = self.questions.recv() => {
                    if !self.report(&question).await {
                        return self.compacted().await;
                    }
                    continue;
                }
                () = sleep_until(progress_at), if self.request.progress_notify => {
                    self.progress().into_iter().collect()
                }
                () = &mut must_end => {
                    let fault = Fault::from(call.context.ending(&permit).0);
                    if fault == STOPPED {
                        return;
                    }
                    let reason = fault.text.into_owned();
                    let canceled = WatchResponse {
                        canceled: true,
                        cancel_reason: reason,
                        ..self.answer(Vec::new(), None)
                    };
                    let _ = self.answers.send(canceled).await;
                    return;
                }
            };
            progress_at = Instant::now() + PROGRESS_INTERVAL;
            for answer in answers {
                if self.answers.send(answer).await.is_err() {
                    return;
                }
            }
        }
    }

    /// Returns the messages for a delivery. `None` if the watcher has ended.
    fn answers_to(&self, delivery: Delivery) -> Option<Vec<WatchResponse>> {
        match delivery {
            Delivery::Changes { events, selection } => Some(self.changes(&events, &selection)),
            Delivery::Ended(_) => None,
            // The other messages belong to watches that begin with the present state.
            _ => Some(Vec::new()),
        }
    }

    fn answer(&self, events: Vec<Event>, revision: Option<Revision>) -> WatchResponse {
        let header = revision.map_or_else(|| self.call.present(), |it| self.call.header(it));
        let (header, watch_id) = (Some(header), self.request.watch_id);
        WatchResponse { header, watch_id, events, ..WatchResponse::default() }
    }

    /// Returns the events of one revision in one message, or in parts if the client accepts that.
    fn changes(&self, changed: &RevisionEvents, selected: &Selected) -> Vec<WatchResponse> {
        let (mut parts, mut part, mut bytes) = (Vec::new(), Vec::new(), 0);
        for event in selected.events(changed).filter(|event| self.wants(event)) {
            let event = self.event(event);
            let size = event.encoded_len();
            if self.request.fragment && bytes + size > FRAGMENT_BYTES && !part.is_empty() {
                parts.push(std::mem::take(&mut part));
                bytes = 0;
            }
            bytes += size;
            part.push(event);
        }
        let mut answers: Vec<WatchResponse> = parts
            .into_iter()
            .map(|part| self.answer(part, Some(changed.revision)))
            .map(|answer| WatchResponse { fragment: true, ..answer })
            .collect();
        if !part.is_empty() {
            answers.push(self.answer(part, Some(changed.revision)));
        }
        answers
    }

    fn wants(&self, event: &StoreEvent) -> bool {
        let left_out = match event.kind {
            EventKind::Put => 0,
            EventKind::Delete => 1,
        };
        !self.request.filters.contains(&left_out)
            && self.opened.selection.contains(&event.record.key)
    }

    fn event(&self, event: &StoreEvent) -> Event {
        let previous = event.previous.as_ref().filter(|_| self.request.prev_kv);
        Event {
            r#type: i32::from(event.kind == EventKind::Delete),
            kv: Some(key_value(&event.record)),
            prev_kv: previous.map(key_value),
        }
    }

    /// Returns a message with the revision that the watcher has reached, or `None` before it has
    /// begun.
    fn progress(&self) -> Option<WatchResponse> {
        let revision = self.opened.watcher.cursor().progress()?;
        Some(self.answer(Vec::new(), Some(revision)))
    }

    /// Reports the revision that this watcher has reached. The last watcher sends the answer for
    /// all. Returns false if the watcher has ended.
    async fn report(&mut self, question: &ProgressRequest) -> bool {
        // Otherwise the answer would be as old as the last event.
        while let Some(delivery) = self.opened.watcher.try_next(PART_BYTES) {
            let Some(answers) = self.answers_to(delivery) else { return false };
            for answer in answers {
                let _ = self.answers.send(answer).await;
            }
        }
        let Some(revision) = self.opened.watcher.cursor().progress() else { return true };
        question.least.fetch_min(revision.get(), Ordering::AcqRel);
        if question.left.fetch_sub(1, Ordering::AcqRel) == 1 {
            let least = Revision(question.least.load(Ordering::Acquire));
            let answer = self.answer(Vec::new(), Some(least));
            let _ = self.answers.send(WatchResponse { watch_id: NO_WATCHER, ..answer }).await;
        }
        true
    }

    /// Sends the last message of a watcher whose next event is no longer in the history.
    async fn compacted(self) {
        let compacted = {
            let view = self.call.context.node.view();
            view.machine.compact_revision().max(view.history.floor())
        };
        let watch_id = self.request.watch_id;
        let _ = self.answers.send(ended(&self.call, watch_id, compacted)).await;
    }
}
