//! Simulates programs that lead an election with `POST /v1/lead`. They vary their steps, fall
//! silent, fork, exit and leave, and a twin uses their `id`. `lead_requests.rs` has the daemon's
//! side.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorumd_base::{Feature, LeaseId, Span, Token};
use quorumd_engine::replica::{Kinship, Objection, Step, StepCaller, StepRequest, Ticket, Worker};
use quorumd_engine::state::Candidacy;

use crate::agent_locks::AgentLocks;
use crate::agents::Agents;
use crate::cluster::{Cluster, SimEvent};
use crate::further_locks::{DuringStep, FurtherLocks};
use crate::inherited::{owner, process_name};
use crate::invariants::grants_end::{Grant, GrantsEnd};
use crate::invariants::one_process::OneProcess;
use crate::invariants::steps_exclusive::keeps_entry_for;
use crate::lead_requests::{LeadRequest, Method, Submitted};
use crate::timed_locks::TimedCallers;
use crate::workload::read;

const SECOND: u64 = 1_000_000;

/// All candidates of a run.
#[derive(Debug, Default)]
pub struct Candidates {
    programs: Vec<Program>,
    /// What the daemons have submitted for their candidates.
    pub submitted: BTreeMap<Ticket, Submitted>,
    /// The hosts that a pause, a drain or a move keeps from leading.
    pub barred: BTreeSet<usize>,
    /// Makes obstacles, exits, silence and `DELETE` rarer by this factor. Only a leader that stays
    /// for longer than its time to live depends on renewals.
    pub steadiness: u64,
    /// True if the programs call at any pace, in a run without faults and obstacles.
    pub are_slow: bool,
    /// The callers of timed locks, which join the same runs.
    pub timed: TimedCallers,
    pub agents: Agents,
    pub agent_locks: AgentLocks,
    pub further: FurtherLocks,
    /// The true time at which each process has exited.
    pub exits: BTreeMap<String, u64>,
    pub grants: GrantsEnd,
    pub one_process: OneProcess,
    /// How often each case was reached.
    pub counts: BTreeMap<&'static str, u64>,
}

/// A program that sends one request at a time.
#[derive(Debug)]
struct Program {
    host: usize,
    /// Each start of the program is another candidate.
    starts: u64,
    step_millis_max: u64,
    chooses_ttl: bool,
    /// The longest pause between two requests, in microseconds.
    period: u64,
    /// The lease of its last step, and the boot of the daemon that granted the step.
    last_grant: Option<(LeaseId, u64)>,
    /// What its requests name in `pid`.
    worker: Option<Worker>,
    /// Its ancestors that have named themselves in `pid`.
    ancestors: BTreeSet<Worker>,
    /// True if its last step was granted in a format that tells a restarted daemon the process.
    may_have_twin: bool,
}

/// Returns what the kernel says about a caller and a process.
pub fn kinship(
    process: &str,
    lineage: &BTreeSet<Worker>,
    exits: &BTreeMap<String, u64>,
) -> Kinship {
    if exits.contains_key(process) {
        Kinship::Survivor
    } else if lineage.iter().any(|&worker| process_name(worker) == process) {
        Kinship::Possible
    } else {
        Kinship::Stranger
    }
}

/// Repeats a decision until it needs no look-up. Returns true if the caller is admitted.
pub fn admit(
    caller: &mut StepCaller,
    lineage: &BTreeSet<Worker>,
    exits: &BTreeMap<String, u64>,
    mut decide: impl FnMut(&StepCaller) -> Result<(), Objection>,
) -> bool {
    loop {
        match decide(caller) {
            Ok(()) => return true,
            Err(Objection::InUseBy(_)) => return false,
            Err(Objection::LookUp(process)) => {
                let kinship = kinship(&process, lineage, exits);
                caller.learn(process, kinship);
            }
        }
    }
}

impl Program {
    fn restart(&mut self) {
        self.starts += 1;
        self.last_grant = None;
        self.worker = None;
        self.ancestors.clear();
        self.may_have_twin = false;
    }
}

impl Candidates {
    /// Notes that a case was reached.
    pub fn count(&mut self, case: &'static str) {
        *self.counts.entry(case).or_default() += 1;
    }

    /// Replaces the candidates of a host that reboots. Their steps stay valid.
    pub fn host_rebooted(&mut self, host: usize) {
        self.programs.iter_mut().filter(|it| it.host == host).for_each(Program::restart);
    }
}

impl Cluster {
    /// Starts the programs, and the task of each daemon that hands over.
    pub(crate) fn begin_candidates(&mut self) {
        self.candidates.steadiness = if self.rng.chance(1, 2) { 1 } else { 8 };
        let count = if self.candidates.are_slow { 8 } else { self.rng.between(3, 5) as usize };
        for program in 0..count {
            let host = self.rng.below(self.listed.1 as u64) as usize;
            let step_millis_max = [300, 1_500, 1_500, 3_000, 8_000][self.rng.below(5) as usize];
            let periods = match self.candidates.are_slow {
                true => [8_000, 12_000, 20_000, 30_000, 120_000],
                false => [40, 500, 500, 500, 3_000],
            };
            let period = periods[self.rng.below(5) as usize] * 1_000;
            let worker = self.draw_worker();
            let chooses_ttl = self.rng.chance(1, 2);
            let new = Program {
                host,
                starts: 0,
                step_millis_max,
                chooses_ttl,
                period,
                last_grant: None,
                worker,
                ancestors: BTreeSet::new(),
                may_have_twin: false,
            };
            self.candidates.programs.push(new);
            self.repeat_soon(program);
        }
        for host in 0..self.listed.1 {
            self.plan(0, SimEvent::HandOver(host));
        }
        self.begin_timed_callers();
    }

    /// Runs slow candidates on a cluster without faults, where one of them must always be served.
    pub(crate) fn serve_slow_callers(&mut self) {
        self.run_until(3 * SECOND);
        self.workload.is_stopped = false;
        self.candidates.are_slow = true;
        self.begin_candidates();
        self.begin_agent_locks();

        while self.now < 130 * SECOND {
            self.run_until(self.now + SECOND / 10);
            self.oracle.steps.check_served(self.now);
            self.check_agent_locks();
            self.candidates.grants.check_gone(self.now, self.oracle.truth.machine());
        }
        crate::ensure!(self.oracle.steps.leaders > 0, "converges", "no step was granted");
    }

    /// Runs candidates on a cluster without faults, until all have fallen silent and are gone.
    pub(crate) fn time_silent_candidates(&mut self) {
        self.run_until(3 * SECOND);
        self.begin_candidates();

        while self.now < 35 * SECOND {
            self.workload.is_stopped = self.now >= 20 * SECOND;
            self.run_until(self.now + SECOND / 50);
            self.oracle.steps.check_silent(self.now, self.oracle.truth.machine());
            self.candidates.grants.check_gone(self.now, self.oracle.truth.machine());
        }
        crate::ensure!(self.oracle.steps.leaders > 0, "converges", "no step was granted");
    }

    /// Sends the next request of a program.
    pub(crate) fn candidate_step(&mut self, program: usize) {
        if self.workload.is_stopped {
            return;
        }
        self.workload.begun += 1;
        let Program { host, last_grant, .. } = self.candidates.programs[program];
        if self.plan.without_steps.contains(&self.workload.begun) || !self.serves_steps(host) {
            return self.repeat_soon(program);
        }

        let Program { worker, ref ancestors, may_have_twin, .. } =
            self.candidates.programs[program];
        let is_of_twin = may_have_twin && !self.candidates.are_slow && self.rng.chance(1, 12);
        let mut lineage = if is_of_twin { BTreeSet::new() } else { ancestors.clone() };
        let worker = if is_of_twin { self.draw_worker() } else { worker };
        lineage.extend(worker);

        let step = self.draw_step(program, worker);
        let identity = &step.candidacy.identity;
        let leaves =
            self.rng.chance(1, if is_of_twin { 3 } else { 12 * self.candidates.steadiness });
        let method = if leaves { Method::Delete } else { Method::Post };
        self.log(|| format!("{identity} asks n{}: {method:?} {step:?}", self.nodes[host].id));
        if let Some((lease, _)) = last_grant {
            self.candidates.grants.requested(self.now, lease);
        }
        match method {
            Method::Post => self.oracle.steps.requested(self.now, identity, step.step),
            // The program knows nothing of this request, and goes on with its work.
            Method::Delete if is_of_twin => {}
            Method::Delete => self.stop_program(identity, last_grant.map(|(lease, _)| lease)),
        }

        let deadline = self.deadline(host);
        self.begin_lead(
            host,
            LeadRequest {
                program,
                agent: None,
                method,
                step,
                lineage,
                is_of_twin,
                sent: self.now,
                deadline,
            },
        );
    }

    /// Records that nobody relies on the steps of a candidate any more.
    pub(crate) fn stop_program(&mut self, identity: &str, lease: Option<LeaseId>) {
        self.oracle.steps.leaves(identity);
        if let Some(lease) = lease {
            self.oracle.holders.forget_promise(lease);
            self.candidates.grants.released(lease);
            self.candidates.one_process.leaves(lease);
        }
    }

    /// Checks a caller that a sidecar serves.
    pub(crate) fn check_lineage(&self, lease: LeaseId, lineage: &BTreeSet<Worker>) {
        if !self.oracle.holders.is_disabled {
            self.candidates.one_process.served(self.now, lease, lineage);
        }
    }

    fn draw_step(&mut self, program: usize, worker: Option<Worker>) -> StepRequest {
        let Program { host, starts, step_millis_max, chooses_ttl, .. } =
            self.candidates.programs[program];
        let mut step = Step::of(Span::from_millis(self.rng.between(1, step_millis_max)));
        if chooses_ttl {
            step = self.draw_ttl(step);
        }
        let value = self.rng.chance(1, 8).then(|| Bytes::from(format!("v{}", self.now)));
        let node = &self.nodes[host];
        let candidacy = Candidacy {
            name: Bytes::from("steps"),
            identity: format!("p{program}.{starts}"),
            ttl: step.ttl(),
            pid: None,
            uid: 7,
            info: String::new(),
            value: value.clone().unwrap_or_default(),
            owner: worker.map(|_| Box::new(owner(&node.clock, node.boot, worker))),
            bounds: None,
        };
        StepRequest {
            candidacy,
            step,
            arrived: self.nodes[host].clock.instant(self.now),
            value,
            caller: StepCaller::new(worker, worker.map(process_name)),
        }
    }

    /// Gives most steps a `ttl`, often the shortest one.
    pub(crate) fn draw_ttl(&mut self, step: Step) -> Step {
        let spare = match self.rng.below(4) {
            0 => return step,
            1 => Span::from_millis(self.rng.below(5_000)),
            _ => Span::ZERO,
        };
        self.candidates.count("requests with a ttl");
        step.with_ttl(step.least_ttl() + spare).expect("it covers the step")
    }

    /// Drains the host of a leader and restarts its daemon, which must then hand over without
    /// knowing the step.
    pub(crate) fn restart_and_drain(&mut self, host: usize) {
        if !self.faults.may_crash() || self.nodes[host].process.is_none() {
            return;
        }
        self.log(|| format!("n{} may not lead", self.nodes[host].id));
        self.candidates.barred.insert(host);
        self.candidates.count("leaders drained after a restart");
        self.crash(host);
        let downtime = self.rng.between(1_000, 20_000);
        self.plan(downtime, SimEvent::Start(host));
    }

    /// Starts a process, which names itself in `pid` or does not.
    pub(crate) fn draw_worker(&mut self) -> Option<Worker> {
        self.rng.chance(2, 3).then(|| Worker(self.rng.next_u64()))
    }

    /// Ends a process, which the daemon of its host sees. Returns until when other processes may
    /// work under the same leases.
    pub(crate) fn exit_worker(&mut self, host: usize, worker: Worker) -> u64 {
        self.log(|| format!("{worker:?} exits"));
        self.candidates.exits.insert(process_name(worker), self.now);
        self.candidates.one_process.exited(worker);
        let left = self.candidates.grants.exited(self.now, worker);
        for &(lease, until) in &left {
            self.oracle.holders.shorten_promise(lease, until);
        }

        let node = &mut self.nodes[host];
        if let Some(process) = &mut node.process {
            process.locks.worker_exited(worker, node.clock.moment(self.now));
            if process.steps.worker_exited(worker) {
                self.plan(0, SimEvent::CandidateExited(host));
            }
        }
        left.into_iter().map(|(_, until)| until).max().unwrap_or(0)
    }

    /// Plans the next request of a program that was granted nothing.
    pub(crate) fn repeat_soon(&mut self, program: usize) {
        let pause = self.rng.between(1_000, self.candidates.programs[program].period);
        self.plan(pause, SimEvent::Candidate(program));
    }

    /// Has a granted step checked, and decides what the program does next.
    pub(crate) fn step_granted(&mut self, request: &LeadRequest, lease: LeaseId, token: Token) {
        let program = &mut self.candidates.programs[request.program];
        let host = &self.nodes[program.host];
        let worker = request.step.caller.worker;
        if request.is_of_twin {
            // The twin goes on in the place of the program, which lives on in silence.
            program.worker = worker;
            program.ancestors.clear();
        }
        let view = &host.process.as_ref().expect("it grants a step").view;
        program.may_have_twin = Feature::StepBounds.is_in(read(view).machine.format());
        let former = program.last_grant.replace((lease, host.boot));
        if former.is_some_and(|(former, boot)| former == lease && boot != host.boot) {
            self.candidates.count("leaders kept through a restart");
        }
        self.candidates.count("steps granted");

        // The program counts on the clock that NTP slews.
        let end = host.clock.boottime(request.sent) + request.step.step.length().as_duration();
        let until = host.clock.truth_of_boottime(end);
        let identity = &request.step.candidacy.identity;
        self.log(|| format!("{identity} leads with {token} until {until} us"));
        if !self.oracle.holders.is_disabled {
            self.oracle.steps.granted(self.now, identity, lease, token, until);
        }
        self.oracle.steps.leads(self.now, request.step.step);
        self.oracle.holders.promised(self.now, lease, until);
        let gone_by = self.now + keeps_entry_for(request.step.step);
        self.check_lineage(lease, &request.lineage);
        self.candidates.one_process.granted(lease, worker, until);
        self.candidates.grants.granted(lease, Grant { worker, until, gone_by });

        let during = DuringStep { program: request.program, ends: until };
        if self.maybe_share_lease(
            self.candidates.programs[request.program].host,
            lease,
            Some(during),
        ) {
            return;
        }

        let rest_of_step = until.saturating_sub(self.now);
        // A step that fills its lease leaves a restarted daemon no room for an error.
        let fills_lease = request.step.step.ttl() == request.step.step.least_ttl();
        let odds = if fills_lease { 1 } else { 6 };
        if rest_of_step > SECOND && self.faults.may_crash() && self.rng.chance(1, odds) {
            let host = self.candidates.programs[request.program].host;
            self.plan(0, SimEvent::RestartAndDrain(host));
        }
        let pause = match self.rng.below(24 * self.candidates.steadiness) {
            0 => {
                self.candidates.count("leaders exited");
                if let Some(worker) = worker {
                    self.candidates.count("watched leaders exited");
                    let host = self.candidates.programs[request.program].host;
                    let others_until = self.exit_worker(host, worker);
                    self.oracle.steps.exits(identity, others_until);
                }
                self.candidates.programs[request.program].restart();
                self.candidates.programs[request.program].worker = self.draw_worker();
                0
            }
            // The parent finishes its step, and the child continues under the same `id`.
            2 | 3 => {
                self.candidates.count("leaders forked");
                self.candidates.programs[request.program].ancestors.extend(worker);
                self.candidates.programs[request.program].worker = self.draw_worker();
                0
            }
            // The next request races with the expiry of the lease.
            1 => {
                self.candidates.count("leaders silent");
                rest_of_step + self.rng.between(2 * SECOND, 4 * SECOND)
            }
            _ if self.candidates.are_slow => return self.repeat_soon(request.program),
            _ if self.rng.chance(1, 5) => rest_of_step,
            _ => self.rng.below(SECOND / 3),
        };
        self.plan(pause, SimEvent::Candidate(request.program));
    }
}
