//! Does to a declared cluster what platforms do to volumes, names and addresses.
//!
//! An incident begins in a whole cluster, and no other fault breaks a link until it has healed. So
//! the test knows which data still exists, and which hosts have a way to reach each other.

use std::ops::Range;
use std::sync::Arc;
use std::thread::sleep;
use std::time::Duration;

use super::drill::Writes;
use super::remedies::{Damage, Kind};
use super::{AUTO, DATA, serves};
use crate::cluster::{HOSTS, query, repeat_until};
use crate::history::{Event, SECOND, Time, now, time_until};
use crate::machine::disk::{Snapshot, WholePages};
use crate::machine::dns::Resolver;
use crate::machine::host::Host;
use crate::machine::network::{Effect, Rule};
use crate::machine::programs::Program;
use crate::nemesis::{broken_resolver, choose};
use crate::operator::{FIRST_VOTERS, Operator, run};

/// The time that empty voters get to bootstrap a cluster, which takes them five seconds.
pub const TIME_TO_BOOTSTRAP: Time = 12 * SECOND;
/// The time for an incident and its remedies. It is long, because the machine may be busy.
const TIME_TO_HEAL: Time = 180 * SECOND;
/// Longer than the slowest disk needs for a few fsyncs, and than responses need to arrive.
const TIME_TO_SETTLE: Duration = Duration::from_secs(2);
/// Longer than empty voters listen for members, and shorter than a resolver's two attempts.
const SLOW_LOOKUP: Duration = Duration::from_secs(8);

/// The hosts that an incident hits.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Extent {
    One,
    /// Two of the three voters.
    Majority,
    Voters,
    All,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Incident {
    /// Hosts boot with empty volumes.
    Lose(Extent),
    /// Hosts boot once without their volumes, and then with them.
    Miss(Extent),
    /// Hosts boot with snapshots of their volumes.
    RollBack(Extent),
    /// Like `Miss(All)`, but the voters have the default, `bootstrap: never`.
    MissWithoutBootstrap,
    /// Two voters are replaced in turn, and then both boot with the volumes that they had before.
    ReturnReplaced,
    /// The voters' names lead to new, empty instances for a while, although the voters still run.
    NewInstances,
    /// All links are interrupted, or all hosts reboot, while DNS is down.
    DnsOutage,
    /// One host after the other restarts with a new IP, which DNS does not show.
    MoveBehindDnsCache,
    /// Copies of all voters start on other hosts, with their own DNS, while the originals restart.
    Drill(Writes),
}

use Extent::*;
use Incident::*;

impl Incident {
    pub const ALL: [Self; 21] = [
        Lose(One),
        Lose(Majority),
        Lose(Voters),
        Lose(All),
        Miss(One),
        Miss(Majority),
        Miss(Voters),
        Miss(All),
        RollBack(One),
        RollBack(Majority),
        RollBack(Voters),
        RollBack(All),
        MissWithoutBootstrap,
        ReturnReplaced,
        NewInstances,
        DnsOutage,
        MoveBehindDnsCache,
        Drill(Writes::Neither),
        Drill(Writes::Originals),
        Drill(Writes::Copies),
        Drill(Writes::Both),
    ];
}

impl<'a> Operator<'a> {
    /// Lets an incident happen, and fails unless the cluster is whole again afterwards.
    pub fn endure(&mut self, incident: Incident) -> Result<(), String> {
        let cluster = self.cluster;
        let _links = cluster.links.write().unwrap();
        self.deadline = self.deadline.max(now() + TIME_TO_HEAL);
        let since = self.wait_until_stored()?;

        let kind = format!("{incident:?}");
        cluster.recorder.record(Event::Fault { kind: kind.clone(), detail: String::new() });
        let result = match incident {
            Lose(extent) => self.lose_volumes(extent, since),
            Miss(extent) => self.miss_volumes(extent, since),
            RollBack(extent) => self.roll_back_volumes(extent, since),
            MissWithoutBootstrap => self.miss_volumes_without_bootstrap(since),
            ReturnReplaced => self.return_replaced_volumes(),
            NewInstances => self.start_new_instances(),
            DnsOutage => self.interrupt_without_dns(),
            MoveBehindDnsCache => self.move_behind_dns_cache(),
            Drill(writes) => self.drill(writes),
        };
        if let Err(step) = result {
            self.note(&self.reports());
            return Err(format!("{step}, after {kind}"));
        }

        for host in &cluster.hosts {
            let mut state = host.state();
            state.resolver = Resolver::Healthy;
            state.may_be_refused = false;
        }
        cluster.recorder.note(format!("end of {kind}"));
        Ok(())
    }

    /// Waits for a whole cluster. Returns a time before which all writes are on every disk.
    fn wait_until_stored(&self) -> Result<Time, String> {
        let since = self.insist("a whole cluster", || Some(now()).filter(|_| self.is_whole()))?;
        sleep(TIME_TO_SETTLE);
        Ok(since)
    }

    fn choose_hosts(&mut self, extent: Extent) -> Vec<&'a Arc<Host>> {
        let cluster = self.cluster;
        let spared = self.rng.below(FIRST_VOTERS as u64) as usize;
        match extent {
            One => vec![cluster.victim(&mut self.rng)],
            Majority => cluster.voters().iter().filter(|host| host.index != spared).collect(),
            Voters => cluster.voters().iter().collect(),
            All => cluster.hosts.iter().collect(),
        }
    }

    fn lose_volumes(&mut self, extent: Extent, since: Time) -> Result<(), String> {
        let hosts = self.choose_hosts(extent);
        self.boot_empty(&hosts, extent);
        self.mend(&Damage { hosts, since, kind: Kind::Emptied })
    }

    fn miss_volumes(&mut self, extent: Extent, since: Time) -> Result<(), String> {
        let hosts = self.choose_hosts(extent);
        let volumes = self.boot_empty(&hosts, extent);
        let kept = since..now();
        if repeat_until(now() + TIME_TO_BOOTSTRAP, || serves(hosts[0]).then_some(())).is_some() {
            self.let_clients_work();
        }

        self.power_off(&hosts);
        if extent != One {
            self.pass_an_hour();
        }
        if extent == All {
            self.record_loss(Some(kept));
        }
        boot_from(&hosts, volumes);
        self.mend(&Damage { hosts, since, kind: Kind::Returned })
    }

    fn miss_volumes_without_bootstrap(&mut self, since: Time) -> Result<(), String> {
        let hosts = self.choose_hosts(All);
        self.power_off(&hosts);
        let volumes = hosts.iter().map(|host| host.disk.snapshot()).collect();
        for host in &hosts {
            let programs = std::mem::take(&mut host.state().enabled);
            host.disk.remove(DATA);
            host.power_on();
            if host.index < FIRST_VOTERS {
                self.cluster.configure(host, host, "");
            }
            host.state().enabled = programs;
        }

        // Nothing counts as lost, so the checks find whatever an empty cluster serves.
        sleep(time_until(now() + TIME_TO_BOOTSTRAP));
        self.power_off(&hosts);
        boot_from(&hosts, volumes);
        self.mend(&Damage { hosts, since, kind: Kind::Returned })
    }

    fn return_replaced_volumes(&mut self) -> Result<(), String> {
        let hosts = self.choose_hosts(Majority);
        let mut volumes = Vec::new();
        for host in &hosts {
            volumes.extend(self.boot_empty(&[host], One));
            self.wait_until_whole(&format!("the replacement of {}", host.name))?;
        }

        let since = self.wait_until_stored()?;
        self.power_off(&hosts);
        boot_from(&hosts, volumes);
        self.mend(&Damage { hosts, since, kind: Kind::RolledBack })
    }

    fn roll_back_volumes(&mut self, extent: Extent, since: Time) -> Result<(), String> {
        let hosts = self.choose_hosts(extent);
        let snapshots = hosts.iter().map(|host| host.disk.snapshot()).collect();
        self.let_clients_work();

        // A voter that keeps running remembers what the others have acknowledged.
        let is_blackout = extent == Majority && self.rng.chance(1, 2);
        let is_spared = |host: &&Arc<Host>| hosts.iter().all(|hit| hit.index != host.index);
        let spared = self.cluster.voters().iter().filter(is_spared);
        let rebooted: Vec<_> = spared.filter(|_| is_blackout).collect();

        self.power_off(&[&hosts[..], &rebooted].concat());
        if extent != One {
            self.pass_an_hour();
            self.record_loss(Some(since..now()));
        }
        boot_from(&hosts, snapshots);
        if is_blackout {
            // A late voter finds that the others have elected a leader without it.
            sleep(Duration::from_secs(choose(&mut self.rng, &[0, 6])));
            rebooted.into_iter().for_each(Host::power_on);
        }
        self.mend(&Damage { hosts, since, kind: Kind::RolledBack })
    }

    /// Reboots hosts without their data. Returns the volumes that they had.
    fn boot_empty(&mut self, hosts: &[&Arc<Host>], extent: Extent) -> Vec<Snapshot> {
        if extent == Voters && self.rng.chance(2, 3) {
            let is_slow = self.rng.chance(1, 2);
            let resolver =
                if is_slow { Resolver::Slow(SLOW_LOOKUP) } else { broken_resolver(&mut self.rng) };
            for learner in self.cluster.learners() {
                learner.recorder.note(format!("DNS is {resolver:?}"));
                learner.state().resolver = resolver.clone();
            }
        }

        self.power_off(hosts);
        if extent == All {
            self.pass_an_hour();
            self.record_loss(None);
        }
        let has_wrong_clock = extent == One && self.rng.chance(1, 2);
        if has_wrong_clock {
            let hours = choose(&mut self.rng, &[-200 * 24, 8]);
            hosts[0].recorder.note(format!("boots with a clock that is off by {hours} h"));
            hosts[0].set_date_offset(hours * 3_600);
        }

        let volumes = hosts.iter().map(|host| host.disk.snapshot()).collect();
        for host in hosts {
            host.recorder.note("boots with an empty volume");
            host.disk.remove(DATA);
            // The join token of a learner means nothing to a new cluster.
            host.state().may_be_refused = extent == All && host.index >= FIRST_VOTERS;
            host.power_on();
        }
        if has_wrong_clock {
            sleep(Duration::from_secs(3));
            hosts[0].set_date_offset(0);
        }
        volumes
    }

    fn start_new_instances(&mut self) -> Result<(), String> {
        let cluster = self.cluster;
        let mut instances = Vec::new();
        for voter in cluster.voters() {
            let instance = cluster.spare_host(HOSTS + voter.index);
            instance.power_on();
            cluster.configure(&instance, voter, AUTO);
            instances.push(instance);
        }
        for (voter, instance) in cluster.voters().iter().zip(&instances) {
            cluster.network.point(&voter.name, instance.index);
            instance.state().enabled = [Program::Daemon, Program::Keys, Program::Holders].into();
        }

        // If they form a cluster, the checks find its reads and its locks.
        sleep(time_until(now() + TIME_TO_BOOTSTRAP));
        if run(&instances[1], "quorumctl", "bootstrap --timeout 10s").is_ok() {
            return Err("the refusal of `quorumctl bootstrap`".into());
        }
        self.let_clients_work();
        self.power_off(&instances.iter().collect::<Vec<_>>());
        cluster.voters().iter().for_each(|voter| cluster.network.point(&voter.name, voter.index));
        self.wait_until_whole("a whole cluster")
    }

    fn interrupt_without_dns(&mut self) -> Result<(), String> {
        let (network, hosts) = (&self.cluster.network, self.choose_hosts(All));
        let resolver = broken_resolver(&mut self.rng);
        self.cluster.recorder.note(format!("DNS is {resolver:?}"));
        hosts.iter().for_each(|host| host.state().resolver = resolver.clone());

        if self.rng.chance(1, 2) {
            self.power_off(&hosts);
            hosts.into_iter().for_each(Host::power_on);
        } else {
            let (from, to) = ((0..HOSTS).collect(), (0..HOSTS).collect());
            let rule = network.add_rule(Rule { from, to, effect: Effect::Loss { percent: 100 } });
            sleep(Duration::from_secs(8));
            network.remove_rule(rule);
        }
        self.wait_until_whole("a whole cluster while DNS is down")
    }

    fn move_behind_dns_cache(&mut self) -> Result<(), String> {
        let cluster = self.cluster;
        let resolver = Resolver::Stale(cluster.network.records());
        cluster.hosts.iter().for_each(|host| host.state().resolver = resolver.clone());

        let first = self.rng.below(HOSTS as u64) as usize;
        for host in cluster.hosts.iter().cycle().skip(first).take(HOSTS) {
            host.state().enabled.remove(&Program::Daemon);
            self.restart(host, &[Program::Daemon])?;
            host.power_off(&mut self.rng, WholePages);
            let address = cluster.network.renumber(host.index, &mut self.rng);
            host.recorder.note(format!("boots at {address}"));
            host.state().enabled.insert(Program::Daemon);
            host.power_on();
            self.insist(&format!("{} is ready while DNS is stale", host.name), || {
                query(host, "/v1/status").filter(|status| status["ready"] == true)
            })?;
        }
        self.wait_until_whole("a whole cluster while DNS is stale")
    }

    /// Cuts the power of these hosts in the same moment.
    pub(super) fn power_off(&mut self, hosts: &[&Arc<Host>]) {
        hosts.iter().for_each(|host| host.disconnect());
        hosts.iter().for_each(|host| host.power_off(&mut self.rng.fork(), WholePages));
    }

    /// Call this while no majority runs.
    pub(super) fn record_loss(&self, kept: Option<Range<Time>>) {
        sleep(TIME_TO_SETTLE);
        self.cluster.recorder.record(Event::WentBack { to: kept });
    }

    fn pass_an_hour(&self) {
        let (kind, detail) = ("LongOutage".to_owned(), "of an hour".to_owned());
        self.cluster.recorder.record(Event::Fault { kind, detail });
        self.cluster.hosts.iter().for_each(|host| host.skip_time(3_600));
    }

    fn let_clients_work(&mut self) {
        sleep(Duration::from_millis(self.rng.between(3_000, 6_000)));
    }
}

fn boot_from(hosts: &[&Arc<Host>], volumes: Vec<Snapshot>) {
    for (host, volume) in hosts.iter().zip(volumes) {
        host.recorder.note("boots with an old volume");
        host.disk.restore(volume);
        host.state().may_be_refused = true;
        host.power_on();
    }
}
