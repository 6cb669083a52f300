//! Simulates programs that take timed locks, and serves them as `server/api/locks/timed.rs` does.
//!
//! They share the queues of `lockers.rs`. They wait or do not, disconnect, repeat requests and
//! extend locks through any host, fork, exit, and often never release.

use std::collections::BTreeMap;

use quorumd_base::{LeaseId, NodeId, Priority, Span, Token};
use quorumd_engine::replica::{
    Event, RequestError, Submitter, Ticket, TimedAction, TimedRequest, Worker,
};
use quorumd_engine::state::{
    Bind, Holder, IdempotencyKey, Operation, Outcome, Owner, Refusal, WaitPolicy,
};

use crate::agent_locks;
use crate::cluster::{Cluster, SimEvent};
use crate::inherited::owner;
use crate::invariants::grants_end::Grant;
use crate::lockers::{Lock, enter, lock, new_lease};
use crate::workload::read;

/// Microseconds between two looks at a request that waits, or at the releases that are due.
const LOOK_EVERY: u64 = 40_000;
/// In a run without faults, the other callers cannot keep a lock for this long.
const PATIENT_WAIT: Span = Span::from_secs(100);

/// All callers of a run.
#[derive(Debug, Default)]
pub struct TimedCallers {
    callers: Vec<Caller>,
    /// What the daemons have submitted, each with its host.
    submitted: BTreeMap<Ticket, (usize, Submitted)>,
}

#[derive(Clone, Copy, Debug)]
pub enum Submitted {
    /// Nobody waits for the outcome. It has the host of the waiter's agent.
    EarlyClaim(Option<NodeId>),
    /// This message of `agent_locks.rs` waits for the outcome.
    ForAgent(u64),
    Removal,
    Renewal(LeaseId),
    /// The request of this caller waits for the outcome.
    Write(usize),
}

/// A program that sends one request at a time.
#[derive(Debug)]
struct Caller {
    lock: Lock,
    held: Option<(LeaseId, Token)>,
    open: Option<Open>,
    /// The key and the length of the last request, if it can be repeated.
    repeatable: Option<(IdempotencyKey, Span)>,
    /// What its requests name in `pid`, and the host whose daemon can watch that process.
    worker: Option<(usize, Worker)>,
}

#[derive(Debug)]
struct Open {
    host: usize,
    boot: u64,
    /// The true time at which the program sent the request.
    sent: u64,
    request: TimedRequest,
    /// The lease that the request is known to use.
    lease: Option<LeaseId>,
}

impl TimedCallers {
    pub fn awaits(&self, ticket: Ticket) -> bool {
        self.submitted.contains_key(&ticket)
    }
}

impl Cluster {
    pub(crate) fn begin_timed_callers(&mut self) {
        let number = self.rng.below(3);
        for caller in 0..3 {
            let lock = lock(number, self.rng.chance(1, 2));
            self.candidates.timed.callers.push(Caller {
                lock,
                held: None,
                open: None,
                repeatable: None,
                worker: None,
            });
            self.pause_timed(caller);
        }
        self.plan(0, SimEvent::TimedReleases);
    }

    pub(crate) fn release_timed_locks(&mut self) {
        self.plan(LOOK_EVERY, SimEvent::TimedReleases);
        self.serve_agent_locks();
        for host in 0..self.nodes.len() {
            if self.rng.chance(1, 6) && self.may_survey(host) {
                let node = &self.nodes[host];
                self.inherit(host, node.id, &node.clock.clone(), node.boot);
            }
            if !self.serves_steps(host) {
                continue;
            }

            let now = self.nodes[host].clock.moment(self.now);
            let process = self.nodes[host].process.as_mut().expect("it serves");
            let releases = process.locks.take_due(&read(&process.view), now);
            for release in releases {
                self.candidates.count("timed locks ended by their daemons");
                if self.serves_steps(host) {
                    self.submit_timed(host, Submitted::Removal, release, None);
                }
            }
        }
    }

    pub(crate) fn timed_step(&mut self, caller: usize) {
        if self.timed_caller(caller).open.is_some() {
            return self.decide_timed(caller);
        }
        if self.workload.is_stopped {
            return;
        }
        let own_host = self.timed_caller(caller).worker.map(|(host, _)| host);
        let host = own_host.filter(|_| self.rng.chance(2, 3)).or_else(|| self.any_running());
        let Some(host) = host.filter(|&host| self.serves_steps(host)) else {
            return self.pause_timed(caller);
        };

        if self.rng.chance(1, 3) {
            self.replace_process(caller, host);
        }
        match (self.timed_caller(caller).held.take(), self.rng.below(5)) {
            (Some((lease, token)), 0 | 1) => {
                self.oracle.holders.forget_promise(lease);
                self.timed_caller(caller).repeatable = None;
                let queue = self.timed_caller(caller).lock.queue.clone();
                let release = Operation::Release { queue, token, by: Some(7) };
                self.submit_timed(host, Submitted::Removal, release, None);
                self.pause_timed(caller);
            }
            (held @ Some(_), 2 | 3) => self.request_timed(caller, host, held),
            _ => self.request_timed(caller, host, None),
        }
    }

    /// Lets a new process on this host continue. The old one exits, or works on as its parent.
    fn replace_process(&mut self, caller: usize, host: usize) {
        let new = self.draw_worker().map(|worker| (host, worker));
        match std::mem::replace(&mut self.timed_caller(caller).worker, new) {
            Some((host, worker)) if self.rng.chance(2, 3) => {
                self.candidates.count("watched holders exited");
                self.exit_worker(host, worker);
            }
            _ => self.candidates.count("holders forked"),
        }
    }

    fn request_timed(&mut self, caller: usize, host: usize, extended: Option<(LeaseId, Token)>) {
        let repeated =
            self.timed_caller(caller).repeatable.take().filter(|_| self.rng.chance(1, 2));
        let (key, length) = match repeated {
            Some((key, length)) => {
                self.candidates.count("timed requests repeated");
                (Some(key), length)
            }
            None => {
                let name = format!("timed {}", self.rng.next_u64());
                let key = self.rng.chance(1, 2).then(|| IdempotencyKey::new(7, &name));
                let ranges = [(1, 20), (1, 500), (1, 4_000), (4_000, 7_000)];
                let (shortest, longest) = ranges[self.rng.below(4) as usize];
                (key, Span::from_millis(self.rng.between(shortest, longest)))
            }
        };
        let wait = match self.candidates.are_slow {
            true => PATIENT_WAIT,
            false => Span::from_millis([0, 300, 6_000][self.rng.below(3) as usize]),
        };

        let holder = Holder::New(new_lease(caller, length, Bind::None));
        let entry = enter(&self.timed_caller(caller).lock, holder, WaitPolicy::Try);
        let Operation::Acquire(acquire) = entry else { unreachable!() };
        let arrived = self.nodes[host].clock.moment(self.now);
        let queue = acquire.queue.clone();
        let mut request = TimedRequest::new(acquire, key.clone(), length, wait, arrived);
        let worker = self.timed_caller(caller).worker;
        request.worker = worker.filter(|&(at, _)| at == host).map(|(_, worker)| worker);
        match extended {
            Some((_, token)) if self.rng.chance(1, 4) => {
                self.candidates.count("timed locks kept alive");
                request = TimedRequest::keepalive(queue, token, arrived);
            }
            Some((_, token)) => request = request.extending(token),
            None => {}
        }
        let owner = owner(&self.nodes[host].clock, self.nodes[host].boot, request.worker);
        request.owner = Some(Owner { deadline: Some(arrived.into()), ..owner });
        self.log(|| format!("t{caller} asks n{}: {request:?}", self.nodes[host].id));

        let lease = extended.map(|(lease, _)| lease);
        let open = Open { host, boot: self.nodes[host].boot, sent: self.now, request, lease };
        self.timed_caller(caller).open = Some(open);
        self.timed_caller(caller).repeatable = key.map(|key| (key, length));
        self.decide_timed(caller);
    }

    fn decide_timed(&mut self, caller: usize) {
        let open = self.candidates.timed.callers[caller].open.as_ref().expect("it is open");
        let &Open { host, boot, .. } = open;
        if let Some(lease) = open.lease {
            self.candidates.grants.requested(self.now, lease);
        }

        let disconnects = self.workload.is_stopped || self.rng.chance(1, 200);
        if disconnects || self.nodes[host].boot != boot || !self.serves_steps(host) {
            return self.give_up_timed(caller);
        }

        let now = self.nodes[host].clock.moment(self.now);
        let open = self.candidates.timed.callers[caller].open.as_mut().expect("it is open");
        let process = self.nodes[host].process.as_mut().expect("it serves");
        let action = process.locks.decide(&mut open.request, &read(&process.view), now);
        match action {
            TimedAction::Grant(token, until) => self.timed_granted(caller, token, until),
            TimedAction::NotHeld | TimedAction::Outdated | TimedAction::TakenOver(_) => {
                self.give_up_timed(caller)
            }
            TimedAction::Refuse => {
                crate::ensure!(!self.candidates.are_slow, "waiter_served", "t{caller} is refused");
                self.give_up_timed(caller);
            }
            TimedAction::Submit(operation, key) => {
                self.submit_timed(host, Submitted::Write(caller), operation, key);
            }
            TimedAction::Renew(lease) => {
                self.candidates.count("timed locks awaited");
                self.plan(0, SimEvent::TimedCaller(caller));
                self.oracle.lease_ends.renewed(lease);
                let ticket = self.timed_ticket(host, Submitted::Renewal(lease));
                let deadline = self.deadline(host);
                self.handle(host, Event::Keepalive { ticket, lease, deadline });
            }
            TimedAction::ClaimEarly(claim) => {
                self.candidates.count("timed locks claimed again while waiting");
                self.plan(0, SimEvent::TimedCaller(caller));
                self.submit_timed(host, Submitted::EarlyClaim(None), claim, None);
            }
            TimedAction::Wait(..) => self.plan(LOOK_EVERY, SimEvent::TimedCaller(caller)),
        }
    }

    fn timed_granted(&mut self, caller: usize, token: Token, until: Span) {
        let open = self.timed_caller(caller).open.take().expect("it is open");
        let Lock { queue, slots, mode } = self.timed_caller(caller).lock.clone();
        let node = &self.nodes[open.host];
        let (lease, epoch) = {
            let machine = &read(&node.process.as_ref().expect("it serves").view).machine;
            let lease = machine.entry_lease(&queue, token).expect("a holder has a lease");
            (lease.id, machine.epoch())
        };

        // The program counts on any clock.
        let gone_by = node.clock.truth_on_slower(open.sent, until + Span::from_secs(1));
        let until = node.clock.truth_on_slower(open.sent, until);
        let grant = Grant { worker: open.request.worker, until, gone_by };
        self.candidates.grants.granted(lease, grant);
        self.log(|| format!("t{caller} holds with {token} until {until} us"));
        self.oracle.numbers.granted(epoch, token);
        self.oracle.granted(token);
        self.oracle.holders.promised(self.now, lease, until);
        self.oracle.holders.held(self.now, (&queue, slots, mode), lease, token);

        let is_extension = open.request.is_extension();
        self.candidates.count(if is_extension {
            "timed locks extended"
        } else {
            "timed locks granted"
        });
        self.timed_caller(caller).held = Some((lease, token));
        if let Some((key, _)) = self.timed_caller(caller).repeatable.clone()
            && !is_extension
            && !self.oracle.holders.is_disabled
        {
            self.candidates.grants.granted_to(key, token);
        }
        let host = open.host;
        self.finish_timed(caller, open);
        self.maybe_share_lease(host, lease, None);
    }

    fn give_up_timed(&mut self, caller: usize) {
        let open = self.timed_caller(caller).open.take().expect("it is open");
        self.finish_timed(caller, open);
    }

    fn finish_timed(&mut self, caller: usize, Open { host, boot, request, .. }: Open) {
        self.pause_timed(caller);
        self.finish_on_daemon(host, boot, request);
    }

    pub(crate) fn finish_on_daemon(&mut self, host: usize, boot: u64, request: TimedRequest) {
        let node = &mut self.nodes[host];
        let Some(process) = node.process.as_mut().filter(|_| node.boot == boot) else { return };
        let now = node.clock.moment(self.now);
        let release = process.locks.finish(request, &read(&process.view), now);
        if let Some(release) = release.filter(|_| self.serves_steps(host)) {
            self.submit_timed(host, Submitted::Removal, release, None);
        }
    }

    /// Continues the request that has waited for this response of the replica.
    pub(crate) fn continue_timed(&mut self, ticket: Ticket, result: Result<Outcome, RequestError>) {
        let (_, submitted) =
            self.candidates.timed.submitted.remove(&ticket).expect("it is awaited");
        match (submitted, result) {
            (Submitted::ForAgent(id), result) => self.continue_for_agent(id, result),
            (Submitted::EarlyClaim(_) | Submitted::Removal, _) => {}
            (Submitted::Renewal(lease), _) => self.oracle.lease_ends.renewed(lease),
            (Submitted::Write(caller), Ok(Outcome::Refused(refusal)))
                if refusal != Refusal::NotHeld =>
            {
                self.give_up_timed(caller);
            }
            (Submitted::Write(caller), Err(_)) => self.give_up_timed(caller),
            (Submitted::Write(caller), Ok(outcome)) => {
                let open = self.timed_caller(caller).open.as_mut().expect("it is open");
                open.request.applied(&outcome);
                if let Outcome::Acquired { lease, .. } = outcome {
                    open.lease = Some(lease);
                }
                self.plan(0, SimEvent::TimedCaller(caller));
            }
        }
    }

    /// Fails the requests of a daemon that is about to end.
    pub(crate) fn fail_timed_requests(&mut self, host: usize) {
        let lost = self.candidates.timed.submitted.extract_if(.., |_, (at, _)| *at == host);
        for (_, (_, submitted)) in Vec::from_iter(lost) {
            match submitted {
                Submitted::ForAgent(id) => {
                    self.continue_for_agent(id, Err(RequestError::OutcomeUnknown))
                }
                Submitted::EarlyClaim(_) | Submitted::Removal => {}
                Submitted::Renewal(lease) => self.oracle.lease_ends.renewed(lease),
                Submitted::Write(caller) => {
                    self.timed_caller(caller).open = None;
                    self.pause_timed(caller);
                }
            }
        }
    }

    pub(crate) fn submit_timed(
        &mut self,
        host: usize,
        submitted: Submitted,
        operation: Operation,
        idempotency: Option<IdempotencyKey>,
    ) {
        let ticket = self.timed_ticket(host, submitted);
        self.log(|| format!("n{} submits {ticket:?}: {operation:?}", self.nodes[host].id));
        let agent = match submitted {
            Submitted::EarlyClaim(agent) => agent,
            Submitted::ForAgent(_) => Some(agent_locks::HOST),
            _ => None,
        };
        let (priority, deadline) = (Priority::Application, self.deadline(host));
        self.handle(
            host,
            Event::Submit {
                ticket,
                operation,
                submitter: Submitter { idempotency, agent, ..Submitter::default() },
                priority,
                deadline,
            },
        );
    }

    fn timed_ticket(&mut self, host: usize, submitted: Submitted) -> Ticket {
        self.workload.last_number += 1;
        let ticket = Ticket(self.workload.last_number);
        self.nodes[host].process.as_mut().expect("it is running").waiting.insert(ticket);
        self.candidates.timed.submitted.insert(ticket, (host, submitted));
        ticket
    }

    fn pause_timed(&mut self, caller: usize) {
        let longest = [20_000, 300_000, 2_000_000][self.rng.below(3) as usize];
        let pause = self.rng.between(10_000, longest);
        self.plan(pause, SimEvent::TimedCaller(caller));
    }

    fn timed_caller(&mut self, caller: usize) -> &mut Caller {
        &mut self.candidates.timed.callers[caller]
    }
}
