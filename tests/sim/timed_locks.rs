//! Simulates programs that take timed locks, and serves them as `server/api/timed_lock.rs` does.
//!
//! They share the queues of `lockers.rs`. They wait or do not, disconnect, repeat requests and
//! extend locks through any host, and often never release.

use std::collections::BTreeMap;

use quorumd_base::{Feature, LeaseId, Priority, Span, Token};
use quorumd_engine::replica::{Event, RequestError, Ticket, TimedAction, TimedRequest};
use quorumd_engine::state::{
    Bind, Claim, Holder, IdempotencyKey, Operation, Outcome, Refusal, WaitPolicy,
};

use crate::cluster::{Cluster, SimEvent};
use crate::lockers::{Lock, enter, lock, new_lease};
use crate::workload::read;

/// Microseconds between two looks at a request that waits.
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
enum Submitted {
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
}

#[derive(Debug)]
struct Open {
    host: usize,
    boot: u64,
    /// The true time at which the program sent the request.
    sent: u64,
    request: TimedRequest,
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
            });
            self.pause_timed(caller);
        }
    }

    pub(crate) fn timed_step(&mut self, caller: usize) {
        if self.timed_caller(caller).open.is_some() {
            return self.decide_timed(caller);
        }
        if self.workload.is_stopped {
            return;
        }
        let Some(host) = self.any_running().filter(|&host| self.serves_timed_locks(host)) else {
            return self.pause_timed(caller);
        };

        match (self.timed_caller(caller).held.take(), self.rng.below(4)) {
            (Some((lease, token)), 0 | 1) => {
                self.oracle.holders.forget_promise(lease);
                self.timed_caller(caller).repeatable = None;
                let queue = self.timed_caller(caller).lock.queue.clone();
                let release = Operation::Release { queue, token, by: Some(7) };
                self.submit_timed(host, Submitted::Removal, release, None);
                self.pause_timed(caller);
            }
            (Some((_, token)), 2) => self.request_timed(caller, host, Some(token)),
            _ => self.request_timed(caller, host, None),
        }
    }

    fn request_timed(&mut self, caller: usize, host: usize, extended: Option<Token>) {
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
                // A waiter may need no claim for a length in the last range.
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
        let arrived = self.nodes[host].clock.instant(self.now);
        let mut request = TimedRequest::new(acquire, key.clone(), length, wait, arrived);
        if let Some(token) = extended {
            request = request.extending(token);
        }
        self.log(|| format!("t{caller} asks n{}: {request:?}", self.nodes[host].id));

        let open = Open { host, boot: self.nodes[host].boot, sent: self.now, request };
        self.timed_caller(caller).open = Some(open);
        self.timed_caller(caller).repeatable = key.map(|key| (key, length));
        self.decide_timed(caller);
    }

    fn decide_timed(&mut self, caller: usize) {
        let &Open { host, boot, .. } = self.timed_caller(caller).open.as_ref().expect("it is open");
        let disconnects = self.workload.is_stopped || self.rng.chance(1, 200);
        if disconnects || self.nodes[host].boot != boot || !self.serves_timed_locks(host) {
            return self.give_up_timed(caller);
        }

        let node = &self.nodes[host];
        let open = self.candidates.timed.callers[caller].open.as_mut().expect("it is open");
        let view = &node.process.as_ref().expect("it serves").view;
        let action = open.request.decide(&read(view), node.clock.instant(self.now));
        match action {
            TimedAction::Grant(token, until) => self.timed_granted(caller, token, until),
            TimedAction::NotHeld | TimedAction::Outdated => self.give_up_timed(caller),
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
            TimedAction::Wait(..) => self.plan(LOOK_EVERY, SimEvent::TimedCaller(caller)),
        }
    }

    fn timed_granted(&mut self, caller: usize, token: Token, until: Span) {
        let open = self.timed_caller(caller).open.take().expect("it is open");
        let Lock { queue, slots, mode } = self.timed_caller(caller).lock.clone();
        let node = &self.nodes[open.host];
        let (lease, generation, epoch) = {
            let machine = &read(&node.process.as_ref().expect("it serves").view).machine;
            let lease = machine.entry_lease(&queue, token).expect("a holder has a lease");
            (lease.id, lease.generation, machine.epoch())
        };

        // The program counts on the clock that NTP slews.
        let until =
            node.clock.truth_of_boottime(node.clock.boottime(open.sent) + until.as_duration());
        self.log(|| format!("t{caller} holds with {token} until {until} us"));
        self.oracle.numbers.granted(epoch, token);
        self.oracle.holders.promised(self.now, lease, until);
        self.oracle.holders.held(self.now, (&queue, slots, mode), lease, token);

        let is_extension = open.request.is_extension();
        self.candidates.count(if is_extension {
            "timed locks extended"
        } else {
            "timed locks granted"
        });
        self.timed_caller(caller).held = Some((lease, token));
        if generation == Claim::NONE_YET {
            self.candidates.count("timed locks granted without a claim");
        }
        self.pause_timed(caller);
    }

    fn give_up_timed(&mut self, caller: usize) {
        let Open { host, boot, request, .. } =
            self.timed_caller(caller).open.take().expect("it is open");
        self.pause_timed(caller);
        if self.nodes[host].boot == boot
            && self.serves_timed_locks(host)
            && let Some(forgo) = request.give_up()
        {
            self.submit_timed(host, Submitted::Removal, forgo, None);
        }
    }

    /// Continues the request that has waited for this response of the replica.
    pub(crate) fn continue_timed(&mut self, ticket: Ticket, result: Result<Outcome, RequestError>) {
        let (_, submitted) =
            self.candidates.timed.submitted.remove(&ticket).expect("it is awaited");
        match (submitted, result) {
            (Submitted::Removal, _) => {}
            (Submitted::Renewal(lease), _) => self.oracle.lease_ends.renewed(lease),
            (Submitted::Write(caller), Ok(Outcome::Refused(refusal)))
                if refusal != Refusal::NotHeld =>
            {
                self.give_up_timed(caller);
            }
            (Submitted::Write(caller), Err(_)) => self.give_up_timed(caller),
            (Submitted::Write(caller), Ok(outcome)) => {
                self.timed_caller(caller)
                    .open
                    .as_mut()
                    .expect("it is open")
                    .request
                    .applied(&outcome);
                self.plan(0, SimEvent::TimedCaller(caller));
            }
        }
    }

    /// Fails the requests of a daemon that is about to end.
    pub(crate) fn fail_timed_requests(&mut self, host: usize) {
        let lost = self.candidates.timed.submitted.extract_if(.., |_, (at, _)| *at == host);
        for (_, (_, submitted)) in Vec::from_iter(lost) {
            match submitted {
                Submitted::Removal => {}
                Submitted::Renewal(lease) => self.oracle.lease_ends.renewed(lease),
                Submitted::Write(caller) => {
                    self.timed_caller(caller).open = None;
                    self.pause_timed(caller);
                }
            }
        }
    }

    fn submit_timed(
        &mut self,
        host: usize,
        submitted: Submitted,
        operation: Operation,
        idempotency: Option<IdempotencyKey>,
    ) {
        let ticket = self.timed_ticket(host, submitted);
        self.log(|| format!("n{} submits {ticket:?}: {operation:?}", self.nodes[host].id));
        let (priority, deadline) = (Priority::Application, self.deadline(host));
        self.handle(
            host,
            Event::Submit { ticket, operation, idempotency, uid: None, priority, deadline },
        );
    }

    fn timed_ticket(&mut self, host: usize, submitted: Submitted) -> Ticket {
        self.workload.last_number += 1;
        let ticket = Ticket(self.workload.last_number);
        self.nodes[host].process.as_mut().expect("it is running").waiting.insert(ticket);
        self.candidates.timed.submitted.insert(ticket, (host, submitted));
        ticket
    }

    fn serves_timed_locks(&self, host: usize) -> bool {
        let process = self.nodes[host].process.as_ref().filter(|_| self.serves_steps(host));
        process.is_some_and(|process| Feature::Claims.is_in(read(&process.view).machine.format()))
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
