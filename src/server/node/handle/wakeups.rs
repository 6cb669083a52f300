//! Wakes tasks when the view has changed: watchers by key, followers by topic.
//!
//! This file only wakes them: the tasks read the changes from the view. A wake-up is stored until
//! its task waits, so none is lost between reading and waiting.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use quorumd_base::{LeaseId, Revision, Token, limits, lock};
use quorumd_engine::replica::{NEAR_WAITERS_MAX, Published};
use quorumd_engine::state::{Event, LeaseChange, QueueName, StateMachine, parse_queue_key};
use quorumd_engine::watch::{Cursor, Delivery, History, Registry, WatcherId};
use tokio::sync::Notify;

use super::Node;

/// Something other than keys whose changes a task can follow.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Topic {
    /// A compaction after which no watch can resume behind this revision. The subscription should
    /// be replaced then, because each further compaction wakes it.
    Compaction(Revision),
    /// The queue entry with this token: it was added, removed or changed.
    Entry(QueueName, Token),
    /// The leader of an election, or its value.
    Leader(QueueName),
    /// A lease: it began or ended, or this node's deadline for it changed.
    Lease(LeaseId),
    /// A waiter is near its turn, or beyond it. The subscription should end then.
    Near(QueueName, Token),
    /// A queue: any entry was added, removed or changed. If each entry had a task that follows this
    /// all the time, a queue would cost the square of its length.
    Queue(QueueName),
    /// The node's status: role, leader, members, readiness.
    Status,
    /// The end of a wait: the waiter has acquired the lock, its barrier is open, or it is gone.
    /// The subscription should end then, because each further change of the queue may wake it.
    Turn(QueueName, Token),
}

/// All tasks that wait for changes on one node.
#[derive(Debug)]
pub(crate) struct Wakeups {
    waiting: Mutex<Waiting>,
}

impl Default for Wakeups {
    fn default() -> Self {
        let registry = Registry::new(limits::WATCH_UNREAD_BYTES);
        Self { waiting: Mutex::new(Waiting { registry, ..Waiting::default() }) }
    }
}

#[derive(Debug, Default)]
struct Waiting {
    ids_used: u64,
    registry: Registry,
    watchers: BTreeMap<WatcherId, Arc<Notify>>,
    subscriptions: BTreeMap<Topic, BTreeMap<u64, Arc<Notify>>>,
    woken: Vec<WatcherId>,
    /// The newest compaction for which tasks were woken.
    compacted: Revision,
}

impl Waiting {
    fn next_id(&mut self) -> u64 {
        self.ids_used += 1;
        self.ids_used
    }

    /// Wakes those who follow the queue entry that an event is about, if it is about one.
    fn wake_entry(&self, event: &Event, machine: &StateMachine) {
        let Some((queue, ..)) = parse_queue_key(&event.record.key) else { return };
        let token = Token(event.previous.as_ref().unwrap_or(&event.record).create_revision.get());
        if !machine.is_waiting(&queue, token) {
            self.wake(&Topic::Near(queue.clone(), token));
            self.wake(&Topic::Turn(queue.clone(), token));
        }

        // A waiter that is promoted has no event of its own, but the entry ahead of it has one.
        let leader = Topic::Leader(queue.clone());
        if self.subscriptions.contains_key(&leader)
            && machine.holders(&queue).first().is_none_or(|first| token <= first.token)
        {
            self.wake(&leader);
        }
        self.wake(&Topic::Entry(queue, token));
    }

    /// Wakes the new holders, and the waiters that have come near their turn.
    fn wake_turns(&self, queue: &QueueName, machine: &StateMachine) {
        self.wake_head(|it| Topic::Turn(queue.clone(), it), |it| !machine.is_waiting(queue, it));
        let is_near = |token| machine.waiters_before(queue, token) <= NEAR_WAITERS_MAX;
        self.wake_head(|token| Topic::Near(queue.clone(), token), is_near);
    }

    /// Entries advance in the order of their tokens, so the first that is not due ends the search.
    fn wake_head(&self, topic_of: impl Fn(Token) -> Topic, is_due: impl Fn(Token) -> bool) {
        for (topic, _) in self.subscriptions.range(topic_of(Token(0))..=topic_of(Token(u64::MAX))) {
            if matches!(topic, Topic::Near(_, token) | Topic::Turn(_, token) if !is_due(*token)) {
                return;
            }
            self.wake(topic);
        }
    }

    fn wake_dropped_positions(&self, floor: Revision) {
        let dropped = Topic::Compaction(Revision(0))..Topic::Compaction(floor);
        self.subscriptions.range(dropped).for_each(|(topic, _)| self.wake(topic));
    }

    fn wake(&self, topic: &Topic) {
        for notify in self.subscriptions.get(topic).into_iter().flat_map(BTreeMap::values) {
            notify.notify_one();
        }
    }
}

impl Wakeups {
    /// Wakes all tasks that these changes affect.
    pub(crate) fn publish(&self, published: &Published, machine: &StateMachine) {
        let mut waiting = lock(&self.waiting);
        let mut woken = std::mem::take(&mut waiting.woken);
        waiting.registry.expect_rises(&published.rises);
        for events in &published.events {
            waiting.registry.find_watchers(events, &mut woken);
            for id in &woken {
                if let Some(notify) = waiting.watchers.get(id) {
                    notify.notify_one();
                }
            }
        }

        // An installed snapshot may have changed anything, so all tasks are woken.
        if let Some(revision) = published.skipped_to() {
            waiting.registry.find_all_watchers(revision, &mut woken);
            for id in &woken {
                if let Some(notify) = waiting.watchers.get(id) {
                    notify.notify_one();
                }
            }
            for notify in waiting.subscriptions.values().flat_map(BTreeMap::values) {
                notify.notify_one();
            }
        }
        waiting.woken = woken;

        let compacted = machine.compact_revision();
        if std::mem::replace(&mut waiting.compacted, compacted) != compacted {
            waiting.wake_dropped_positions(machine.watch_floor());
        }

        if waiting.subscriptions.is_empty() {
            return;
        }
        for change in &published.leases {
            let (LeaseChange::Began(lease) | LeaseChange::Ended(lease)) = *change;
            waiting.wake(&Topic::Lease(lease));
        }
        for &lease in &published.deadlines {
            waiting.wake(&Topic::Lease(lease));
        }
        if !published.queues.is_empty() {
            for event in published.events.iter().flat_map(|revision| &revision.events) {
                waiting.wake_entry(event, machine);
            }
        }
        for queue in BTreeSet::from_iter(&published.queues) {
            waiting.wake_turns(queue, machine);
            waiting.wake(&Topic::Queue(queue.clone()));
        }
        if published.status {
            waiting.wake(&Topic::Status);
        }
    }

    /// Registers a watcher. Called under the view's read lock, so that the watcher misses no
    /// change.
    pub(super) fn add_watcher(
        &self,
        cursor: &Cursor,
        history: &History,
    ) -> (WatcherId, Arc<Notify>) {
        let mut waiting = lock(&self.waiting);
        let id = WatcherId(waiting.next_id());
        waiting.registry.add(id, cursor, history);
        let notify = Arc::new(Notify::new());
        waiting.watchers.insert(id, Arc::clone(&notify));
        (id, notify)
    }

    fn remove_watcher(&self, id: WatcherId) {
        let mut waiting = lock(&self.waiting);
        waiting.registry.remove(id);
        waiting.watchers.remove(&id);
    }

    fn add_subscription(&self, topic: &Topic) -> (u64, Arc<Notify>) {
        let mut waiting = lock(&self.waiting);
        let id = waiting.next_id();
        let notify = Arc::new(Notify::new());
        let subscriptions = waiting.subscriptions.entry(topic.clone()).or_default();
        subscriptions.insert(id, Arc::clone(&notify));
        (id, notify)
    }

    fn remove_subscription(&self, topic: &Topic, id: u64) {
        let mut waiting = lock(&self.waiting);
        if let Some(subscriptions) = waiting.subscriptions.get_mut(topic) {
            subscriptions.remove(&id);
            if subscriptions.is_empty() {
                waiting.subscriptions.remove(topic);
            }
        }
    }
}

/// One watch stream, with its position in the shared history. It uses no time while nobody reads
/// it.
#[derive(Debug)]
pub struct Watcher {
    node: Node,
    cursor: Cursor,
    id: WatcherId,
    notify: Arc<Notify>,
}

impl Watcher {
    pub(super) fn new(node: Node, cursor: Cursor, id: WatcherId, notify: Arc<Notify>) -> Self {
        Self { node, cursor, id, notify }
    }

    /// Returns the next delivery that is not `Idle`. `budget_bytes` limits the size of one part of
    /// a snapshot.
    ///
    /// Cancel-safe: a delivery is consumed only when this returns.
    pub async fn next(&mut self, budget_bytes: usize) -> Delivery {
        loop {
            if let Some(delivery) = self.try_next(budget_bytes) {
                return delivery;
            }
            self.notify.notified().await;
        }
    }

    /// Returns the next delivery if there is one, without waiting.
    pub fn try_next(&mut self, budget_bytes: usize) -> Option<Delivery> {
        let view = self.node.view();
        let wakeups = self.node.wakeups();
        let unread = lock(&wakeups.waiting).registry.unread(self.id);
        let delivery = self.cursor.next(unread, &view.history, &view.machine, budget_bytes);
        lock(&wakeups.waiting).registry.has_read(self.id, &self.cursor);
        (!matches!(delivery, Delivery::Idle)).then_some(delivery)
    }

    /// Returns the position in the history.
    pub fn cursor(&self) -> &Cursor {
        &self.cursor
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.node.wakeups().remove_watcher(self.id);
    }
}

/// A subscription to the changes of one topic.
#[derive(Debug)]
pub struct Subscription {
    node: Node,
    topic: Topic,
    id: u64,
    notify: Arc<Notify>,
}

impl Subscription {
    pub(super) fn new(node: Node, topic: Topic) -> Self {
        let (id, notify) = node.wakeups().add_subscription(&topic);
        Self { node, topic, id, notify }
    }

    /// Resolves when the topic has changed since the last call, or since the subscription began.
    /// Several changes may be reported as one. Cancel-safe.
    pub async fn changed(&mut self) {
        self.notify.notified().await;
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.node.wakeups().remove_subscription(&self.topic, self.id);
    }
}
