//! Simulates work that runs under a lock on each host: a command with its guard, a unit or an
//! address. The real policies decide, on a clock that NTP slews: [`Rounds`] in `steps.rs`, and
//! [`Supervisor`] and [`Lifecycle`] in `work.rs`. `client.rs` sends their requests.
//!
//! No work may run after its lease has ended, under the random faults of `faults.rs` and of the
//! cluster. `guarantees.rs` checks that the work does run during a single fault,
//! `maintenance.rs` adds `unmanage` and `manage`, and `slips.rs` renamed files and failed stops.

mod client;
mod faults;
mod guarantees;
mod maintenance;
mod slips;
mod steps;
mod work;

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use quorumd_base::LeaseId;
use quorumd_client::{BootInstant, StopCause};
use quorumd_engine::replica::Ticket;
use quorumd_supervisor::policy::{Duty, Input, Obstacle, Preference, Restart, Rounds, Settings};
use quorumd_supervisor::{Event, Lifecycle, Outcome, Supervisor, Validity, WorkKind};

use self::client::{Client, Request};
use crate::cluster::{Cluster, SimEvent};

/// These of every 101 seeds for services have an operator who unmanages them. The period is prime,
/// so the other seeds still combine every fault with every kind of work.
pub const MAINTENANCE_SEEDS: Range<u64> = 24..44;

const MILLISECOND: u64 = 1_000;
/// The name of the lock or election.
const WORK: &str = "work";
const NEVER: u64 = u64::MAX;
/// How often a supervisor looks at the state of its daemon, in place of watches.
const TICK: u64 = 20 * MILLISECOND;

/// The candidates of all hosts.
#[derive(Debug, Default)]
pub struct Supervisors {
    hosts: BTreeMap<usize, Host>,
    requests: BTreeMap<Ticket, Request>,
    /// The service file of each host in a quiet run. Other runs draw one for each supervisor.
    files: BTreeMap<usize, Service>,
    /// What each host stores about `unmanage`. Empty in runs without maintenance.
    markers: BTreeMap<usize, maintenance::Marker>,
    /// How often each action was carried out.
    pub counts: BTreeMap<&'static str, u64>,
}

#[derive(Clone, Copy, Debug)]
struct Service {
    /// The name of its lock or election.
    name: &'static str,
    kind: WorkKind,
    ttl: Duration,
    has_address: bool,
    /// True if the work runs outside its unit, and the file has no `fence`.
    is_container: bool,
    preference: Preference,
    check_interval: Duration,
}

/// One supervisor process with its guard and its work. All plain numbers are true times.
#[derive(Debug)]
struct Host {
    service: Service,
    rounds: Rounds,
    step: Duty,
    step_began: BootInstant,
    /// The requirement for whose change the supervisor waits.
    unmet: Option<Obstacle>,
    client: Client,
    supervisor: Process,
    guard: Process,
    /// What the supervisor has last told its guard.
    note: Option<Validity>,

    work: Work,
    /// The lease under which the work was started.
    work_lease: Option<LeaseId>,
    /// Present while units run and nobody stops them.
    lifecycle: Option<Lifecycle>,
    own_end: Option<StopCause>,
    outcome: Option<Outcome>,
    is_stopping: bool,
    must_fail_stop: bool,
    /// True if systemd counts the unit of a container as stopped, although it may still run.
    has_failed_stop: bool,
    address_expires_at: u64,
    address_renew_at: u64,

    /// The time from which the check always fails.
    sick_at: u64,
    no_carrier_until: u64,
    /// Until this time, the processes cannot reach their daemon.
    unheard_until: u64,
    fault_at: u64,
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
    /// When the process sends its next request. `None`: it wants no lease.
    renew_at: Option<u64>,
}

impl Process {
    fn new(machine: Supervisor) -> Self {
        Self { machine: Some(machine), ..Self::default() }
    }

    fn can_run(&self, now: u64) -> bool {
        self.machine.is_some() && now >= self.stopped_until
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Work {
    NotStarted,
    /// The guard will start the command when it runs.
    Ordered,
    /// The work runs until this true time, unless a signal ends it earlier.
    Until(u64),
}

impl Host {
    fn new(service: Service, now: BootInstant) -> Self {
        let mut rounds = Rounds::new(Settings {
            restart: match service.kind {
                WorkKind::Address => Restart::AtOnce,
                WorkKind::Command => Restart::OnFailure,
                _ => Restart::WithBackoff { grace: Duration::ZERO },
            },
            preference: Some(service.preference),
            wait: None,
            has_addresses: service.has_address,
        });

        Self {
            service,
            step: rounds.next_duty(now, Input::Done),
            rounds,
            step_began: now,
            unmet: None,
            client: Client::default(),
            supervisor: Process::new(Supervisor::new(service.kind)),
            guard: Process::default(),
            note: None,
            work: Work::NotStarted,
            work_lease: None,
            lifecycle: None,
            own_end: None,
            outcome: None,
            is_stopping: false,
            must_fail_stop: false,
            has_failed_stop: false,
            address_expires_at: 0,
            address_renew_at: NEVER,
            sick_at: NEVER,
            no_carrier_until: 0,
            unheard_until: 0,
            fault_at: NEVER,
            watchdog_at: NEVER,
            wake_at: 0,
        }
    }

    fn process(&mut self, role: Role) -> &mut Process {
        match role {
            Role::Supervisor => &mut self.supervisor,
            Role::Guard => &mut self.guard,
        }
    }

    /// Returns true from the start of the work until the supervisor has seen its end.
    fn has_work(&self) -> bool {
        matches!(self.step, Duty::Supervise(_))
    }

    fn work_runs(&self, now: u64) -> bool {
        matches!(self.work, Work::Until(end) if now < end)
    }

    fn end_work_by(&mut self, time: u64) {
        if let Work::Until(end) = &mut self.work {
            *end = time.min(*end);
        }
    }

    fn validity(&self) -> Validity {
        Validity { ttl: self.service.ttl, until: self.client.valid_until }
    }
}

impl Cluster {
    fn host(&mut self, node: usize) -> &mut Host {
        self.supervisors.hosts.get_mut(&node).expect("this host has a supervisor")
    }

    fn boottime(&self, node: usize) -> BootInstant {
        self.nodes[node].clock.boottime(self.now)
    }

    fn count_supervised(&mut self, name: &'static str) {
        *self.supervisors.counts.entry(name).or_default() += 1;
    }

    /// Checks that no work runs whose lease has ended, and that no two hosts work.
    pub(crate) fn check_supervised_work(&self) {
        let hosts = self.supervisors.hosts.iter();
        let mut working = hosts.filter(|(_, host)| host.work_runs(self.now));
        let Some((node, host)) = working.next() else { return };

        let has_ended = host.work_lease.is_some_and(|lease| self.oracle.has_ended(lease));
        crate::ensure!(!has_ended, "work_within_lease", "host {node} still works: {host:?}");
        let other = working.next();
        crate::ensure!(other.is_none(), "work_within_lease", "{host:?} beside {other:?}");
    }

    /// Ends all processes of a host that loses power.
    pub(crate) fn end_supervised_work(&mut self, node: usize) {
        if self.supervisors.hosts.remove(&node).is_some() {
            self.forget_requests(node);
            self.plan(100 * MILLISECOND, SimEvent::Supervise(node));
        }
    }

    /// Lets the processes of a host run, and plans their next turn.
    pub(crate) fn supervise(&mut self, node: usize) {
        let now = self.now;
        let is_over = self.workload.is_stopped && !self.plan.is_quiet();
        if !self.supervisors.hosts.contains_key(&node) {
            let host = match self.supervisors.files.get(&node) {
                Some(service) => Host::new(*service, self.boottime(node)),
                None if is_over => return,
                None => self.random_host(node),
            };
            self.supervisors.hosts.insert(node, host);
        }

        let host = self.host(node);
        if now >= host.watchdog_at || (is_over && !host.has_work()) {
            host.kill_supervisor(now);
        }
        self.follow_maintenance(node);
        for role in [Role::Supervisor, Role::Guard, Role::Supervisor] {
            self.run_process(node, role);
            self.take_steps(node);
        }
        if now >= self.host(node).fault_at {
            self.disturb(node);
            self.plan(0, SimEvent::Supervise(node));
        }

        let host = self.host(node);
        let has_process = host.supervisor.machine.is_some() || host.guard.machine.is_some();
        if has_process || host.work_runs(now) {
            self.plan_next_turn(node);
        } else {
            self.end_supervised_work(node);
        }
    }

    fn plan_next_turn(&mut self, node: usize) {
        let now = self.now;
        let host = &self.supervisors.hosts[&node];
        let clock = &self.nodes[node].clock;

        let mut next = (now + 1).next_multiple_of(TICK).min(host.fault_at).min(host.watchdog_at);
        for process in [&host.supervisor, &host.guard] {
            let Some(machine) = &process.machine else { continue };
            let deadline = machine.next_deadline(clock.boottime(now));
            let deadline = deadline.map(|at| clock.truth_of_boottime(at));
            let inbox = (!process.inbox.is_empty()).then_some(now);
            for time in [deadline, process.renew_at, inbox].into_iter().flatten() {
                next = next.min(time.max(process.stopped_until));
            }
        }
        let work_end = if let Work::Until(end) = host.work { end } else { NEVER };
        let later = [work_end, host.address_renew_at].into_iter().filter(|&time| time > now);
        let next = later.fold(next, u64::min).max(now + 1);

        if host.wake_at <= now || next < host.wake_at {
            self.host(node).wake_at = next;
            self.plan(next - now, SimEvent::Supervise(node));
        }
    }
}
