//! Simulates two slips that must not run the work twice: a service file that is renamed on some
//! hosts, and a container without `fence` whose `ExecStop=` fails.

use std::time::Duration;

use quorumd_client::messages::VirtualIps;
use quorumd_supervisor::policy::{Contest, Obstacle, ObstacleKind, Preference};
use quorumd_supervisor::{Event, LastRun, StopRule, UnitState, WorkKind};

use super::guarantees::SECOND;
use super::{Host, Service, WORK};
use crate::cluster::Cluster;
use crate::failover::STEP;
use crate::run::{Lean, Plan};
use crate::trace::{Keep, Trace};
use crate::workload::read;

/// The other name of the service.
pub(super) const RENAMED: &str = "renamed";

impl Service {
    /// The files of both names share one of their two virtual IPs.
    pub(super) fn claim(&self) -> VirtualIps {
        let ips = if self.name == WORK { "10.0.0.1,10.0.0.2" } else { "10.0.0.2,10.0.0.3" };
        VirtualIps::parse(ips, "").filter(|_| self.has_address).unwrap_or_default()
    }
}

impl Host {
    /// Returns true if the supervisor takes a unit for stopped whose `ExecStop=` has failed.
    pub(super) fn overlooks_failed_stop(&self) -> bool {
        let shown = "Id=app.service\nActiveState=failed\nResult=exit-code\nType=oneshot\n\
                     RemainAfterExit=yes\nActiveExitTimestampMonotonic=5";
        let stop = "{ path=docker ; ignore_errors=no ; start_time=[n/a] ; stop_time=[n/a] ; \
                    pid=7 ; code=exited ; status=1 }";
        self.has_failed_stop && {
            let run = LastRun { stop: stop.to_owned(), ..LastRun::default() };
            StopRule::WithoutProcess.judge(&UnitState::read(shown)[0], &run).is_none()
        }
    }
}

impl Cluster {
    /// Returns the other name if its holder has a virtual IP of this host, as the daemon knows it.
    fn address_competitor(&self, node: usize) -> Option<&'static str> {
        let service = &self.supervisors.hosts[&node].service;
        let other = if service.name == WORK { RENAMED } else { WORK };
        let view = read(&self.nodes[node].process.as_ref()?.view);
        let holder = view.machine.holders(&self.work_lock(other).queue).pop()?;
        VirtualIps::from_value(&holder.value)?.conflict(&service.claim()).map(|_| other)
    }

    pub(super) fn address_obstacle(&self, node: usize) -> Option<Obstacle> {
        let reason = format!("{} has the address", self.address_competitor(node)?);
        Some(Obstacle { kind: ObstacleKind::Unfit, reason })
    }

    pub(super) fn contest(&self, node: usize) -> Contest {
        Contest::of(self.supervisors.hosts[&node].service.name, self.address_competitor(node))
    }

    fn until_one_host_runs(&mut self, within: u64) -> usize {
        let give_up_at = self.now + within;
        loop {
            if let Some(node) = (0..self.nodes.len()).find(|&node| self.runs_service(node)) {
                return node;
            }
            assert!(self.now < give_up_at, "seed {}: no host runs the service", self.plan.seed);
            self.run_until(self.now + STEP);
        }
    }
}

fn quiet_cluster(seed: u64) -> Cluster {
    Cluster::new(Plan::leaning(Lean::Services, seed), Trace::new(Keep::Nothing))
}

fn service(kind: WorkKind, ttl: Duration) -> Service {
    Service {
        name: WORK,
        kind,
        ttl,
        has_address: true,
        is_container: false,
        preference: Preference::default(),
        check_interval: Duration::from_secs(2),
    }
}

#[test]
fn one_of_two_services_that_start_together_gets_their_address() {
    for seed in 0..8 {
        let mut cluster = quiet_cluster(seed);
        cluster.run_until(3 * SECOND);
        for (node, name) in (0..cluster.nodes.len()).zip([WORK, RENAMED].into_iter().cycle()) {
            let file = Service { name, ..service(WorkKind::Address, Duration::from_secs(6)) };
            cluster.supervisors.files.insert(node, file);
            cluster.supervise(node);
        }

        let holder = cluster.until_one_host_runs(2 * SECOND);
        cluster.run_until(cluster.now + 3 * SECOND);
        assert!(cluster.runs_service(holder), "seed {seed}");
    }
}

#[test]
fn a_container_stays_on_its_host_until_its_failed_stop_is_completed() {
    let ttl = Duration::from_secs(6);
    let mut cluster = quiet_cluster(1);
    let container = Service { is_container: true, ..service(WorkKind::Units(Duration::ZERO), ttl) };
    let holder = cluster.start_service(container);
    let host = cluster.host(holder);
    host.must_fail_stop = true;
    host.supervisor.inbox.push(Event::Yield("it is moved".to_owned()));

    // Each step checks that no other host works, and that the lease lasts.
    cluster.run_until(cluster.now + 20 * SECOND);
    assert!(cluster.host(holder).has_failed_stop);

    let now = cluster.now;
    cluster.host(holder).end_work_by(now);
    cluster.until_one_host_runs(2 * SECOND);
}
