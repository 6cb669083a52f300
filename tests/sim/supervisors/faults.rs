//! Draws random services and their faults. Checks fail, links lose their carrier, and operators
//! move the work. Supervisors and guards are killed and stopped, but never both at once.

use std::time::Duration;

use quorumd_supervisor::policy::Preference;
use quorumd_supervisor::{Event, Supervisor, WorkKind};
use rustix::process::Signal;

use super::slips::RENAMED;
use super::{Host, MILLISECOND, NEVER, Process, Role, Service, WORK};
use crate::cluster::Cluster;

impl Host {
    /// systemd starts the guard of a unit when its supervisor has ended.
    pub(super) fn kill_supervisor(&mut self, now: u64) {
        let was_alive = std::mem::take(&mut self.supervisor).machine.is_some();
        if was_alive
            && self.service.kind.is_units()
            && let Some(note) = self.note
        {
            self.guard = Process::new(Supervisor::new(self.service.kind));
            self.guard.inbox.push(Event::Adopted(note));
            self.guard.renew_at = Some(now);
        }
        self.lifecycle = None;
        self.watchdog_at = NEVER;
    }
}

impl Cluster {
    /// Returns true once in so many calls, but never in a quiet run.
    pub(super) fn is_unlucky(&mut self, once_in: u64) -> bool {
        !self.plan.is_quiet() && self.rng.chance(1, once_in)
    }

    pub(super) fn random_host(&mut self, node: usize) -> Host {
        let stop_time = Duration::from_millis(self.rng.below(2_000));
        // In these runs, the file has a new name on some hosts, and only its address excludes them.
        let is_renamed = self.plan.seed % 4 == 3;
        let name = if is_renamed && self.rng.chance(1, 2) { RENAMED } else { WORK };
        let kind = match self.rng.below(6) {
            0 => WorkKind::Address,
            1 => WorkKind::FencedUnits(stop_time),
            2 | 3 => WorkKind::Units(stop_time),
            _ if is_renamed => WorkKind::Address,
            _ => WorkKind::Command,
        };

        // Leases are as short as possible, so that many of them expire.
        let has_address = is_renamed || kind == WorkKind::Address;
        let ttl = if has_address { 2_800 } else { self.rng.between(1_000, 2_500) };
        let ttl = Duration::from_millis(ttl);
        let priority = self.rng.chance(1, 6).into();
        let preference = Preference { priority, preempts: self.rng.chance(1, 2) };
        let is_container = kind == WorkKind::Units(stop_time) && stop_time.as_millis() % 2 == 1;
        let check_interval = ttl / 10;
        let service =
            Service { name, kind, ttl, has_address, is_container, preference, check_interval };

        Host {
            sick_at: self.now + self.rng.below(20_000 * MILLISECOND),
            fault_at: self.now + self.rng.below(2_000 * MILLISECOND),
            ..Host::new(service, self.boottime(node))
        }
    }

    /// Kills, stops or signals a process, as long as the other one can run.
    pub(super) fn disturb(&mut self, node: usize) {
        if self.rng.chance(1, 8) && !self.workload.is_stopped {
            self.order_placement();
        }

        let now = self.now;
        let fault = self.rng.below(8);
        let until = now + self.rng.below(3_000 * MILLISECOND);
        self.host(node).fault_at = now + self.rng.below(2_000 * MILLISECOND);

        let host = self.host(node);
        let can_run = host.supervisor.can_run(now);
        let is_guarded = host.guard.can_run(now) || !host.has_work();
        let is_unit = host.service.kind.is_units();
        match fault {
            0 if is_guarded || is_unit => host.kill_supervisor(now),
            1..=3 if can_run && (is_guarded || is_unit) => self.stop_supervisor(node, until),
            4 if can_run => host.guard = Process::default(),
            5 if can_run && host.guard.can_run(now) => host.guard.stopped_until = until,
            6 if host.has_work() => host.supervisor.inbox.push(Event::Signal(Signal::TERM)),
            7 if host.has_work() => host.no_carrier_until = until,
            _ => return,
        }
        self.log(|| format!("w{node}: fault {fault}, a stop lasts until {until}"));
    }

    /// Stops a supervisor. If it runs units, systemd kills it when its watchdog fires.
    pub(super) fn stop_supervisor(&mut self, node: usize, until: u64) {
        let clock = self.nodes[node].clock.clone();
        let local = self.boottime(node);
        let host = self.host(node);
        host.supervisor.stopped_until = until;

        let kind = host.service.kind;
        if kind.is_units()
            && let Some(note) = host.note
        {
            let limit = note.watchdog_limit(kind, note.ttl / 10, local);
            let fires_at = clock.truth_of_boottime(local + limit);
            host.watchdog_at = if fires_at < until { fires_at } else { NEVER };
        }
    }

    pub(super) fn maybe_pause_before_start(&mut self, node: usize) {
        if self.is_unlucky(3) {
            let until = self.now + self.rng.between(500, 4_000) * MILLISECOND;
            self.stop_supervisor(node, until);
            // The supervisor must live to find out that it is late.
            self.host(node).fault_at = until + MILLISECOND;
        }
    }

    /// Sometimes keeps the supervisor of new work from renewing for longer than the lease lasts.
    pub(super) fn maybe_outlast_the_lease(&mut self, node: usize) {
        if !self.is_unlucky(3) {
            return;
        }
        let now = self.now;
        let host = self.host(node);
        let until = now + 2 * host.service.ttl.as_micros() as u64;
        match host.service.kind {
            WorkKind::Command => host.supervisor.stopped_until = until,
            _ => host.unheard_until = until,
        }
    }

    /// A fault is most dangerous just before SIGKILL is due.
    pub(super) fn plan_fault_before_sigkill(&mut self, node: usize, role: Role) {
        if self.plan.is_quiet() {
            return;
        }
        let local = self.boottime(node);
        let machine = self.host(node).process(role).machine.as_ref();
        if let Some(due) = machine.and_then(|machine| machine.next_deadline(local)) {
            let due = self.nodes[node].clock.truth_of_boottime(due);
            self.host(node).fault_at = due.saturating_sub(self.rng.below(100 * MILLISECOND));
        }
    }
}
