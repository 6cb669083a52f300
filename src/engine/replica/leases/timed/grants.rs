//! Keeps what one daemon has granted of each timed lock, and decides which releases it owes.
//!
//! A release stays due until the log shows that it was applied. That includes the removal of an
//! entry whose request has failed, and a claim that is applied after its request has given up.

use std::collections::{BTreeMap, BTreeSet};

use quorumd_base::{Boot, Instant, LeaseId, NodeId, Span, Token};

use super::claims::Daemon;
use super::request::{TimedAction, TimedRequest};
use super::{GRACE, LOOK_EVERY, Moment};
use crate::replica::leases::ends::{End, GrantEnds};
use crate::replica::{View, Worker};
use crate::state::{Lease, Operation, QueueName, StateMachine};

/// How often a daemon looks whether its release or its claim was applied.
const RETRY_EVERY: Span = Span::from_millis(500);
/// How often a node that is behind repeats a release. It never sees one applied, and would fill the
/// log with them.
const RETRY_BEHIND_EVERY: Span = Span::from_secs(30);
/// Maximum number of locks that one round looks at, so that it delays no request.
const ROUND_MAX: usize = 512;
/// Maximum number of agents that can still end their grants of one lock after others have extended
/// it. The grants of further agents last as long as their leases.
const EARLIER_AGENTS_MAX: usize = 8;

/// The timed locks for which one boot of a daemon has served requests.
///
/// - A record stays as long as its lease exists.
/// - `timers` and `by_worker` have exactly the records that have a timer, or a worker that can
///   still end grants.
#[derive(Debug)]
pub struct TimedGrants {
    /// True while this node applies no entries that the others apply.
    pub is_behind: bool,
    daemon: Daemon,
    records: BTreeMap<LeaseId, LockRecord>,
    timers: BTreeSet<(Instant, LeaseId)>,
    by_worker: BTreeSet<(Worker, LeaseId)>,
    /// The number of records at which those of released locks are dropped.
    prune_at: usize,
}

#[derive(Debug)]
struct LockRecord {
    queue: QueueName,
    token: Token,
    open_requests: usize,
    /// When the grants and their grace are over.
    ends: GrantEnds<Moment>,
    /// True if the last grant went to an agent.
    is_for_agent: bool,
    /// The grants of agents that others have followed. Each agent reports when its own are over.
    earlier_agents: BTreeMap<Worker, Moment>,
    /// What the history will say. An agent also reports the ends of grants whose time is over.
    has_exited: bool,
    /// The generation up to which the entry may be removed, as long as there was no grant.
    dispensable: Option<u64>,
    /// The last generation from which a claim was submitted. It can be applied at any later time.
    claimed: Option<u64>,
    /// The newest generation for which a release may have been submitted.
    released: u64,
    release_sent: Option<Instant>,
    timer: Option<Instant>,
}

/// What a daemon has to do about a lock.
enum GrantDuty {
    LookAgain(Span),
    None,
    Release(Box<Operation>),
}

impl LockRecord {
    fn grant(&mut self, request: &TimedRequest, end: Moment, now: Moment) {
        self.earlier_agents.retain(|_, end| now.until(*end) > Span::ZERO);
        if let Some(last) = self.last_agent().filter(|&last| Some(last) != request.worker)
            && (self.earlier_agents.len() < EARLIER_AGENTS_MAX
                || self.earlier_agents.contains_key(&last))
            && let Some(last_end) = self.ends.take_latest()
        {
            let known = self.earlier_agents.entry(last).or_insert(last_end);
            *known = known.or_later(last_end);
        }

        self.ends.grant(request.worker, end);
        self.is_for_agent = request.agent.is_some();
        self.has_exited = false;
    }

    fn last_agent(&self) -> Option<Worker> {
        self.ends.worker().filter(|_| self.is_for_agent)
    }

    fn workers(&self) -> impl Iterator<Item = Worker> {
        self.earlier_agents.keys().copied().chain(self.ends.worker())
    }

    /// Returns when all grants are over. `None` if there is none, or if all were ended early.
    fn end(&self) -> Option<Moment> {
        self.earlier_agents.values().copied().chain(self.ends.end()).reduce(End::or_later)
    }

    fn duty(&mut self, daemon: Daemon, lease: &Lease, view: &View, now: Moment) -> GrantDuty {
        if self.open_requests > 0 {
            return GrantDuty::None;
        }

        if let Some(pause) = self.end().and_then(|end| now.pause_before(end)) {
            return GrantDuty::LookAgain(pause);
        }

        let queue = self.queue.clone();
        let token = self.token;
        if let (None, Some(generation)) = (self.ends.end_without_exit(), self.dispensable)
            && lease.may_be_forgone(daemon, generation)
        {
            self.released = self.released.max(generation);
            return GrantDuty::Release(Box::new(Operation::Forgo { queue, token, generation }));
        }

        let Some(generation) = view.claims.generation_of(daemon, lease.id) else {
            let is_claim_under_way = self.claimed == Some(lease.generation);
            return if is_claim_under_way {
                GrantDuty::LookAgain(RETRY_EVERY)
            } else {
                GrantDuty::None
            };
        };
        if generation == lease.generation && view.claims.has_others(daemon, lease.id, now.instant) {
            return GrantDuty::LookAgain(LOOK_EVERY);
        }

        self.released = self.released.max(generation);
        let has_exited = self.has_exited;
        GrantDuty::Release(Box::new(Operation::Lapse { queue, token, generation, has_exited }))
    }
}

impl TimedGrants {
    /// Creates the empty table of one boot.
    pub fn new(node: NodeId, boot: Boot) -> Self {
        Self {
            is_behind: false,
            daemon: (node, boot),
            records: BTreeMap::new(),
            timers: BTreeSet::new(),
            by_worker: BTreeSet::new(),
            prune_at: 0,
        }
    }

    /// Decides the next action for a request. Each request must end with [`finish`](Self::finish).
    pub fn decide(&mut self, request: &mut TimedRequest, view: &View, now: Moment) -> TimedAction {
        self.count(request, &view.machine);
        let found = request.counted_for.and_then(|id| Some((id, self.records.get_mut(&id)?)));
        let Some((lease, record)) = found else { return request.decide(view, 0, now) };

        let action = request.decide(view, record.released, now);
        if let TimedAction::ClaimEarly(Operation::Claim(claim))
        | TimedAction::Submit(Operation::Claim(claim), _) = &action
        {
            record.claimed = Some(claim.generation);
        }
        if let TimedAction::Grant(_, until) = action {
            let end = match request.lease(&view.machine) {
                Some(lease) if request.agent.is_some() => {
                    // The agent may release this generation through any member.
                    record.released = lease.generation;
                    now.after(request.remote_time(lease))
                }
                _ => request.arrived.after(until + GRACE),
            };
            for worker in record.workers() {
                self.by_worker.remove(&(worker, lease));
            }
            record.grant(request, end, now);
            self.by_worker.extend(record.workers().map(|worker| (worker, lease)));
        }
        action
    }

    /// Ends a request, granted or not. Returns the release that is due at once.
    pub fn finish(
        &mut self,
        mut request: TimedRequest,
        view: &View,
        now: Moment,
    ) -> Option<Operation> {
        self.count(&mut request, &view.machine);
        let lease = request.counted_for?;
        self.records.get_mut(&lease)?.open_requests -= 1;
        self.look_at(lease, view, now)
    }

    /// Ends the grants of a process that has exited.
    pub fn worker_exited(&mut self, worker: Worker, now: Moment) {
        self.end_grants(worker, true, now);
    }

    /// Ends the grants that have named `worker`, which an agent uses for the grants of one lock.
    pub fn end_grants(&mut self, worker: Worker, has_exited: bool, now: Moment) {
        for lease in Vec::from_iter(self.leases_of(worker)) {
            self.by_worker.remove(&(worker, lease));
            let record = self.records.get_mut(&lease).expect("the index has only records");
            record.earlier_agents.remove(&worker);
            if record.ends.worker() == Some(worker) {
                record.ends.exited(worker);
                record.has_exited = has_exited;
            }
            self.set_timer(lease, Some(now.instant));
        }
    }

    /// Returns true if the exit of this process would end a grant.
    pub fn depends_on(&self, worker: Worker, machine: &StateMachine) -> bool {
        self.leases_of(worker).any(|lease| machine.lease(lease).is_some())
    }

    /// Returns for how long this daemon's grants keep a lock. `None` if it has made none, or if the
    /// end depends on an agent, which can report it at any time.
    pub fn time_left(&self, lease: LeaseId, now: Moment) -> Option<Span> {
        let record = self.records.get(&lease).filter(|record| record.last_agent().is_none())?;
        let ends = record.ends;
        let left = ends.end_without_exit().map(|_| ends.end().unwrap_or(now).since(now))?;
        (left > GRACE || record.earlier_agents.is_empty()).then_some(left)
    }

    /// Returns the releases to submit.
    pub fn take_due(&mut self, view: &View, now: Moment) -> Vec<Operation> {
        let due = self.timers.iter().take_while(|(at, _)| *at <= now.instant).take(ROUND_MAX);
        let due: Vec<LeaseId> = due.map(|&(_, lease)| lease).collect();
        due.into_iter().filter_map(|lease| self.look_at(lease, view, now)).collect()
    }

    /// Returns when to call [`take_due`](Self::take_due) next.
    pub fn next_deadline(&self) -> Option<Instant> {
        self.timers.first().map(|&(at, _)| at)
    }

    /// Counts a request among the open ones of its queue entry. A request moves to another entry
    /// only when the first has ended.
    fn count(&mut self, request: &mut TimedRequest, machine: &StateMachine) {
        let (Some(token), Some(lease)) = (request.token, request.lease(machine)) else { return };
        if request.counted_for.replace(lease.id) == Some(lease.id) {
            return;
        }

        self.prune(machine);
        let record = self.records.entry(lease.id).or_insert_with(|| LockRecord {
            queue: request.queue.clone(),
            token,
            open_requests: 0,
            ends: GrantEnds::default(),
            is_for_agent: false,
            earlier_agents: BTreeMap::new(),
            has_exited: false,
            dispensable: None,
            claimed: None,
            released: 0,
            release_sent: None,
            timer: None,
        });
        record.open_requests += 1;
        record.dispensable = record.dispensable.or(request.dispensable_generation(lease));
    }

    fn look_at(&mut self, id: LeaseId, view: &View, now: Moment) -> Option<Operation> {
        let Some(lease) = view.machine.lease(id) else {
            self.remove(id);
            return None;
        };

        let record = self.records.get_mut(&id)?;
        let was_just_sent =
            record.release_sent.is_some_and(|at| now.instant < at + RETRY_BEHIND_EVERY);
        let (pause, release) = match record.duty(self.daemon, lease, view, now) {
            GrantDuty::LookAgain(pause) => (Some(pause), None),
            GrantDuty::None => (None, None),
            GrantDuty::Release(_) if self.is_behind && was_just_sent => (Some(RETRY_EVERY), None),
            GrantDuty::Release(release) => {
                record.release_sent = Some(now.instant);
                (Some(RETRY_EVERY), Some(*release))
            }
        };
        self.set_timer(id, pause.map(|pause| now.instant + pause));
        release
    }

    fn set_timer(&mut self, lease: LeaseId, timer: Option<Instant>) {
        let Some(record) = self.records.get_mut(&lease) else { return };
        if let Some(before) = std::mem::replace(&mut record.timer, timer) {
            self.timers.remove(&(before, lease));
        }
        self.timers.extend(timer.map(|at| (at, lease)));
    }

    /// Drops the records of released locks, whose timers may be hours away, whenever the table has
    /// doubled.
    fn prune(&mut self, machine: &StateMachine) {
        if self.records.len() < self.prune_at {
            return;
        }

        let ended = self.records.keys().copied().filter(|&lease| machine.lease(lease).is_none());
        for lease in Vec::from_iter(ended) {
            self.remove(lease);
        }
        self.prune_at = 2 * self.records.len() + 64;
    }

    fn remove(&mut self, lease: LeaseId) {
        self.set_timer(lease, None);
        let Some(record) = self.records.remove(&lease) else { return };
        for worker in record.workers() {
            self.by_worker.remove(&(worker, lease));
        }
    }

    fn leases_of(&self, worker: Worker) -> impl Iterator<Item = LeaseId> {
        let all = (worker, LeaseId(0))..=(worker, LeaseId(u64::MAX));
        self.by_worker.range(all).map(|&(_, lease)| lease)
    }
}
