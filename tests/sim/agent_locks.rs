//! Simulates timed locks behind agents. Each message goes to any member, and may be late, repeated
//! or unanswered. Agents restart, and their programs fork, exit and use each other's tokens.
//! `AgentLock` and `AgentGrant` make the agents' decisions.

use std::collections::BTreeMap;

use quorumd_base::{LeaseId, NodeId, Span, Token};
use quorumd_engine::replica::{
    AgentGrant, AgentLock, GivenUp, Leeway, LockDuty, RequestError, SignOfLife, TimedAction,
    TimedRequest, Worker, with_tombstone,
};
use quorumd_engine::state::{
    Bind, Holder, IdempotencyKey, NewLease, Operation, Outcome, Owner, QueueKind, QueueName,
    WaitPolicy,
};

use crate::clocks::{Clock, DRIFT_PPM_MAX};
use crate::cluster::Cluster;
use crate::inherited::{owner, process_name};
use crate::invariants::grants_end::{Grant, GrantsEnd};
use crate::lockers::{Lock, enter, lock, new_lease};
use crate::timed_locks::Submitted;
use crate::workload::read;

const SECOND: u64 = 1_000_000;
const DELAY_MAX: u64 = 3 * SECOND;
/// All agents claim the same host.
pub const HOST: NodeId = NodeId(u64::MAX - 8);

#[derive(Debug, Default)]
pub struct AgentLocks {
    agents: Vec<Agent>,
    messages: BTreeMap<u64, Message>,
    grants: GrantsEnd,
    /// The token of the last grant, and the process that has it.
    held: Option<(Token, Option<Worker>)>,
    /// When each lease was first seen in the log.
    seen: BTreeMap<LeaseId, u64>,
}

/// An agent with one program.
#[derive(Debug)]
struct Agent {
    clock: Clock,
    start: u64,
    worker: Option<Worker>,
    locks: BTreeMap<u64, AgentLock>,
    /// The reports that no member has confirmed, each with the time at which it is sent next.
    owed: BTreeMap<u64, (GivenUp, u64)>,
    open: Option<Call>,
}

/// A program's request.
#[derive(Clone, Debug, PartialEq)]
struct Call {
    number: u64,
    sent: u64,
    length: Span,
    wait: Span,
    extended: Option<Token>,
    owner: Owner,
}

#[derive(Debug)]
struct Message {
    agent: usize,
    member: usize,
    boot: u64,
    /// When the member looks at it next.
    due: u64,
    has_written: bool,
    has_failed: bool,
    content: Content,
}

#[derive(Debug)]
enum Content {
    Report(GivenUp),
    /// With the member's request, once it has arrived.
    Request(Call, Option<Box<TimedRequest>>),
}

fn agents_lock() -> Lock {
    Lock { queue: QueueName { kind: QueueKind::Lock, name: "agents".into() }, ..lock(0, false) }
}

impl Cluster {
    pub(crate) fn begin_agent_locks(&mut self) {
        for _ in 0..2 {
            let clock = Clock::new(DRIFT_PPM_MAX, &mut self.rng);
            let worker = Some(Worker(self.rng.next_u64()));
            let (locks, owed) = Default::default();
            let agent = Agent { clock, start: 0, worker, locks, owed, open: None };
            self.candidates.agent_locks.agents.push(agent);
        }
    }

    /// Runs one round of the agents and of the members that serve them.
    pub(crate) fn serve_agent_locks(&mut self) {
        for agent in 0..self.candidates.agent_locks.agents.len() {
            if !self.workload.is_stopped {
                self.disturb_lock_agent(agent);
                self.report_ends(agent);
            }
        }
        let due = self.candidates.agent_locks.messages.extract_if(.., |_, it| it.due <= self.now);
        for (id, message) in Vec::from_iter(due) {
            self.serve_message(id, message);
        }
    }

    /// Checks, on a cluster without faults, that no lock outlasts its only process.
    pub(crate) fn check_agent_locks(&mut self) {
        for lease in self.oracle.truth.machine().leases().filter(|lease| lease.node == HOST) {
            let seen = *self.candidates.agent_locks.seen.entry(lease.id).or_insert(self.now);
            let exit = self.candidates.exits.get(&lease.info);
            crate::ensure!(
                exit.is_none_or(|&exit| self.now <= exit.max(seen) + DELAY_MAX + 2 * SECOND),
                "ends_on_time",
                "{lease:?} has outlasted its process, which exited at {exit:?} us"
            );
        }
    }

    fn disturb_lock_agent(&mut self, index: usize) {
        let is_shared = !self.candidates.are_slow;
        let agent = &mut self.candidates.agent_locks.agents[index];
        let event = self.rng.below(100);
        let is_overdue = |call: &Call| call.sent + call.wait.as_micros() + SECOND < self.now;
        if let Some(call) = agent.open.take_if(|call| event < 4 || is_overdue(call)) {
            agent.locks.get_mut(&call.number).expect("it is open").finish();
        }

        match event {
            0 => {
                agent.start += 1;
                agent.locks.clear();
                agent.owed.clear();
            }
            1 | 2 => {
                let Some(worker) = agent.worker.replace(Worker(self.rng.next_u64())) else {
                    return;
                };
                agent.locks.values_mut().for_each(|lock| lock.worker_exited(worker));
                self.candidates.exits.insert(process_name(worker), self.now);
                for (lease, until) in self.candidates.agent_locks.grants.exited(self.now, worker) {
                    self.oracle.holders.shorten_promise(lease, until);
                }
            }
            3 if is_shared => self.candidates.agent_locks.agents[index].worker = self.draw_worker(),
            4..12 if agent.open.is_none() => self.call_through_agent(index),
            50.. => {
                let (clock, start) = (agent.clock.clone(), agent.start);
                let member = self.rng.below(self.listed.1 as u64) as usize;
                self.inherit(member, HOST, &clock, start);
            }
            _ => {}
        }
    }

    fn call_through_agent(&mut self, index: usize) {
        let is_calm = self.candidates.are_slow;
        let AgentLocks { agents, held, .. } = &mut self.candidates.agent_locks;
        let agent = &mut agents[index];
        let extended = held.and_then(|(token, holder)| {
            let is_known = holder == agent.worker || (!is_calm && self.rng.chance(1, 4));
            (is_known && self.rng.chance(1, 2)).then_some(token)
        });
        let known = agent.locks.iter().find(|(_, it)| it.tokens().any(|it| Some(it) == extended));
        let number = known.map_or_else(|| self.rng.next_u64(), |(&number, _)| number);

        let length = Span::from_millis(if is_calm { 12_000 } else { self.rng.between(1, 5_000) });
        let waits = !is_calm && self.rng.chance(1, 2);
        let wait = Span::from_millis(if waits { self.rng.between(1, 5_000) } else { 0 });
        let deadline = Some(agent.clock.moment(self.now).into());
        let owner = Owner {
            number: Some(number),
            deadline,
            ..owner(&agent.clock, agent.start, agent.worker)
        };
        let call = Call { number, sent: self.now, length, wait, extended, owner };
        agent.open = Some(call.clone());

        let copies = if self.rng.chance(1, 6) { 2 } else { 1 };
        let lock = agent.locks.entry(number).or_default();
        lock.begin();
        (0..copies).for_each(|_| lock.sending());
        for _ in 0..copies {
            self.send_to_member(index, Content::Request(call.clone(), None));
        }
    }

    fn report_ends(&mut self, index: usize) {
        let Agent { clock, locks, owed, .. } = &mut self.candidates.agent_locks.agents[index];
        locks.retain(|&number, lock| {
            let duty = lock.duty(number, clock.moment(self.now));
            if let LockDuty::Report(report) = duty {
                owed.insert(number, (report, 0));
            }
            matches!(duty, LockDuty::Stay(_))
        });

        let mut reports = Vec::new();
        for (report, due) in owed.values_mut().filter(|(_, due)| *due <= self.now) {
            *due = self.now + SECOND;
            reports.push(*report);
        }
        for report in reports {
            self.send_to_member(index, Content::Report(report));
        }
    }

    fn send_to_member(&mut self, agent: usize, content: Content) {
        let member = self.rng.below(self.listed.1 as u64) as usize;
        let due = self.now + if self.rng.chance(1, 4) { self.rng.below(DELAY_MAX) } else { 0 };
        let boot = self.nodes[member].boot;
        let message =
            Message { agent, member, boot, due, has_written: false, has_failed: false, content };
        self.log(|| format!("an agent sends {message:?}"));
        self.candidates.agent_locks.messages.insert(self.rng.next_u64(), message);
    }

    fn serve_message(&mut self, id: u64, mut message: Message) {
        let Message { agent, member, boot, .. } = message;
        let Some(process) =
            self.nodes[member].process.as_ref().filter(|_| self.nodes[member].boot == boot)
        else {
            return;
        };
        let view = process.view.clone();
        let is_served =
            self.serves_steps(member) && !message.has_failed && !self.workload.is_stopped;

        let mut is_waiting = false;
        let write = match &mut message.content {
            _ if !is_served => None,
            Content::Report(report) => {
                let machine = &read(&view).machine;
                let release = report.release(HOST, machine);
                if release.is_some() && report.has_unanswered {
                    self.candidates.count("lost grants ended by agents");
                }
                let tombstone = report
                    .has_unanswered
                    .then(|| IdempotencyKey::tombstone(7, HOST, report.number));
                let write = with_tombstone(release, tombstone, machine);
                let is_current = message.has_written
                    || machine.applied_index() >= self.oracle.truth.machine().applied_index();
                if write.is_none() && is_current {
                    self.candidates.agent_locks.agents[agent].owed.remove(&report.number);
                }
                write
            }
            Content::Request(call, request) => {
                let action = self.decide_for_agent(agent, member, call, request);
                // No wait here is as long as the lease of a waiter.
                is_waiting = matches!(
                    action,
                    TimedAction::ClaimEarly(_) | TimedAction::Wait(..) | TimedAction::Renew(_)
                );
                match action {
                    TimedAction::ClaimEarly(claim) => {
                        self.submit_timed(member, Submitted::EarlyClaim(Some(HOST)), claim, None);
                        None
                    }
                    TimedAction::Submit(operation, key) => Some((operation, key)),
                    _ => None,
                }
            }
        };

        if let Some((operation, key)) = write {
            self.candidates.agent_locks.messages.insert(id, Message { due: u64::MAX, ..message });
            self.submit_timed(member, Submitted::ForAgent(id), operation, key);
        } else if is_waiting {
            self.candidates.agent_locks.messages.insert(id, message);
        } else if let Content::Request(_, Some(request)) = message.content {
            self.finish_on_daemon(member, boot, *request);
        }
    }

    /// Returns the member's next action for a request. A grant has then been sent.
    fn decide_for_agent(
        &mut self,
        agent: usize,
        member: usize,
        call: &Call,
        request: &mut Option<Box<TimedRequest>>,
    ) -> TimedAction {
        let now = self.nodes[member].clock.moment(self.now);
        let request = request.get_or_insert_with(|| {
            let info = call.owner.process.clone().unwrap_or_default();
            let holder = Holder::New(NewLease { info, ..new_lease(0, call.length, Bind::None) });
            let Operation::Acquire(acquire) = enter(&agents_lock(), holder, WaitPolicy::Try) else {
                unreachable!()
            };
            let key = Some(IdempotencyKey::new(7, &format!("agent {}", call.number)));
            let mut request = TimedRequest::new(acquire, key, call.length, call.wait, now);
            request.agent = Some(HOST);
            request.owner = Some(call.owner.clone());
            request.worker = Some(Worker(call.number));
            Box::new(call.extended.into_iter().fold(request, TimedRequest::extending))
        });

        if self.rng.chance(1, 4) {
            let sent = self.now.saturating_sub(self.rng.below(SECOND));
            let clocks = self.candidates.agent_locks.agents[agent].clock.moment(sent).into();
            request.heard(SignOfLife { sidecar: call.owner.sidecar, now: clocks }, now);
        }

        let process = self.nodes[member].process.as_mut().expect("it serves");
        let action = process.locks.decide(request, &read(&process.view), now);
        if let TimedAction::Grant(token, until) = action
            && self.rng.chance(3, 4)
        {
            let lease =
                read(&process.view).machine.entry_lease(request.queue(), token).map(|it| it.id);
            let lease = lease.expect("a holder has a lease");
            self.pass_lock_on(agent, call, (lease, token), (until, request.leeway()));
        }
        action
    }

    fn pass_lock_on(
        &mut self,
        index: usize,
        call: &Call,
        (lease, token): (LeaseId, Token),
        (granted, leeway): (Span, Leeway),
    ) {
        let AgentLocks { agents, grants, held, .. } = &mut self.candidates.agent_locks;
        let Agent { clock, worker, locks, open, .. } = &mut agents[index];
        if open.take_if(|open| open == call).is_none() {
            return;
        }

        // The later an agent reads the response, the more it adds. A short grant is passed on too,
        // as to a caller that does not wait, because an extension is a request like any other.
        let received = clock.moment(self.now + self.rng.below(SECOND));
        let elapsed = received.since(clock.moment(call.sent));
        let AgentGrant { until, .. } = AgentGrant::new(granted, leeway, elapsed, call.length);
        let has_added = until > granted;

        let lock = locks.get_mut(&call.number).expect("it is open");
        lock.received(token, None);
        lock.pass_on(*worker, clock.moment(call.sent).after(until));
        lock.finish();

        let until = clock.truth_on_slower(call.sent, until);
        grants.granted(lease, Grant { worker: *worker, until, gone_by: u64::MAX });
        *held = Some((token, *worker));
        self.candidates.count("locks passed on by agents");
        if has_added {
            self.candidates.count("spare time passed on by agents");
        }
        self.oracle.holders.promised(self.now, lease, until);
    }

    /// Continues the message that has waited for this response of the replica.
    pub(crate) fn continue_for_agent(&mut self, id: u64, result: Result<Outcome, RequestError>) {
        let message = self.candidates.agent_locks.messages.get_mut(&id).expect("it waits");
        message.due = self.now;
        message.has_written = true;
        match (&mut message.content, result) {
            (_, Err(_)) | (Content::Request(..), Ok(Outcome::Refused(_))) => {
                message.has_failed = true
            }
            (Content::Request(_, Some(request)), Ok(outcome)) => request.applied(&outcome),
            _ => {}
        }
    }
}
