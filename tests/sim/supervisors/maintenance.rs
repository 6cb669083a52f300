//! Simulates an operator who runs `unmanage` and `manage` at random, while hosts are partitioned,
//! lose power, and lose their daemons and supervisors. The real policy decides each action.
//!
//! As in every run, no work may outlive its lease. Besides, no supervisor may stop a service that
//! is confirmed as unmanaged, and the service must run after the maintenance and the faults.

use std::time::Duration;

use quorumd_base::{LeaseId, Maintenance, Stage, StageChange};
use quorumd_engine::state::{ManageRequest, Operation};
use quorumd_supervisor::policy::maintenance::{Action, Mode, next};
use quorumd_supervisor::policy::{Duty, Input, Preference};
use quorumd_supervisor::{Event, Supervisor, WorkKind};

use super::client::Client;
use super::guarantees::SECOND;
use super::{MAINTENANCE_SEEDS, MILLISECOND, NEVER, Process, Role, Service, TICK, WORK};
use crate::cluster::{Cluster, SimEvent};
use crate::many;
use crate::run::{Lean, Plan};

/// What survives a reboot, and how the host reads the record.
#[derive(Debug, Default)]
pub(super) struct Marker {
    lease: Option<LeaseId>,
    is_hands_off: bool,
    /// The response to a read that is on its way, so that each action rests on an older state.
    response: Option<Response>,
    isolated_until: u64,
}

#[derive(Debug)]
struct Response(Option<Maintenance>);

impl Cluster {
    pub(crate) fn maintain_service(&mut self) {
        self.supervisors.markers =
            (0..self.nodes.len()).map(|it| (it, Marker::default())).collect();
        let stop_time = Duration::from_millis(500);
        let kinds = [WorkKind::Units(stop_time), WorkKind::FencedUnits(stop_time)];
        let mut holder = self.start_service(Service {
            name: WORK,
            is_container: false,
            kind: kinds[self.plan.seed as usize % 2],
            ttl: Duration::from_secs(4),
            has_address: true,
            preference: Preference::default(),
            check_interval: Duration::from_secs(1),
        });

        for _ in 0..10 {
            holder = (0..self.nodes.len()).find(|&it| self.runs_service(it)).unwrap_or(holder);
            let step =
                if self.rng.chance(1, 2) { StageChange::Unmanage } else { StageChange::Manage };
            self.operate(step);

            // The fault comes in the middle of the change.
            let pause = self.rng.below(200 * MILLISECOND);
            self.watch_unmanaged_work(pause);
            self.disturb_maintenance(holder);
            let pause = self.rng.below(4 * SECOND);
            self.watch_unmanaged_work(pause);
        }

        let deadline = self.now + 60 * SECOND;
        while self.record().is_some() || !(0..self.nodes.len()).any(|it| self.runs_service(it)) {
            crate::ensure!(self.now < deadline, "recovered", "no host serves: {:?}", self.record());
            self.operate(StageChange::Manage);
            self.watch_unmanaged_work(SECOND);
        }
    }

    fn record(&self) -> Option<Maintenance> {
        self.oracle.truth.machine().maintenance(WORK.as_bytes())
    }

    fn marker(&mut self, node: usize) -> &mut Marker {
        self.supervisors.markers.get_mut(&node).expect("every host has one")
    }

    /// Runs a command on any host. `--force` is used only where the holder has lost its power.
    fn operate(&mut self, mut step: StageChange) {
        let record = self.record();
        if let Some(Maintenance { stage: Stage::Resuming, lease, .. }) = record {
            let is_off = self.supervisors.hosts.values().all(|host| host.work_lease != lease);
            if step == StageChange::Manage && (lease.is_none() || is_off) {
                step = StageChange::Force;
            }
        }
        let node = self.rng.below(self.nodes.len() as u64) as usize;
        self.submit_step(node, step, record);
    }

    fn submit_step(&mut self, node: usize, step: StageChange, record: Option<Maintenance>) {
        let if_revision = record.map(|record| record.revision);
        let request =
            ManageRequest { name: WORK.into(), step, if_revision, by: 7, note: String::new() };
        self.submit_as_operator(node, Operation::Manage(request));
    }

    fn disturb_maintenance(&mut self, holder: usize) {
        let now = self.now;
        let any = self.rng.below(self.nodes.len() as u64) as usize;
        let node = if self.rng.chance(2, 3) { holder } else { any };
        let lasts = self.rng.between(SECOND, 7 * SECOND);
        let fault = self.rng.below(8);
        self.log(|| format!("w{node}: fault {fault} during maintenance, for {lasts} us"));

        match (fault, self.supervisors.hosts.get_mut(&node)) {
            // The successor of a supervisor with its hands off gets the same state from disk.
            (0, Some(host)) if !matches!(host.step, Duty::HandsOff) => host.kill_supervisor(now),
            (1 | 2, _) if self.nodes[node].process.is_some() => {
                self.crash(node);
                self.plan(lasts, SimEvent::Start(node));
            }
            (3 | 4, _) if self.supervisors.markers[&node].isolated_until < now => {
                self.marker(node).isolated_until = now + lasts;
                self.isolate_for(node, lasts);
            }
            _ => {}
        }
        self.plan(0, SimEvent::Supervise(node));
    }

    /// Lets time pass, in which nothing may be left that could stop confirmed work.
    fn watch_unmanaged_work(&mut self, time: u64) {
        let end = self.now + time;
        while self.now < end {
            self.run_until(end.min(self.now + TICK));
            let Some(Maintenance { stage: Stage::Confirmed, lease, .. }) = self.record() else {
                continue;
            };
            for host in self.supervisors.hosts.values().filter(|it| it.work_runs(self.now)) {
                let is_left_alone = host.work_lease == lease
                    && !host.has_work()
                    && host.guard.machine.is_none()
                    && host.address_expires_at == NEVER;
                crate::ensure!(is_left_alone, "unmanaged_left_alone", "{host:?}");
            }
        }
    }

    /// Carries out the next action, as `supervisor/management/mod.rs` does.
    pub(super) fn follow_maintenance(&mut self, node: usize) {
        let now = self.now;
        let Some(marker) = self.supervisors.markers.get_mut(&node) else { return };
        let response = marker.response.take();
        let Marker { lease: owned, is_hands_off, isolated_until, .. } = *marker;
        let host = self.host(node);
        if !host.supervisor.can_run(now) {
            return;
        }
        if is_hands_off && !matches!(host.step, Duty::HandsOff) {
            return self.take_hands_off(node);
        }

        let mode = match (host.client.lease, is_hands_off) {
            (Some(_), true) => Mode::LeftRunning,
            (None, true) => Mode::HandsOff,
            (Some(lease), false) if host.has_work() => Mode::Running(lease),
            (_, false) => Mode::Waiting,
        };
        if now < isolated_until || self.nodes[node].process.is_none() {
            return;
        }
        let Some(Response(record)) = response else {
            self.marker(node).response = Some(Response(self.record()));
            return;
        };

        match next(mode, owned, record.as_ref()) {
            Action::Wait => {}
            Action::Own(lease) => self.marker(node).lease = lease,
            Action::Submit(step) => self.submit_step(node, step, record),
            Action::Leave => self.take_hands_off(node),
            Action::Adopt => self.adopt_work(node),
            Action::Clear => {
                self.forget_requests(node);
                self.host(node).end_work_by(now);
                self.host(node).client = Client::default();
                self.continue_rounds(node, Input::Done);
            }
        }
    }

    fn take_hands_off(&mut self, node: usize) {
        if !self.host(node).has_work() {
            self.revoke_work_lease(node, Role::Supervisor, None);
            self.host(node).client = Client::default();
        }
        self.forget_requests(node);

        let host = self.host(node);
        host.note = None;
        host.lifecycle = None;
        host.own_end = None;
        host.address_expires_at = NEVER;
        host.address_renew_at = NEVER;
        self.continue_rounds(node, Input::Unmanaged);
    }

    /// Renews the pinned lease, and supervises the work once the lease deadline allows that.
    fn adopt_work(&mut self, node: usize) {
        let now = self.now;
        let local = self.boottime(node);
        let host = self.host(node);
        let validity = host.validity();
        let mut probe = Supervisor::new(host.service.kind);
        probe.handle(local, Event::Granted(validity));
        if !host.client.was_renewed || probe.poll(local) != [quorumd_supervisor::Action::Start] {
            return self.send_next_request(node, Role::Supervisor);
        }

        self.continue_rounds(node, Input::Adopted { was_moved_here: false });
        self.count_supervised("work adopted");
        let host = self.host(node);
        host.supervisor.machine.as_mut().expect("it runs").handle(local, Event::Adopted(validity));
        host.supervisor.renew_at = Some(now);
        host.address_renew_at = now;
        host.watch_units();
        host.inform_guard();
    }

    fn continue_rounds(&mut self, node: usize, input: Input) {
        self.log(|| format!("w{node}: {input:?} in maintenance"));
        self.marker(node).is_hands_off = matches!(input, Input::Unmanaged);

        let local = self.boottime(node);
        let host = self.host(node);
        host.supervisor = Process::new(Supervisor::new(host.service.kind));
        host.client.was_renewed = false;
        host.step = host.rounds.next_duty(local, input);
        host.step_began = local;
    }
}

#[test]
fn an_unmanaged_service_neither_runs_twice_nor_stays_down() {
    for seed in MAINTENANCE_SEEDS.take(6) {
        many::run_plan(&Plan::leaning(Lean::Services, seed)).unwrap_or_else(|it| many::fail(it));
    }
}
