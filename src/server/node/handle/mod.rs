//! The handle of a running node, used by the local API. It is cheap to clone, and its futures may
//! be dropped at any await.
//!
//! Start at [`Node`]. Its requests reach the replica through `mailbox.rs`, and `wakeups.rs` tells
//! it when the view has changed.

pub(crate) mod agent_names;
mod concerns;
pub(super) mod former_members;
pub(super) mod introduce;
pub(super) mod mailbox;
mod restart;
pub(super) mod status;
pub(super) mod wakeups;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, RwLock, RwLockReadGuard};

use quorumd_base::{
    Index, Instant, LeaseId, NodeId, Priority, Revision, Span, limits, lock, read_lock,
};
use quorumd_engine::replica::{
    Event, Gate, LeaseDeadline, Polls, RequestError, Submitter, Ticket, UnavailableReason, View,
};
use quorumd_engine::state::{Fence, IdempotencyKey, Operation, Outcome, Refusal};
use quorumd_engine::watch::{Cursor, MessageCache, WatchError, WatchRequest};
use quorumd_engine::wire::{MembersAction, MembersReply};
use tokio::sync::{oneshot, watch};

use crate::node::process::clock::Clock;
use crate::node::process::error::Ended;
use crate::node::process::timings::{Timings, observe};
use introduce::Introducer;
use mailbox::{Mail, Mailbox, RequestResult};
use status::NodeStatus;
use wakeups::{Subscription, Topic, Wakeups, Watcher};

/// The state that a read must see.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consistency {
    /// Everything that was committed before the read began.
    Linearizable,
    /// This node's own state, at `min_revision` or later.
    Local {
        /// A revision that the caller has already seen. `None` for any revision.
        min_revision: Option<Revision>,
    },
}

/// A handle of a running node.
#[derive(Clone, Debug)]
pub struct Node {
    pub(super) shared: Arc<NodeInner>,
    /// The priority of this handle's requests. The daemon's own handles have the highest.
    pub(super) priority: Priority,
    /// The host of the agent whose writes this handle submits.
    pub(super) agent: Option<NodeId>,
}

/// The data that the handles and the node's threads share.
#[derive(Debug)]
pub(super) struct NodeInner {
    pub(super) mailbox: Mailbox,
    pub(super) view: Arc<RwLock<View>>,
    pub(super) wakeups: Wakeups,
    pub(super) renders: Mutex<MessageCache>,
    pub(super) status: RwLock<Arc<NodeStatus>>,
    pub(super) timings: Timings,
    pub(super) draining: AtomicBool,
    pub(super) polls: Mutex<Polls>,
    pub(super) concerns: concerns::ReceivedConcerns,
    pub(super) introducer: Introducer,
    pub(super) tickets: AtomicU64,
    pub(super) ended: watch::Sender<Option<Arc<Ended>>>,
    pub(super) stopped: watch::Sender<bool>,
}

/// Tells the replica, when dropped without a response, that the caller no longer waits.
struct Abandon<'a> {
    mailbox: &'a Mailbox,
    ticket: Option<Ticket>,
}

impl Drop for Abandon<'_> {
    fn drop(&mut self) {
        if let Some(ticket) = self.ticket {
            // If the mailbox is full, the request just stays until its deadline.
            self.mailbox.send_event(Event::Abandon(ticket));
        }
    }
}

impl Node {
    /// Returns a handle whose requests have this priority.
    pub(crate) fn with_priority(&self, priority: Priority) -> Self {
        Self { priority, ..self.clone() }
    }

    /// Returns a handle that submits for the host of an agent.
    pub(crate) fn for_agent(&self, agent: NodeId) -> Self {
        Self { agent: Some(agent), ..self.clone() }
    }

    /// Returns the host that owns the leases which this handle creates.
    pub(crate) fn owner(&self) -> NodeId {
        self.agent.unwrap_or_else(|| self.status().replica.node)
    }

    /// Applies `operation` once. Resolves when this node's own replica has applied it.
    ///
    /// If this future is dropped, the write may still be applied. [`RequestError`] says for each
    /// error whether the operation may have been applied.
    pub async fn submit(
        &self,
        operation: Operation,
        idempotency: Option<IdempotencyKey>,
        timeout: Span,
    ) -> Result<Outcome, RequestError> {
        self.submit_as(None, operation, idempotency, timeout).await
    }

    /// Like [`submit`](Self::submit), and records `uid` as the author of the changed keys.
    pub fn submit_as(
        &self,
        uid: Option<u32>,
        operation: Operation,
        idempotency: Option<IdempotencyKey>,
        timeout: Span,
    ) -> impl Future<Output = Result<Outcome, RequestError>> {
        self.submit_under(None, uid, operation, idempotency, timeout)
    }

    /// Like [`submit_as`](Self::submit_as), but the operation is refused unless `fence` holds.
    pub async fn submit_under(
        &self,
        fence: Option<Box<Fence>>,
        uid: Option<u32>,
        operation: Operation,
        idempotency: Option<IdempotencyKey>,
        timeout: Span,
    ) -> Result<Outcome, RequestError> {
        let start = Clock.instant();
        let deadline = start + timeout.min(limits::TIMEOUT_MAX);
        let priority = self.priority;
        let event = |ticket| Event::Submit {
            ticket,
            operation,
            submitter: Submitter { idempotency, agent: self.agent, fence, uid },
            priority,
            deadline,
        };
        let response = self.request(event).await;
        if response.is_ok() {
            observe(&self.shared.timings.commit, Clock.instant().since(start));
        }
        response
    }

    /// Waits until [`view`](Self::view) is as new as `consistency` requires.
    ///
    /// A node that has not received any state returns `NotReady`, instead of showing an empty
    /// store.
    pub async fn barrier(
        &self,
        consistency: Consistency,
        timeout: Span,
    ) -> Result<(), RequestError> {
        let deadline = self.deadline(timeout);
        match consistency {
            Consistency::Linearizable => {
                self.request(|ticket| Event::Read { ticket, deadline }).await?;
            }
            Consistency::Local { min_revision } => {
                // The block releases the view before the await below.
                let (applied, current_revision, removed) = {
                    let view = self.view();
                    (view.machine.applied_index(), view.machine.revision(), view.removed)
                };
                if let Some(removal) = removed {
                    let reason = UnavailableReason::Removed(removal);
                    return Err(RequestError::Unavailable(reason));
                }
                // The same revision has another meaning in the history that the cluster continues.
                if min_revision.is_some() && self.status().replica.lost_entry.is_some() {
                    return Err(RequestError::Unavailable(UnavailableReason::HistoryLost));
                }
                if applied == Index(0) {
                    return Err(RequestError::NotReady);
                }

                if let Some(revision) = min_revision
                    && revision > current_revision
                {
                    self.request(|ticket| Event::WaitRevision { ticket, revision, deadline })
                        .await?;
                }
            }
        }
        Ok(())
    }

    /// Locks and returns the applied state, the history and the lease deadlines. Never hold the
    /// lock over an await: the replica waits for it.
    pub fn view(&self) -> RwLockReadGuard<'_, View> {
        read_lock(&self.shared.view)
    }

    /// Returns the latest status. It is refreshed with every change of role, leader, members or
    /// readiness, and otherwise within a tenth of a second while anything happens.
    pub fn status(&self) -> Arc<NodeStatus> {
        Arc::clone(&read_lock(&self.shared.status))
    }

    /// Returns whether the cluster may serve.
    pub(crate) fn gate(&self) -> Gate {
        // Each change is in the status before any caller learns of it.
        read_lock(&self.shared.status).gate.clone()
    }

    /// Returns the latest status, with the store as it is now: it includes every write that this
    /// node has acknowledged. The caller must not hold the [`view`](Self::view).
    pub fn current_status(&self) -> NodeStatus {
        let mut status = NodeStatus::clone(&self.status());
        let view = self.view();
        let machine = &view.machine;

        // The digest belongs to the applied index, so the two change together.
        status.replica.applied = machine.applied_index();
        status.digest = machine.digest();
        status.replica.commit = status.replica.commit.max(status.replica.applied);

        status.revision = machine.revision();
        status.epoch = machine.epoch();
        status.compact_revision = machine.compact_revision();
        status.live_bytes = machine.live_bytes();
        status.history_bytes = machine.history_bytes();
        status.leases = machine.lease_count() as u64;
        status
    }

    /// Returns how long things take on this node, for the metrics.
    pub fn timings(&self) -> &Timings {
        &self.shared.timings
    }

    /// Renews a lease that only its caller keeps alive. Returns the new deadline, or `Ok(None)` if
    /// there is no such lease.
    pub async fn keepalive(
        &self,
        lease: LeaseId,
        timeout: Span,
    ) -> Result<Option<LeaseDeadline>, RequestError> {
        let deadline = self.deadline(timeout);
        let outcome = self.request(|ticket| Event::Keepalive { ticket, lease, deadline }).await?;
        match outcome {
            Outcome::Refused(Refusal::LeaseNotFound { .. }) => Ok(None),
            _ => Ok(self.lease_deadline(lease)),
        }
    }

    /// Asks the leader how long a lease still lives. Returns `Ok(None)` if there is no such lease.
    pub async fn lease_time(
        &self,
        lease: LeaseId,
        timeout: Span,
    ) -> Result<Option<Span>, RequestError> {
        let deadline = self.deadline(timeout);
        match self.request(|ticket| Event::LeaseTime { ticket, lease, deadline }).await? {
            Outcome::TimeLeft(left) => Ok(Some(left)),
            _ => Ok(None),
        }
    }

    /// Returns until when a holder may rely on this lease, or `None` if this node has no deadline
    /// for it.
    pub fn lease_deadline(&self, lease: LeaseId) -> Option<LeaseDeadline> {
        self.view().deadlines.lease_deadline(lease, Clock.instant())
    }

    /// Like [`lease_deadline`](Self::lease_deadline), for a holder that polls. A planned stop waits
    /// for it.
    pub(crate) fn deadline_for_holder(&self, lease: LeaseId) -> Option<LeaseDeadline> {
        let view = self.view();
        self.polls().fetch(&view, lease, Clock.instant())
    }

    pub(super) fn polls(&self) -> MutexGuard<'_, Polls> {
        lock(&self.shared.polls)
    }

    /// Sends a membership request to the leader, and returns the reply. For a leadership
    /// transfer, the reply arrives after the transfer. If this future is dropped, the request may
    /// still be carried out.
    pub async fn order(
        &self,
        action: MembersAction,
        timeout: Span,
    ) -> Result<MembersReply, RequestError> {
        let deadline = self.deadline(timeout);
        let ticket = self.ticket();
        let error_if_stopped = match action {
            MembersAction::Cancel { .. } | MembersAction::Change(_) => RequestError::OutcomeUnknown,
            MembersAction::Report | MembersAction::Transfer { .. } => {
                RequestError::Unavailable(UnavailableReason::ShuttingDown)
            }
        };
        let (sender, receiver) = oneshot::channel();
        let event = Event::Members { ticket, order: action, deadline };
        let mailbox = &self.shared.mailbox;
        mailbox.try_send(Mail::MembersRequest(event, ticket, sender), self.priority)?;
        let mut guard = Abandon { mailbox, ticket: Some(ticket) };
        let response = receiver.await;
        guard.ticket = None;
        response.unwrap_or(Err(error_if_stopped))
    }

    /// Opens a watch stream.
    pub fn watch(&self, request: WatchRequest) -> Result<Watcher, WatchError> {
        self.watch_with(|view| Cursor::open(request, &view.history, &view.machine))
    }

    /// Opens a watch stream with the cursor that `open` returns.
    pub fn watch_with(
        &self,
        open: impl FnOnce(&View) -> Result<Cursor, WatchError>,
    ) -> Result<Watcher, WatchError> {
        let view = self.view();
        let cursor = open(&view)?;
        let (id, notify) = self.wakeups().add_watcher(&cursor, &view.history);
        drop(view);
        Ok(Watcher::new(self.clone(), cursor, id, notify))
    }

    /// Subscribes to the changes of a topic from now on.
    pub fn follow(&self, topic: Topic) -> Subscription {
        Subscription::new(self.clone(), topic)
    }

    /// Revokes a lease in the background. Retries until the lease has ended, also when the leader
    /// changes.
    pub fn end_lease(&self, lease: LeaseId) {
        self.send_reliably(Event::EndLeases(vec![lease]));
    }

    /// Revokes several leases with few entries, in the same way as [`end_lease`](Self::end_lease).
    pub fn end_leases(&self, leases: Vec<LeaseId>) {
        if !leases.is_empty() {
            self.send_reliably(Event::EndLeases(leases));
        }
    }

    /// Moves leases of earlier boots of this node to the current boot, in the background. Retries
    /// until that is done. The processes that hold these leases must be alive.
    pub fn adopt_leases(&self, leases: Vec<LeaseId>) {
        if !leases.is_empty() {
            self.send_reliably(Event::AdoptLeases(leases));
        }
    }

    /// Never renews a bound lease again, because its holder is told that it is lost.
    pub fn abandon_lease(&self, lease: LeaseId) {
        self.send_reliably(Event::AbandonLease(lease));
    }

    /// Returns the cache of encoded watch messages that several watchers share.
    pub fn renders(&self) -> std::sync::MutexGuard<'_, MessageCache> {
        lock(&self.shared.renders)
    }

    /// Reports from now on that this node is stopping. It still accepts requests.
    pub fn mark_as_stopping(&self) {
        self.shared.draining.store(true, Ordering::Relaxed);
    }

    /// Rejects new requests from now on. Requests under way still get their responses.
    pub fn drain(&self) {
        self.mark_as_stopping();
        self.send_reliably(Event::Drain);
    }

    /// Returns true from [`mark_as_stopping`](Self::mark_as_stopping) on.
    pub fn is_draining(&self) -> bool {
        self.shared.draining.load(Ordering::Relaxed)
    }

    /// Transfers leadership, if this node leads and another voter can lead. Resolves when the next
    /// leader no longer needs this node, or when `within` has passed. Cancel-safe.
    pub async fn transfer_leadership(&self, within: Span) {
        self.send_reliably(Event::TransferLeadership);
        let mut changes = self.follow(Topic::Status);
        let gone = async {
            while self.status().replica.is_handing_over {
                changes.changed().await;
            }
        };
        // Without a transfer in time, the caller continues anyway.
        let _ = tokio::time::timeout(within.as_duration(), gone).await;
    }

    /// Checks that the replica thread and the writer thread respond. Resolves with true once both
    /// have handled this call, and with false if the node has stopped. While a thread hangs, this
    /// call waits. A writer that already waits for the disk is not checked.
    ///
    /// Dropping the future has no effect.
    pub async fn check_threads(&self) -> bool {
        let (response, receiver) = oneshot::channel();
        self.shared.mailbox.check_threads(response);
        receiver.await.is_ok()
    }

    /// Stops the threads and waits for them. Durable data is kept. Writes that were not
    /// acknowledged may be lost, as after a crash.
    pub async fn stop(&self) {
        self.shared.mailbox.stop();
        let mut stopped = self.shared.stopped.subscribe();
        // The sender lives in `self`, so the channel cannot be closed.
        let _ = stopped.wait_for(|&stopped| stopped).await;
    }

    /// Resolves with the reason when the node has stopped without being asked to.
    pub async fn ended(&self) -> Arc<Ended> {
        let mut ended = self.shared.ended.subscribe();
        loop {
            if let Some(reason) = ended.borrow_and_update().clone() {
                return reason;
            }
            if ended.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    pub(super) fn wakeups(&self) -> &Wakeups {
        &self.shared.wakeups
    }

    fn ticket(&self) -> Ticket {
        Ticket(self.shared.tickets.fetch_add(1, Ordering::Relaxed) + 1)
    }

    fn deadline(&self, timeout: Span) -> Instant {
        Clock.instant() + timeout.min(limits::TIMEOUT_MAX)
    }

    /// Sends an event with a new ticket to the replica thread, and waits for the response.
    async fn request(&self, make_event: impl FnOnce(Ticket) -> Event) -> RequestResult {
        let ticket = self.ticket();
        let (sender, receiver) = oneshot::channel();
        let mailbox = &self.shared.mailbox;
        let event = make_event(ticket);

        // The sender is dropped without a response only when the node stops. A write may have been
        // sent by then, so its outcome is unknown. Other requests change nothing.
        let error_if_stopped = match &event {
            Event::Submit { .. } => RequestError::OutcomeUnknown,
            _ => RequestError::Unavailable(UnavailableReason::ShuttingDown),
        };
        mailbox.try_send(Mail::Request(event, ticket, sender), self.priority)?;

        // If this future is dropped during the wait, the guard tells the replica. Taking the ticket
        // away afterwards disarms the guard.
        let mut guard = Abandon { mailbox, ticket: Some(ticket) };
        let response = receiver.await;
        guard.ticket = None;
        response.unwrap_or(Err(error_if_stopped))
    }

    /// Sends an event that must not be lost. For example, if the end of a lease were lost, the
    /// host's own keepalives would renew the lease for ever. There are at most as many such events
    /// as streams and requests.
    pub(crate) fn send_reliably(&self, event: Event) {
        // A stopped node sends no keepalives, so its leases expire without this event.
        self.shared.mailbox.send_always(event);
    }
}
