//! Shares the steps and timed locks that this daemon has granted between requests and background
//! tasks, and submits the releases of timed locks. `replica/leases/` makes the decisions.

use std::convert::Infallible;
use std::sync::{Arc, Mutex};

use quorumd_base::{Priority, Span, limits, lock};
use quorumd_engine::replica::{Inheritance, Moment, Steps, Survey, TimedGrants, View, Worker};
use quorumd_engine::state::Operation;
use tokio::sync::Notify;
use tokio::task::JoinSet;

use super::open_steps::OpenSteps;
use crate::node::{Clock, Consistency, Node};
use crate::sidecar::inherited;
use crate::sidecar::workers::Dependents;

/// The time that an operation gets to reach the leader.
const SENT_WITHIN: Span = Span::from_millis(500);
/// The time between two attempts to get the current state after a start.
const CATCH_UP_PAUSE: Span = Span::from_millis(250);

/// What this daemon has granted for a stated time.
pub struct Grants {
    /// Wakes the task that hands over for the candidates of `/v1/lead`, if it is idle.
    pub candidate_joined: Notify,
    /// Wakes that task at once.
    pub candidate_exited: Notify,
    pub open_steps: OpenSteps,
    earlier_deadline: Notify,
    node: Node,
    steps: Mutex<Steps>,
    locks: Mutex<TimedGrants>,
}

impl Grants {
    pub fn new(node: &Node) -> Self {
        let own = &node.status().replica;
        Self {
            candidate_joined: Notify::new(),
            candidate_exited: Notify::new(),
            open_steps: OpenSteps::default(),
            earlier_deadline: Notify::new(),
            node: node.with_priority(Priority::System),
            steps: Mutex::new(Steps::new(own.node, own.boot)),
            locks: Mutex::new(TimedGrants::new(own.node, own.boot)),
        }
    }

    /// Runs `decide` with the steps and the current state. It must not block, because it holds the
    /// lock of the view.
    pub fn with_steps<T>(&self, decide: impl FnOnce(&mut Steps, &View) -> T) -> T {
        let mut steps = lock(&self.steps);
        decide(&mut steps, &self.node.view())
    }

    /// Like [`with_steps`](Self::with_steps), for the timed locks.
    pub fn with_locks<T>(&self, decide: impl FnOnce(&mut TimedGrants, &View, Moment) -> T) -> T {
        let mut locks = lock(&self.locks);
        let before = locks.next_deadline();
        let result = decide(&mut locks, &self.node.view(), Clock.moment());

        if locks.next_deadline().is_some_and(|after| before.is_none_or(|before| after < before)) {
            self.earlier_deadline.notify_one();
        }
        result
    }

    /// Ends timed locks. Runs as long as the API is served.
    pub async fn end_locks(&self) -> Infallible {
        loop {
            let is_behind = self.is_behind();
            let releases = self.with_locks(|locks, view, now| {
                locks.is_behind = is_behind;
                locks.take_due(view, now)
            });
            self.submit_all(releases).await;

            let woken = self.earlier_deadline.notified();
            match self.with_locks(|locks, _, now| Some(locks.next_deadline()?.since(now.instant))) {
                Some(pause) => _ = tokio::time::timeout(pause.as_duration(), woken).await,
                None => woken.await,
            }
        }
    }

    /// Ends the grants of earlier boots. Runs as long as the API is served.
    pub async fn end_inherited(self: Arc<Self>) -> Infallible {
        while !self.catch_up().await {
            tokio::time::sleep(CATCH_UP_PAUSE.as_duration()).await;
        }
        inherited::end_grants(move |survey| self.clone().survey(self.node.clone(), survey)).await
    }

    /// Serves a survey of the host for which `node` acts. Returns `None` if it must be repeated.
    pub async fn survey(self: Arc<Self>, node: Node, survey: Survey) -> Option<Inheritance> {
        let host = node.owner();
        let due = || survey.releases(host, &self.node.view().machine);
        // An exit is reported only once, so a stale state must not confirm it.
        if survey.exited.is_some() && due().is_empty() && !self.catch_up().await {
            return None;
        }
        self.submit_through(&node, due()).await;
        if survey.candidate.is_some() && !self.catch_up().await {
            return None;
        }
        due().is_empty().then(|| survey.inheritance(host, &self.node.view().machine))
    }

    async fn catch_up(&self) -> bool {
        self.node.barrier(Consistency::Linearizable, limits::TIMEOUT_DEFAULT).await.is_ok()
    }

    /// Submits the operations of one round. One that fails is due again in a later round.
    pub async fn submit_all(&self, operations: Vec<Operation>) {
        self.submit_through(&self.node, operations).await;
    }

    async fn submit_through(&self, node: &Node, operations: Vec<Operation>) {
        // A host that is behind never learns the outcomes, and waiting would delay its releases.
        let timeout = if self.is_behind() { SENT_WITHIN } else { limits::TIMEOUT_DEFAULT };

        let mut submissions = JoinSet::new();
        for operation in operations {
            let node = node.clone();
            submissions.spawn(async move { node.submit(operation, None, timeout).await });
        }
        submissions.join_all().await;
    }

    fn is_behind(&self) -> bool {
        self.node.status().replica.why_behind().is_some()
    }
}

impl Dependents for Grants {
    fn worker_exited(&self, worker: Worker) {
        self.with_locks(|locks, _, now| locks.worker_exited(worker, now));
        if self.with_steps(|steps, _| steps.worker_exited(worker)) {
            self.candidate_exited.notify_one();
        }
    }

    fn depends_on(&self, worker: Worker) -> bool {
        self.with_locks(|locks, view, _| locks.depends_on(worker, &view.machine))
            || self.with_steps(|steps, _| steps.depends_on(worker))
    }
}
