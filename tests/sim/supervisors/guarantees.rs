//! Checks *Undisturbed* and *Recovered or reported* of `docs/reference/guarantees.md` for services,
//! under their assumptions: one fault, default timings, round trips up to 10 ms and fsyncs up to 50
//! ms.
//!
//! The checks see only what a client would: which host has running work, its address and a link.
//! The other hosts are fit, so a report is no excuse here: the service must recover.

use std::time::Duration;

use quorumd_supervisor::WorkKind;
use quorumd_supervisor::policy::Preference;

use super::slips::RENAMED;
use super::work::CHECK_FAILURES;
use super::{MILLISECOND, NEVER, Service, WORK};
use crate::cluster::{Cluster, SimEvent};
use crate::failover::STEP;
use crate::many;
use crate::run::{Lean, Plan};
use crate::trace::{Keep, Trace};

pub(super) const SECOND: u64 = 1_000 * MILLISECOND;
const CHECK_INTERVAL: u64 = 2 * SECOND;

/// Each kind of work with its TTL, and a stall that leaves it the time to stop even if an election
/// follows, both in milliseconds.
const SERVICES: [(WorkKind, u64, u64); 6] = [
    (WorkKind::Address, 2_800, 400),
    (WorkKind::Units(Duration::from_secs(10)), 30_000, 9_000),
    (WorkKind::Units(Duration::from_secs(3)), 8_000, 1_500),
    (WorkKind::Command, 6_000, 1_000),
    (WorkKind::FencedUnits(Duration::from_secs(3)), 12_000, 2_500),
    (WorkKind::Address, 30_000, 15_000),
];

/// What must not interrupt the holder.
#[derive(Clone, Copy, Debug)]
enum Disturbance {
    AllDisksStall,
    HostPauses,
    LinkFlaps,
    OtherCrashes,
    OtherIsIsolated,
    OtherRestarts,
    SupervisorPauses,
}

/// What lasts, and may move the service.
#[derive(Clone, Copy, Debug)]
enum Damage {
    CheckFails,
    Crash,
    FullDisk,
    Isolation,
    LatePackets,
    NoCarrier,
    SlowLeader,
    SupervisorHangs,
    WorkDies,
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    Harmless(Disturbance),
    Lasting(Damage),
}

const FAULTS: [Fault; 16] = [
    Fault::Harmless(Disturbance::AllDisksStall),
    Fault::Harmless(Disturbance::HostPauses),
    Fault::Harmless(Disturbance::LinkFlaps),
    Fault::Harmless(Disturbance::OtherCrashes),
    Fault::Harmless(Disturbance::OtherIsIsolated),
    Fault::Harmless(Disturbance::OtherRestarts),
    Fault::Harmless(Disturbance::SupervisorPauses),
    Fault::Lasting(Damage::CheckFails),
    Fault::Lasting(Damage::Crash),
    Fault::Lasting(Damage::FullDisk),
    Fault::Lasting(Damage::Isolation),
    Fault::Lasting(Damage::LatePackets),
    Fault::Lasting(Damage::NoCarrier),
    Fault::Lasting(Damage::SlowLeader),
    Fault::Lasting(Damage::SupervisorHangs),
    Fault::Lasting(Damage::WorkDies),
];

impl Cluster {
    /// Runs a service in a quiet cluster through one fault. The seed selects both.
    pub(crate) fn keep_service_up(&mut self) {
        let seed = self.plan.seed as usize;
        let fault = FAULTS[seed % FAULTS.len()];
        let (kind, ttl, stall) = SERVICES[seed / FAULTS.len() % SERVICES.len()];

        // Each delay has another 50 microseconds. A clock that NTP slews would be a second fault.
        self.network.behaviour.delay_max = 5 * MILLISECOND - 50;
        self.disk_latency_max = 50 * MILLISECOND - 50;
        self.nodes.iter_mut().for_each(|host| host.clock.stop_slewing());

        let holder = self.start_service(Service {
            name: WORK,
            is_container: false,
            kind,
            ttl: Duration::from_millis(ttl),
            has_address: kind != WorkKind::Command,
            preference: Preference::default(),
            check_interval: Duration::from_micros(CHECK_INTERVAL),
        });
        self.log(|| format!("w{holder} runs {kind:?}, and the fault is {fault:?}"));
        match fault {
            Fault::Harmless(fault) => self.check_undisturbed(holder, fault, stall * MILLISECOND),
            Fault::Lasting(fault) => self.check_recovered(holder, fault, ttl * MILLISECOND),
        }
    }

    /// Starts a supervisor on each host, and returns the holder, which often preempts.
    pub(super) fn start_service(&mut self, service: Service) -> usize {
        self.run_until(self.now + 3 * SECOND);
        let holder = self.rng.below(self.nodes.len() as u64) as usize;
        let preference = Preference { priority: 9, preempts: self.rng.chance(1, 2) };
        self.supervisors.files.insert(holder, Service { preference, ..service });
        self.supervise(holder);

        let give_up_at = self.now + 15 * SECOND;
        while !self.runs_service(holder) {
            crate::ensure!(self.now < give_up_at, "recovered", "the service does not start");
            self.run_until(self.now + STEP);
        }

        for node in self.hosts_except(holder) {
            // `unmanage` applies to one name.
            let may_rename = service.has_address && self.supervisors.markers.is_empty();
            let is_renamed = may_rename && (self.plan.seed as usize + node).is_multiple_of(5);
            let name = if is_renamed { RENAMED } else { service.name };
            self.supervisors.files.insert(node, Service { name, ..service });
            self.supervise(node);
        }
        let pause = self.rng.between(2 * SECOND, 5 * SECOND);
        self.run_until(self.now + pause);
        holder
    }

    fn hosts_except(&self, node: usize) -> Vec<usize> {
        (0..self.nodes.len()).filter(|&other| other != node).collect()
    }

    pub(super) fn runs_service(&self, node: usize) -> bool {
        self.supervisors.hosts.get(&node).is_some_and(|host| {
            let has_address = !host.service.has_address || self.now < host.address_expires_at;
            host.work_runs(self.now) && !host.is_stopping && has_address
        })
    }

    fn serves_clients(&self, node: usize) -> bool {
        self.runs_service(node) && {
            let host = &self.supervisors.hosts[&node];
            (host.no_carrier_until..host.sick_at).contains(&self.now)
        }
    }

    /// Returns the number of terms that have had no leader.
    fn failed_elections(&self) -> u64 {
        let terms = self.nodes.iter().map(|host| host.durable.hard_state.term.get());
        terms.max().unwrap_or_default().saturating_sub(self.oracle.elections.count())
    }

    fn check_undisturbed(&mut self, holder: usize, fault: Disturbance, stall_max: u64) {
        let lease = self.host(holder).work_lease;
        let ttl = self.host(holder).service.ttl.as_micros() as u64;
        let failed_elections = self.failed_elections();
        let stall = self.rng.between(200 * MILLISECOND, stall_max);
        let lasts = self.begin_disturbance(holder, fault, stall);

        let end = self.now + lasts + ttl + 2 * SECOND;
        let mut interrupted_at = None;
        while self.now < end {
            self.run_until(self.now + STEP);
            if !self.runs_service(holder) || self.host(holder).work_lease != lease {
                interrupted_at.get_or_insert(self.now);
            }
        }

        // The guarantee assumes that an election succeeds in its first round. Stalled disks are no
        // reason for an election.
        let may_elect = !matches!(fault, Disturbance::AllDisksStall);
        if may_elect && self.failed_elections() > failed_elections {
            return self.count_supervised("split votes");
        }
        crate::ensure!(
            interrupted_at.is_none(),
            "undisturbed",
            "{fault:?} for {lasts} us interrupts w{holder} at {interrupted_at:?}"
        );
        self.count_supervised("services undisturbed");
    }

    /// Begins a fault, plans its end, and returns how long it lasts.
    fn begin_disturbance(&mut self, holder: usize, fault: Disturbance, stall: u64) -> u64 {
        let others = self.hosts_except(holder);
        let other = match self.leader() {
            Some(leader) if leader != holder && self.rng.chance(3, 4) => leader,
            _ => others[self.rng.below(others.len() as u64) as usize],
        };
        let lasts = match fault {
            Disturbance::AllDisksStall => self.rng.between(SECOND, 45 * SECOND),
            Disturbance::HostPauses | Disturbance::LinkFlaps | Disturbance::SupervisorPauses => {
                stall
            }
            _ => self.rng.between(STEP, 12 * SECOND),
        };

        let until = self.now + lasts;
        match fault {
            Disturbance::AllDisksStall => {
                self.nodes.iter_mut().for_each(|host| host.hangs_until = until);
                // Only a write makes the daemons notice.
                self.put_fresh(other, "k");
            }
            Disturbance::HostPauses => {
                self.stop_supervisor(holder, until);
                self.nodes[holder].paused = true;
                self.plan(lasts, SimEvent::Resume { node: holder, boot: self.nodes[holder].boot });
            }
            Disturbance::LinkFlaps => {
                self.host(holder).no_carrier_until = until;
                self.isolate_for(holder, lasts);
            }
            Disturbance::OtherCrashes => {
                self.crash(other);
                self.plan(lasts, SimEvent::Start(other));
            }
            Disturbance::OtherIsIsolated => self.isolate_for(other, lasts),
            Disturbance::OtherRestarts => self.shut_down(other),
            Disturbance::SupervisorPauses => self.stop_supervisor(holder, until),
        }
        lasts
    }

    pub(super) fn isolate_for(&mut self, node: usize, time: u64) {
        let others = self.hosts_except(node).into_iter();
        let links: Vec<_> = others.flat_map(|other| [(node, other), (other, node)]).collect();
        links.iter().for_each(|&(from, to)| self.network.cut(from, to));
        self.plan(time, SimEvent::RestoreLinks(links));
    }

    fn delay_packets(&mut self, node: usize, delay: u64) {
        for other in self.hosts_except(node) {
            self.network.slow_down(node, other, delay);
        }
    }

    fn check_recovered(&mut self, holder: usize, fault: Damage, ttl: u64) {
        let now = self.now;
        let mut deadline = now + ttl + 15 * SECOND;
        match fault {
            Damage::CheckFails => {
                self.host(holder).sick_at = now;
                deadline += CHECK_FAILURES * CHECK_INTERVAL;
            }
            Damage::Crash => self.crash(holder),
            Damage::FullDisk => {
                self.set_full(holder, true);
                self.put_fresh(self.hosts_except(holder)[0], "k");
            }
            Damage::Isolation => self.isolate_for(holder, 3_600 * SECOND),
            Damage::LatePackets => self.delay_packets(holder, 700 * MILLISECOND),
            Damage::NoCarrier => self.host(holder).no_carrier_until = NEVER,
            Damage::SlowLeader => {
                let leader = self.leader().expect("a quiet cluster has a leader");
                self.delay_packets(leader, 400 * MILLISECOND);
            }
            Damage::SupervisorHangs => {
                self.stop_supervisor(holder, NEVER);
                // The guard of an address is the kernel.
                let host = self.host(holder);
                if host.service.kind == WorkKind::Address {
                    host.end_work_by(host.address_expires_at);
                }
            }
            Damage::WorkDies => self.host(holder).end_work_by(now),
        }

        // The service must also stay up, so a damaged host must not take it back.
        self.run_until(deadline);
        while self.now < deadline + 10 * SECOND {
            let is_up = (0..self.nodes.len()).any(|node| self.serves_clients(node));
            crate::ensure!(
                is_up,
                "recovered",
                "no host serves {} us after {fault:?}",
                self.now - now
            );
            self.run_until(self.now + STEP);
        }
        self.count_supervised("services recovered");
    }
}

/// Runs each fault with the shortest lease, and the pause and the flap with a long one.
#[test]
fn services_are_undisturbed_and_recover() {
    for seed in 0..FAULTS.len() as u64 + 3 {
        many::run_plan(&Plan::leaning(Lean::Services, seed)).unwrap_or_else(|it| many::fail(it));
    }
}

/// A holder that yielded before the transfer could pass its address to the slow host itself.
#[test]
fn a_virtual_ip_returns_to_its_holder_when_a_slow_leader_is_replaced() {
    let mut moves = Vec::new();
    for seed in 0..24 {
        let plan = Plan::leaning(Lean::Services, seed);
        let mut cluster = Cluster::new(plan, Trace::new(Keep::Nothing));
        let holder = cluster.start_service(Service {
            name: WORK,
            is_container: false,
            kind: WorkKind::Address,
            ttl: Duration::from_millis(2_800),
            has_address: true,
            preference: Preference::default(),
            check_interval: Duration::from_micros(CHECK_INTERVAL),
        });
        let lease = cluster.host(holder).work_lease;
        let leader = cluster.leader().unwrap();
        if leader == holder {
            continue;
        }

        let delay = [300, 400, 500][seed as usize % 3];
        cluster.delay_packets(leader, delay * MILLISECOND);
        cluster.run_until(cluster.now + 10 * SECOND);

        assert_ne!(cluster.leader(), Some(leader), "seed {seed}");
        if !cluster.serves_clients(holder) || cluster.host(holder).work_lease != lease {
            moves.push(format!("seed {seed}, {delay} ms"));
        }
    }
    assert!(moves.is_empty(), "{moves:?}");
}
