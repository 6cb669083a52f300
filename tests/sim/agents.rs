//! Simulates candidates behind agents, in the election of `candidates.rs`. An agent changes its
//! member at will and restarts, its disk hangs or fails, and its requests arrive late or twice.
//! `AgentCandidate` makes its decisions, and `lead_requests.rs` has the member's side.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorumd_base::{Instant, LeaseId, NodeId, Span, Token};
use quorumd_engine::replica::{
    AgentCandidate, AgentDuty, AgentStep, CandidateLease, Kept, Step, StepCaller, StepRequest,
    Worker,
};
use quorumd_engine::state::{Candidacy, Lease};

use crate::candidates::admit;
use crate::clocks::{Clock, DRIFT_PPM_MAX};
use crate::cluster::{Cluster, SimEvent};
use crate::inherited::{owner, process_name};
use crate::lead_requests::{LeadRequest, Method};

const SECOND: u64 = 1_000_000;
/// All agents claim the same host, so only their identities tell them apart.
const HOST: NodeId = NodeId(u64::MAX - 7);

#[derive(Debug, Default)]
pub struct Agents {
    all: Vec<Agent>,
    /// The requests in the network, each with its member.
    under_way: BTreeMap<u64, (usize, LeadRequest)>,
    sent: u64,
}

/// An agent with one program, whose twin has the same `id`.
#[derive(Debug)]
struct Agent {
    clock: Clock,
    member: usize,
    identities: u64,
    start: u64,
    /// The copy that was last granted a step, and the other one.
    worker: Worker,
    twin: Worker,
    candidate: AgentCandidate,
    /// What the candidate's file says, unless it is marked or was never written.
    stored: Option<Kept>,
    /// The true time, the step and the process of each request whose caller still waits.
    open: BTreeMap<u64, (Step, Worker)>,
    /// The lease of the last step, and the member that has granted it.
    last_grant: Option<(LeaseId, usize)>,
}

impl Cluster {
    pub(crate) fn begin_agents(&mut self) {
        self.begin_agent_locks();
        for agent in 0..2 {
            self.candidates.agents.all.push(Agent {
                clock: Clock::new(DRIFT_PPM_MAX, &mut self.rng),
                member: 0,
                identities: 0,
                start: 0,
                worker: Worker(self.rng.next_u64()),
                twin: Worker(self.rng.next_u64()),
                candidate: AgentCandidate::default(),
                stored: None,
                open: BTreeMap::new(),
                last_grant: None,
            });
            self.plan(0, SimEvent::Agent(agent));
        }
    }

    /// Lets something happen to an agent or its program, which then requests its next step.
    pub(crate) fn agent_step(&mut self, index: usize) {
        if self.workload.is_stopped {
            return;
        }

        let agent = &mut self.candidates.agents.all[index];
        let now = agent.clock.instant(self.now);
        for (_, (step, _)) in agent.open.extract_if(.., |&sent, _| sent + SECOND < self.now) {
            agent.candidate.finish(step, now);
        }
        match self.rng.below(24 * self.candidates.steadiness) {
            0 | 1 => self.restart_agent(index, now),
            2 => agent.candidate.refused(true),
            3 => _ = agent.candidate.set_barred(self.rng.chance(3, 4)),
            4 => self.leave_through_agent(index, now),
            5 => {
                agent.candidate.worker_exited(agent.worker, now);
                self.candidates.exits.insert(process_name(agent.worker), self.now);
                self.candidates.one_process.exited(agent.worker);
                agent.worker = Worker(self.rng.next_u64());
                self.stop_agents_program(index);
            }
            _ => {}
        }

        self.do_agents_duty(index, now);
        let agent = &self.candidates.agents.all[index];
        let is_leaving = agent.candidate.is_leaving();
        self.inherit(agent.member, HOST, &agent.clock.clone(), agent.start);
        if !is_leaving {
            self.request_through_agent(index, now);
        }
        let pause_max = if self.rng.chance(1, 20) { 6 * SECOND } else { SECOND / 2 };
        let pause = self.rng.between(1_000, pause_max);
        self.plan(pause, SimEvent::Agent(index));
    }

    fn stop_agents_program(&mut self, index: usize) {
        self.oracle.steps.leaves(&self.identity_at(index));
        let agent = &mut self.candidates.agents.all[index];
        for (step, _) in std::mem::take(&mut agent.open).into_values() {
            agent.candidate.finish(step, agent.clock.instant(self.now));
        }
        if let Some((lease, _)) = agent.last_grant {
            self.oracle.holders.forget_promise(lease);
        }
    }

    /// Lets the program or its twin call. Returns that process, unless the agent refuses it.
    fn call_agent(&mut self, index: usize, now: Instant) -> Option<Worker> {
        let agent = &self.candidates.agents.all[index];
        let worker = if self.rng.chance(1, 6) { agent.twin } else { agent.worker };
        let decide = |caller: &StepCaller| agent.candidate.admit(caller, now);
        if admit(&mut StepCaller::default(), &[worker].into(), &self.candidates.exits, decide) {
            return Some(worker);
        }
        self.candidates.count("twins refused by agents");
        None
    }

    fn leave_through_agent(&mut self, index: usize, now: Instant) {
        let Some(worker) = self.call_agent(index, now) else { return };
        let agent = &mut self.candidates.agents.all[index];
        agent.candidate.give_up(None, now);
        if let Some((lease, _)) = agent.last_grant {
            self.check_lineage(lease, &[worker].into());
        }
        self.stop_agents_program(index);
    }

    fn restart_agent(&mut self, index: usize, now: Instant) {
        let agent = &mut self.candidates.agents.all[index];
        let resume = |kept| AgentCandidate::resume(kept, now);
        agent.candidate = agent.stored.clone().map(resume).unwrap_or_default();
        agent.start += 1;
        agent.open.clear();
    }

    /// Lets the candidate leave if that is due. The disk may hang, or refuse to mark its file.
    fn do_agents_duty(&mut self, index: usize, now: Instant) {
        let candidate = &mut self.candidates.agents.all[index].candidate;
        if let AgentDuty::Leave(departure) = candidate.duty(now) {
            candidate.give_up(departure, now);
        }
        if !candidate.is_leaving() {
            return;
        }
        match self.rng.below(8) {
            0 => self.candidates.count("departures delayed by disks"),
            1 => {
                candidate.marking_failed(self.rng.chance(1, 2));
                self.candidates.count("departures refused by disks");
            }
            _ => self.release_from_agent(index),
        }
    }

    fn release_from_agent(&mut self, index: usize) {
        let candidate = std::mem::take(&mut self.candidates.agents.all[index].candidate);
        if candidate.into_release().repeat_for.is_some() {
            self.send_from_agent(index, Method::Delete, Step::of(Span::ZERO), None, None);
        }
        let agent = &mut self.candidates.agents.all[index];
        agent.identities += 1;
        agent.stored = None;
        agent.open.clear();
        agent.last_grant = None;
    }

    fn request_through_agent(&mut self, index: usize, now: Instant) {
        let Some(worker) = self.call_agent(index, now) else { return };
        let millis_max = if self.rng.chance(1, 8) { 8_000 } else { 1_000 };
        let length = Span::from_millis(self.rng.between(1, millis_max));
        let step = self.draw_ttl(Step::of(length));
        let agent = &mut self.candidates.agents.all[index];
        let shorten = agent.candidate.begin(&naming(worker), step, now);

        // A request does not wait for a slow disk if the file covers its step.
        let kept = agent.candidate.kept();
        if agent.stored.as_ref().is_none_or(|it| !it.covers(step)) || self.rng.chance(7, 8) {
            agent.stored = Some(kept.clone());
        }
        let is_stored = agent.stored.as_ref().is_some_and(|it| it.shortening == kept.shortening);
        let shortens = agent.candidate.orders_shortening(is_stored);
        let shorten = shorten.filter(|_| shortens);
        agent.candidate.sending();
        agent.open.insert(self.now, (step, worker));

        for _ in 0..if self.rng.chance(1, 8) { 2 } else { 1 } {
            self.send_from_agent(index, Method::Post, step, Some(worker), shorten);
        }
    }

    fn identity_at(&self, index: usize) -> String {
        format!("a{index}.{}", self.candidates.agents.all[index].identities)
    }

    fn send_from_agent(
        &mut self,
        index: usize,
        method: Method,
        step: Step,
        worker: Option<Worker>,
        shorten: Option<CandidateLease>,
    ) {
        let agent = &self.candidates.agents.all[index];
        let candidacy = Candidacy {
            name: Bytes::from("steps"),
            identity: self.identity_at(index),
            ttl: step.ttl(),
            pid: None,
            uid: 8,
            info: String::new(),
            value: Bytes::new(),
            owner: Some(Box::new(owner(&agent.clock, agent.start, worker))),
            bounds: None,
        };
        let request = LeadRequest {
            program: index,
            agent: Some(AgentStep { agent: HOST, shorten }),
            method,
            step: StepRequest {
                candidacy,
                step,
                arrived: Instant::ZERO,
                value: None,
                caller: StepCaller::default(),
            },
            lineage: BTreeSet::new(),
            is_of_twin: false,
            sent: self.now,
            deadline: Instant::ZERO,
        };

        let agents = &mut self.candidates.agents;
        if self.rng.chance(1, 3) {
            agents.all[index].member = self.rng.below(self.listed.1 as u64) as usize;
        }
        agents.sent += 1;
        agents.under_way.insert(agents.sent, (agents.all[index].member, request));
        let arrival = SimEvent::AgentRequest(agents.sent);
        let delay_max = if self.rng.chance(1, 8) { 4 * SECOND } else { 2_000 };
        let delay = self.rng.below(delay_max);
        self.plan(delay, arrival);
    }

    pub(crate) fn agent_request_arrives(&mut self, number: u64) {
        let (host, mut request) =
            self.candidates.agents.under_way.remove(&number).expect("it was sent");
        if self.serves_steps(host) && !self.workload.is_stopped {
            request.step.arrived = self.nodes[host].clock.instant(self.now);
            request.deadline = self.deadline(host);
            self.log(|| format!("n{} receives {request:?}", self.nodes[host].id));
            self.begin_lead(host, request);
        }
    }

    /// Tells an agent that another candidate leads, if its program still waits for the response.
    pub(crate) fn agent_refused(&mut self, request: &LeadRequest) {
        let agent = &mut self.candidates.agents.all[request.program];
        if let Some((step, _)) = agent.open.remove(&request.sent) {
            agent.candidate.refused(false);
            agent.candidate.finish(step, agent.clock.instant(self.now));
        }
    }

    /// Passes a step on to the program, if that still waits for it.
    pub(crate) fn agent_granted(
        &mut self,
        host: usize,
        request: &LeadRequest,
        lease: &Lease,
        token: Token,
    ) {
        let agent = &mut self.candidates.agents.all[request.program];
        let Some((step, worker)) = agent.open.remove(&request.sent) else { return };
        let now = agent.clock.instant(self.now);
        let (described, lineage) = (CandidateLease::of(token, lease), [worker].into());
        let decide = |caller: &StepCaller| agent.candidate.granted(caller, step, described, now);
        let is_admitted = admit(&mut naming(worker), &lineage, &self.candidates.exits, decide);
        agent.candidate.finish(step, now);
        if !is_admitted || !agent.candidate.may_pass_on() {
            return self.candidates.count("steps withheld by agents");
        }
        let kept = agent.candidate.kept();
        if agent.stored.as_ref().is_none_or(|it| !it.names_processes_of(kept)) {
            agent.stored = Some(kept.clone());
        }
        if worker == agent.twin {
            (agent.worker, agent.twin) = (agent.twin, agent.worker);
        }

        let until = agent
            .clock
            .truth_of_boottime(agent.clock.boottime(request.sent) + step.length().as_duration());
        let former = agent.last_grant.replace((lease.id, host));
        if former.is_some_and(|(former, member)| former == lease.id && member != host) {
            self.candidates.count("leaders kept at another member");
        }
        if request.agent.is_some_and(|it| it.shorten.is_some()) {
            self.candidates.count("leases shortened by agents");
        }

        let identity = &request.step.candidacy.identity;
        self.log(|| format!("{identity} leads with {token} until {until} us"));
        if !self.oracle.holders.is_disabled {
            self.oracle.steps.granted(self.now, identity, lease.id, token, until);
        }
        self.oracle.holders.promised(self.now, lease.id, until);
        self.check_lineage(lease.id, &lineage);
        self.candidates.one_process.granted(lease.id, Some(worker), until);
    }
}

fn naming(worker: Worker) -> StepCaller {
    StepCaller::new(Some(worker), Some(process_name(worker)))
}
