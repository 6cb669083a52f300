//! Decides when a candidate of `POST /v1/lead` is granted a step, and when its daemon hands over.
//!
//! A step is safe because the queue entry outlasts it:
//!
//! - The lease cannot expire, because it was renewed after the request arrived, and its deadline
//!   covers the step.
//! - This daemon shortens the lease only when the longer steps have ended, and grants no step while
//!   that write may still be applied.
//! - This daemon releases the entry only when all its steps have ended, and grants no step once it
//!   has decided to release. A step also ends when the process that it has named exits.
//! - A release by an earlier boot may still be on its way. The state machine refuses it as soon as
//!   this boot has written anything, so nothing is granted before that.
//! - A later boot assumes the longest step within the lease's bounds, and its processes. So no step
//!   is granted outside these bounds.
//!
//! A shared lease is neither released nor shortened (`state/queue/sharing.rs`).

use std::collections::BTreeMap;

use bytes::Bytes;
use quorumd_base::{Boot, Feature, Instant, LeaseId, NodeId, Span, Token, limits, mutant};

use super::deadlines::{on_own_clock, on_slowest_clock, reliable_part};
use super::ends::processes::{Objection, StepCaller, StepProcesses};
use super::ends::{End, GrantEnds};
use super::step_terms::Step;
use crate::replica::View;
use crate::state::{
    Candidacy, Candidate, Claim, LEADER_EXITED, Lease, Mode, Operation, StateMachine, StepBounds,
};

const SILENT: &str = "it has stopped requesting steps";
const OUTDATED: &str = "its token is from before a restore or a recovery";

/// A process that a request has named in `pid`. Its daemon never uses the number for another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Worker(pub u64);

/// One request for a step.
#[derive(Clone, Debug)]
pub struct StepRequest {
    /// The candidate. Its time to live is that of the step.
    pub candidacy: Candidacy,
    /// The step.
    pub step: Step,
    /// When the request arrived.
    pub arrived: Instant,
    /// The value that the request has yet to publish.
    pub value: Option<Bytes>,
    /// Who has sent it.
    pub caller: StepCaller,
}

/// What to do next for a [`StepRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StepAction {
    /// Respond that the step is granted.
    Grant(Token),
    /// Respond that another candidate leads. The caller waits with this lease and token.
    Refuse(LeaseId, Token),
    /// Respond that the candidate needs a new token, which it gets when its steps end at this time.
    /// Its token is from an earlier epoch, or an operator has taken it over.
    Outdated(Instant),
    /// Respond that the candidate has left, because this request has arrived after its `DELETE`.
    Left,
    /// Another process may have a step under the same `id`.
    Object(Objection),
    /// Renew the lease, and decide again.
    Renew(LeaseId),
    /// Submit the operation, and decide again.
    Submit(Operation),
}

impl StepRequest {
    /// Returns the write that enters the queue. Only a node that sees its candidate first requests
    /// a long lease. One that applies no entries would block the election with that lease.
    pub(super) fn join(&self, machine: &StateMachine) -> StepAction {
        self.lead(self.candidacy.ttl.min(limits::WAITING_CANDIDATE_TTL), machine)
    }

    /// Decides the next action for a candidate in the queue, on a daemon's host or behind an agent.
    /// With `new_ttl`, the lease's current generation must end first.
    pub(super) fn next_action(
        &mut self,
        candidate: &Candidate<'_>,
        new_ttl: Option<Span>,
        view: &View,
        now: Instant,
    ) -> StepAction {
        let (machine, candidacy) = (&view.machine, &self.candidacy);
        let &Candidate { ref queue, token, lease, value: published } = candidate;
        let claim = |ttl| {
            let owner = machine.storable(candidacy.owner.as_deref().cloned());
            let (queue, generation) = (queue.clone(), lease.generation);
            let bounds = candidacy.bounds.clone();
            let claim = Claim { queue, token, generation, ttl, owner, bounds };
            StepAction::Submit(Operation::Claim(claim))
        };

        if machine.may_renew_token(queue, token) {
            return claim(lease.ttl);
        }
        if machine.is_outdated(token) || lease.is_taken_over() {
            return StepAction::Outdated(now);
        }
        if machine.needs_token_for_claim(lease, token)
            && (!machine.is_waiting(queue, token) || machine.may_skip_waiters(queue, token))
        {
            if lease.is_shared() {
                return StepAction::Outdated(now);
            }
            let (queue, lease) = (queue.clone(), lease.id);
            return StepAction::Submit(Operation::Requeue { queue, lease, mode: Mode::Exclusive });
        }
        if let Some(value) = self.value.take().filter(|value| value != published) {
            let name = queue.name.clone();
            return StepAction::Submit(Operation::Proclaim { name, token, value });
        }

        // Nobody leads, and those ahead may not call again for minutes.
        if machine.may_skip_waiters(queue, token) {
            return claim(candidacy.ttl);
        }

        // An earlier renewal might cover the step, but would hide a takeover.
        let deadline = view.deadlines.deadline_if_renewed_since(lease.id, self.arrived);
        if machine.is_waiting(queue, token) {
            return match deadline {
                Some(_) => StepAction::Refuse(lease.id, token),
                None => StepAction::Renew(lease.id),
            };
        }

        if !lease.covers_steps(candidacy.ttl) {
            return self.lead(candidacy.ttl, machine);
        }
        if new_ttl.is_some() || !lease.admits(candidacy.owner.as_deref()) || !self.is_within(lease)
        {
            return claim(new_ttl.unwrap_or(lease.ttl));
        }

        let end = self.end().max(now);
        mutant!(StepWithoutRenewal, let deadline = Some(end));
        if deadline.is_none_or(|deadline| deadline < end) {
            return StepAction::Renew(lease.id);
        }
        StepAction::Grant(token)
    }

    /// Says what a later boot must know if this step is granted, after steps that last for `rest`.
    fn set_bounds(&mut self, mut others: StepProcesses, rest: Span, view: &View, now: Instant) {
        others.grant(&self.caller, self.end(), now);
        let length = self.step.length().max(on_slowest_clock(rest));
        let bounds = Box::new(StepBounds { length, processes: others.names() });
        self.candidacy.bounds = Feature::StepBounds.is_in(view.machine.format()).then_some(bounds);
    }

    /// Returns true if the lease's bounds stay true with this step.
    fn is_within(&self, lease: &Lease) -> bool {
        let Some(needed) = &self.candidacy.bounds else { return true };
        let covers =
            |it: &StepBounds| it.length >= self.step.length() && it.processes == needed.processes;
        lease.bounds.as_deref().is_some_and(covers)
    }

    fn lead(&self, ttl: Span, machine: &StateMachine) -> StepAction {
        let owner = machine.storable(self.candidacy.owner.as_deref().cloned());
        StepAction::Submit(Operation::Lead(Candidacy { ttl, owner, ..self.candidacy.clone() }))
    }

    fn end(&self) -> Instant {
        self.arrived + on_own_clock(self.step.length())
    }
}

/// The end of a step.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct StepEnd {
    /// When the work is over.
    pub(super) work: Instant,
    /// When the margins and the time until the next request are over too.
    pub(super) stays_until: Instant,
}

impl End for StepEnd {
    fn or_later(self, later: Self) -> Self {
        let work = self.work.max(later.work);
        mutant!(ShortStepEndsLongStep, let work = later.work);
        Self { work, stays_until: self.stays_until.max(later.stays_until) }
    }
}

/// What to do about a queue entry between requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Handover {
    /// Nothing.
    Stay,
    /// The entry must leave when its last step ends, at this time.
    At(Instant),
    /// Submit the operation, which releases the entry.
    Now(Operation),
}

/// The steps that one boot of a daemon has granted.
#[derive(Debug)]
pub struct Steps {
    node: NodeId,
    boot: Boot,
    records: BTreeMap<LeaseId, StepRecord>,
}

#[derive(Debug)]
struct StepRecord {
    ends: GrantEnds<StepEnd>,
    processes: StepProcesses,
    /// When the newest granted request arrived.
    last_granted: Option<Instant>,
    last_request: Instant,
    /// The time to live that the last request needed.
    needed_ttl: Span,
    /// The last generation of the lease for which a claim may have been submitted.
    claimed: Option<u64>,
    /// The release that may have been submitted. It can be applied at any later time.
    release: Option<Operation>,
}

impl StepRecord {
    fn new(lease: &Lease, boot: Boot, now: Instant) -> Self {
        let mut record = Self {
            ends: GrantEnds::default(),
            processes: StepProcesses::default(),
            last_granted: None,
            last_request: now,
            needed_ttl: lease.ttl.min(limits::WAITING_CANDIDATE_TTL),
            claimed: None,
            release: None,
        };
        let is_inherited = lease.boot != boot && !lease.awaits_first_step();
        mutant!(RestartForgetsStep, let is_inherited = false);
        if is_inherited {
            record.inherit(lease, now);
        }
        record
    }

    /// An earlier boot may just have granted the longest step that the lease allows.
    fn inherit(&mut self, lease: &Lease, now: Instant) {
        let covered = reliable_part(lease.ttl);
        let (step, processes) = match &lease.bounds {
            Some(bounds) => (covered.min(on_own_clock(bounds.length)), &bounds.processes[..]),
            None => (covered, lease.owner.as_ref().map_or(&[][..], |it| it.process.as_slice())),
        };
        mutant!(RestartAssumesSpareTime, let step = lease.ttl.less(Span::from_secs(3)));
        self.ends.grant(None, StepEnd { work: now + step, stays_until: now + lease.ttl });
        self.processes = StepProcesses::inherit(processes, step, now);
        self.needed_ttl = lease.ttl;
    }

    fn admit(&self, caller: &StepCaller, now: Instant) -> Result<(), Objection> {
        // A release is decided only when the steps have ended.
        if self.release.is_some() { Ok(()) } else { self.processes.admit(caller, now) }
    }

    /// Returns when all steps have ended, if any was granted.
    fn end(&self) -> Option<Instant> {
        self.ends.end_without_exit().map(|end| end.work)
    }

    fn stays_until(&self) -> Instant {
        self.ends.end_without_exit().unwrap_or_default().stays_until
    }

    /// Returns true if only a process that has exited still needs the lease.
    fn has_exited(&self, now: Instant) -> bool {
        self.ends.has_exited() && self.ends.end().is_none_or(|end| now >= end.stays_until)
    }

    /// Returns true if the candidate has stopped calling, and its lease would outlast that. A lease
    /// that is no longer than its last request needed expires in time by itself.
    fn is_silent(&self, lease: &Lease, now: Instant) -> bool {
        now >= self.stays_until().max(self.last_request + self.needed_ttl)
            && lease.ttl > self.needed_ttl
    }

    /// Returns the time until all steps have ended.
    fn rest(&self, now: Instant) -> Span {
        self.end().unwrap_or_default().since(now)
    }

    fn ttl_for_earlier(&self, step: Step, now: Instant) -> Span {
        step.ttl_for_earlier(self.rest(now))
    }

    /// Returns true if the lease is still long because of a step that has ended.
    fn may_shorten(&self, candidate: &Candidate<'_>, step: Step, now: Instant) -> bool {
        let lease = candidate.lease;
        self.ttl_for_earlier(step, now) <= step.ttl()
            && step.wants_less_than(lease.ttl)
            && !lease.is_shared()
    }

    fn release(&mut self, candidate: &Candidate<'_>, reason: Departure<'_>) -> Operation {
        let release = reason.revocation(candidate.lease, self.end().is_some());
        self.release.insert(release).clone()
    }
}

/// Why the daemon takes a candidate out of its queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Departure<'a> {
    /// The process that it has named has exited.
    Exited,
    /// It may not lead, for this reason.
    Obstacle(&'a str),
    /// It needs a new token.
    Outdated,
    /// It has stopped calling.
    Silent,
}

impl Departure<'_> {
    /// Returns the write that ends the candidate's lease, and keeps this reason in the history.
    pub fn revocation(self, lease: &Lease, has_led: bool) -> Operation {
        let (cause, has_failed) = match self {
            Self::Exited => (LEADER_EXITED, has_led),
            Self::Obstacle(obstacle) => (obstacle, false),
            Self::Outdated => (OUTDATED, false),
            Self::Silent => (SILENT, has_led),
        };
        let cause = cause[..cause.floor_char_boundary(limits::INFO_BYTES_MAX)].to_owned();
        Operation::RevokeWithCause { lease: lease.id, by: lease.uid, cause, has_failed }
    }
}

impl Steps {
    /// Creates the empty table of one boot.
    pub fn new(node: NodeId, boot: Boot) -> Self {
        Self { node, boot, records: BTreeMap::new() }
    }

    /// Decides the next action for a request that no pause, drain or move forbids.
    pub fn decide(&mut self, request: &mut StepRequest, view: &View, now: Instant) -> StepAction {
        let candidacy = &request.candidacy;
        let machine = &view.machine;
        let found = machine.candidate(self.node, &candidacy.queue(), &candidacy.identity);
        let Some(candidate) = found.filter(|_| self.has_written(machine)) else {
            request.set_bounds(StepProcesses::default(), Span::ZERO, view, now);
            return request.join(machine);
        };

        let record = self.record(&candidate, now);
        if let Err(objection) = record.admit(&request.caller, now) {
            return StepAction::Object(objection);
        }
        record.last_request = now;
        record.needed_ttl = request.step.waiting_ttl();
        record.ends.request(request.caller.worker);
        mutant!(StepGrantedDuringRelease, record.release = None);
        let is_shared = candidate.lease.is_shared();
        match &record.release {
            Some(_) if is_shared => return StepAction::Left,
            Some(release) => return StepAction::Submit(release.clone()),
            None => {}
        }

        // A claim whose outcome is unknown could shorten the lease later. The next one voids it.
        let is_claim_open = record.claimed == Some(candidate.lease.generation);
        mutant!(StepGrantedWhileShortening, let is_claim_open = false);
        let ttl = request.candidacy.ttl;
        let is_too_long = record.may_shorten(&candidate, request.step, now);
        let new_ttl = (is_claim_open || is_too_long)
            .then(|| ttl.max(record.ttl_for_earlier(request.step, now)));

        request.set_bounds(record.processes.clone(), record.rest(now), view, now);
        let action = request.next_action(&candidate, new_ttl, view, now);
        match &action {
            StepAction::Grant(_) => {
                let end = StepEnd { work: request.end(), stays_until: now + ttl };
                record.ends.grant(request.caller.worker, end);
                record.processes.grant(&request.caller, end.work, now);
                record.last_granted = record.last_granted.max(Some(request.arrived));
                record.needed_ttl = ttl;
            }
            StepAction::Outdated(_) => {
                return match record.end() {
                    _ if is_shared => StepAction::Outdated(now + candidate.lease.ttl),
                    Some(end) if now < end => StepAction::Outdated(end),
                    _ => StepAction::Submit(record.release(&candidate, Departure::Outdated)),
                };
            }
            StepAction::Submit(Operation::Claim(claim)) => {
                record.claimed = Some(claim.generation);
                // Otherwise two processes could undo each other's claims for ever.
                record.processes.grant(&request.caller, request.end(), now);
            }
            _ => {}
        }
        action
    }

    /// Decides whether a caller may use a candidate. This must directly precede its `DELETE`.
    pub fn admit(
        &self,
        candidate: &Candidate<'_>,
        caller: &StepCaller,
        now: Instant,
    ) -> Result<(), Objection> {
        match self.records.get(&candidate.lease.id) {
            Some(record) => record.admit(caller, now),
            None => StepRecord::new(candidate.lease, self.boot, now).admit(caller, now),
        }
    }

    /// Notes that a refused request is still open, so its candidate is not silent.
    pub fn keep_waiting(&mut self, lease: LeaseId, now: Instant) {
        if let Some(record) = self.records.get_mut(&lease) {
            record.last_request = now;
        }
    }

    /// Ends the steps of a candidate at its own request. Returns the operation to submit, unless
    /// the candidate has given up on this request, and has been granted a later one.
    pub fn leave(&mut self, candidate: &Candidate<'_>, arrived: Instant) -> Option<Operation> {
        let record = self.record(candidate, arrived);
        if record.last_granted > Some(arrived) || candidate.lease.is_shared() {
            return None;
        }

        let release = Operation::Release {
            queue: candidate.queue.clone(),
            token: candidate.token,
            by: Some(candidate.lease.uid),
        };
        Some(record.release.insert(release).clone())
    }

    /// Notes that a process has exited. Returns true if a candidate may now have to be handed over.
    pub fn worker_exited(&mut self, worker: Worker) -> bool {
        for record in self.records.values_mut() {
            record.ends.exited(worker);
        }
        self.depends_on(worker)
    }

    /// Returns true if the exit of this process would end a step or a wait.
    pub fn depends_on(&self, worker: Worker) -> bool {
        self.records.values().any(|record| record.ends.worker() == Some(worker))
    }

    /// Returns true if the release of this lease may have been submitted.
    pub fn is_leaving(&self, lease: LeaseId) -> bool {
        self.records.get(&lease).is_some_and(|record| record.release.is_some())
    }

    /// Decides whether a candidate of this node stays. `obstacle` says why it may not lead here.
    pub fn hand_over(
        &mut self,
        candidate: &Candidate<'_>,
        obstacle: Option<&str>,
        machine: &StateMachine,
        now: Instant,
    ) -> Handover {
        // The state may be too old to show how long the last step was. The lease still expires.
        if !self.has_written(machine) || candidate.lease.is_shared() {
            return Handover::Stay;
        }

        let record = self.record(candidate, now);
        if let Some(release) = &record.release {
            return Handover::Now(release.clone());
        }

        if record.has_exited(now) {
            return Handover::Now(record.release(candidate, Departure::Exited));
        }

        // A leader whose next request renews its token has the usual time between two steps.
        let is_outdated = machine.is_outdated(candidate.token) || candidate.lease.is_taken_over();
        let keeps_turn =
            record.end() <= Some(now) && machine.may_renew_token(&candidate.queue, candidate.token);
        let departure = match obstacle {
            Some(obstacle) => Departure::Obstacle(obstacle),
            None if is_outdated && !keeps_turn => Departure::Outdated,
            None if record.is_silent(candidate.lease, now) => Departure::Silent,
            None => return Handover::Stay,
        };

        match record.end() {
            Some(end) if now < end => Handover::At(end),
            _ => Handover::Now(record.release(candidate, departure)),
        }
    }

    /// Forgets the candidates whose leases have ended.
    pub fn prune(&mut self, machine: &StateMachine) {
        self.records.retain(|&lease, _| machine.lease(lease).is_some());
    }

    /// Returns true if the state has all requests of earlier boots that will ever be applied.
    pub fn has_written(&self, machine: &StateMachine) -> bool {
        mutant!(StepBeforeFirstWrite, return true);
        machine.newest_boot(self.node) == Some(self.boot)
    }

    fn record(&mut self, candidate: &Candidate<'_>, now: Instant) -> &mut StepRecord {
        let lease = candidate.lease;
        let new = || StepRecord::new(lease, self.boot, now);
        let record = self.records.entry(lease.id).or_insert_with(new);

        // The renewal of the token may have overtaken the release.
        if let Some(Operation::Release { token, .. }) = &mut record.release {
            *token = candidate.token;
        }
        record
    }
}
