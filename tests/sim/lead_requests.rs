//! Serves `/v1/lead` as `server/api/elections/` does. The daemon's `Steps` makes all decisions.

use std::collections::BTreeSet;

use quorumd_base::{Instant, LeaseId, Priority, WallMillis};
use quorumd_engine::replica::{
    AgentStep, Event, Handover, Objection, RequestError, StepAction, StepCaller, StepRequest,
    Submitter, Ticket, Worker,
};
use quorumd_engine::state::{EpochStart, Operation, Outcome};
use quorumd_engine::wire::FORMAT_MIN;

use crate::candidates::{admit, kinship};
use crate::cluster::{Cluster, SimEvent};
use crate::invariants::histories::Requested;
use crate::workload::read;

/// Microseconds between two rounds of the task that hands over.
const HAND_OVER_EVERY: u64 = 250_000;

/// An open request of a candidate.
#[derive(Debug)]
pub struct LeadRequest {
    /// The program, or its agent.
    pub program: usize,
    pub agent: Option<AgentStep>,
    pub method: Method,
    /// A `DELETE` uses only the identity and the election.
    pub step: StepRequest,
    /// The caller and its ancestors, as far as they have named themselves in `pid`.
    pub lineage: BTreeSet<Worker>,
    /// True if it comes from another copy of the program, which has the same `id`.
    pub is_of_twin: bool,
    /// The true time at which the program sent the request.
    pub sent: u64,
    pub deadline: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    Delete,
    Post,
}

/// Work for which a replica owes a response.
#[derive(Debug)]
pub struct Submitted {
    host: usize,
    work: Work,
    /// The request that waits for the response. A handover has none.
    request: Option<LeadRequest>,
}

#[derive(Clone, Debug)]
enum Work {
    Read,
    Renew(LeaseId),
    Write(Operation),
}

impl Cluster {
    /// Returns true if the daemon of a host runs, and has left the old formats.
    pub(crate) fn serves_steps(&self, host: usize) -> bool {
        let node = &self.nodes[host];
        let has_format = |view| read(view).machine.format() >= FORMAT_MIN;
        node.runs()
            && !node.state.may_differ
            && node.process.as_ref().is_some_and(|it| has_format(&it.view))
    }

    /// Begins to serve a request.
    pub(crate) fn begin_lead(&mut self, host: usize, request: LeadRequest) {
        match request.method {
            Method::Post => self.decide_step(host, request),
            Method::Delete => {
                // A daemon that has just started may not know the entry yet.
                let process = self.nodes[host].process.as_ref().expect("it serves a request");
                let is_current = process.steps.has_written(&read(&process.view).machine);
                let release = if is_current { self.leave(host, &request) } else { None };
                let work = release.map_or(Work::Read, Work::Write);
                self.submit_work(host, work, Some(request));
            }
        }
    }

    /// Returns the release of a candidate, if this host knows its entry and serves the caller.
    fn leave(&mut self, host: usize, request: &LeadRequest) -> Option<Operation> {
        let node = &mut self.nodes[host];
        let process = node.process.as_mut().expect("it serves a request");
        let view = read(&process.view);
        let candidacy = &request.step.candidacy;
        let owner = request.agent.map_or(node.id, |step| step.agent);
        let candidate = view.machine.candidate(owner, &candidacy.queue(), &candidacy.identity)?;
        if request.agent.is_some() {
            let by = Some(candidacy.uid);
            return Some(Operation::Release { queue: candidate.queue, token: candidate.token, by });
        }

        let now = node.clock.instant(self.now);
        let mut caller = StepCaller::default();
        let decide = |caller: &StepCaller| process.steps.admit(&candidate, caller, now);
        if !admit(&mut caller, &request.lineage, &self.candidates.exits, decide) {
            self.candidates.count("twins refused");
            return None;
        }
        let release = process.steps.leave(&candidate, request.step.arrived);
        let lease = candidate.lease.id;
        drop(view);

        self.candidates.count("candidates left");
        self.check_lineage(lease, &request.lineage);
        if request.is_of_twin {
            // No process with a step is watched, so the copies cannot be told apart.
            self.stop_program(&candidacy.identity, Some(lease));
        }
        release
    }

    /// An agent's program calls at its own pace.
    fn not_granted(&mut self, request: &LeadRequest) {
        if request.agent.is_none() {
            self.repeat_soon(request.program);
        }
    }

    fn decide_step(&mut self, host: usize, mut request: LeadRequest) {
        if request.agent.is_none() && self.candidates.barred.contains(&host) {
            return self.not_granted(&request);
        }

        let now = self.nodes[host].clock.instant(self.now);
        let process = self.nodes[host].process.as_mut().expect("it serves a request");
        let action = match request.agent {
            Some(step) => step.decide(&mut request.step, &read(&process.view), now),
            None => process.steps.decide(&mut request.step, &read(&process.view), now),
        };
        match action {
            StepAction::Grant(token) => {
                let queue = request.step.candidacy.queue();
                let lease = read(&process.view).machine.entry_lease(&queue, token).cloned();
                let lease = lease.expect("a leader has an entry");
                self.oracle.numbers.granted(read(&process.view).machine.epoch(), token);
                self.oracle.granted(token);
                match request.agent {
                    Some(_) => {
                        self.agent_granted(host, &request, &lease, token);
                        self.maybe_share_lease(host, lease.id, None);
                    }
                    None => self.step_granted(&request, lease.id, token),
                }
            }
            StepAction::Refuse(..) => {
                self.candidates.count("steps refused");
                self.oracle.steps.refused(self.now);
                match request.agent {
                    Some(_) => self.agent_refused(&request),
                    None => self.repeat_soon(request.program),
                }
            }
            StepAction::Object(Objection::LookUp(process)) => {
                let kinship = kinship(&process, &request.lineage, &self.candidates.exits);
                request.step.caller.learn(process, kinship);
                self.decide_step(host, request);
            }
            StepAction::Object(Objection::InUseBy(_)) => {
                self.candidates.count("twins refused");
                self.not_granted(&request);
            }
            StepAction::Outdated(_) | StepAction::Left => self.not_granted(&request),
            _ if now >= request.deadline => self.not_granted(&request),
            StepAction::Renew(lease) => self.submit_work(host, Work::Renew(lease), Some(request)),
            StepAction::Submit(write) => self.submit_work(host, Work::Write(write), Some(request)),
        }
    }

    /// Runs one round of the task that hands over. An obstacle may come or go first.
    pub(crate) fn hand_over(&mut self, host: usize) {
        if !self.candidates.are_slow && self.rng.chance(1, 20 * self.candidates.steadiness) {
            self.log(|| format!("n{} may not lead", self.nodes[host].id));
            self.candidates.barred.insert(host);
        } else if self.rng.chance(1, 8) && self.candidates.barred.remove(&host) {
            self.log(|| format!("n{} may lead again", self.nodes[host].id));
        }

        let is_own = |it: &Submitted| it.host == host && it.request.is_none();
        let is_busy = self.candidates.submitted.values().any(is_own);
        let pause = if is_busy { HAND_OVER_EVERY } else { self.submit_handovers(host) };
        if !is_busy {
            self.maybe_jump(host);
        }
        self.plan(pause, SimEvent::HandOver(host));
    }

    /// Lets the numbers of some clusters jump amid steps, as they do for a member with lost writes.
    /// Few steps would outlast a restart of all voters.
    fn maybe_jump(&mut self, host: usize) {
        if self.plan.seed % 16 != 11 || !self.serves_steps(host) || !self.rng.chance(1, 50) {
            return;
        }

        let (wall, known) =
            (self.nodes[host].clock.now(self.now).wall, self.oracle.truth.machine());
        let start =
            EpochStart::draw(WallMillis(0), self.rng.next_u64()).towards(wall, known.revision());
        let jump = Operation::Jump { start, has_lost_writes: true };
        self.submit_work(host, Work::Write(jump), None);
    }

    /// Submits the releases that are due, and returns the time until the next round.
    pub(crate) fn submit_handovers(&mut self, host: usize) -> u64 {
        if !self.serves_steps(host) {
            return HAND_OVER_EVERY;
        }

        let mut pause = HAND_OVER_EVERY;
        for handover in self.decide_handovers(host) {
            match handover {
                Handover::Stay => {}
                Handover::At(end) => {
                    self.candidates.count("handovers delayed");
                    pause = pause.min(self.nodes[host].clock.truth(end) - self.now);
                }
                Handover::Now(release) => {
                    self.candidates.count("handovers");
                    self.submit_work(host, Work::Write(release), None);
                }
            }
        }
        pause
    }

    fn decide_handovers(&mut self, host: usize) -> Vec<Handover> {
        let obstacle = self.candidates.barred.contains(&host).then_some("it is drained");
        let node = &mut self.nodes[host];
        let now = node.clock.instant(self.now);
        let process = node.process.as_mut().expect("it is running");
        let machine = &read(&process.view).machine;

        process.steps.prune(machine);
        let candidates = machine.candidates(node.id);
        candidates.map(|it| process.steps.hand_over(&it, obstacle, machine, now)).collect()
    }

    fn submit_work(&mut self, host: usize, work: Work, request: Option<LeadRequest>) {
        self.workload.last_number += 1;
        let ticket = Ticket(self.workload.last_number);
        self.log(|| format!("n{} submits {ticket:?}: {work:?}", self.nodes[host].id));

        let deadline = request.as_ref().map_or_else(|| self.deadline(host), |it| it.deadline);
        let event = match work.clone() {
            Work::Read => Event::Read { ticket, deadline },
            Work::Renew(lease) => {
                self.oracle.lease_ends.renewed(lease);
                Event::Keepalive { ticket, lease, deadline }
            }
            Work::Write(operation) => {
                self.oracle.histories.begin(ticket.0, Requested::Other);
                Event::Submit {
                    ticket,
                    operation,
                    submitter: Submitter {
                        agent: request.as_ref().and_then(|it| Some(it.agent?.agent)),
                        ..Submitter::default()
                    },
                    priority: Priority::Application,
                    deadline,
                }
            }
        };

        self.nodes[host].process.as_mut().expect("it is running").waiting.insert(ticket);
        self.candidates.submitted.insert(ticket, Submitted { host, work, request });
        self.handle(host, event);
    }

    /// Continues the request that has waited for this response of the replica.
    pub(crate) fn continue_lead(&mut self, ticket: Ticket, result: Result<Outcome, RequestError>) {
        let submitted = self.candidates.submitted.remove(&ticket);
        let Submitted { host, work, request } = submitted.expect("it was submitted");
        let is_trusted = !self.nodes[host].state.may_differ;
        let result = if is_trusted { result } else { Err(RequestError::OutcomeUnknown) };

        let histories = &mut self.oracle.histories;
        match (&work, &result) {
            (Work::Read, _) => {}
            (Work::Renew(lease), _) => self.oracle.lease_ends.renewed(*lease),
            (Work::Write(_), Ok(outcome)) => histories.wrote(ticket.0, outcome, &self.oracle.truth),
            (Work::Write(_), Err(error)) => histories.failed(ticket.0, *error),
        }

        let Some(request) = request else { return };
        match (request.method, work, result) {
            (_, _, Err(_)) => {
                self.candidates.count("lead requests failed");
                self.not_granted(&request);
            }
            // The lease has ended. This node must apply that before it joins again.
            (Method::Post, Work::Renew(_), Ok(Outcome::Refused(_))) => {
                self.submit_work(host, Work::Read, Some(request));
            }
            (Method::Post, ..) => self.decide_step(host, request),
            (Method::Delete, Work::Read, _) => match self.leave(host, &request) {
                Some(release) => self.submit_work(host, Work::Write(release), Some(request)),
                None => self.not_granted(&request),
            },
            (Method::Delete, ..) => self.not_granted(&request),
        }
    }

    /// Fails the requests of a daemon that is about to end.
    pub(crate) fn fail_lead_requests(&mut self, host: usize) {
        let lost = self.candidates.submitted.iter().filter(|(_, it)| it.host == host);
        let tickets: Vec<Ticket> = lost.map(|(&ticket, _)| ticket).collect();
        for ticket in tickets {
            self.continue_lead(ticket, Err(RequestError::OutcomeUnknown));
        }
    }
}
