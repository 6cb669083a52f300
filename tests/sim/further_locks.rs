//! Simulates programs that put a further lock or key under the lease of a step or a timed lock.
//! If that succeeds, they renew the lease for a while, and rely on every deadline.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorumd_base::{Feature, LeaseId, Priority};
use quorumd_engine::replica::{Event, RequestError, Submitter, Ticket};
use quorumd_engine::state::{Condition, Holder, Lease, Operation, Outcome, WaitPolicy};

use crate::cluster::{Cluster, SimEvent};
use crate::invariants::histories::Requested;
use crate::lockers::{enter, lock};
use crate::run::Lean;
use crate::workload::read;

const SECOND: u64 = 1_000_000;

/// The requests for which a replica owes a response.
#[derive(Debug, Default)]
pub struct FurtherLocks(BTreeMap<Ticket, Request>);

/// The holder of a further lock or key.
#[derive(Clone, Copy, Debug)]
pub struct FurtherHolder {
    host: usize,
    lease: LeaseId,
    /// The true time at which it stops its keepalives.
    stops: u64,
}

/// The step in which a program of `candidates.rs` makes the request, as a part of its work.
#[derive(Clone, Copy, Debug)]
pub struct DuringStep {
    pub program: usize,
    /// The true time at which the step ends.
    pub ends: u64,
}

#[derive(Clone, Copy, Debug)]
enum Request {
    Join(FurtherHolder, Option<DuringStep>),
    Keepalive(FurtherHolder),
}

impl FurtherLocks {
    pub fn awaits(&self, ticket: Ticket) -> bool {
        self.0.contains_key(&ticket)
    }
}

impl Cluster {
    /// Sometimes uses the lease of a grant. Returns true if `step` continues with the response.
    pub(crate) fn maybe_share_lease(
        &mut self,
        host: usize,
        lease: LeaseId,
        step: Option<DuringStep>,
    ) -> bool {
        let process = self.nodes[host].process.as_ref().expect("it has just granted");
        let format = read(&process.view).machine.format();

        // Up to format 8, only a daemon of the former version submits the request. It knows no
        // rule for shared leases, so only the local leaders of an upgrade have one to be tested.
        let is_former_version =
            !Feature::UnsharedLeases.is_in(self.known_peers(host).profile().format);
        let is_upgrading = is_former_version && self.plan.lean != Lean::Failover;
        let is_submitted = Feature::UnsharedLeases.is_in(format) || is_upgrading && step.is_some();
        if !is_submitted || !self.rng.chance(1, if is_upgrading { 2 } else { 16 }) {
            return false;
        }

        let name = Bytes::from(format!("further{lease}"));
        let operation = if self.rng.chance(1, 2) {
            let mut further = lock(0, false);
            further.queue.name = name;
            enter(&further, Holder::Existing(lease), WaitPolicy::Try)
        } else {
            let (value, condition) = (Bytes::new(), Condition::None);
            Operation::Put { key: name, value, lease: Some(lease), condition }
        };
        let holder = FurtherHolder { host, lease, stops: self.now + self.rng.below(15 * SECOND) };
        let ticket = self.further_ticket(host, Request::Join(holder, step));
        self.log(|| format!("n{} submits {ticket:?}: {operation:?}", self.nodes[host].id));
        self.oracle.histories.begin(ticket.0, Requested::Other);

        let (submitter, priority) = (Submitter::default(), Priority::Application);
        let deadline = self.deadline(host);
        self.handle(host, Event::Submit { ticket, operation, submitter, priority, deadline });
        true
    }

    /// Sends the next keepalive of a holder.
    pub(crate) fn renew_further_lock(&mut self, holder: FurtherHolder) {
        let FurtherHolder { host, lease, stops } = holder;
        if self.now >= stops || self.workload.is_stopped {
            return;
        }
        if !self.serves_steps(host) {
            return self.plan(SECOND / 10, SimEvent::FurtherLock(holder));
        }

        let ticket = self.further_ticket(host, Request::Keepalive(holder));
        let deadline = self.deadline(host);
        self.oracle.lease_ends.renewed(lease);
        self.handle(host, Event::Keepalive { ticket, lease, deadline });
    }

    /// Continues the program that has waited for this response of the replica.
    pub(crate) fn continue_further(
        &mut self,
        ticket: Ticket,
        result: Result<Outcome, RequestError>,
    ) {
        let request = self.candidates.further.0.remove(&ticket).expect("it was submitted");
        let (Request::Join(holder, _) | Request::Keepalive(holder)) = request;
        let is_trusted = !self.nodes[holder.host].state.may_differ;
        let result = if is_trusted { result } else { Err(RequestError::OutcomeUnknown) };

        match request {
            Request::Join(_, step) => self.joined(ticket, holder, step, &result),
            Request::Keepalive(_) => {
                self.oracle.lease_ends.renewed(holder.lease);
                match result {
                    Ok(Outcome::Refused(_)) => return,
                    Ok(_) => self.rely_on_deadline(holder),
                    Err(_) => {}
                }
                let pause = self.rng.below(SECOND);
                self.plan(pause, SimEvent::FurtherLock(holder));
            }
        }
    }

    fn joined(
        &mut self,
        ticket: Ticket,
        holder: FurtherHolder,
        step: Option<DuringStep>,
        result: &Result<Outcome, RequestError>,
    ) {
        match result {
            Ok(outcome) => self.oracle.histories.wrote(ticket.0, outcome, &self.oracle.truth),
            Err(error) => self.oracle.histories.failed(ticket.0, *error),
        }

        // A leader begins no work after its step.
        let is_in_time = step.is_none_or(|step| self.now < step.ends);
        match result {
            Ok(Outcome::Refused(_)) => self.candidates.count("further locks refused"),
            Ok(_) if is_in_time => {
                self.candidates.count("leases shared");
                self.plan(0, SimEvent::FurtherLock(holder));
            }
            _ => {}
        }
        if let Some(step) = step {
            self.repeat_soon(step.program);
        }
    }

    fn rely_on_deadline(&mut self, FurtherHolder { host, lease, .. }: FurtherHolder) {
        let node = &self.nodes[host];
        let view = read(&node.process.as_ref().expect("it has just responded").view);
        let now = node.clock.instant(self.now);
        if view.machine.lease(lease).is_some_and(Lease::honours_keepalives)
            && let Some(lease_deadline) = view.deadlines.lease_deadline(lease, now)
        {
            let until = node.clock.truth(now + lease_deadline.valid_for);
            self.oracle.holders.promised_further(self.now, lease, until);
        }
    }

    /// Fails the requests of a daemon that is about to end.
    pub(crate) fn fail_further_requests(&mut self, host: usize) {
        let is_lost = |(_, request): &(&Ticket, &Request)| {
            let (Request::Join(holder, _) | Request::Keepalive(holder)) = request;
            holder.host == host
        };
        let lost = self.candidates.further.0.iter().filter(is_lost);
        for ticket in Vec::from_iter(lost.map(|(&ticket, _)| ticket)) {
            self.continue_further(ticket, Err(RequestError::OutcomeUnknown));
        }
    }

    fn further_ticket(&mut self, host: usize, request: Request) -> Ticket {
        self.workload.last_number += 1;
        let ticket = Ticket(self.workload.last_number);
        self.nodes[host].process.as_mut().expect("it is running").waiting.insert(ticket);
        self.candidates.further.0.insert(ticket, request);
        ticket
    }
}
