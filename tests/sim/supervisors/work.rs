//! Simulates the work, and carries out what the real [`Supervisor`] and [`Lifecycle`] decide.

use std::time::Duration;

use quorumd_supervisor::{
    Action, CheckPolicy, Event, Lifecycle, Renewal, Supervisor, UnitAction, UnitState, WorkKind,
};

use super::{Host, MILLISECOND, NEVER, Process, Role, Work};
use crate::cluster::Cluster;

/// The default of `failures` in a service file.
pub(super) const CHECK_FAILURES: u64 = 3;

impl Host {
    /// Returns what a process finds out about the other one and about the work.
    fn observations(&self, role: Role, now: u64) -> Vec<Event> {
        let has_guard = self.guard.machine.is_some();
        let has_ended = match self.work {
            Work::NotStarted => false,
            Work::Ordered => !has_guard,
            Work::Until(end) => {
                (now >= end || self.overlooks_failed_stop()) && self.lifecycle.is_none()
            }
        };

        // The supervisor of a command waits for the exit of its guard.
        let mut events = Vec::new();
        if has_ended && (role == Role::Guard || !has_guard) {
            let has_succeeded = self.is_stopping && self.service.kind != WorkKind::Command;
            events.push(Event::WorkEnded(u8::from(!has_succeeded)));
        }

        if role == Role::Guard && self.supervisor.machine.is_none() {
            events.push(Event::SupervisorEnded);
        } else if role == Role::Guard && now < self.supervisor.stopped_until {
            events.push(Event::SupervisorStopped);
        }
        events
    }

    pub(super) fn watch_units(&mut self) {
        let interval = self.service.check_interval;
        let check = CheckPolicy { interval, failures: CHECK_FAILURES, grace: Duration::ZERO };
        let units = vec!["app.service".to_owned()];
        self.lifecycle = Some(Lifecycle::new(units, Some(check)));
    }

    pub(super) fn inform_guard(&mut self) {
        let note = self.supervisor.machine.as_ref().map(Supervisor::validity);
        let is_new = std::mem::replace(&mut self.note, note) != note;
        if is_new && self.guard.machine.is_some() {
            self.guard.inbox.extend(self.note.map(|note| Event::TakeOverAt(note.take_over_at())));
        }
    }
}

impl Cluster {
    pub(super) fn start_work(&mut self, node: usize) {
        let token = self.host(node).client.token.expect("it was granted the lock");
        self.check_placement(node, token);
        self.count_supervised("work started");

        let now = self.now;
        let end = self.natural_end();
        let host = self.host(node);
        host.work = Work::Until(end);
        host.work_lease = host.client.lease;
        host.is_stopping = false;
        host.has_failed_stop = false;
        host.address_expires_at = now;
        host.address_renew_at = if host.service.has_address { now } else { NEVER };

        if host.service.kind == WorkKind::Command {
            host.guard = Process::new(Supervisor::guard());
            host.work = Work::Ordered;
        } else if host.service.kind.is_units() {
            host.watch_units();
        }
        host.inform_guard();
        self.maybe_outlast_the_lease(node);
    }

    /// Draws when work that starts now ends by itself.
    fn natural_end(&mut self) -> u64 {
        if self.plan.is_quiet() {
            return NEVER;
        }
        self.now + self.rng.between(300, 6_000) * MILLISECOND
    }

    pub(super) fn run_process(&mut self, node: usize, role: Role) {
        let now = self.now;
        let local = self.boottime(node);
        let process = self.host(node).process(role);
        if !process.can_run(now) {
            return;
        }
        if process.renew_at.is_some_and(|at| at <= now) {
            let next = local + self.host(node).service.ttl / 10;
            let next = self.nodes[node].clock.truth_of_boottime(next);
            self.host(node).process(role).renew_at = Some(next);
            self.send_next_request(node, role);
        }
        if role == Role::Supervisor {
            self.renew_address(node);
            self.run_lifecycle(node);
        }

        let host = self.host(node);
        let observations = host.observations(role, now);
        let process = host.process(role);
        let machine = process.machine.as_mut().expect("it can run");
        for event in process.inbox.drain(..).chain(observations) {
            machine.handle(local, event);
        }
        let is_too_late = machine.must_take_over(local);
        let actions = machine.poll(local);

        if role == Role::Guard && host.work == Work::Ordered {
            let end = if is_too_late { now } else { self.natural_end() };
            self.host(node).work = Work::Until(end);
        }
        for action in actions {
            self.carry_out(node, role, &action);
        }
    }

    /// Gives the address a new lifetime, at whose very end the kernel removes it.
    fn renew_address(&mut self, node: usize) {
        let now = self.now;
        let clock = self.nodes[node].clock.clone();
        let local = clock.boottime(now);
        let host = self.host(node);
        if host.work_runs(now)
            && now >= host.address_renew_at
            && let Some(renewal) = Renewal::within(host.client.valid_until.since(local))
        {
            let lifetime = Duration::from_secs(renewal.seconds.into());
            host.address_expires_at = clock.truth_of_boottime(local + lifetime);
            host.address_renew_at = clock.truth_of_boottime(local + renewal.again_after);
        }
    }

    /// Plays systemd and the check. systemd sends no events, which is the slowest case.
    fn run_lifecycle(&mut self, node: usize) {
        let now = self.now;
        let local = self.boottime(node);
        let is_unlucky = self.is_unlucky(10);
        let host = self.host(node);
        let runs = host.work_runs(now);

        while let Some(lifecycle) = &mut host.lifecycle {
            match lifecycle.step(local) {
                UnitAction::Start(_) => lifecycle.started(Ok(())),
                UnitAction::Check if is_unlucky || now >= host.sick_at => {
                    lifecycle.checked(Err("the check fails".to_owned()));
                }
                UnitAction::Check => lifecycle.checked(Ok(())),
                UnitAction::Look => {
                    let shown = match runs {
                        true => "Id=app.service\nActiveState=active\nResult=success",
                        false => "Id=app.service\nActiveState=failed\nResult=exit-code",
                    };
                    lifecycle.observe(local, Some(&UnitState::read(shown)));
                }
                UnitAction::Wait(_) => return,
                UnitAction::End(cause) => {
                    host.own_end = Some(cause);
                    return self.terminate_work(node);
                }
            }
        }
    }

    fn terminate_work(&mut self, node: usize) {
        let now = self.now;
        let stops_at = now + self.rng.below(200 * MILLISECOND);
        let ignores_signal = self.is_unlucky(2) || self.host(node).must_fail_stop;
        let host = self.host(node);
        host.lifecycle = None;
        let was_stopping = std::mem::replace(&mut host.is_stopping, true);

        match host.service.kind {
            _ if was_stopping => {}
            WorkKind::Address => host.end_work_by(now),
            _ if !ignores_signal => host.end_work_by(stops_at),
            // These units are stuck for much longer than a lease.
            WorkKind::FencedUnits(_) if host.work_runs(now) => {
                host.work = Work::Until(now + 8_000 * MILLISECOND);
            }
            // An operator completes the stop, at the latest when SIGKILL would be due.
            _ if host.service.is_container => {
                host.has_failed_stop = true;
                self.count_supervised("stops failed");
            }
            _ => {}
        }
    }

    fn carry_out(&mut self, node: usize, role: Role, action: &Action) {
        let now = self.now;
        let dies_at = now + self.rng.below(5 * MILLISECOND);
        let host = self.host(node);
        let name = match action {
            Action::Terminate(_) | Action::Forward(_) => {
                self.terminate_work(node);
                self.plan_fault_before_sigkill(node, role);
                "work terminated"
            }
            // Only a reset ends fenced units that have ignored SIGTERM.
            Action::Kill if matches!(host.service.kind, WorkKind::FencedUnits(_)) => return,
            Action::Kill => {
                host.end_work_by(dies_at);
                "work killed"
            }
            Action::Fence => {
                host.end_work_by(dies_at);
                (host.supervisor, host.guard) = Default::default();
                "hosts fenced"
            }
            Action::TakeOver => {
                host.guard.inbox.extend(host.note.map(Event::Adopted));
                host.guard.renew_at = Some(now);
                "guards took over"
            }
            Action::Release(outcome) if role == Role::Supervisor => {
                host.outcome = Some(*outcome);
                "rounds ended"
            }
            Action::Release(_) | Action::Exit(_) => {
                host.guard = Process::default();
                if let Action::Release(_) = action {
                    self.revoke_work_lease(node, role, None);
                }
                "guards ended"
            }
            Action::InformGuard if role == Role::Supervisor => return host.inform_guard(),
            Action::InformGuard | Action::Report(_) => return,
            Action::Start | Action::Decline => unreachable!("the work has started"),
        };
        self.log(|| format!("w{node} {role:?}: {action:?}"));
        self.count_supervised(name);
    }
}
