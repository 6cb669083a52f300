//! Takes one system through one run: starts its clusters, and measures what the rows need.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::death::Grant;
use crate::etcd::{Etcd, EtcdPorts};
use crate::footprint::{Footprint, Store};
use crate::machine::Sample;
use crate::names::{self, Tenth};
use crate::quorumd::Quorumd;
use crate::redis::Redis;
use crate::rows::{Figure, Row};
use crate::scenario::{Measured, Place, Scenario, Window, Work, wait_until_ready, warm_up};
use crate::service::Cluster;
use crate::sidecars::Sidecars;
use crate::site::{Site, Sites};
use crate::zookeeper::ZooKeeper;

/// A system that has a column in the table.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum System {
    Etcd,
    ZooKeeper,
    /// A single server, which replicates nothing. It is therefore no peer in the ratios.
    Redis,
    /// Another build of quorumd.
    Baseline,
    Quorumd,
}

/// One run of one system.
pub struct Turn<'a> {
    pub system: System,
    pub program: &'a Path,
    pub sites: &'a Sites,
    pub window: Window,
    /// Duration of each round of ZooKeeper's warm-up. The other systems have no JIT compiler.
    pub warm_up: Duration,
}

/// A cluster that is ready. Its servers stop before their site is removed.
pub struct Running<C> {
    pub cluster: C,
    pub site: Site,
}

/// The raw results of a turn.
#[derive(Default)]
pub struct Outcome {
    native: BTreeMap<Scenario, Sample<Measured>>,
    etcd_clients: BTreeMap<Scenario, Sample<Measured>>,
    stores: BTreeMap<Store, Footprint>,
    names: Vec<Tenth>,
}

/// The measurements that a turn has to make.
#[derive(Default)]
struct Plan {
    native: BTreeSet<Scenario>,
    etcd_clients: BTreeSet<Scenario>,
    stores: BTreeSet<Store>,
    has_names: bool,
}

impl System {
    /// Returns the heading of the system's column.
    pub fn name(self) -> &'static str {
        match self {
            Self::Etcd => "etcd",
            Self::ZooKeeper => "ZooKeeper",
            Self::Redis => "Redis, 1 server",
            Self::Baseline => "baseline",
            Self::Quorumd => "quorumd",
        }
    }

    /// Returns true if the system has such a figure.
    fn has(self, figure: Figure) -> bool {
        match figure {
            Figure::Native(
                Scenario::Load(Work::Lock, _, place) | Scenario::OneLock(_, _, place),
                _,
            ) => {
                // The unix socket of Redis crosses no network.
                self != Self::Redis || !matches!(place, Place::Agent | Place::Agents)
            }
            Figure::Native(Scenario::Load(Work::LockWithPid, ..), _) => {
                matches!(self, Self::Baseline | Self::Quorumd)
            }
            // The peers have no `for`, and their elections are locks.
            Figure::Native(Scenario::HolderKilled(Grant::Lock(5)), _) => {
                matches!(self, Self::Etcd | Self::ZooKeeper | Self::Quorumd)
            }
            // The baseline may be a release without these requests.
            Figure::Native(Scenario::Load(Work::FencedPut | Work::Lead, ..), _)
            | Figure::Native(Scenario::HolderKilled(_) | Scenario::Poll(_), _)
            | Figure::NamesRate(_)
            | Figure::NamesMemory(_) => self == Self::Quorumd,
            _ if self == Self::Redis => false,
            Figure::EtcdClients(..) | Figure::Native(Scenario::Keepalives, _) => {
                self != Self::ZooKeeper
            }
            Figure::Footprint(Store::Purged(..) | Store::LargeValues(_), _) => {
                matches!(self, Self::Baseline | Self::Quorumd)
            }
            Figure::Native(..) | Figure::Footprint(Store::Restarted(_), _) => true,
        }
    }

    fn plan(self, rows: &[Row]) -> Plan {
        let mut plan = Plan::default();
        for figure in rows.iter().map(|row| row.figure).filter(|figure| self.has(*figure)) {
            match figure {
                Figure::Native(scenario, _) => plan.native.extend([scenario]),
                Figure::EtcdClients(scenario, _) => plan.etcd_clients.extend([scenario]),
                Figure::Footprint(store, _) => plan.stores.extend([store]),
                Figure::NamesRate(_) | Figure::NamesMemory(_) => plan.has_names = true,
            }
        }
        plan
    }
}

impl Outcome {
    /// Returns the steal time during the measurement of a figure, if it has disturbed it.
    pub fn disturbance(&self, figure: Figure) -> Option<f64> {
        match figure {
            Figure::Native(scenario, _) => self.native.get(&scenario)?.disturbance(),
            Figure::EtcdClients(scenario, _) => self.etcd_clients.get(&scenario)?.disturbance(),
            Figure::Footprint(..) | Figure::NamesRate(_) | Figure::NamesMemory(_) => None,
        }
    }

    /// Returns the value of a figure, if it was measured.
    pub fn value(&self, figure: Figure) -> Option<f64> {
        match figure {
            Figure::Native(scenario, quantity) => quantity.of(&self.native.get(&scenario)?.value),
            Figure::EtcdClients(scenario, quantity) => {
                quantity.of(&self.etcd_clients.get(&scenario)?.value)
            }
            Figure::Footprint(store, quantity) => quantity.of(self.stores.get(&store)?),
            Figure::NamesRate(tenth) => Some(self.names.get(tenth)?.rate),
            Figure::NamesMemory(tenth) => Some(self.names.get(tenth)?.memory_mb),
        }
    }
}

/// A function that starts a program as a cluster.
pub type Start<C> = fn(&Path, &Site) -> Result<C>;

impl Turn<'_> {
    /// Measures the rows that apply to the system.
    pub async fn run(&self, rows: &[Row]) -> Result<Outcome> {
        let plan = self.system.plan(rows);
        let (outcome, etcd_clients) = match self.system {
            System::Etcd => (
                self.measure(Etcd::start, &plan).await?,
                self.scenarios(Etcd::start, &plan.etcd_clients).await?,
            ),
            System::ZooKeeper => (self.measure(ZooKeeper::start, &plan).await?, BTreeMap::new()),
            System::Redis => (self.measure(Redis::start, &plan).await?, BTreeMap::new()),
            System::Baseline | System::Quorumd if self.sites.delays.is_some() => {
                (self.measure(Sidecars::start, &plan).await?, BTreeMap::new())
            }
            System::Baseline | System::Quorumd => (
                self.measure(Quorumd::start, &plan).await?,
                self.scenarios(EtcdPorts::start, &plan.etcd_clients).await?,
            ),
        };
        Ok(Outcome { etcd_clients, ..outcome })
    }

    /// Measures the scenarios of the system's own API, and then each other load in a new cluster.
    async fn measure<C: Cluster>(&self, start: Start<C>, plan: &Plan) -> Result<Outcome> {
        let native = self.scenarios(start, &plan.native).await?;
        let mut outcome = Outcome { native, ..Outcome::default() };
        for store in &plan.stores {
            eprintln!("  {store:?}");
            let Running { cluster, site } = &mut self.start(start).await?;
            outcome.stores.insert(*store, store.run(cluster, site.directory()).await?);
        }
        if plan.has_names {
            eprintln!("  a million lock names");
            outcome.names = names::run(&self.start(start).await?.cluster).await?;
        }
        Ok(outcome)
    }

    /// Measures scenarios one after the other in one new cluster.
    async fn scenarios<C: Cluster>(
        &self,
        start: Start<C>,
        scenarios: &BTreeSet<Scenario>,
    ) -> Result<BTreeMap<Scenario, Sample<Measured>>> {
        let mut results = BTreeMap::new();
        if scenarios.is_empty() {
            return Ok(results);
        }
        let Running { cluster, site } = &self.start(start).await?;
        let first_busy = scenarios.iter().find(|scenario| **scenario != Scenario::Idle);
        for scenario in scenarios {
            if self.system == System::ZooKeeper && Some(scenario) == first_busy {
                eprintln!("  warm-up");
                warm_up(cluster, site.directory(), self.warm_up).await?;
            }
            eprintln!("  {scenario:?}");
            let supported = match (self.system, *scenario) {
                (System::Baseline, Scenario::Load(Work::LockWithPid, clients, place)) => {
                    Scenario::Load(Work::Lock, clients, place)
                }
                _ => *scenario,
            };
            let measured = supported.run(cluster, site.directory(), self.window).await?;
            results.insert(*scenario, measured);
        }
        Ok(results)
    }

    async fn start<C: Cluster>(&self, start: Start<C>) -> Result<Running<C>> {
        // Each member has a remote host.
        self.start_all(start, 1, 2 * self.sites.members)
            .await?
            .pop()
            .context("no cluster has started")
    }

    /// Starts several clusters at once, and waits until all are ready.
    pub async fn start_all<C: Cluster>(
        &self,
        start: Start<C>,
        clusters: usize,
        hosts: usize,
    ) -> Result<Vec<Running<C>>> {
        // No server may start while a site's delays are measured.
        let sites = (0..clusters).map(|_| self.sites.create(hosts)).collect::<Result<Vec<_>>>()?;
        let fsyncs = Vec::from_iter(sites.iter().map(Site::fsyncs));
        let run = |site| Ok(Running { cluster: start(self.program, &site)?, site });
        let all = sites.into_iter().map(run).collect::<Result<Vec<_>>>()?;
        for (Running { cluster, site }, before) in all.iter().zip(fsyncs) {
            let ready = wait_until_ready(cluster, site.nodes()).await;
            ready.context("the cluster did not become ready")?;
            site.require_fsyncs(&before, cluster.pids()?.len())?;
        }
        Ok(all)
    }
}
