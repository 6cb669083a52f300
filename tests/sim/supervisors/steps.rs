//! Carries out the steps of the real policy, as `supervisor/rounds.rs` does.

use quorumd_client::CandidateState;
use quorumd_supervisor::policy::{
    Duty, Input, Observation, Obstacle, ObstacleKind, Survey, better_behind, preempting,
};
use quorumd_supervisor::{Action, Event, Supervisor};

use super::client::Client;
use super::{Process, Role};
use crate::cluster::Cluster;

impl Cluster {
    /// Carries out steps until one has to wait.
    pub(super) fn take_steps(&mut self, node: usize) {
        let now = self.now;
        let local = self.boottime(node);
        while self.host(node).supervisor.can_run(now) {
            let Some(input) = self.try_step(node) else { return };
            let host = self.host(node);
            host.step = host.rounds.next_duty(local, input);
            host.step_began = local;
            host.client.was_renewed = false;
            self.log(|| format!("w{node}: {:?}", self.supervisors.hosts[&node].step));
        }
    }

    /// Returns the result of the current step, unless the step has to wait.
    fn try_step(&mut self, node: usize) -> Option<Input> {
        let now = self.now;
        let local = self.boottime(node);
        let has_daemon = self.nodes[node].process.is_some();
        let mut obstacle = self.obstacle(node);
        if matches!(self.host(node).step, Duty::Qualify | Duty::AwaitChange(_)) {
            obstacle = obstacle.or_else(|| self.address_obstacle(node));
        }
        let host = self.host(node);

        match host.step.clone() {
            Duty::Qualify | Duty::Probe | Duty::Grant(..) if !has_daemon => {
                return Some(Input::Unavailable("no daemon".to_owned()));
            }
            Duty::Qualify => {
                host.unmet.clone_from(&obstacle);
                return Some(obstacle.map_or(Input::Qualified, Input::Unmet));
            }
            Duty::AwaitChange(_) => return (obstacle != host.unmet).then_some(Input::Done),
            Duty::Probe => {
                host.supervisor.renew_at.get_or_insert(now);
                let probed = Input::Probed(host.service.kind, host.validity());
                return host.client.was_renewed.then_some(probed);
            }
            Duty::Grant(preference, _) => {
                host.client.info = preference?.describe(None).unwrap_or_default();
                host.supervisor.renew_at.get_or_insert(now);
                return host.client.lease.map(|_| Input::Granted);
            }
            Duty::Enter => {
                host.client.wants_lock = true;
                host.supervisor.renew_at = Some(now);
            }
            Duty::AwaitTurn if host.client.is_held => return Some(Input::Acquired),
            Duty::AwaitTurn if obstacle.is_some() => return Some(Input::Declined),
            Duty::AwaitTurn => return self.await_turn(node),
            Duty::Survey => {
                return Some(self.survey(node).map_or(Input::Declined, Input::Surveyed));
            }
            Duty::List(CandidateState::Starting, _) => self.maybe_pause_before_start(node),
            Duty::Start => return Some(self.start_unless_late(node)),
            Duty::Supervise(tenure) => {
                if let Some(outcome) = host.outcome.take() {
                    return Some(Input::Ended(outcome, host.own_end.take(), tenure));
                }
                self.follow_tenure(node, obstacle);
                return None;
            }
            Duty::Release(cause) => {
                host.supervisor = Process::new(Supervisor::new(host.service.kind));
                host.note = None;
                self.revoke_work_lease(node, Role::Supervisor, cause);
                self.forget_requests(node);
                self.host(node).client = Client::default();
            }
            Duty::HandsOff => return None,
            Duty::List(..) | Duty::Say(_) => {}
            Duty::ListFailure(_) => self.count_supervised("work failed"),
            Duty::Sleep(pause) => return (local >= host.step_began + pause).then_some(Input::Done),
            Duty::Exit(_) | Duty::Fail => {
                host.supervisor = Process::default();
                return None;
            }
        }
        Some(Input::Done)
    }

    /// Returns the first requirement that a host does not meet, as far as it knows.
    fn obstacle(&self, node: usize) -> Option<Obstacle> {
        let host = &self.supervisors.hosts[&node];
        let (kind, reason) = if let Some(reason) = self.placement_obstacle(node) {
            (ObstacleKind::Drained, reason)
        } else if self.now >= host.sick_at && !host.service.kind.is_units() {
            (ObstacleKind::Unfit, "the check fails".to_owned())
        } else if self.now < host.no_carrier_until {
            (ObstacleKind::NoCarrier, "no carrier".to_owned())
        } else {
            return None;
        };
        Some(Obstacle { kind, reason })
    }

    fn await_turn(&mut self, node: usize) -> Option<Input> {
        let (entries, own) = self.queue_entries(node)?;
        self.notice_turn(node);
        better_behind(&entries, own).map(|_| Input::Declined)
    }

    /// Returns `None` if the daemon is away, or has restarted with a state from before the lock.
    fn survey(&self, node: usize) -> Option<Survey> {
        let (entries, own) = self.queue_entries(node)?;
        entries.holders.iter().any(|holder| holder.lease == own).then(|| Survey {
            has_obstacle: self.obstacle(node).is_some(),
            is_outranked: better_behind(&entries, own).is_some(),
            was_moved_here: false,
            contest: self.contest(node),
        })
    }

    fn start_unless_late(&mut self, node: usize) -> Input {
        let local = self.boottime(node);
        let host = self.host(node);
        let mut machine = Supervisor::new(host.service.kind);
        machine.handle(local, Event::Granted(host.validity()));
        if machine.poll(local) != [Action::Start] {
            return Input::TooLate;
        }

        host.supervisor.machine = Some(machine);
        self.start_work(node);
        Input::Started
    }

    /// Tells the tenure what the holder sees, and stops the work when the tenure says so.
    fn follow_tenure(&mut self, node: usize, obstacle: Option<Obstacle>) {
        let local = self.boottime(node);
        let entries = self.queue_entries(node);
        let host = self.host(node);
        let lease = Observation::Lease(host.service.kind, host.validity());
        let Duty::Supervise(tenure) = &mut host.step else { return };

        tenure.observe(local, lease);
        tenure.observe(local, obstacle.map_or(Observation::CarrierReturned, Observation::Unmet));
        if entries.is_some_and(|(entries, own)| preempting(&entries, own).is_some()) {
            tenure.observe(local, Observation::Preempted(None));
        }
        if let (Some(cause), Some(machine)) = (tenure.poll(local), &mut host.supervisor.machine) {
            machine.handle(local, Event::Yield(cause.text.clone()));
        }
    }
}
