//! Handles `/v1/elections`.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use http::StatusCode;
use quorumd_base::{LeaseId, Revision, Token, limits};
use quorumd_client::messages::{
    CampaignRequest, ElectionMessage, ElectionView, ElectionsAnswer, Place, ReleaseAnswer, Timed,
};
use quorumd_engine::replica::View;
use quorumd_engine::state::{
    EventKind, Mode, Operation, Outcome, QueueEntry, QueueKind, QueueName, Record, queue_prefix,
};
use quorumd_engine::watch::{Delivery, Filter, WatchEnd, WatchRequest};
use tokio::time::Instant;

use crate::api::context::scans::Extent;
use crate::api::context::views::{JoinTimes, entry_view, full_entry, past_holders};
use crate::api::context::{Context, StreamSlot};
use crate::api::keys::long_poll::{self, Awaited};
use crate::api::queues::queue::{names, release_place, token};
use crate::api::queues::waiter::{self, Head, QueueRequest};
use crate::api::rights::permit::{AccessPermit, Requester, read_queue, use_queue};
use crate::node::{NodeStatus, Watcher};
use crate::sidecar::http::body;
use crate::sidecar::http::memory::Account;
use crate::sidecar::http::problem::{ApiError, ApiResult, idempotency_conflict};
use crate::sidecar::http::request::ApiRequest;
use crate::sidecar::http::response::{StoreVersion, json, stamp};
use crate::sidecar::http::room::in_turn;
use crate::sidecar::http::stream::{Body, Framing, MessageSender};

const READ_PARAMETERS: &[&str] = &["consistency", "min_revision", "watch", "joined"];
const POLL_PARAMETERS: &[&str] = &["consistency", "min_revision", "watch", "wait_after", "epoch"];

/// `POST /v1/elections/{name}`
pub(crate) async fn campaign(context: &Arc<Context>, request: ApiRequest) -> ApiResult {
    let queue = request.queue(QueueKind::Election)?;
    let head = Head::of(context, &request, QueueKind::Election)?;
    let permit = context.permit(&request.subject, vec![use_queue(&queue)])?;
    let payload: CampaignRequest =
        body::json(request.body, context.options.request_bytes_max).await?;
    context.check_value(&payload.value)?;
    let payload = QueueRequest {
        queue,
        slots: 1,
        mode: Mode::Exclusive,
        value: payload.value,
        lease: payload.lease,
        ttl: payload.ttl,
        bind: payload.bind,
        pid: payload.pid,
        info: payload.info,
        wait: payload.wait,
    };
    waiter::acquire(context, head, payload, permit).await
}

/// `DELETE /v1/elections/{name}?token=N`
pub(crate) async fn resign(context: &Context, request: ApiRequest) -> ApiResult {
    release_place(context, request, QueueKind::Election).await
}

/// `PUT /v1/elections/{name}?token=N`
pub(crate) async fn proclaim(context: &Context, request: ApiRequest) -> ApiResult {
    let queue = request.queue(QueueKind::Election)?;
    let params = request.params(&["token"])?;
    let token = token(&params, "token")?;
    let timeout = params.timeout()?;
    let idempotency = request.idempotency()?;
    let permit = context.permit(&request.subject, vec![use_queue(&queue)])?;
    let requester =
        Requester { subject: &request.subject, idempotency: idempotency.as_ref(), timeout };
    let started = Instant::now();
    context.check_entry_owner(&requester, &queue, token).await?;
    let requester = requester.since(started);

    let value = body::read(request.body, context.options.value_bytes_max, "the value").await?;
    let operation = Operation::Proclaim { name: queue.name, token, value };
    let outcome = context.submit(&requester, None, operation).await;
    let outcome = outcome.map_err(|error| context.name_reservation(&permit, error))?;
    match context.accepted_outcome(outcome)? {
        Outcome::Put { revision, .. } => {
            let response = ReleaseAnswer { token: token.get(), revision: revision.get() };
            Ok(json(StatusCode::OK, &response, context.stamp(revision)))
        }
        other => Err(idempotency_conflict(&other)),
    }
}

/// `GET /v1/elections/{name}`
pub(crate) async fn get(context: &Arc<Context>, request: ApiRequest) -> ApiResult {
    let account = request.account();
    let queue = request.queue(QueueKind::Election)?;
    let is_poll = request.has_param("wait_after");
    let params = request.params(if is_poll { POLL_PARAMETERS } else { READ_PARAMETERS })?;
    let watch = params.flag("watch")?;
    let times = JoinTimes::of(&params)?;
    if watch && is_poll {
        return Err(ApiError::invalid("\"watch\" and \"wait_after\" exclude each other"));
    }
    let framing = Framing::of(&request.parts.headers);
    let permit = context.permit(&request.subject, vec![read_queue(&queue)])?;
    if is_poll {
        long_poll::wait(context, &params, &Awaited::Leader(queue.clone()), &permit).await?;
        let encode = || context.render(|view, status| polled_leader(view, status, &queue));
        return Ok(in_turn(&account, encode).await);
    }

    context.wait_until_fresh(params.consistency()?, params.timeout()?).await?;
    if watch {
        let slot = context.stream_slot(request.caller.uid)?;
        return stream(context, slot, queue, framing, permit, account);
    }
    let _turn = context.scan_turn(Extent::Queue(&queue), params.timeout()?).await?;
    let encode = || {
        context.render(|view, status| {
            let describe = |it| mark_steps(view, times.describe(view, &queue, it));
            let mut election = election_view(view, status, &queue, describe);
            election.history = Some(past_holders(view, status, &queue));
            election
        })
    };
    Ok(in_turn(&account, encode).await)
}

/// `GET /v1/elections`
pub(crate) async fn list(context: &Context, request: ApiRequest) -> ApiResult {
    let account = request.account();
    let (names, more, times, _turn) = names(context, request, QueueKind::Election).await?;
    let encode = || {
        context.render(|view, status| {
            let election =
                |name| election_view(view, status, name, |it| times.describe(view, name, it));
            let elections = names.iter().map(election).collect();
            ElectionsAnswer::new(elections, more, view.machine.revision().get())
        })
    };
    Ok(in_turn(&account, encode).await)
}

fn mark_steps(view: &View, mut entry: Place) -> Place {
    let lease = view.machine.lease(LeaseId(entry.lease.0));
    let leads_in_steps = lease.is_some_and(|lease| lease.kind().is_claimed());
    entry.timed = leads_in_steps.then(Timed::default);
    entry
}

/// Leaves out the candidates, because each of them may be polling.
fn polled_leader(view: &View, status: &NodeStatus, queue: &QueueName) -> ElectionView {
    let machine = &view.machine;
    let render = |entry: &QueueEntry| entry_view(view, status, queue.kind, entry);
    let mut election = ElectionView::empty(queue.name.clone(), machine.revision().get());
    let leader = machine.listed_holders(queue).next().as_ref().map(render);
    election.leader = leader.map(|it| mark_steps(view, full_entry(view, it)));
    election.epoch = Some(machine.epoch().get());
    election
}

/// Returns an election, in which `describe` completes each entry.
fn election_view(
    view: &View,
    status: &NodeStatus,
    name: &QueueName,
    describe: impl Fn(Place) -> Place,
) -> ElectionView {
    let mut election = ElectionView::empty(name.name.clone(), view.machine.revision().get());
    if let Some(queue) = view.machine.listed_queue(name) {
        let render = |entry: &QueueEntry| describe(entry_view(view, status, name.kind, entry));
        election.leader = queue.holders.first().map(render);
        election.candidates = queue.waiters.iter().map(render).collect();
    }
    election
}

/// Streams the leaders of an election. The stream watches the keys of the queue entries, so it
/// skips no leader, even if one leads only briefly.
fn stream(
    context: &Arc<Context>,
    slot: StreamSlot,
    queue: QueueName,
    framing: Framing,
    permit: AccessPermit,
    account: Account,
) -> ApiResult {
    let watcher = watch_places(context, &queue)?;
    let store_version = StoreVersion::of(&context.node.view());
    let leaders = LeaderStream {
        context: context.clone(),
        queue,
        watcher,
        framing,
        entries: Entries::default(),
        last_leader: None,
        revision: store_version.revision,
    };

    let body = Body::stream(|sender| async move {
        let _slot = slot;
        leaders.run(&sender, &permit, &account).await;
    });

    let mut response = framing.response(StatusCode::OK, body);
    stamp(response.headers_mut(), store_version);
    Ok(response)
}

/// Opens a watch of all queue entries in an election, which begins with the current ones.
fn watch_places(context: &Context, queue: &QueueName) -> Result<Watcher, ApiError> {
    let request = WatchRequest {
        filter: Filter::Prefix(queue_prefix(queue)),
        from: None,
        initial: true,
        previous: false,
        resume_after: None,
        epoch: None,
    };
    Ok(context.node.watch(request)?)
}

/// The records of all queue entries of an election.
#[derive(Default)]
struct Entries {
    by_token: BTreeMap<Revision, Record>,
    /// The event of a deletion has only the key.
    tokens: BTreeMap<Bytes, Revision>,
}

impl Entries {
    fn insert(&mut self, record: Record) {
        // A waiter's token can change.
        self.remove(&record.key);
        self.tokens.insert(record.key.clone(), record.create_revision);
        self.by_token.insert(record.create_revision, record);
    }

    fn remove(&mut self, key: &Bytes) {
        if let Some(token) = self.tokens.remove(key) {
            self.by_token.remove(&token);
        }
    }
}

struct LeaderStream {
    context: Arc<Context>,
    queue: QueueName,
    watcher: Watcher,
    framing: Framing,
    entries: Entries,
    /// The leader in the last message: its token, and the revision of its value. The outer `None`
    /// means that no message was sent yet.
    last_leader: Option<Option<(Token, Revision)>>,
    revision: Revision,
}

impl LeaderStream {
    async fn run(mut self, sender: &MessageSender, permit: &AccessPermit, account: &Account) {
        let silence = limits::PROGRESS_INTERVAL.as_duration();
        let context = self.context.clone();
        let stopped = context.must_end(permit);
        let outdated = context.outdated();
        tokio::pin!(stopped, outdated);

        loop {
            let alive = Instant::now() + silence;
            let message = tokio::select! {
                biased;
                () = &mut stopped => Err(context.ending(permit).0),
                error = &mut outdated => Err(error.into()),
                delivery = self.watcher.next(limits::PAGE_BYTES_MAX) => self.on_delivery(delivery),
                () = tokio::time::sleep_until(alive) => {
                    let revision = self.watcher.cursor().progress().unwrap_or(self.revision);
                    Ok(Some(ElectionMessage::Progress { revision: revision.get() }))
                }
            };

            match message {
                Ok(None) => {}
                Ok(Some(message)) => {
                    let encode = || self.framing.encode(None, &message);
                    let estimate = match &message {
                        ElectionMessage::Leader { leader: Some(leader), .. } => {
                            leader.value.as_ref().map_or(0, Bytes::len)
                        }
                        _ => 0,
                    };
                    sender.send(account.fit_message(estimate, encode).await).await;
                }
                Err(failure) => {
                    let message = ElectionMessage::Error(failure.into_problem());
                    sender.send(self.framing.encode(None, &message)).await;
                    return;
                }
            }
        }
    }

    fn on_delivery(&mut self, delivery: Delivery) -> Result<Option<ElectionMessage>, ApiError> {
        match delivery {
            Delivery::Changes { events, selection } => {
                for event in selection.events(&events) {
                    let record = &event.record;
                    match event.kind {
                        EventKind::Delete => self.entries.remove(&record.key),
                        EventKind::Put => self.entries.insert(record.clone()),
                    }
                }
                Ok(self.leader(events.revision))
            }
            // A backup was restored, which changes no queue entry.
            Delivery::Ended(WatchEnd::Compacted { .. }) => {
                self.entries = Entries::default();
                self.watcher = watch_places(&self.context, &self.queue)?;
                Ok(None)
            }
            Delivery::Ended(WatchEnd::Lagged { last_sent }) => Err(ApiError::lagged(last_sent)),
            Delivery::Idle => Ok(None),
            Delivery::Resync { .. } => {
                self.entries = Entries::default();
                Ok(None)
            }
            Delivery::Snapshot { records, .. } => {
                for record in records {
                    self.entries.insert(record);
                }
                Ok(None)
            }
            Delivery::Synced { revision } => Ok(self.leader(revision)),
        }
    }

    /// Returns false if the first entry needs a new token. This node's state may be ahead of the
    /// stream, which is at `revision`.
    fn leads(&self, token: Token, revision: Revision) -> bool {
        self.last_leader.flatten().is_some_and(|(announced, _)| announced == token)
            || !self.context.node.view().machine.may_have_been_late(&self.queue, token, revision)
    }

    /// Returns a message if the leader or its value has changed since the last message.
    fn leader(&mut self, revision: Revision) -> Option<ElectionMessage> {
        self.revision = revision;
        let first = self.entries.by_token.values().next();
        let record = first.filter(|it| self.leads(Token(it.create_revision.get()), revision));
        let now = record.map(|record| (Token(record.create_revision.get()), record.mod_revision));
        if self.last_leader == Some(now) {
            return None;
        }
        self.last_leader = Some(now);
        let entry = record.and_then(|record| {
            let token = Token(record.create_revision.get());
            let lease = record.lease?;
            let mode = Mode::Exclusive;
            Some(QueueEntry { token, lease, mode, value: record.value.clone() })
        });
        let status = self.context.node.status();
        let view = self.context.node.view();
        let leader = entry.map(|entry| entry_view(&view, &status, QueueKind::Election, &entry));
        Some(ElectionMessage::Leader { leader, revision: revision.get() })
    }
}
