//! Simulates work that runs under a lock on each host: a command with its guard, a unit or an
//! address. The real [`Supervisor`] decides, on a clock that NTP slews.
//!
//! Checks fail, operators move the work and drain hosts (`placement.rs`), and some units survive
//! SIGKILL. Supervisors and guards are killed and stopped at random, but never both at once. All
//! faults of the cluster happen too. No work may run after its lease has ended.

use std::collections::BTreeMap;
use std::time::Duration;

use quorumd::base::{LeaseId, Span, Token};
use quorumd::client::{BootInstant, Condition, HoldState, Loss};
use quorumd::engine::replica::{self, RequestError, Ticket};
use quorumd::engine::state::{Bind, Holder, Mode, NewLease, Operation, Outcome, WaitPolicy};
use quorumd::engine::state::{QueueKind, QueueName};
use quorumd::supervisor::{Action, Event, Health, Supervisor, Validity, Verdict, WorkKind};
use rustix::process::Signal;

use crate::cluster::{Cluster, SimEvent};
use crate::lockers::{Lock, enter};
use crate::workload::read;

const MILLISECOND: u64 = 1_000;

/// The candidates of all hosts.
#[derive(Debug, Default)]
pub struct Supervisors {
    /// The current round of each host.
    rounds: BTreeMap<usize, Round>,
    requests: BTreeMap<Ticket, Request>,
    /// How often each action was carried out.
    pub counts: BTreeMap<&'static str, u64>,
}

/// One wait for the lock, and the work under it.
#[derive(Debug)]
struct Round {
    /// The true time at which the round began, which tells it apart from earlier ones.
    began: u64,
    kind: WorkKind,
    ttl: Duration,
    lease: Option<LeaseId>,
    token: Option<Token>,
    is_granted: bool,
    supervisor: Process,
    guard: Process,
    /// What the supervisor has last told its guard.
    note: Option<Validity>,
    work: Work,
    health: Health,
    /// The true time from which the check always fails. Before, it fails now and then.
    sick_at: u64,
    fault_at: u64,
    /// Until this true time, the processes cannot reach their daemon.
    unheard_until: u64,
    /// When systemd kills the stopped supervisor of a unit.
    watchdog_at: u64,
    wake_at: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Supervisor,
    Guard,
}

#[derive(Debug, Default)]
struct Process {
    /// `None` before the process has begun, and after it has ended.
    machine: Option<Supervisor>,
    stopped_until: u64,
    inbox: Vec<Event>,
    /// When the process sends its next keepalive. `None`: it has no lease.
    renew_at: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Work {
    NotStarted,
    /// The guard will start the command when it runs.
    Ordered,
    /// The work runs until this true time, unless a signal ends it earlier.
    Until(u64),
}

enum Call {
    Keepalive { lease: LeaseId, holds: bool },
    Submit(Operation),
}

#[derive(Debug)]
struct Request {
    round_began: u64,
    role: Role,
    sent: BootInstant,
    /// True if the supervisor has seen that it is first in the queue.
    holds: bool,
}

fn lock() -> Lock {
    let queue = QueueName { kind: QueueKind::Lock, name: "work".into() };
    Lock { queue, slots: 1, mode: Mode::Exclusive }
}

impl Round {
    fn process(&mut self, role: Role) -> &mut Process {
        match role {
            Role::Supervisor => &mut self.supervisor,
            Role::Guard => &mut self.guard,
        }
    }

    fn work_runs(&self, now: u64) -> bool {
        matches!(self.work, Work::Until(end) if now < end)
    }

    /// systemd starts the guard of a unit when its supervisor has ended.
    fn kill_supervisor(&mut self, now: u64) {
        let is_alive = std::mem::take(&mut self.supervisor).machine.is_some();
        if let Some(note) = self.note.filter(|_| is_alive && self.kind.is_units()) {
            let (machine, inbox) = (Some(Supervisor::new(self.kind)), vec![Event::Adopted(note)]);
            self.guard = Process { machine, inbox, renew_at: Some(now), stopped_until: 0 };
        }
        self.watchdog_at = u64::MAX;
    }

    fn end_work_by(&mut self, time: u64) {
        if let Work::Until(end) = &mut self.work {
            *end = time.min(*end);
        }
    }

    /// Returns what a process finds out about the other one and about the work.
    fn observations(&self, role: Role, now: u64) -> Vec<Event> {
        let has_guard = self.guard.machine.is_some();
        let has_ended = match self.work {
            Work::NotStarted => false,
            Work::Ordered => !has_guard,
            Work::Until(end) => now >= end,
        };
        // The supervisor of a command waits for the exit of its guard.
        let sees_end = has_ended && (role == Role::Guard || !has_guard);
        let mut events = Vec::from_iter(sees_end.then_some(Event::WorkEnded(1)));
        if role == Role::Guard && self.supervisor.machine.is_none() {
            events.push(Event::SupervisorEnded);
        } else if role == Role::Guard && now < self.supervisor.stopped_until {
            events.push(Event::SupervisorStopped);
        }
        events
    }
}

impl Cluster {
    fn round(&mut self, host: usize) -> &mut Round {
        self.supervisors.rounds.get_mut(&host).expect("this host has a round")
    }

    /// Checks that no work runs whose lease has ended, and that no two hosts work.
    pub(crate) fn check_supervised_work(&self) {
        let rounds = self.supervisors.rounds.iter();
        let mut working = rounds.filter(|(_, round)| round.work_runs(self.now));
        let Some((host, round)) = working.next() else { return };
        let has_ended = round.lease.is_some_and(|lease| self.oracle.has_ended(lease));
        crate::ensure!(!has_ended, "work_within_lease", "host {host} still works: {round:?}");
        let other = working.next();
        crate::ensure!(other.is_none(), "work_within_lease", "{round:?} beside {other:?}");
    }

    /// Ends all processes of a host that loses power.
    pub(crate) fn end_supervised_work(&mut self, host: usize) {
        if self.supervisors.rounds.remove(&host).is_some() {
            self.plan(100 * MILLISECOND, SimEvent::Supervise(host));
        }
    }

    /// Lets the processes of a host run, and plans their next step.
    pub(crate) fn supervise(&mut self, host: usize) {
        if !self.supervisors.rounds.contains_key(&host) {
            if self.workload.is_stopped {
                return;
            }
            self.begin_round(host);
        }
        let now = self.now;
        if now >= self.round(host).watchdog_at {
            self.round(host).kill_supervisor(now);
        }
        for role in [Role::Supervisor, Role::Guard, Role::Supervisor] {
            self.run_process(host, role);
        }
        if self.now >= self.round(host).fault_at {
            self.disturb(host);
            self.plan(0, SimEvent::Supervise(host));
        }
        let round = &self.supervisors.rounds[&host];
        let processes = [&round.supervisor, &round.guard];
        if processes.iter().all(|it| it.machine.is_none()) && !round.work_runs(now) {
            return self.end_supervised_work(host);
        }
        let clock = &self.nodes[host].clock;
        let times = processes.into_iter().flat_map(|process| {
            let deadline =
                process.machine.as_ref().and_then(|it| it.next_deadline(clock.boottime(now)));
            let times = [deadline.map(|at| clock.truth_of_boottime(at)), process.renew_at];
            let times = times.into_iter().flatten().chain(process.inbox.first().map(|_| now));
            times.map(|time| time.max(process.stopped_until))
        });
        let work_end = if let Work::Until(end) = round.work { Some(end) } else { None };
        let next = times.chain(work_end.filter(|&end| end > now)).fold(round.fault_at, u64::min);
        let next = next.min(round.watchdog_at).max(now + 1);
        if round.wake_at <= now || next < round.wake_at {
            self.round(host).wake_at = next;
            self.plan(next - now, SimEvent::Supervise(host));
        }
    }

    fn begin_round(&mut self, host: usize) {
        let ttl = Duration::from_millis(self.rng.between(1_000, 2_500));
        let stop_time = Duration::from_millis(self.rng.below(2_000));
        let (units, fenced) = (WorkKind::Units(stop_time), WorkKind::FencedUnits(stop_time));
        let kinds = [WorkKind::Address, units, units, fenced, WorkKind::Command, WorkKind::Command];
        let kind = kinds[self.rng.below(6) as usize];
        let machine = Some(Supervisor::new(kind));
        let round = Round {
            began: self.now,
            kind,
            ttl,
            lease: None,
            token: None,
            is_granted: false,
            supervisor: Process { machine, renew_at: Some(self.now), ..Process::default() },
            guard: Process::default(),
            note: None,
            work: Work::NotStarted,
            health: Health::new(3, BootInstant::default()),
            sick_at: self.now + self.rng.below(20_000 * MILLISECOND),
            fault_at: self.now + self.rng.below(2_000 * MILLISECOND),
            unheard_until: 0,
            watchdog_at: u64::MAX,
            wake_at: 0,
        };
        self.supervisors.rounds.insert(host, round);
    }

    /// Kills, stops or signals a process, as long as the other one can run.
    fn disturb(&mut self, host: usize) {
        if self.rng.chance(1, 8) && !self.workload.is_stopped {
            self.order_placement();
        }
        let (now, fault, is_over) = (self.now, self.rng.below(8), self.workload.is_stopped);
        let until = now + self.rng.below(3_000 * MILLISECOND);
        let next = now + self.rng.below(2_000 * MILLISECOND);
        let clock = self.nodes[host].clock.clone();
        let round = self.round(host);
        round.fault_at = next;
        let can_run = |process: &Process| process.machine.is_some() && now >= process.stopped_until;
        let has_no_work = round.work == Work::NotStarted;
        let is_guarded = can_run(&round.guard) || has_no_work;
        let is_unit = round.kind.is_units();
        match fault {
            _ if is_over && has_no_work => round.supervisor = Process::default(),
            0 if is_guarded || is_unit => round.kill_supervisor(now),
            1..=3 if is_unit && !has_no_work && can_run(&round.supervisor) => {
                let limit = round.note.and_then(|note| note.hang_limit(clock.boottime(now)));
                let limit = limit.unwrap_or(Duration::MAX).min(round.ttl / 3);
                let fires_at = clock.truth_of_boottime(clock.boottime(now) + limit);
                round.supervisor.stopped_until = until;
                round.watchdog_at = if fires_at < until { fires_at } else { u64::MAX };
            }
            1..=3 if is_guarded => round.supervisor.stopped_until = until,
            4 if can_run(&round.supervisor) => round.guard = Process::default(),
            5 if can_run(&round.supervisor) && can_run(&round.guard) => {
                round.guard.stopped_until = until
            }
            6 if !has_no_work => round.supervisor.inbox.push(Event::Signal(Signal::TERM)),
            7 if !has_no_work => round.supervisor.inbox.push(Event::Yield(String::new())),
            _ => return,
        }
        self.log(|| format!("w{host}: fault {fault}, a stop lasts until {until}"));
    }

    fn run_process(&mut self, host: usize, role: Role) {
        let (now, local) = (self.now, self.nodes[host].clock.boottime(self.now));
        let length = self.rng.between(300, 6_000) * MILLISECOND;
        let round = self.round(host);
        let (observations, is_ordered) =
            (round.observations(role, now), round.work == Work::Ordered);
        let process = round.process(role);
        let Some(machine) = process.machine.as_mut().filter(|_| now >= process.stopped_until)
        else {
            process.inbox.retain(|_| now < process.stopped_until);
            return;
        };
        for event in process.inbox.drain(..).chain(observations) {
            machine.handle(local, event);
        }
        let is_too_late = machine.must_take_over(local);
        let (actions, must_renew) =
            (machine.poll(local), process.renew_at.is_some_and(|at| at <= now));
        if role == Role::Guard && is_ordered {
            round.work = Work::Until(if is_too_late { now } else { now + length });
        }
        if must_renew {
            round.process(role).renew_at = Some(now + round.ttl.as_micros() as u64 / 10);
            self.send_next_request(host, role);
            if role == Role::Supervisor {
                self.check_requirements(host);
            }
        }
        for action in actions {
            self.carry_out(host, role, &action, now + length);
        }
    }

    /// Runs the check, and looks for a drain or a move in the host's own state, as a watch does.
    fn check_requirements(&mut self, host: usize) {
        let (now, local) = (self.now, self.nodes[host].clock.boottime(self.now));
        let (obstacle, is_unlucky) = (self.placement_obstacle(host), self.rng.chance(1, 10));
        let round = self.round(host);
        if !round.work_runs(now) {
            return;
        }
        let has_failed = is_unlucky || now >= round.sick_at;
        let verdict = if has_failed { round.health.failed(local) } else { round.health.passed() };
        let (name, reason) = match obstacle {
            Some(reason) => ("yields to operators", reason),
            None if verdict == Verdict::Failed => ("yields to checks", String::new()),
            None => return,
        };
        round.supervisor.inbox.push(Event::Yield(reason));
        *self.supervisors.counts.entry(name).or_default() += 1;
    }

    fn carry_out(&mut self, host: usize, role: Role, action: &Action, work_ends_at: u64) {
        let now = self.now;
        // Half of the work ignores SIGTERM.
        let stops_at = now + self.rng.below(200 * MILLISECOND);
        let stops_at = if self.rng.chance(1, 2) { stops_at } else { u64::MAX };
        let dies_at = now + self.rng.below(5 * MILLISECOND);
        if *action == Action::Start {
            let token = self.round(host).token.expect("it was granted the lock");
            self.check_placement(host, token);
            self.maybe_outlast_the_lease(host);
        }
        let view = self.nodes[host].process.as_ref().map(|process| read(&process.view));
        let has_causes = view.is_some_and(|view| view.machine.format() >= 3);
        let round = self.round(host);
        let name = match action {
            Action::Start if round.kind == WorkKind::Command => {
                round.guard.machine = Some(Supervisor::guard());
                round.work = Work::Ordered;
                "work started"
            }
            Action::Start => {
                round.work = Work::Until(work_ends_at);
                "work started"
            }
            Action::Terminate(_) if matches!(round.kind, WorkKind::FencedUnits(_)) => {
                // Units that ignore SIGTERM are stuck for much longer than a lease.
                round.end_work_by(stops_at);
                if round.work_runs(now) {
                    round.work = Work::Until(stops_at.min(now + 8_000 * MILLISECOND));
                }
                "work terminated"
            }
            Action::Terminate(_) | Action::Forward(_) => {
                round.end_work_by(if round.kind == WorkKind::Address { now } else { stops_at });
                "work terminated"
            }
            // Only a reset ends fenced units that have ignored SIGTERM.
            Action::Kill if matches!(round.kind, WorkKind::FencedUnits(_)) => "",
            Action::Fence => {
                round.end_work_by(dies_at);
                (round.supervisor, round.guard) = Default::default();
                "hosts fenced"
            }
            Action::Kill => {
                round.end_work_by(dies_at);
                "work killed"
            }
            Action::TakeOver => {
                round.guard.inbox.extend(round.note.map(Event::Adopted));
                round.guard.renew_at = Some(now);
                "guards took over"
            }
            Action::Decline | Action::Exit(_) | Action::Release(_) => {
                *round.process(role) = Process::default();
                if let Some(lease) = round.lease.filter(|_| !matches!(action, Action::Exit(_))) {
                    let (cause, has_failed) = (format!("{action:?}"), now >= round.sick_at);
                    let revoke = match has_causes {
                        true => Operation::RevokeWithCause { lease, by: 7, cause, has_failed },
                        false => Operation::RevokeLeases { leases: vec![lease], by: Some(7) },
                    };
                    self.request(host, role, Call::Submit(revoke));
                }
                "supervisors ended"
            }
            Action::InformGuard | Action::Report(_) => "",
        };
        if role == Role::Supervisor && matches!(action, Action::Start | Action::InformGuard) {
            self.inform_guard(host);
        }
        if matches!(action, Action::Terminate(_)) {
            self.plan_fault_before_sigkill(host, role);
        }
        if !name.is_empty() {
            self.log(|| format!("w{host} {role:?}: {action:?}"));
            *self.supervisors.counts.entry(name).or_default() += 1;
        }
    }

    /// Sometimes keeps the supervisor of new work from renewing for longer than the lease lasts.
    fn maybe_outlast_the_lease(&mut self, host: usize) {
        let (now, is_unlucky) = (self.now, self.rng.chance(1, 3));
        let round = self.round(host);
        let until = now + 2 * round.ttl.as_micros() as u64;
        match round.kind {
            _ if !is_unlucky => {}
            WorkKind::Command => round.supervisor.stopped_until = until,
            _ => round.unheard_until = until,
        }
    }

    /// A fault is most dangerous just before SIGKILL is due.
    fn plan_fault_before_sigkill(&mut self, host: usize, role: Role) {
        let (clock, now) = (self.nodes[host].clock.clone(), self.now);
        let before = self.rng.below(100 * MILLISECOND);
        let round = self.round(host);
        let machine = round.process(role).machine.as_ref();
        if let Some(due) = machine.and_then(|it| it.next_deadline(clock.boottime(now))) {
            round.fault_at = clock.truth_of_boottime(due).saturating_sub(before);
        }
    }

    fn inform_guard(&mut self, host: usize) {
        let round = self.round(host);
        round.note = round.supervisor.machine.as_ref().map(Supervisor::validity);
        if round.guard.machine.is_some() {
            round.guard.inbox.extend(round.note.map(|note| Event::TakeOverAt(note.take_over_at())));
        }
    }

    /// Requests a lease, then the lock, and from then on renews the lease.
    fn send_next_request(&mut self, host: usize, role: Role) {
        let round = &self.supervisors.rounds[&host];
        if self.now < round.unheard_until {
            return;
        }
        let Some(lease) = round.lease else {
            let (ttl, info) = (Span::from_duration(round.ttl), String::new());
            let lease = NewLease { ttl, bind: Bind::None, pid: None, uid: 7, info, process: None };
            return self.request(host, role, Call::Submit(Operation::GrantLease(lease)));
        };
        let view = self.nodes[host].process.as_ref().map(|process| read(&process.view));
        let entry =
            view.zip(round.token).and_then(|(view, it)| view.machine.place(&lock().queue, it));
        if round.token.is_none() {
            let acquire = enter(&lock(), Holder::Existing(lease), WaitPolicy::Wait);
            self.request(host, role, Call::Submit(acquire));
        }
        let holds = entry.is_some_and(|entry| entry.ahead == 0);
        self.request(host, role, Call::Keepalive { lease, holds });
    }

    fn request(&mut self, host: usize, role: Role, call: Call) {
        self.workload.last_number += 1;
        let (ticket, deadline) = (Ticket(self.workload.last_number), self.deadline(host));
        let Some(process) = &mut self.nodes[host].process else { return };
        process.waiting.insert(ticket);
        let (round_began, sent) =
            (self.round(host).began, self.nodes[host].clock.boottime(self.now));
        let holds = matches!(call, Call::Keepalive { holds: true, .. });
        self.supervisors.requests.insert(ticket, Request { round_began, role, sent, holds });
        let (idempotency, uid) = (None, None);
        let event = match call {
            Call::Keepalive { lease, .. } => replica::Event::Keepalive { ticket, lease, deadline },
            Call::Submit(operation) => {
                replica::Event::Submit { ticket, operation, idempotency, uid, deadline }
            }
        };
        self.handle(host, event);
    }

    /// Passes a response to the supervisor or guard that waits for it, if there is one.
    pub(crate) fn respond_to_supervisor(
        &mut self,
        host: usize,
        ticket: Ticket,
        result: &Result<Outcome, RequestError>,
    ) {
        let Some(request) = self.supervisors.requests.remove(&ticket) else { return };
        let may_start = self.placement_obstacle(host).is_none();
        let round = self.supervisors.rounds.get_mut(&host);
        let Some(round) = round.filter(|it| it.began == request.round_began) else { return };
        let (node, now) = (&self.nodes[host], self.now);
        let view = read(&node.process.as_ref().expect("it has responded").view);
        let promise = round.lease.and_then(|it| view.promises.promise(it, node.clock.instant(now)));
        let valid_for = promise.map_or(Duration::ZERO, |it| it.valid_for.as_duration());
        let valid_until = request.sent.plus_validity(valid_for);
        drop(view);
        let event = match result {
            &Ok(Outcome::Granted { lease, .. }) => {
                round.lease.get_or_insert(lease);
                None
            }
            &Ok(Outcome::Acquired { token, .. }) => {
                round.token = Some(token);
                None
            }
            Ok(Outcome::Done { .. }) if round.is_granted => {
                Some(Event::Lease(HoldState { condition: Condition::Held, valid_until }))
            }
            // Without any validity, the supervisor releases the lock and starts nothing.
            Ok(Outcome::Done { .. }) if request.holds && !may_start => {
                Some(Event::Granted(Validity { ttl: round.ttl, until: BootInstant::default() }))
            }
            Ok(Outcome::Done { .. }) if request.holds => {
                round.is_granted = true;
                if self.rng.chance(1, 3) {
                    round.supervisor.stopped_until =
                        now + self.rng.between(500, 4_000) * MILLISECOND;
                }
                Some(Event::Granted(Validity { ttl: round.ttl, until: valid_until }))
            }
            Ok(Outcome::Refused(_)) if round.is_granted => {
                let condition = Condition::Lost(Loss::Reported { reason: String::new() });
                Some(Event::Lease(HoldState { condition, valid_until: BootInstant::default() }))
            }
            Ok(Outcome::Refused(_)) => {
                round.supervisor = Process::default();
                None
            }
            _ => None,
        };
        round.process(request.role).inbox.extend(event);
        self.plan(0, SimEvent::Supervise(host));
    }
}
